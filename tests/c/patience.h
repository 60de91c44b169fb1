// SPDX-License-Identifier: BSD-3-Clause
//
// The one limit on how long a test waits for a condition. It detects hangs and does not measure
// speed: 120 s of real time, multiplied by COPYGATE_TEST_PATIENCE (a positive number, default 1).
#ifndef TESTS_PATIENCE_H
#define TESTS_PATIENCE_H

#include <math.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define PATIENCE_S          120.0
#define PATIENCE_FACTOR_MAX 10000.0 // keeps the limit in milliseconds within an int

// The limit. Exits the program if the variable is not a positive number.
static inline uint64_t patience_ns(void) {
    const char *text = getenv("COPYGATE_TEST_PATIENCE");
    double factor = 1;
    if (text != NULL && text[0] != '\0') {
        char *rest;
        factor = strtod(text, &rest);
        if (*rest != '\0' || !isfinite(factor) || factor <= 0) {
            fprintf(stderr, "COPYGATE_TEST_PATIENCE must be a positive number, not \"%s\"\n", text);
            exit(2);
        }
    }
    return (uint64_t)((factor < PATIENCE_FACTOR_MAX ? factor : PATIENCE_FACTOR_MAX) * PATIENCE_S *
                      1e9);
}

static inline int patience_ms(void) {
    return (int)(patience_ns() / 1000000);
}

// Real time, also in a program that includes simclock.h.
static inline uint64_t patience_now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC_RAW, &now);
    return (uint64_t)now.tv_sec * 1000000000 + (uint64_t)now.tv_nsec;
}

// The end of a wait that starts now, for patience_left().
static inline uint64_t patience_deadline(void) {
    return patience_now_ns() + patience_ns();
}

static inline bool patience_left(uint64_t deadline) {
    return patience_now_ns() < deadline;
}

// Runs `step` until `condition` holds. Fails the cmocka test at the limit.
#define AWAIT_WITH(condition, step)                                                                \
    do {                                                                                           \
        uint64_t await_deadline = patience_deadline();                                             \
        while (!(condition)) {                                                                     \
            if (!patience_left(await_deadline)) {                                                  \
                fail_msg("timed out waiting for %s", #condition);                                  \
            }                                                                                      \
            step;                                                                                  \
        }                                                                                          \
    } while (0)

// Waits until another thread makes `condition` true.
#define AWAIT(condition) AWAIT_WITH(condition, usleep(1000))

#endif
