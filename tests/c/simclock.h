// SPDX-License-Identifier: BSD-3-Clause
//
// A simulated clock for tests with real threads and loopback sockets.
//
// The clock ticks only while every thread of the process is blocked. Computing and waiting for a
// CPU take no simulated time, so a timeout expires only if the awaited event does not come, and an
// elapsed time is the sum of the pauses and timeouts that the code chose. Asynchronous disk IO does
// take simulated time, because no thread of the process runs meanwhile.
//
// Include this header in exactly one source file of a program. It replaces the C library's
// functions below for the whole program, and uses SIGURG to end their waits. CLOCK_MONOTONIC and
// CLOCK_BOOTTIME are simulated. A loop that waits for time to pass must block in each iteration.
#ifndef TESTS_SIMCLOCK_H
#define TESTS_SIMCLOCK_H

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include "base/clock.h"

// The most that the clock gains on real time. Keep it at 1 in a test that waits for a disk or for
// the kernel's TCP timers.
#ifndef SIMCLOCK_SPEEDUP
#define SIMCLOCK_SPEEDUP 1
#endif

#define SIMCLOCK_TICK_NS     CG_NS_PER_MS // the smallest step
#define SIMCLOCK_STEP_MAX_NS (20 * CG_NS_PER_MS)
#define SIMCLOCK_PAUSE_NS    (250 * CG_NS_PER_US) // the least real time between two steps
#define SIMCLOCK_READ_NS     100U // added by each reading, so that no duration is zero
#define SIMCLOCK_FDS_MAX     1024
#define SIMCLOCK_NEVER       UINT64_MAX

struct simclock_waiter {
    struct simclock_waiter *next;
    uint64_t deadline_ns;
    pthread_t thread;
    pthread_cond_t *cond; // NULL: the thread waits for SIGURG
};

static struct {
    _Atomic uint64_t now_ns;
    pthread_mutex_t lock; // for the fields below
    struct simclock_waiter *waiters;
    uint64_t timer_ns[SIMCLOCK_FDS_MAX]; // deadlines of timerfds by descriptor; 0: disarmed
} simclock = {.now_ns = 1000 * CG_NS_PER_S, .lock = PTHREAD_MUTEX_INITIALIZER};

static void simclock_require(bool condition, const char *what) {
    if (!condition) {
        fprintf(stderr, "simclock: %s failed\n", what);
        abort();
    }
}

static uint64_t simclock_ns(const struct timespec *time) {
    return (uint64_t)time->tv_sec * CG_NS_PER_S + (uint64_t)time->tv_nsec;
}

static struct timespec simclock_timespec(uint64_t ns) {
    return (struct timespec){(time_t)(ns / CG_NS_PER_S), (long)(ns % CG_NS_PER_S)};
}

// ---- Detecting that the process is idle

// Uses raw system calls. TSan does not see liburing close a ring, so it would report a race when
// this thread closes a file with the ring's former descriptor number.
static bool simclock_thread_is_blocked(DIR *threads, const char *id) {
    char path[300], stat[128];
    snprintf(path, sizeof(path), "%s/stat", id);
    long fd = syscall(SYS_openat, dirfd(threads), path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return false;
    }
    ssize_t length = syscall(SYS_read, fd, stat, sizeof(stat) - 1);
    syscall(SYS_close, fd);
    stat[length > 0 ? length : 0] = '\0';
    const char *name_end = strrchr(stat, ')');
    return name_end != NULL && strncmp(name_end, ") S", 3) == 0;
}

// A busy kernel may queue a loopback packet and deliver it after the sender has blocked. The
// twelfth column has the length of that queue for each CPU (Linux 5.10 and later).
static bool simclock_packets_are_queued(void) {
    FILE *file = fopen("/proc/net/softnet_stat", "re");
    if (file == NULL) {
        return false;
    }
    char line[256];
    unsigned queued = 0;
    while (queued == 0 && fgets(line, sizeof(line), file) != NULL) {
        sscanf(line, "%*x %*x %*x %*x %*x %*x %*x %*x %*x %*x %*x %x", &queued);
    }
    fclose(file);
    return queued > 0;
}

// How often the other threads have blocked.
static long simclock_switches(void) {
    struct rusage process, self;
    getrusage(RUSAGE_SELF, &process);
    getrusage(RUSAGE_THREAD, &self);
    return process.ru_nvcsw - self.ru_nvcsw;
}

static bool simclock_is_idle(DIR *threads, long self) {
    long switches = simclock_switches();
    if (simclock_packets_are_queued()) {
        return false;
    }
    rewinddir(threads);
    for (const struct dirent *entry; (entry = readdir(threads)) != NULL;) {
        long id = strtol(entry->d_name, NULL, 10);
        if (id != 0 && id != self && !simclock_thread_is_blocked(threads, entry->d_name)) {
            return false;
        }
    }
    // A thread that blocked during the scan may have woken a thread that was already scanned.
    return simclock_switches() == switches;
}

// ---- The clock's thread

// A waiter is woken again at each call until it has left the list, so no wake-up is lost.
static void simclock_wake_due(void) {
    uint64_t now_ns = atomic_load(&simclock.now_ns);
    pthread_mutex_lock(&simclock.lock);
    for (struct simclock_waiter *at = simclock.waiters; at != NULL; at = at->next) {
        if (at->deadline_ns <= now_ns && at->cond != NULL) {
            pthread_cond_broadcast(at->cond);
        } else if (at->deadline_ns <= now_ns) {
            pthread_kill(at->thread, SIGURG);
        }
    }
    for (int fd = 0; fd < SIMCLOCK_FDS_MAX; fd++) {
        if (simclock.timer_ns[fd] != 0 && simclock.timer_ns[fd] <= now_ns) {
            const struct itimerspec past = {.it_value.tv_nsec = 1};
            simclock.timer_ns[fd] = 0;
            syscall(SYS_timerfd_settime, fd, TFD_TIMER_ABSTIME, &past, NULL); // may be closed
        }
    }
    pthread_mutex_unlock(&simclock.lock);
}

// Advances to the next deadline, by at most `limit_ns` and at least one tick. Does nothing while a
// deadline is due, because its thread has not run yet.
static void simclock_step(uint64_t limit_ns) {
    uint64_t now_ns = atomic_load(&simclock.now_ns);
    uint64_t next_ns = now_ns + (limit_ns < SIMCLOCK_STEP_MAX_NS ? limit_ns : SIMCLOCK_STEP_MAX_NS);
    pthread_mutex_lock(&simclock.lock);
    for (const struct simclock_waiter *at = simclock.waiters; at != NULL; at = at->next) {
        next_ns = at->deadline_ns < next_ns ? at->deadline_ns : next_ns;
    }
    for (int fd = 0; fd < SIMCLOCK_FDS_MAX; fd++) {
        if (simclock.timer_ns[fd] != 0 && simclock.timer_ns[fd] < next_ns) {
            next_ns = simclock.timer_ns[fd];
        }
    }
    pthread_mutex_unlock(&simclock.lock);
    if (next_ns > now_ns) {
        uint64_t step_ns = next_ns - now_ns;
        atomic_fetch_add(&simclock.now_ns, step_ns > SIMCLOCK_TICK_NS ? step_ns : SIMCLOCK_TICK_NS);
    }
}

static uint64_t simclock_real_ns(void) {
    struct timespec real;
    syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &real);
    return simclock_ns(&real);
}

static void *simclock_run(void *threads) {
    const long self = syscall(SYS_gettid);
    const uint64_t tick_ns = SIMCLOCK_TICK_NS / SIMCLOCK_SPEEDUP;
    const struct timespec pause =
        simclock_timespec(tick_ns > SIMCLOCK_PAUSE_NS ? tick_ns : SIMCLOCK_PAUSE_NS);
    for (;;) {
        uint64_t start_ns = simclock_real_ns();
        nanosleep(&pause, NULL);
        if (simclock_is_idle(threads, self)) {
            simclock_step((simclock_real_ns() - start_ns) * SIMCLOCK_SPEEDUP);
        }
        simclock_wake_due();
    }
    return NULL;
}

static void simclock_on_signal(int number) {
    (void)number;
}

// All threads inherit the blocked signal, so it interrupts only the waits below.
__attribute__((constructor)) static void simclock_start(void) {
    const struct sigaction action = {.sa_handler = simclock_on_signal};
    simclock_require(sigaction(SIGURG, &action, NULL) == 0, "sigaction");
    sigset_t mask;
    sigemptyset(&mask);
    sigaddset(&mask, SIGURG);
    pthread_sigmask(SIG_BLOCK, &mask, NULL);
    DIR *threads = opendir("/proc/self/task");
    simclock_require(threads != NULL, "opening /proc/self/task");
    pthread_t thread;
    simclock_require(pthread_create(&thread, NULL, simclock_run, threads) == 0, "pthread_create");
    pthread_detach(thread);
}

// ---- Waiting

static void simclock_enter(struct simclock_waiter *waiter) {
    waiter->thread = pthread_self();
    pthread_mutex_lock(&simclock.lock);
    waiter->next = simclock.waiters;
    simclock.waiters = waiter;
    pthread_mutex_unlock(&simclock.lock);
}

static void simclock_leave(struct simclock_waiter *waiter) {
    pthread_mutex_lock(&simclock.lock);
    struct simclock_waiter **link = &simclock.waiters;
    while (*link != waiter) {
        link = &(*link)->next;
    }
    *link = waiter->next;
    pthread_mutex_unlock(&simclock.lock);
}

static int simclock_poll(struct pollfd *fds, nfds_t count, uint64_t timeout_ns) {
    if (timeout_ns == 0 || timeout_ns == SIMCLOCK_NEVER) {
        return ppoll(fds, count, timeout_ns == 0 ? &(struct timespec){0} : NULL, NULL);
    }
    sigset_t mask;
    pthread_sigmask(SIG_BLOCK, NULL, &mask);
    sigdelset(&mask, SIGURG);
    struct simclock_waiter waiter = {.deadline_ns = atomic_load(&simclock.now_ns) + timeout_ns};
    simclock_enter(&waiter);
    int result;
    bool interrupted;
    do {
        result = ppoll(fds, count, NULL, &mask);
        interrupted = result < 0 && errno == EINTR;
    } while (interrupted && atomic_load(&simclock.now_ns) < waiter.deadline_ns);
    simclock_leave(&waiter);
    return interrupted ? 0 : result;
}

static int simclock_epoll(int fd, struct epoll_event *events, int count, uint64_t timeout_ns) {
    if (timeout_ns == SIMCLOCK_NEVER) {
        return epoll_pwait(fd, events, count, -1, NULL);
    }
    struct pollfd ready = {.fd = fd, .events = POLLIN};
    if (timeout_ns != 0 && simclock_poll(&ready, 1, timeout_ns) < 0) {
        return -1;
    }
    return epoll_pwait(fd, events, count, 0, NULL);
}

static uint64_t simclock_timeout_ns(int timeout_ms) {
    return timeout_ms < 0 ? SIMCLOCK_NEVER : (uint64_t)timeout_ms * CG_NS_PER_MS;
}

// ---- Replacements for the C library's functions

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock != CLOCK_MONOTONIC && clock != CLOCK_BOOTTIME) {
        return (int)syscall(SYS_clock_gettime, clock, time);
    }
    *time = simclock_timespec(atomic_fetch_add(&simclock.now_ns, SIMCLOCK_READ_NS));
    return 0;
}

int usleep(useconds_t duration_us) {
    return simclock_poll(NULL, 0, duration_us * CG_NS_PER_US);
}

int poll(struct pollfd *fds, nfds_t count, int timeout_ms) {
    // glibc declares the array write-only here, although the function reads it.
    struct pollfd *volatile readable = fds;
    return simclock_poll(readable, count, simclock_timeout_ns(timeout_ms));
}

int epoll_wait(int fd, struct epoll_event *events, int count, int timeout_ms) {
    return simclock_epoll(fd, events, count, simclock_timeout_ns(timeout_ms));
}

// The reactor's own wrapper of epoll_pwait2.
int cg_epoll_pwait2(int fd, struct epoll_event *events, int count, const struct timespec *timeout);
int cg_epoll_pwait2(int fd, struct epoll_event *events, int count, const struct timespec *timeout) {
    return simclock_epoll(fd, events, count, simclock_ns(timeout));
}

// The condition variable must use CLOCK_MONOTONIC.
int pthread_cond_timedwait(pthread_cond_t *cond, pthread_mutex_t *mutex,
                           const struct timespec *deadline) {
    struct simclock_waiter waiter = {.deadline_ns = simclock_ns(deadline), .cond = cond};
    simclock_enter(&waiter);
    int error = pthread_cond_wait(cond, mutex);
    simclock_leave(&waiter);
    return error == 0 && atomic_load(&simclock.now_ns) >= waiter.deadline_ns ? ETIMEDOUT : error;
}

// Only for one-shot timers with an absolute deadline.
int timerfd_settime(int fd, int flags, const struct itimerspec *value, struct itimerspec *old) {
    simclock_require(fd >= 0 && fd < SIMCLOCK_FDS_MAX && flags == TFD_TIMER_ABSTIME &&
                         simclock_ns(&value->it_interval) == 0 && old == NULL,
                     "timerfd_settime with these arguments");
    pthread_mutex_lock(&simclock.lock);
    simclock.timer_ns[fd] = simclock_ns(&value->it_value);
    int result = (int)syscall(SYS_timerfd_settime, fd, 0, &(struct itimerspec){0}, NULL);
    pthread_mutex_unlock(&simclock.lock);
    return result;
}

#endif
