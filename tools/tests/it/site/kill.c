/* Preloaded into a process under test, to kill it just before its $TEST_KILL_NUMBER-th call of $TEST_KILL_CALL.
 *
 * strace counts the calls of each thread separately, and every step in a vault has a thread of its own. */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <unistd.h>

static void *count_and_find(const char *call) {
    static _Atomic int calls;
    if (strcmp(call, getenv("TEST_KILL_CALL")) == 0 && ++calls >= atoi(getenv("TEST_KILL_NUMBER"))) {
        raise(SIGKILL);
    }
    return dlsym(RTLD_NEXT, call);
}

#define NEXT(call) ((__typeof__(call) *)count_and_find(#call))

int fsync(int fd) { return NEXT(fsync)(fd); }
int unlink(const char *path) { return NEXT(unlink)(path); }
DIR *opendir(const char *path) { return NEXT(opendir)(path); }
ssize_t sendmsg(int fd, const struct msghdr *message, int flags) { return NEXT(sendmsg)(fd, message, flags); }
ssize_t writev(int fd, const struct iovec *parts, int count) { return NEXT(writev)(fd, parts, count); }
