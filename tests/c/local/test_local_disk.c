// SPDX-License-Identifier: BSD-3-Clause
//
// Reads that wait for the disk, and do not wait for ever. A pipe plays a disk that hangs.
#include <fcntl.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>
#include <liburing.h>

#include "../patience.h"
#include "base/clock.h"
#include "volume/chunks/local/local_disk.h"

#define BLOCK 4096U

static int setup(void **state) {
    (void)state;
    struct io_uring ring;
    int error = io_uring_queue_init(2, &ring, 0);
    if (error != 0) {
        print_message("io_uring is refused here (%d): such reads go by request\n", error);
        exit(77);
    }
    io_uring_queue_exit(&ring);
    return 0;
}

static void a_file_is_read_past_the_page_cache(void **state) {
    (void)state;
    char path[] = "/tmp/cg-local-disk.XXXXXX";
    int fd = mkstemp(path);
    unlink(path);
    uint8_t data[4 * BLOCK];
    for (unsigned i = 0; i < 4; i++) {
        memset(data + (size_t)i * BLOCK, (int)i + 1, BLOCK);
    }
    assert_int_equal(write(fd, data, sizeof(data)), sizeof(data));
    assert_int_equal(fsync(fd), 0);
    for (unsigned i = 0; i < 4; i++) {
        posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
        const uint8_t *read = cg_local_disk_read(fd, BLOCK, (uint64_t)i * BLOCK, patience_ns());
        assert_non_null(read);
        assert_memory_equal(read, data + (size_t)i * BLOCK, BLOCK);
    }
    assert_null(cg_local_disk_read(fd, BLOCK, sizeof(data), patience_ns())); // behind its end
    close(fd);
}

static void a_disk_that_hangs_is_left_alone_until_it_answers(void **state) {
    (void)state;
    int ends[2];
    assert_int_equal(pipe(ends), 0);
    uint64_t start = cg_now_ns();
    assert_null(cg_local_disk_read(ends[0], BLOCK, 0, 50 * CG_NS_PER_MS));
    assert_true(cg_now_ns() - start >= 50 * CG_NS_PER_MS);
    // The next read is refused immediately: it does not wait for its timeout.
    uint64_t end = patience_deadline();
    assert_null(cg_local_disk_read(ends[0], BLOCK, 0, 2 * patience_ns()));
    assert_true(patience_left(end));
    uint8_t data[2 * BLOCK];
    memset(data, 1, BLOCK);
    memset(data + BLOCK, 2, BLOCK);
    assert_int_equal(write(ends[1], data, BLOCK), BLOCK); // what was not waited for
    const uint8_t *read = NULL;
    assert_int_equal(write(ends[1], data + BLOCK, BLOCK), BLOCK);
    AWAIT((read = cg_local_disk_read(ends[0], BLOCK, 0, patience_ns())) != NULL);
    assert_int_equal(read[0], 2);
    close(ends[0]);
    close(ends[1]);
}

static void *hang(void *end) {
    assert_null(cg_local_disk_read(*(int *)end, BLOCK, 0, CG_NS_PER_MS));
    return NULL;
}

static void a_thread_may_end_while_the_disk_hangs(void **state) {
    (void)state;
    int ends[2];
    pthread_t thread;
    assert_int_equal(pipe(ends), 0);
    assert_int_equal(pthread_create(&thread, NULL, hang, &ends[0]), 0);
    pthread_join(thread, NULL);
    close(ends[0]);
    close(ends[1]);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_file_is_read_past_the_page_cache),
        cmocka_unit_test(a_disk_that_hangs_is_left_alone_until_it_answers),
        cmocka_unit_test(a_thread_may_end_while_the_disk_hangs),
    };
    return cmocka_run_group_tests(tests, setup, NULL);
}
