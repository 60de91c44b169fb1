// SPDX-License-Identifier: BSD-3-Clause
//
// What a client does for snapshots: it writes with the volume's number, says when nothing with a
// lower one is under way any more, and opens them like volumes.
#include "bench.h"

static uint64_t watched(struct bench *bench) {
    pthread_mutex_lock(&bench->fake.lock);
    uint64_t number = bench->fake.watched;
    pthread_mutex_unlock(&bench->fake.lock);
    return number;
}

static void await_watched(struct bench *bench, uint64_t number) {
    AWAIT(watched(bench) == number);
}

static void take_snapshot(struct bench *bench) {
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.newest_snapshot = bench->fake.seq++;
    pthread_mutex_unlock(&bench->fake.lock);
}

// Submits a write of one block.
static void submit_write(struct bench *bench, struct cg_io *io, struct iovec *iov, uint64_t offset,
                         atomic_int *done) {
    *io = (struct cg_io){.op = CG_OP_WRITE,
                         .offset = offset,
                         .length = 4096,
                         .iov = iov,
                         .iovcnt = 1,
                         .done = count_done,
                         .user = done};
    cg_submit(bench->volume, io);
}

static atomic_bool held;

// A write at block 1 gets no answer as long as it is to be held.
static enum fake_verdict hold_block_1(struct fake_seen *seen) {
    return is(seen, "WriteChunk") && seen->chunk->offset == 4096 && atomic_load(&held) ? FAKE_DROP
                                                                                       : FAKE_SERVE;
}

// The numbers of the last write at the block: its own, and the newest snapshot's.
static bool written_with(struct bench *bench, uint32_t block, uint64_t sn, uint64_t newest) {
    pthread_mutex_lock(&bench->fake.lock);
    const struct fake_log *found = NULL;
    for (unsigned i = 0; i < bench->fake.log_count; i++) {
        const struct fake_log *entry = &bench->fake.log[i];
        if (strcmp(entry->method, "WriteChunk") == 0 && entry->request.offset == block * 4096) {
            found = entry;
        }
    }
    bool so = found != NULL && found->request.sn == sn && found->request.newestSnapshot == newest;
    pthread_mutex_unlock(&bench->fake.lock);
    return so;
}

static void a_snapshot_waits_for_the_writes_that_belong_to_it(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 20000);
    uint8_t data[4096] = {7};
    await_watched(bench, 1);
    atomic_store(&held, true);
    set_hook(bench, hold_block_1);
    struct iovec iov = {data, sizeof(data)};
    atomic_int done = 0;
    struct cg_io io;
    submit_write(bench, &io, &iov, 4096, &done);
    AWAIT(fake_count(&bench->fake, "WriteChunk") != 0);
    take_snapshot(bench);
    // Others go on, with the new number as soon as it is known; if there may be any.
    bool alone = getenv("COPYGATE_LEAST_LIMITS") != NULL;
    for (uint64_t deadline = patience_deadline(); !alone && !written_with(bench, 0, 2, 1);) {
        assert_true(patience_left(deadline));
        assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
        usleep(1000);
    }
    assert_int_equal(watched(bench), 1);
    atomic_store(&held, false);
    AWAIT(atomic_load(&done) != 0);
    assert_int_equal(io.result, 0);
    assert_true(written_with(bench, 1, 1, 0)); // as it began
    await_watched(bench, 2);
    bench_end(bench);
}

static enum fake_verdict no_news(struct fake_seen *seen) {
    return is(seen, "WatchFile") || is(seen, "RefreshSession") ? FAKE_DROP : FAKE_SERVE;
}

static void ask_for_hold(struct bench *bench, uint64_t hold) {
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.hold = hold;
    pthread_mutex_unlock(&bench->fake.lock);
}

static void await_hold(struct bench *bench, uint64_t hold, bool holding) {
    for (uint64_t deadline = patience_deadline();;) {
        assert_true(patience_left(deadline));
        pthread_mutex_lock(&bench->fake.lock);
        bool so = bench->fake.held == hold && bench->fake.holding == holding;
        pthread_mutex_unlock(&bench->fake.lock);
        if (so) {
            return;
        }
        usleep(1000);
    }
}

// Submits a write at block 0, which has to wait, while reads do not.
static void write_held(struct bench *bench, struct cg_io *io, struct iovec *iov, atomic_int *done) {
    unsigned before = fake_count(&bench->fake, "WriteChunk");
    submit_write(bench, io, iov, 0, done);
    uint8_t data[4096];
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    assert_int_equal(fake_count(&bench->fake, "WriteChunk"), before);
    assert_int_equal(atomic_load(done), 0);
}

static void changes_wait_while_other_volumes_get_a_snapshot_but_not_for_ever(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench_start(bench, 0, 20000);
    uint8_t data[4096] = {7};
    struct iovec iov = {data, sizeof(data)};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    struct cg_io io;
    atomic_int done = 0;
    ask_for_hold(bench, 77);
    await_hold(bench, 77, true);
    write_held(bench, &io, &iov, &done);
    ask_for_hold(bench, 0);
    take_snapshot(bench);
    await_hold(bench, 77, false); // kept until it knew the number
    AWAIT(atomic_load(&done) != 0);
    assert_int_equal(io.result, 0);
    assert_true(written_with(bench, 0, 2, 1));
    ask_for_hold(bench, 88);
    await_hold(bench, 88, true);
    set_hook(bench, no_news);
    atomic_store(&done, 0);
    write_held(bench, &io, &iov, &done);
    AWAIT(atomic_load(&done) != 0);
    assert_int_equal(io.result, 0);
    assert_true(written_with(bench, 0, 2, 1));
    bench_end(bench);
}

static void await_epoch_said(struct bench *bench, uint64_t epoch) {
    for (uint64_t deadline = patience_deadline();;) {
        assert_true(patience_left(deadline));
        pthread_mutex_lock(&bench->fake.lock);
        bool so = bench->fake.watched != 0 && bench->fake.said_epoch == epoch;
        pthread_mutex_unlock(&bench->fake.lock);
        if (so) {
            return;
        }
        usleep(1000);
    }
}

static enum fake_verdict no_new_epoch(struct fake_seen *seen) {
    return is(seen, "UpdateEpoch") && atomic_load(&held) ? FAKE_DROP : FAKE_SERVE;
}

// Until then the one before may write on.
static void who_writes_says_so_when_all_chunkservers_know_it(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    atomic_store(&held, true);
    set_hook(bench, no_new_epoch);
    bench_start(bench, CG_OPEN_ON_WRITE, 20000);
    await_epoch_said(bench, 0);
    uint8_t data[4096] = {7};
    struct iovec iov = {data, sizeof(data)};
    atomic_int done = 0;
    struct cg_io io;
    submit_write(bench, &io, &iov, 0, &done);
    AWAIT(fake_count(&bench->fake, "UpdateEpoch") != 0);
    take_snapshot(bench);
    await_watched(bench, 2);
    await_epoch_said(bench, 0);
    atomic_store(&held, false);
    await_epoch_said(bench, bench->fake.epoch);
    AWAIT(atomic_load(&done) != 0);
    assert_int_equal(io.result, 0);
    bench_end(bench);
}

static void a_writer_that_is_cut_off_learns_of_a_snapshot_from_the_chunkservers(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    set_hook(bench, no_news);
    bench_start(bench, 0, 20000);
    uint8_t data[4096] = {7};
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    assert_true(written_with(bench, 0, 1, 0));
    take_snapshot(bench);
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.shown = 1;
    pthread_mutex_unlock(&bench->fake.lock);
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), 0);
    assert_true(written_with(bench, 0, 2, 1));
    bench_end(bench);
}

static void a_snapshot_is_opened_for_reading_only(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.is_snapshot = true;
    bench_start(bench, 0, 0);
    struct cg_volume_info info;
    cg_volume_info(bench->volume, &info);
    assert_true(info.read_only);
    uint8_t data[4096];
    assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), 0), -EROFS);
    assert_int_equal(cg_trim(bench->volume, sizeof(data), 0), -EROFS);
    bench->fake.segments[0] = 1;
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    assert_int_equal(fake_count(&bench->fake, "ReadChunkSnapshot"), 1);
    assert_int_equal(fake_count(&bench->fake, "ReadChunk"), 0);
    assert_int_equal(fake_count(&bench->fake, "IncreaseFileEpoch"), 0);
    assert_int_equal(watched(bench), 0);
    bench_end(bench);
}

static void show_snapshot(struct bench *bench, uint64_t number) {
    pthread_mutex_lock(&bench->fake.lock);
    bench->fake.seq = number;
    pthread_mutex_unlock(&bench->fake.lock);
}

static void another_snapshot_of_the_same_name_is_not_read(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.is_snapshot = true;
    bench->fake.lease_us = 1000000;
    bench_start(bench, 0, 20000);
    bench->fake.segments[0] = 1;
    uint8_t data[4096];
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0), 0);
    show_snapshot(bench, 9);
    int result = 0;
    for (uint64_t deadline = patience_deadline(); result == 0;) {
        assert_true(patience_left(deadline));
        usleep(1000);
        result = cg_pread(bench->volume, data, sizeof(data), 0);
    }
    assert_int_equal(result, -ENOENT);
    bench_end(bench);
}

static enum fake_verdict hold_sessions(struct fake_seen *seen) {
    return atomic_load(&held) && is(seen, "RefreshSession") ? FAKE_DROP : FAKE_SERVE;
}

static void a_snapshot_is_not_read_without_a_lease(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.is_snapshot = true;
    bench->fake.lease_us = 1000000;
    atomic_store(&held, true);
    set_hook(bench, hold_sessions);
    bench_start(bench, 0, 1500);
    bench->fake.segments[0] = 1;
    uint8_t data[4096];
    int result = 0;
    for (uint64_t deadline = patience_deadline(); result == 0;) {
        assert_true(patience_left(deadline));
        usleep(1000);
        result = cg_pread(bench->volume, data, sizeof(data), 0);
    }
    assert_int_equal(result, -ETIMEDOUT);
    atomic_store(&held, false);
    for (uint64_t deadline = patience_deadline();
         cg_pread(bench->volume, data, sizeof(data), 0) != 0;) {
        assert_true(patience_left(deadline));
    }
    bench_end(bench);
}

static void who_watches_needs_no_refresh(void **state) {
    (void)state;
    struct bench *bench = bench_new(true);
    bench->fake.lease_us = 1000000;
    bench->fake.watch_renews = true;
    bench->fake.refuse_refresh = true;
    bench_start(bench, 0, 10000);
    usleep(1500000);
    uint8_t data[4096];
    assert_int_equal(cg_pread(bench->volume, data, sizeof(data), 0),
                     0); // a hole: with a lease only
    bench_end(bench);
}

int main(int argc, char **argv) {
    if (argc > 1) {
        cmocka_set_test_filter(argv[1]);
    }
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_snapshot_waits_for_the_writes_that_belong_to_it),
        cmocka_unit_test(changes_wait_while_other_volumes_get_a_snapshot_but_not_for_ever),
        cmocka_unit_test(who_writes_says_so_when_all_chunkservers_know_it),
        cmocka_unit_test(a_writer_that_is_cut_off_learns_of_a_snapshot_from_the_chunkservers),
        cmocka_unit_test(a_snapshot_is_opened_for_reading_only),
        cmocka_unit_test(another_snapshot_of_the_same_name_is_not_read),
        cmocka_unit_test(a_snapshot_is_not_read_without_a_lease),
        cmocka_unit_test(who_watches_needs_no_refresh),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
