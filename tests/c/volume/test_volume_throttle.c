// SPDX-License-Identifier: BSD-3-Clause
//
// IO that waits for a limit, on a cluster that reports throttle parameters as CurveBS does.
#include <stdlib.h>

#include "foreign.h"
#include "volume/home.h"

#define WRITES 4
#define BLOCK  4096
#define SWITCH "COPYGATE_CURVEBS_THROTTLE"

struct writes {
    struct cg_io ios[WRITES];
    struct iovec iov;
    uint8_t data[BLOCK];
    int done;
};

static void on_done(struct cg_io *io) {
    struct writes *writes = io->user;
    writes->done++;
}

// Write i goes to block i. The first one starts immediately.
static struct bench *submit(struct writes *writes, uint64_t bytes_per_s) {
    struct bench *bench = bench_new(false);
    bench->fake.write_bytes_per_s = bytes_per_s;
    bench->fake.lease_us = 2000000;
    open_in_loop(foreign_start(bench));
    *writes = (struct writes){.iov = {writes->data, BLOCK}, .data = {7}};
    for (unsigned i = 0; i < WRITES; i++) {
        writes->ios[i] = (struct cg_io){.op = CG_OP_WRITE,
                                        .offset = i * BLOCK,
                                        .length = BLOCK,
                                        .iov = &writes->iov,
                                        .iovcnt = 1,
                                        .done = on_done,
                                        .user = writes};
        cg_submit(bench->volume, &writes->ios[i]);
    }
    return bench;
}

// At one byte per second, all but the first write wait for more than an hour.
static struct bench *block(struct writes *writes) {
    struct bench *bench = submit(writes, 1);
    TURN_UNTIL(bench, writes->done > 0);
    assert_int_equal(writes->ios[0].result, 0);
    assert_true(cg_io_is_delayed(&writes->ios[1]));
    return bench;
}

static void assert_rest_ends(struct bench *bench, struct writes *writes, int result) {
    TURN_UNTIL(bench, writes->done == WRITES);
    for (unsigned i = 1; i < WRITES; i++) {
        assert_int_equal(writes->ios[i].result, result);
        assert_false(cg_io_is_delayed(&writes->ios[i]));
        assert_int_equal(fake_byte(&bench->fake, i * BLOCK), result == 0 ? 7 : 0);
    }
    end(bench);
}

static void writes_keep_the_rate(void **state) {
    (void)state;
    struct writes writes;
    uint64_t began_ns = cg_now_ns();
    struct bench *bench = submit(&writes, 10 * BLOCK);
    TURN_UNTIL(bench, writes.done == WRITES);
    assert_true(cg_now_ns() - began_ns >= 200 * CG_NS_PER_MS);
    assert_rest_ends(bench, &writes, 0);
}

static void reads_pass_and_removing_the_limit_starts_the_writes(void **state) {
    (void)state;
    struct writes writes;
    struct bench *bench = block(&writes);
    uint8_t data[BLOCK];
    assert_int_equal(cg_pread(bench->volume, data, BLOCK, 0), 0);
    assert_int_equal(writes.done, 1);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.write_bytes_per_s = 0;
    pthread_mutex_unlock(&bench->fake.lock);
    assert_rest_ends(bench, &writes, 0);
}

static void closing_completes_waiting_writes(void **state) {
    (void)state;
    struct writes writes;
    struct bench *bench = block(&writes);
    int closed = 0;
    assert_int_equal(cg_volume_close_start(bench->volume, on_closed, &closed), 0);
    assert_rest_ends(bench, &writes, 0);
}

static void abandoning_fails_waiting_writes(void **state) {
    (void)state;
    struct writes writes;
    struct bench *bench = block(&writes);
    int closed = 0;
    assert_int_equal(cg_volume_abandon(bench->volume, on_closed, &closed), 0);
    assert_rest_ends(bench, &writes, -ESHUTDOWN);
}

static void fencing_fails_waiting_writes(void **state) {
    (void)state;
    struct writes writes;
    struct bench *bench = block(&writes);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.epoch++;
    pthread_mutex_unlock(&bench->fake.lock);
    assert_rest_ends(bench, &writes, -ESTALE);
}

static void withdrawn_writes_end_and_the_others_keep_waiting(void **state) {
    (void)state;
    struct writes writes;
    struct bench *bench = block(&writes);
    cg_io_withdraw(bench->volume, &writes.ios[2]);
    assert_int_equal(writes.done, 1);
    TURN_UNTIL(bench, writes.done == 2);
    assert_true(cg_io_is_delayed(&writes.ios[1]) && cg_io_is_delayed(&writes.ios[3]));
    cg_io_withdraw(bench->volume, &writes.ios[1]);
    cg_io_withdraw(bench->volume, &writes.ios[3]);
    assert_rest_ends(bench, &writes, -ECANCELED);
}

static void a_continued_write_passes_the_queue(void **state) {
    (void)state;
    struct writes writes;
    struct bench *bench = block(&writes);
    writes.ios[0].flags = CG_IO_CONTINUED;
    writes.ios[0].offset = WRITES * BLOCK;
    cg_submit(bench->volume, &writes.ios[0]);
    TURN_UNTIL(bench, writes.done == 2);
    assert_int_equal(fake_byte(&bench->fake, WRITES * BLOCK), 7);
    writes.done = 1;
    int closed = 0;
    assert_int_equal(cg_volume_abandon(bench->volume, on_closed, &closed), 0);
    assert_rest_ends(bench, &writes, -ESHUTDOWN);
}

static void curvebs_limits_are_ignored_unless_enabled(void **state) {
    (void)state;
    const char *values[] = {NULL, "off", "invalid"};
    for (unsigned i = 0; i < sizeof(values) / sizeof(*values); i++) {
        assert_int_equal(values[i] == NULL ? unsetenv(SWITCH) : setenv(SWITCH, values[i], 1), 0);
        struct writes writes;
        assert_rest_ends(submit(&writes, 1), &writes, 0);
    }
    setenv(SWITCH, "on", 1);
}

int main(void) {
    setenv(SWITCH, "on", 1);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(writes_keep_the_rate),
        cmocka_unit_test(reads_pass_and_removing_the_limit_starts_the_writes),
        cmocka_unit_test(closing_completes_waiting_writes),
        cmocka_unit_test(abandoning_fails_waiting_writes),
        cmocka_unit_test(fencing_fails_waiting_writes),
        cmocka_unit_test(withdrawn_writes_end_and_the_others_keep_waiting),
        cmocka_unit_test(a_continued_write_passes_the_queue),
        cmocka_unit_test(curvebs_limits_are_ignored_unless_enabled),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
