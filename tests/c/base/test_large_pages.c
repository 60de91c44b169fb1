// SPDX-License-Identifier: BSD-3-Clause
//
// The buffer pool on kernels with pages of 16 and 64 KiB. The linker replaces getpagesize and
// madvise, whose rules for such pages are applied here.
#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>

// After the headers that it needs.
#include <cmocka.h>

#include "base/buffer.h"

int __real_getpagesize(void);
int __wrap_getpagesize(void);
int __real_madvise(void *address, size_t length, int advice);
int __wrap_madvise(void *address, size_t length, int advice);

static size_t page_size;
static unsigned releases, refusals;

int __wrap_getpagesize(void) {
    return (int)page_size;
}

int __wrap_madvise(void *address, size_t length, int advice) {
    if ((uintptr_t)address % page_size != 0) {
        refusals++;
        errno = EINVAL;
        return -1;
    }
    releases += advice == MADV_DONTNEED;
    return __real_madvise(address, (length + page_size - 1) / page_size * page_size, advice);
}

static void check_and_release(struct cg_buffer *buffer, uint8_t mark) {
    for (size_t at = 0; buffer != NULL && at < buffer->capacity; at += CG_BUFFER_ALIGNMENT) {
        assert_int_equal(buffer->data[at], mark);
    }
    cg_buffer_unref(buffer);
}

// The pool is always at its limit, so it keeps freeing buffers of one size for those of another.
static void live_buffers_keep_their_data(void **state) {
    enum { SLOTS = 64, STEPS = 4000, CLASSES = 8, LIMIT = 4 << 20 };
    page_size = *(const size_t *)*state;
    if (page_size < (size_t)__real_getpagesize()) {
        page_size = (size_t)__real_getpagesize();
    }
    releases = refusals = 0;
    struct cg_buffer_pool *pool;
    assert_int_equal(cg_buffer_pool_create(LIMIT, &pool), 0);
    cg_buffer_pool_use_huge_pages(pool);
    struct cg_buffer *held[SLOTS] = {NULL};
    unsigned seed = 1;
    for (unsigned step = 0; step < STEPS; step++) {
        unsigned slot = (unsigned)rand_r(&seed) % SLOTS;
        check_and_release(held[slot], (uint8_t)(slot + 1));
        size_t size = (size_t)CG_BUFFER_ALIGNMENT << rand_r(&seed) % CLASSES;
        held[slot] = cg_buffer_alloc(pool, size);
        for (size_t at = 0; held[slot] != NULL && at < size; at += CG_BUFFER_ALIGNMENT) {
            held[slot]->data[at] = (uint8_t)(slot + 1);
        }
    }
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        check_and_release(held[slot], (uint8_t)(slot + 1));
    }
    cg_buffer_pool_destroy(pool);
    assert_true(releases > 0);
    assert_int_equal(refusals, 0); // the memory would stay in use beyond the limit
}

int main(void) {
    static size_t sizes[] = {4 << 10, 16 << 10, 64 << 10};
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_prestate(live_buffers_keep_their_data, &sizes[0]),
        cmocka_unit_test_prestate(live_buffers_keep_their_data, &sizes[1]),
        cmocka_unit_test_prestate(live_buffers_keep_their_data, &sizes[2]),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
