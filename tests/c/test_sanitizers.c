// SPDX-License-Identifier: BSD-3-Clause
//
// Each kind of defect fails a test of the sanitized build, also with asan_allocator.c.
#include <fcntl.h>
#include <limits.h>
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
    return failures > 0;
}
