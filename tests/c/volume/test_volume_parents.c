// SPDX-License-Identifier: BSD-3-Clause
//
// What a clone of our own store lacks is in its parent, for as long as that is known to be there.
#include "bench.h"

static struct bench *clone_new(void) {
    struct bench *bench = bench_new(true);
    bench->fake.clone = true;
    bench->fake.lease_us = 1000000;
    return bench;
}

static void assert_bytes(const uint8_t *data, size_t length, uint8_t expected) {
    for (size_t i = 0; i < length; i++) {
        assert_int_equal(data[i], expected);
    }
}

static void each_block_is_read_where_it_is_by_one_request(void **state) {
    (void)state;
    struct bench *bench = clone_new();
    bench_start(bench, 0, 0);
    fake_fill_source(&bench->fake, 0, 9);
    uint8_t data[3 * 4096];
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    assert_bytes(data, sizeof(data), 9);
    memset(data, 7, 4096);
    assert_int_equal(cg_pwrite(bench->volume, data, 4096, 4096), 0);
    assert_int_equal(cg_pwrite(bench->volume, data, 100, 8192 + 200), 0);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    assert_bytes(data, 4096, 9);
    assert_bytes(data + 4096, 4096, 7);
    assert_bytes(data + 8192, 200, 9);
    assert_bytes(data + 8192 + 200, 100, 7);
    assert_bytes(data + 8192 + 300, 4096 - 300, 9);
    for (uint64_t block = 0; block < 3; block++) {
        uint64_t before = STAT(bench, requests);
        assert_int_equal(cg_pread(bench->volume, data, 4096, block * 4096), 0);
        assert_int_equal(STAT(bench, requests), before + 1);
    }
    bench_end(bench);
}

static atomic_bool held;

// The lease is not renewed, and the parent takes longer than it lasts.
static enum fake_verdict hold(struct fake_seen *seen) {
    if (atomic_load(&held) && is(seen, "ReadChunkSnapshot")) {
        seen->delay_ms = 900; // a request is given up after a second
    }
    bool tells = is(seen, "RefreshSession") || is(seen, "WatchFile");
    return atomic_load(&held) && tells ? FAKE_DROP : FAKE_SERVE;
}

// Somebody else has copied the segment; the parent is deleted, and shows something else.
static void complete(struct bench *bench) {
    struct fake *fake = &bench->fake;
    fake_fill_source(fake, 1, 5);
    pthread_mutex_lock(&fake->lock);
    fake->complete = true;
    fake->segments[0] = fake->source_segments[1];
    fake->source_segments[1] = 0;
    memset(fake->chunks[fake->source_segments[0]].data, 0xee, fake->chunk_size);
    pthread_mutex_unlock(&fake->lock);
}

static void a_parent_that_may_be_gone_is_not_believed(void **state) {
    (void)state;
    struct bench *bench = clone_new();
    bench_start(bench, CG_OPEN_READ_ONLY, 20000);
    fake_fill_source(&bench->fake, 0, 9);
    uint8_t data[4096];
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    assert_bytes(data, sizeof(data), 9);
    atomic_store(&held, true);
    set_hook(bench, hold);
    struct iovec iov = {data, sizeof(data)};
    atomic_int done = 0;
    struct cg_io io = {.op = CG_OP_READ,
                       .length = sizeof(data),
                       .iov = &iov,
                       .iovcnt = 1,
                       .done = count_done,
                       .user = &done};
    cg_submit(bench->volume, &io);
    AWAIT(fake_count(&bench->fake, "ReadChunkSnapshot") >= 2);
    complete(bench);
    usleep(2000000);
    assert_int_equal(atomic_load(&done), 0);
    atomic_store(&held, false);
    AWAIT(atomic_load(&done) != 0);
    assert_int_equal(io.result, 0);
    assert_bytes(data, sizeof(data), 5);
    bench_end(bench);
}

static void who_writes_a_clone_reads_on_without_a_lease(void **state) {
    (void)state;
    struct bench *bench = clone_new();
    bench_start(bench, 0, 20000);
    fake_fill_source(&bench->fake, 0, 9);
    uint8_t data[4096];
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    atomic_store(&held, true);
    set_hook(bench, hold);
    usleep(1100000);
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 4096), 0);
    assert_bytes(data, sizeof(data), 9);
    atomic_store(&held, false);
    bench_end(bench);
}

static atomic_bool silent;

static enum fake_verdict answer_no_question(struct fake_seen *seen) {
    return atomic_load(&silent) && is(seen, "GetBlockStatus") ? FAKE_DROP : FAKE_SERVE;
}

// Who waits for what somebody else has asked has his own time.
static void a_question_that_times_out_is_asked_again_for_who_has_time(void **state) {
    (void)state;
    struct bench *bench = clone_new();
    bench_start(bench, 0, 0);
    fake_fill_source(&bench->fake, 0, 9);
    atomic_store(&silent, true);
    set_hook(bench, answer_no_question);
    uint8_t data[2][4096];
    struct iovec iov[2] = {{data[0], 4096}, {data[1], 4096}};
    atomic_int done = 0;
    struct cg_io ios[2];
    for (int i = 0; i < 2; i++) {
        ios[i] = (struct cg_io){.op = CG_OP_READ,
                                .length = 4096,
                                .iov = &iov[i],
                                .iovcnt = 1,
                                .timeout_ms = i == 0 ? 500 : 10000,
                                .done = count_done,
                                .user = &done};
        cg_submit(bench->volume, &ios[i]);
        usleep(100000);
    }
    AWAIT(atomic_load(&done) != 0);
    usleep(100000);
    assert_int_equal(atomic_load(&done), 1);
    assert_int_equal(ios[0].result, -ETIMEDOUT);
    atomic_store(&silent, false);
    AWAIT(atomic_load(&done) != 1);
    assert_int_equal(ios[1].result, 0);
    assert_bytes(data[1], 4096, 9);
    bench_end(bench);
}

// The clone is flattened after its chunk has answered, and the client learns that first.
static enum fake_verdict flatten_meanwhile(struct fake_seen *seen) {
    struct fake *fake = seen->fake;
    if (is(seen, "GetBlockStatus") && fake->complete) {
        fake->chunks[fake->segments[0]].allocated[0] = 1; // a repeated request sees the copy
    } else if (is(seen, "GetBlockStatus")) {
        fake->complete = true;
        seen->delay_ms = 800;
    }
    return FAKE_SERVE;
}

static void what_was_missing_before_flattening_is_no_hole(void **state) {
    (void)state;
    struct bench *bench = clone_new();
    bench_start(bench, 0, 20000);
    fake_fill_source(&bench->fake, 0, 9);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 4096), 0);
    struct cg_extent extent;
    assert_int_equal(cg_block_status(bench->volume, 4096, 0, &extent, 1), 1);
    assert_int_equal(extent.flags, CG_EXTENT_PARENTS);
    set_hook(bench, flatten_meanwhile);
    assert_int_equal(cg_block_status(bench->volume, 4096, 0, &extent, 1), 1);
    assert_int_equal(extent.flags & (CG_EXTENT_HOLE | CG_EXTENT_ZERO), 0);
    bench_end(bench);
}

int main(int argc, char **argv) {
    if (argc > 1) {
        cmocka_set_test_filter(argv[1]);
    }
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_block_is_read_where_it_is_by_one_request),
        cmocka_unit_test(a_parent_that_may_be_gone_is_not_believed),
        cmocka_unit_test(who_writes_a_clone_reads_on_without_a_lease),
        cmocka_unit_test(a_question_that_times_out_is_asked_again_for_who_has_time),
        cmocka_unit_test(what_was_missing_before_flattening_is_no_hole),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
