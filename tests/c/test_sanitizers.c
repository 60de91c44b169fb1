// SPDX-License-Identifier: BSD-3-Clause
//
// Each kind of defect fails a test of the sanitized build, also with asan_allocator.c. That
// allocator also counts the memory in use and fills new memory.
#include <fcntl.h>
#include <limits.h>
#include <malloc.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

enum defect { NONE, OVERFLOW, USE_AFTER_FREE, DOUBLE_FREE, LEAK, SIGNED_OVERFLOW, DEFECTS };

// Volatile, so that the compiler neither sees nor removes the defects.
static volatile char *volatile block;
static volatile int number = INT_MAX;

static void release(void) {
    free((void *)(unsigned long)block);
}

static void run(enum defect defect, size_t size) {
    // The first blocks are larger, and the later ones reuse them.
    for (int i = 0; i < 32; i++) {
        block = malloc(i < 8 ? size + 64 : size);
        block[size - 1] = 1;
        if (defect != LEAK) {
            release();
        }
    }
    block = realloc(malloc(size / 2), size);
    block[size - (defect != OVERFLOW)] = 1;
    release();
    if (defect == USE_AFTER_FREE) {
        block[1] = 1;
    } else if (defect == DOUBLE_FREE) {
        release();
    }
    number += defect == SIGNED_OVERFLOW;
}

// The later rounds reuse a freed block, if it is large.
static bool is_counted_and_filled(size_t size) {
    bool good = true;
    for (int round = 0; round < 8; round++) {
        size_t before = mallinfo2().uordblks;
        block = malloc(size);
        good = good && mallinfo2().uordblks >= before + size && block[size - 1] != 0;
        block[size - 1] = 0;
        release();
        good = good && mallinfo2().uordblks == before;
    }
    return good;
}

// Reports are discarded, so they need no symbols.
const char *__asan_default_options(void);
__attribute__((visibility("default"))) const char *__asan_default_options(void) {
    return "symbolize=0";
}

int main(void) {
    const size_t sizes[] = {100, 200000};
    int failures = 0;
    for (unsigned i = 0; i < sizeof(sizes) / sizeof(sizes[0]); i++) {
        for (enum defect defect = NONE; defect < DEFECTS; defect++) {
            pid_t child = fork();
            if (child == 0) {
                dup2(open("/dev/null", O_WRONLY), STDERR_FILENO);
                run(defect, sizes[i]);
                exit(0);
            }
            int status;
            if (waitpid(child, &status, 0) != child || (status == 0) != (defect == NONE)) {
                fprintf(stderr, "wrong result for defect %d with %zu bytes\n", defect, sizes[i]);
                failures++;
            }
        }
    }
    for (size_t size = 60; size <= 60000; size *= 1000) {
        if (!is_counted_and_filled(size)) {
            fprintf(stderr, "a block of %zu bytes is not counted or not filled\n", size);
            failures++;
        }
    }
    return failures > 0;
}
