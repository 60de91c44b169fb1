// SPDX-License-Identifier: BSD-3-Clause
//
// Makes large buffers cheap. These tests open a store thousands of times, and each opening
// allocates megabytes of which it uses little. Page faults, and the pattern with which meson has
// malloc fill new and freed memory (MALLOC_PERTURB_), would take most of their time. They have one
// thread.
#include <malloc.h>
#include <stdlib.h>

#if !defined(__SANITIZE_ADDRESS__) && !defined(__SANITIZE_THREAD__)

#define LARGE_BYTES (2U << 20) // more than any request's data

void __libc_free(void *buffer);

static int pattern;

__attribute__((constructor)) static void keep_freed_memory(void) {
    const char *text = getenv("MALLOC_PERTURB_");
    pattern = text != NULL ? atoi(text) : 0;
    mallopt(M_MMAP_MAX, 0);
    mallopt(M_TRIM_THRESHOLD, 1 << 30);
}

void *aligned_alloc(size_t alignment, size_t size) {
    if (size < LARGE_BYTES) {
        return memalign(alignment, size);
    }
    mallopt(M_PERTURB, 0);
    void *buffer = memalign(alignment, size);
    mallopt(M_PERTURB, pattern);
    return buffer;
}

void free(void *buffer) {
    if (malloc_usable_size(buffer) < LARGE_BYTES) {
        __libc_free(buffer);
        return;
    }
    mallopt(M_PERTURB, 0);
    __libc_free(buffer);
    mallopt(M_PERTURB, pattern);
}

#endif
