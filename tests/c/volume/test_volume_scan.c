// SPDX-License-Identifier: BSD-3-Clause
//
// Block status of long ranges. The fake cluster lacks ScanChunks and ListSegments, as an earlier
// release does. tests/cluster/test_scan.py has the bulk calls.
#include "bench.h"
#include "rpc/chunk_status.h"
#include "volume/interrupt.h"

#define CHUNKS 64U // of 1 MiB, four in a segment

static atomic_uint passed;  // requests that the hook `stall` still lets through
static atomic_uint stalled; // those that it has dropped
static const char *stalled_method;

static enum fake_verdict stall(struct fake_seen *seen) {
    if (!is(seen, stalled_method)) {
        return FAKE_SERVE;
    }
    if (atomic_load(&passed) > 0) {
        atomic_fetch_sub(&passed, 1);
        return FAKE_SERVE;
    }
    atomic_fetch_add(&stalled, 1);
    return FAKE_DO_AND_DROP;
}

static void stall_after(struct bench *bench, const char *method, unsigned count) {
    stalled_method = method;
    atomic_store(&passed, count);
    atomic_store(&stalled, 0);
    set_hook(bench, stall);
}

// The second block of every `step`-th chunk is written.
static struct bench *written(bool native, unsigned step) {
    struct bench *bench = bench_new(native);
    bench->fake.peer_count = 3;
    bench_start(bench, 0, 0);
    uint8_t data[4096] = {1};
    for (uint64_t chunk = 0; chunk < CHUNKS; chunk += step) {
        assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), chunk * MIB + 4096), 0);
    }
    return bench;
}

static void reopen(struct bench *bench, uint64_t timeout_ms) {
    cg_volume_close(bench->volume);
    open_volume(bench, CG_OPEN_READ_ONLY, timeout_ms);
}

static void assert_scan(struct bench *bench, unsigned step) {
    struct cg_extent extents[2 * CHUNKS + 1];
    unsigned count = 2 * CHUNKS / step + 1;
    assert_int_equal(cg_block_status(bench->volume, CHUNKS * MIB, 0, extents, count), count);
    for (uint64_t i = 1; i < count; i += 2) {
        assert_int_equal(extents[i].offset, i / 2 * step * MIB + 4096);
        assert_int_equal(extents[i].length, 4096);
        assert_int_equal(extents[i].flags, CG_EXTENT_DATA);
    }
    assert_int_equal(extents[count - 1].offset + extents[count - 1].length, CHUNKS * MIB);
}

// Starts a scan, waits until several of its requests are dropped, and interrupts it.
static void assert_concurrent(struct bench *bench) {
    struct cg_extent extents[2 * CHUNKS + 1];
    atomic_int done = 0;
    struct cg_io io = {.op = CG_OP_BLOCK_STATUS,
                       .length = CHUNKS * MIB,
                       .extents = extents,
                       .extent_capacity = 2 * CHUNKS + 1,
                       .timeout_ms = CG_TIMEOUT_FOREVER_MS,
                       .done = count_done,
                       .user = &done};
    cg_submit(bench->volume, &io);
    AWAIT(atomic_load(&stalled) >= 4);
    cg_volume_interrupt(bench->volume);
    AWAIT(atomic_load(&done) == 1);
    assert_int_equal(io.result, -ECANCELED);
    set_hook(bench, NULL);
}

// How many different chunks or segments the last `count` requests of the method were about.
static unsigned different(struct bench *bench, const char *method, unsigned count) {
    uint64_t seen[256];
    unsigned found = 0;
    pthread_mutex_lock(&bench->fake.lock);
    for (unsigned i = bench->fake.log_count; i-- > 0 && count > 0;) {
        const struct fake_log *entry = &bench->fake.log[i];
        if (strcmp(entry->method, method) != 0) {
            continue;
        }
        count--;
        seen[found] = entry->request.chunkId + entry->offset;
        unsigned at = 0;
        while (seen[at] != seen[found]) {
            at++;
        }
        found += at == found;
    }
    pthread_mutex_unlock(&bench->fake.lock);
    return found;
}

static void old_chunkserver_gets_concurrent_single_queries(void **state) {
    (void)state;
    struct bench *bench = written(true, 1);
    assert_scan(bench, 1);
    assert_true(fake_count(&bench->fake, "ScanChunks") > 0);
    stall_after(bench, "GetBlockStatus", 1);
    assert_concurrent(bench);
    assert_true(different(bench, "GetBlockStatus", atomic_load(&stalled)) >= 4);
    assert_scan(bench, 1);
    bench_end(bench);
}

static void reader_of_an_old_mds_finds_holes_between_segments(void **state) {
    (void)state;
    struct bench *bench = written(true, 16);
    reopen(bench, 0);
    assert_scan(bench, 16);
    bench_end(bench);
}

static void curvebs_is_asked_for_several_segments_at_a_time(void **state) {
    (void)state;
    struct bench *bench = written(false, 16);
    reopen(bench, 0);
    struct cg_extent extents[16];
    assert_int_equal(cg_block_status(bench->volume, CHUNKS * MIB, 0, extents, 16), 8);
    for (uint64_t i = 0; i < 8; i++) {
        assert_int_equal(extents[i].length, i % 2 == 0 ? 4 * MIB : 12 * MIB);
        assert_int_equal(extents[i].flags == CG_EXTENT_DATA, i % 2 == 0);
    }
    reopen(bench, 0);
    stall_after(bench, "GetOrAllocateSegment", 6);
    assert_concurrent(bench);
    assert_true(different(bench, "GetOrAllocateSegment", atomic_load(&stalled)) >= 4);
    bench_end(bench);
}

static enum fake_verdict answer_slowly(struct fake_seen *seen) {
    seen->delay_ms = is(seen, "GetBlockStatus") ? 100 : 0;
    return FAKE_SERVE;
}

static void timeout_counts_from_the_last_progress(void **state) {
    (void)state;
    struct bench *bench = written(true, 1);
    reopen(bench, 4000); // the answers take 6.4 s
    set_hook(bench, answer_slowly);
    assert_scan(bench, 1);
    stall_after(bench, "GetBlockStatus", 20);
    struct cg_extent extents[2 * CHUNKS + 1];
    assert_int_equal(cg_block_status(bench->volume, CHUNKS * MIB, 0, extents, 2 * CHUNKS + 1),
                     -ETIMEDOUT);
    bench_end(bench);
}

static enum fake_verdict change_leader(struct fake_seen *seen) {
    if (is(seen, "GetBlockStatus") && atomic_fetch_add(&passed, 1) % 50 == 20) {
        seen->fake->leader = (seen->fake->leader + 1) % 3;
    }
    return FAKE_SERVE;
}

static void scan_follows_a_changing_leader(void **state) {
    (void)state;
    struct bench *bench = written(true, 1);
    atomic_store(&passed, 0);
    set_hook(bench, change_leader);
    assert_scan(bench, 1);
    assert_true(STAT(bench, redirects) > 0);
    bench_end(bench);
}

static enum fake_verdict damage_chunk_8(struct fake_seen *seen) {
    seen->status = CG_STATUS(CRC_FAIL);
    bool damaged = is(seen, "GetBlockStatus") && seen->chunk->volumeOffset == 8 * MIB;
    return damaged ? FAKE_ANSWER_STATUS : FAKE_SERVE;
}

static void error_counts_only_where_the_extents_reach_it(void **state) {
    (void)state;
    struct bench *bench = written(true, 32);
    uint8_t data[4096] = {1};
    for (uint64_t chunk = 4; chunk <= 8; chunk++) {
        assert_int_equal(cg_pwrite(bench->volume, data, sizeof(data), chunk * MIB + 4096), 0);
    }
    set_hook(bench, damage_chunk_8);
    struct cg_extent extents[64];
    assert_int_equal(cg_block_status(bench->volume, CHUNKS * MIB, 0, extents, 9), 9);
    assert_int_equal(cg_block_status(bench->volume, CHUNKS * MIB, 0, extents, 64), -EBADMSG);
    bench_end(bench);
}

int main(int argc, char **argv) {
    if (argc > 1) {
        cmocka_set_test_filter(argv[1]);
    }
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(old_chunkserver_gets_concurrent_single_queries),
        cmocka_unit_test(reader_of_an_old_mds_finds_holes_between_segments),
        cmocka_unit_test(curvebs_is_asked_for_several_segments_at_a_time),
        cmocka_unit_test(timeout_counts_from_the_last_progress),
        cmocka_unit_test(scan_follows_a_changing_leader),
        cmocka_unit_test(error_counts_only_where_the_extents_reach_it),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
