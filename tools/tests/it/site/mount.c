/* Preloaded into a process under test, so that the directory $TEST_MOUNT behaves like a network share.
 *
 * fsync of a directory there fails with the error number $TEST_FSYNC_ERROR. While the file $TEST_HANG_FILE exists,
 * opening a directory there hangs. */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_on_mount(const char *path) {
    const char *mount = getenv("TEST_MOUNT");
    char real[PATH_MAX];
    return realpath(path, real) && strncmp(real, mount, strlen(mount)) == 0;
}

int fsync(int fd) {
    char directory[64];
    /* With the final slash, only a directory resolves. */
    snprintf(directory, sizeof directory, "/proc/self/fd/%d/", fd);
    if (is_on_mount(directory)) {
        errno = atoi(getenv("TEST_FSYNC_ERROR"));
        return -1;
    }
    return (int)syscall(SYS_fsync, fd);
}

DIR *opendir(const char *path) {
    __typeof__(opendir) *next = dlsym(RTLD_NEXT, "opendir");
    while (is_on_mount(path) && access(getenv("TEST_HANG_FILE"), F_OK) == 0) {
        usleep(20000);
    }
    return next(path);
}
