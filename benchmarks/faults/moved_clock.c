/* A wall clock for one host, through LD_PRELOAD. Time namespaces move only the monotonic clocks.
 * The 8 bytes of /tmp/clock are its lead in seconds. Deadlines are moved back, because the kernel has the true time. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdarg.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <unistd.h>

#define REAL(name) ({ static __typeof__(name) *real; real ? real : (real = dlsym(RTLD_NEXT, #name)); })
/* No monotonic clock has run for 30 years. */
#define TRUE_TIME(at) (&(struct timespec){(at)->tv_sec - ((at)->tv_sec > 1000000000 ? *lead_s : 0), (at)->tv_nsec})

static volatile long none, *lead_s = &none;

__attribute__((constructor)) static void map_lead(void) {
    int file = open("/tmp/clock", O_RDONLY);
    if (file < 0) return;
    lead_s = mmap(0, sizeof(long), PROT_READ, MAP_SHARED, file, 0);
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int status = REAL(clock_gettime)(clock, now);
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) now->tv_sec += *lead_s;
    return status;
}

int gettimeofday(struct timeval *now, void *zone) {
    int status = REAL(gettimeofday)(now, zone);
    now->tv_sec += *lead_s;
    return status;
}

time_t time(time_t *copy) {
    time_t now = REAL(time)(0) + *lead_s;
    return copy ? (*copy = now) : now;
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *at) {
    return pthread_cond_clockwait(condition, mutex, at->tv_sec > 1000000000 ? CLOCK_REALTIME : CLOCK_MONOTONIC, TRUE_TIME(at));
}

int sem_timedwait(sem_t *semaphore, const struct timespec *at) {
    return sem_clockwait(semaphore, CLOCK_REALTIME, TRUE_TIME(at));
}

/* Abseil, and so gRPC, waits with this. */
long syscall(long number, ...) {
    long a[6];
    va_list given;
    va_start(given, number);
    for (int i = 0; i < 6; i++) a[i] = va_arg(given, long);
    va_end(given);
    if (number == SYS_futex && (a[1] & FUTEX_CLOCK_REALTIME) && a[3])
        return REAL(syscall)(number, a[0], a[1], a[2], TRUE_TIME((struct timespec *)a[3]), a[4], a[5]);
    return REAL(syscall)(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}
