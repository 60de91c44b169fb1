// SPDX-License-Identifier: BSD-3-Clause
//
// Clients that work on many chunks, a little on each: the cache of their metadata, and checkpoints.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/clock.h"
#include "chunkserver/checkpoint/state.h"
#include "simstore.h"

#define KEPT   4U
#define MANY   40U
#define BLOCKS (SIMSTORE_CHUNK / CG_BLOCK_SIZE)

static void write_blocks(struct simstore *s, uint64_t chunk, uint32_t count, uint8_t fill) {
    assert_int_equal(CG_STATUS(SUCCESS),
                     simstore_mutate_patiently(s, CG_MUTATE_WRITE, chunk, 0, count, fill));
    while (!cg_ops_idle(s->store)) {
        simstore_turn(s); // it is applied
    }
}

static void write_all(struct simstore *s, uint32_t count, uint8_t fill) {
    for (uint64_t chunk = 1; chunk <= MANY; chunk++) {
        write_blocks(s, chunk, count, fill);
    }
}

static void expect_all(struct simstore *s, uint8_t fill) {
    for (uint64_t chunk = 1; chunk <= MANY; chunk++) {
        simstore_expect(s, chunk, 0, fill);
    }
}

static void lose_power(struct simstore *s, uint32_t chunks_max) {
    s->options.chunks_max = chunks_max;
    simdisk_crash(s->sim, SIMDISK_DROP_ALL);
    assert_int_equal(0, simstore_restart(s));
}

// MANY chunks are saved, and none is in memory.
static struct simstore *begin(void **state, uint32_t chunks_max) {
    struct simstore *s = *state;
    s->options.chunks_kept = KEPT;
    s->options.wal_bytes = 64U << 20;
    s->options.backlog = CG_BACKLOG_ALWAYS;
    lose_power(s, 0);
    write_all(s, 1, 1);
    assert_true(simstore_checkpoint(s));
    lose_power(s, chunks_max);
    assert_int_equal(0, cg_chunks_cached(s->store));
    return s;
}

// ---- The cache

static void it_grows_to_hold_what_is_in_use(void **state) {
    struct simstore *s = begin(state, 4 * MANY);
    uint64_t checkpoints = cg_checkpoint_count(s->store);
    write_all(s, 1, 2);
    expect_all(s, 2);
    assert_int_equal(MANY, cg_chunks_cached(s->store));
    assert_int_equal(0, cg_chunks_evicted(s->store));
    assert_int_equal(checkpoints, cg_checkpoint_count(s->store));
}

static void it_does_not_grow_for_what_is_passed_over(void **state) {
    struct simstore *s = begin(state, 4 * MANY);
    for (uint64_t chunk = 1; chunk <= MANY; chunk++) {
        simstore_expect(s, chunk, 0, 1);
        simreactor_advance(s->reactor, 20 * CG_NS_PER_S);
    }
    assert_int_equal(KEPT, cg_chunks_cached(s->store));
    assert_int_equal(0, cg_chunks_evicted(s->store));
}

static void it_does_not_grow_for_chunks_that_are_not_there(void **state) {
    struct simstore *s = begin(state, 4 * MANY);
    for (uint64_t chunk = MANY + 1; chunk <= 2 * MANY; chunk++) {
        assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), simstore_read_patiently(s, chunk, 0, 1));
    }
    assert_int_equal(KEPT, cg_chunks_cached(s->store));
}

static void one_that_is_too_small_keeps_to_its_limit_and_says_so(void **state) {
    struct simstore *s = begin(state, 2 * KEPT);
    for (uint8_t fill = 2; fill < 5; fill++) {
        write_all(s, 1, fill);
        expect_all(s, fill);
    }
    assert_int_equal(2 * KEPT, cg_chunks_cached(s->store));
    assert_true(cg_chunks_evicted(s->store) >= MANY);
}

static void a_start_with_a_smaller_one_applies_all_that_was_dirty(void **state) {
    struct simstore *s = begin(state, 4 * MANY);
    write_all(s, 1, 2);
    assert_int_equal(MANY, cg_chunks_dirty(s->store));
    lose_power(s, KEPT);
    expect_all(s, 2);
}

// ---- Checkpoints

static unsigned most_chunks_at_once(struct simstore *s) {
    unsigned most = 0;
    cg_store_checkpoint(s->store);
    while (cg_store_checkpointing(s->store)) {
        most = s->store->checkpoint->flushing > most ? s->store->checkpoint->flushing : most;
        simstore_turn(s);
    }
    return most;
}

static void chunks_with_few_new_blocks_are_saved_side_by_side(void **state) {
    struct simstore *s = begin(state, 4 * MANY);
    write_all(s, 1, 2);
    assert_int_equal(CG_FLUSHES, most_chunks_at_once(s));
    lose_power(s, 4 * MANY);
    assert_int_equal(0, cg_chunks_dirty(s->store));
    expect_all(s, 2);
}

static void those_with_many_leave_the_disk_to_the_log(void **state) {
    struct simstore *s = begin(state, 4 * MANY);
    write_all(s, 15, 2); // longer writes would be direct, and leave nothing to write back
    assert_int_equal(2, most_chunks_at_once(s));
}

// It has 20 s otherwise, and would be hurried by the first client who is refused.
static void a_checkpoint_hurries_before_the_cache_is_full(void **state) {
    struct simstore *s = begin(state, MANY);
    expect_all(s, 1);
    simdisk_hold_reads(s->sim, true); // of the backlog: it does not get on
    for (uint64_t chunk = 1; chunk < MANY; chunk++) {
        write_blocks(s, chunk, 1, 2);
        if (chunk == MANY * 3 / 4) {
            assert_true(cg_store_checkpointing(s->store));
            assert_false(s->store->checkpoint->hurried);
        }
    }
    assert_true(s->store->checkpoint->hurried);
    simdisk_hold_reads(s->sim, false);
}

static bool write_is_delayed(struct simstore *s) {
    struct cg_wal_stats before, after;
    cg_wal_stats(s->store->wal, &before);
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, MANY, 16, 8, 3));
    cg_wal_stats(s->store->wal, &after);
    return after.throttled_ns > before.throttled_ns;
}

// A checkpoint of one chunk does not advance, and a write was delayed with half of the log free.
static struct simstore *overrun_a_checkpoint(void **state) {
    struct simstore *s = begin(state, 4 * MANY);
    write_blocks(s, 1, 12, 2);
    assert_true(simstore_checkpoint(s));
    write_blocks(s, 1, 12, 2);
    simdisk_hold_reads(s->sim, true);
    cg_store_checkpoint(s->store);
    while (!write_is_delayed(s)) {
        assert_true(cg_wal_used(s->store->wal) < cg_wal_capacity(s->store->wal) / 2);
    }
    return s;
}

static void writes_do_not_wait_for_a_checkpoint_that_stands_still(void **state) {
    struct simstore *s = overrun_a_checkpoint(state);
    simreactor_advance(s->reactor, CG_NS_PER_S);
    bool delayed = write_is_delayed(s);
    simdisk_hold_reads(s->sim, false);
    assert_false(delayed);
}

// If they took all of the log first they would have to wait for its end.
static void writes_keep_step_with_a_long_checkpoint(void **state) {
    struct simstore *s = overrun_a_checkpoint(state);
    simdisk_hold_reads(s->sim, false);
    while (cg_checkpoint_delay_ns(s->store, cg_wal_tail(s->store->wal)) > 0) {
        simstore_turn(s);
    }
    assert_int_equal(1, s->store->checkpoint->flushing);
    assert_false(write_is_delayed(s));
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, simstore_setup, simstore_teardown)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(it_grows_to_hold_what_is_in_use),
        TEST(it_does_not_grow_for_what_is_passed_over),
        TEST(it_does_not_grow_for_chunks_that_are_not_there),
        TEST(one_that_is_too_small_keeps_to_its_limit_and_says_so),
        TEST(a_start_with_a_smaller_one_applies_all_that_was_dirty),
        TEST(chunks_with_few_new_blocks_are_saved_side_by_side),
        TEST(those_with_many_leave_the_disk_to_the_log),
        TEST(a_checkpoint_hurries_before_the_cache_is_full),
        TEST(writes_do_not_wait_for_a_checkpoint_that_stands_still),
        TEST(writes_keep_step_with_a_long_checkpoint),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
