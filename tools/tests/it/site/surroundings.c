/* Preloaded into a process under test, so that the test controls its wall clock and its DNS answers.
 *
 * $TEST_CLOCK_FILE holds the seconds to add to the wall clock. $TEST_HOSTS_FILE has lines "NAME DELAY_MS ADDRESS":
 * each delays the look-up of NAME and adds an address, or none for "-". No name server is ever asked. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static FILE *open_named_by(const char *variable) {
    const char *path = getenv(variable);
    return path ? fopen(path, "re") : NULL;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = (int)syscall(SYS_clock_gettime, clock, now);
    FILE *file = clock == CLOCK_REALTIME ? open_named_by("TEST_CLOCK_FILE") : NULL;
    long seconds;
    if (file) {
        if (fscanf(file, "%ld", &seconds) == 1) {
            now->tv_sec += seconds;
        }
        fclose(file);
    }
    return result;
}

int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    __typeof__(getaddrinfo) *parse = dlsym(RTLD_NEXT, "getaddrinfo");
    struct addrinfo numeric = {.ai_flags = AI_NUMERICHOST, .ai_socktype = hints ? hints->ai_socktype : SOCK_DGRAM};
    struct addrinfo **end = found;
    char name[256], address[64];
    unsigned delay_ms;
    FILE *file = open_named_by("TEST_HOSTS_FILE");
    *found = NULL;
    while (file && fscanf(file, "%255s %u %63s", name, &delay_ms, address) == 3) {
        if (strcmp(name, host) != 0) {
            continue;
        }
        nanosleep(&(struct timespec){delay_ms / 1000, delay_ms % 1000 * 1000000L}, NULL);
        if (parse(address, port, &numeric, end) == 0) {
            end = &(*end)->ai_next;
        }
    }
    if (file) {
        fclose(file);
    }
    return *found ? 0 : EAI_AGAIN;
}
