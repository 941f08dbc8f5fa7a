/* Is loaded before the C library, and shows a program a later time. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>

int clock_gettime(clockid_t which, struct timespec *now) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int failed = real(which, now);
    const char *ahead = getenv("TEST_CLOCK_AHEAD");
    if (!failed && ahead && which == CLOCK_REALTIME) now->tv_sec += atoll(ahead);
    return failed;
}
