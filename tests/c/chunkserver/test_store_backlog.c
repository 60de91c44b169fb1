// SPDX-License-Identifier: BSD-3-Clause
//
// Blocks that are in the log alone (chunks/backlog.h), case by case, on the simulated disk.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <errno.h>

#include "base/clock.h"
#include "logplace.h"
#include "simstore.h"

#define CHUNK  2U
#define PATH   "chunks/1-1/chunk_2"
#define BLOCKS (SIMSTORE_CHUNK / CG_BLOCK_SIZE)
#define OLD    0xee // what all of them hold at first

static struct cg_store_stats stats_of(const struct simstore *s) {
    struct cg_store_stats stats;
    cg_store_stats(s->store, &stats);
    return stats;
}

static void write_blocks(struct simstore *s, uint32_t block, uint32_t count, uint8_t fill) {
    assert_int_equal(CG_STATUS(SUCCESS),
                     simstore_mutate_patiently(s, CG_MUTATE_WRITE, CHUNK, block, count, fill));
    while (!cg_ops_idle(s->store)) {
        simstore_turn(s); // it is applied
    }
}

static void lose_power(struct simstore *s) {
    simdisk_crash(s->sim, SIMDISK_DROP_ALL);
    assert_int_equal(0, simstore_restart(s));
}

// The chunk is full and saved.
static struct simstore *begin(void **state, enum cg_backlog_use use) {
    struct simstore *s = *state;
    s->options.backlog = use;
    s->options.backlog_blocks = 8; // the simulated disk makes no 1000 writes a second
    s->options.wal_bytes = 32U << 20;
    lose_power(s);
    write_blocks(s, 0, BLOCKS, OLD);
    assert_true(simstore_checkpoint(s));
    return s;
}

static int in_file(const struct simstore *s, uint32_t block) {
    uint64_t length;
    return simdisk_bytes(s->sim, PATH, &length)[CG_CHUNK_DATA_OFFSET + block * CG_BLOCK_SIZE];
}

static struct logplace in_log(struct simstore *s, uint32_t block) {
    return logplace_of(cg_chunk_find(simstore_copyset(s, CHUNK), CHUNK), cg_cell(0, block));
}

// ---- Going home

static void the_newest_version_goes_home_once_and_neighbours_together(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_ALWAYS);
    for (uint8_t round = 1; round <= 3; round++) {
        for (uint32_t i = 0; i < 8; i++) {
            write_blocks(s, i * 5 % 8, 1, round);
        }
    }
    assert_int_equal(OLD, in_file(s, 7));
    assert_int_equal(8, stats_of(s).backlog.blocks);
    simstore_run(s, 3000); // the log has written all it wants to
    uint64_t writes = simdisk_writes(s->sim);
    write_blocks(s, BLOCKS - 16, 16, 9); // for what a checkpoint writes anyway
    assert_true(simstore_checkpoint(s));
    uint64_t with_backlog = simdisk_writes(s->sim) - writes;
    write_blocks(s, BLOCKS - 16, 16, 9);
    assert_true(simstore_checkpoint(s));
    assert_int_equal(with_backlog - 1, simdisk_writes(s->sim) - writes - with_backlog);
    assert_int_equal(3, in_file(s, 7));
    assert_int_equal(8, stats_of(s).backlog.home_blocks);
    assert_int_equal(0, stats_of(s).backlog.blocks);
}

static void what_is_written_over_during_a_checkpoint_waits_for_the_next(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_ALWAYS);
    for (uint32_t block = 0; block < BLOCKS; block++) {
        write_blocks(s, block, 1, 1);
    }
    simdisk_hold_reads(s->sim, true);
    cg_store_checkpoint(s->store);
    write_blocks(s, BLOCKS - 1, 1, 2);
    simdisk_hold_reads(s->sim, false);
    while (cg_store_checkpointing(s->store)) {
        simstore_turn(s);
    }
    assert_int_equal(OLD, in_file(s, BLOCKS - 1));
    lose_power(s);
    simstore_expect(s, CHUNK, BLOCKS - 2, 1);
    simstore_expect(s, CHUNK, BLOCKS - 1, 2);
}

static void a_write_home_that_fails_loses_nothing(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_ALWAYS);
    write_blocks(s, 3, 1, 1);
    simstore_run(s, 3000);
    simdisk_fail_write(s->sim, 0, -ENOSPC, false);
    assert_false(simstore_checkpoint(s));
    simstore_expect(s, CHUNK, 3, 1);
    simdisk_fail_write(s->sim, 0, -EIO, false);
    assert_false(simstore_checkpoint(s));
    assert_int_equal(EIO, cg_store_disk_error(s->store));
    lose_power(s);
    simstore_expect(s, CHUNK, 3, 1);
}

static void what_needs_space_at_home_does_not_stay(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_ALWAYS);
    assert_int_equal(CG_STATUS(SUCCESS), simstore_mutate(s, CG_MUTATE_TRIM, CHUNK, 0, 1, 0));
    assert_int_equal(CG_STATUS(SUCCESS), simstore_mutate(s, CG_MUTATE_ZERO, CHUNK, 1, 1, 0));
    write_blocks(s, 0, 1, 1);
    write_blocks(s, 1, 1, 1);
    s->sn++;
    write_blocks(s, 2, 1, 1);
    assert_int_equal(0, stats_of(s).backlog.added_blocks);
}

static void a_snapshot_keeps_a_version_that_never_was_in_the_file(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_ALWAYS);
    write_blocks(s, 0, 1, 1);
    s->sn++;
    write_blocks(s, 0, 1, 2);
    write_blocks(s, 0, 1, 3);
    for (unsigned round = 0; round < 2; round++) {
        s->shown = 1;
        simstore_expect(s, CHUNK, 0, 1);
        s->shown = 0;
        simstore_expect(s, CHUNK, 0, 3);
        (void)simstore_checkpoint(s);
        lose_power(s);
    }
}

// ---- Reading

static void an_older_content_with_the_same_checksum_is_not_taken_for_it(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_ALWAYS);
    s->own_checksums = true;
    write_blocks(s, 0, BLOCKS, 1);
    write_blocks(s, 0, 1, 2);
    assert_int_equal(CG_STATUS(SUCCESS), simstore_read(s, CHUNK, 0, 4)); // of log and file
    assert_int_equal(2, s->byte);
    assert_true(simstore_checkpoint(s));
    simstore_expect(s, CHUNK, 0, 2);
}

static void was_read(void *user, const struct cg_read_result *result) {
    assert_int_equal(CG_STATUS(SUCCESS), result->status);
    *(int *)user = result->data[0];
}

static void the_log_is_not_recycled_under_a_read(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_ALWAYS);
    write_blocks(s, 0, 1, 1);
    struct logplace place = in_log(s, 0);
    int byte = -1;
    simdisk_hold_reads(s->sim, true);
    cg_store_read(s->store, &(struct cg_query){.kind = CG_READ_DATA,
                                               .copyset = simstore_copyset(s, CHUNK),
                                               .chunk_id = CHUNK,
                                               .size = CG_BLOCK_SIZE,
                                               .done = was_read,
                                               .user = &byte});
    for (unsigned i = 0; i < 24; i++) { // some segments, each of which would be used again at once
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, CHUNK, 0, BLOCKS, 2));
        assert_true(simstore_checkpoint(s));
    }
    uint64_t length;
    assert_int_equal(1, simdisk_bytes(s->sim, place.path, &length)[place.offset]);
    simdisk_hold_reads(s->sim, false);
    simstore_run(s, 100);
    assert_in_range(byte, 1, 2);
}

// ---- Damage of the log

static void a_flipped_bit_and_a_lost_sector_cost_their_blocks(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_ALWAYS);
    write_blocks(s, 0, 4, 1);
    struct logplace flipped = in_log(s, 1);
    struct logplace lost = in_log(s, 2);
    assert_int_equal(0, simdisk_flip(s->sim, flipped.path, flipped.offset + 9, 0));
    assert_int_equal(0, simdisk_lose(s->sim, lost.path, lost.offset, 0));
    assert_true(simstore_checkpoint(s));
    assert_int_equal(2, s->store->bad->count);
    lose_power(s);
    simstore_expect(s, CHUNK, 0, 1);
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read(s, CHUNK, 1, 1));
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read(s, CHUNK, 2, 1));
    simstore_expect(s, CHUNK, 3, 1);
}

static void a_log_that_cannot_be_read_for_a_moment_costs_nothing(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_ALWAYS);
    write_blocks(s, 0, 1, 1);
    struct logplace place = in_log(s, 0);
    assert_int_equal(0, simdisk_lose(s->sim, place.path, place.offset, 10));
    assert_true(simstore_checkpoint(s));
    simstore_expect(s, CHUNK, 0, 1);
}

// ---- Where it pays

// Until the store has looked at a second's writes, and at the disk, which takes so long.
static void tick(struct simstore *s, unsigned read_ms) {
    uint64_t tick_ns = s->store->tick.deadline_ns;
    while (cg_reactor_now(s->reactor) < tick_ns) {
        simstore_turn(s);
    }
    simreactor_advance(s->reactor, read_ms * CG_NS_PER_MS);
    while (simdisk_pending(s->sim) > 0) {
        simstore_turn(s);
    }
}

// Returns whether they have stayed in the log.
static bool write_for_a_second(struct simstore *s, unsigned blocks, unsigned read_ms) {
    uint64_t before = stats_of(s).backlog.added_blocks;
    for (uint32_t at = 0; at < blocks; at += 8) {
        write_blocks(s, at % BLOCKS, 8, 1);
    }
    tick(s, read_ms);
    return stats_of(s).backlog.added_blocks > before;
}

static void many_writes_stay_and_go_home_when_they_are_over(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_AUTO);
    assert_false(write_for_a_second(s, 400, 1));
    assert_false(write_for_a_second(s, 1200, 1));
    assert_true(write_for_a_second(s, 400, 1));
    assert_int_equal(BLOCKS, stats_of(s).backlog.blocks);
    tick(s, 1);
    simstore_run(s, 100);
    assert_int_equal(0, stats_of(s).backlog.blocks);
    assert_false(write_for_a_second(s, 400, 1));
}

// Milliseconds that the backlog of a burst takes to reach its file. Each disk request takes one.
static uint64_t write_back_ms(struct simstore *s, bool read, bool hurry) {
    assert_false(write_for_a_second(s, 1200, 1));
    assert_true(write_for_a_second(s, 400, 1));
    while (!cg_store_checkpointing(s->store)) {
        if (read) {
            simstore_expect(s, CHUNK + 2, 0, OLD);
        }
        simreactor_advance(s->reactor, 10 * CG_NS_PER_MS);
        simreactor_iterate(s->reactor);
    }
    if (hurry) {
        cg_store_checkpoint(s->store);
    }
    uint64_t began_ns = cg_reactor_now(s->reactor);
    while (cg_store_checkpointing(s->store)) {
        simreactor_iterate(s->reactor);
        simreactor_advance(s->reactor, CG_NS_PER_MS);
        (void)simdisk_step(s->sim);
    }
    assert_int_equal(0, stats_of(s).backlog.blocks);
    return (cg_reactor_now(s->reactor) - began_ns) / CG_NS_PER_MS;
}

static void write_back_yields_to_readers_unless_somebody_waits_for_it(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_AUTO);
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, CHUNK + 2, 0, 1, OLD));
    assert_true(simstore_checkpoint(s));
    uint64_t alone = write_back_ms(s, false, false);
    assert_in_range(write_back_ms(s, true, false), 4 * alone, 40 * alone);
    assert_in_range(write_back_ms(s, true, true), 0, 2 * alone);
}

static void longer_writes_go_to_the_page_cache_meanwhile(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_AUTO);
    assert_false(write_for_a_second(s, 1200, 1));
    assert_true(write_for_a_second(s, 400, 1));
    write_blocks(s, 0, 9, 2);
    assert_int_equal(BLOCKS - 9, stats_of(s).backlog.blocks);
    assert_int_equal(2, in_file(s, 1));
}

static void a_disk_that_reads_slowly_has_none(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_AUTO);
    assert_false(write_for_a_second(s, 1200, 20));
    for (unsigned second = 0; second < 5; second++) {
        assert_false(write_for_a_second(s, 400, 1)); // until it is tried again
    }
    unsigned seconds = 0;
    while (write_for_a_second(s, 400, 20)) {
        assert_in_range(++seconds, 1, 20);
    }
    assert_in_range(seconds, 10, 20); // once may be others' doing
}

static void a_chunk_that_is_read_is_written_to_the_page_cache_for_a_while(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_AUTO);
    assert_false(write_for_a_second(s, 1200, 1));
    assert_true(write_for_a_second(s, 400, 1));
    simstore_expect(s, CHUNK, 0, 1);
    unsigned seconds = 0;
    while (!write_for_a_second(s, 400, 1)) {
        assert_in_range(++seconds, 1, 61);
    }
    assert_in_range(seconds, 59, 61);
}

// ---- A start

static uint64_t fetches_of_a_start(struct simstore *s) {
    for (uint32_t i = 0; i < 5 * BLOCKS; i++) {
        write_blocks(s, i % BLOCKS, 1, (uint8_t)(1 + i / BLOCKS));
    }
    lose_power(s);
    simstore_expect(s, CHUNK, 0, 5);
    simstore_expect(s, CHUNK, BLOCKS - 1, 5);
    return stats_of(s).log.fetches;
}

static void a_start_neither_reads_entries_back_nor_writes_them(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_AUTO);
    assert_in_range(fetches_of_a_start(s), 0, 10); // what is no write, and the chunk's first
    assert_int_equal(OLD, in_file(s, BLOCKS - 1));
}

static void without_a_backlog_it_does(void **state) {
    struct simstore *s = begin(state, CG_BACKLOG_NEVER);
    assert_in_range(fetches_of_a_start(s), 5 * BLOCKS, 6 * BLOCKS);
    assert_int_equal(5, in_file(s, BLOCKS - 1));
}

// ---- The index

static void the_index_is_as_an_array(void **state) {
    struct simstore *s = *state;
    static uint64_t model[CG_BLOCKMAP_BLOCKS];
    struct cg_block_index index = {0};
    for (unsigned turn = 0; turn < 20000; turn++) {
        uint32_t count = 1 + (uint32_t)(simdisk_random(s->sim) % (turn % 7 == 0 ? 130 : 3));
        uint32_t first = (uint32_t)(simdisk_random(s->sim) % (CG_BLOCKMAP_BLOCKS - count + 1));
        bool adds = simdisk_random(s->sim) % 8 < (turn / 2500 % 2 == 0 ? 6U : 0U);
        assert_int_equal(0, cg_block_index_reserve(&index, first, count));
        for (uint32_t block = first; block < first + count; block++) {
            if (adds) {
                cg_block_index_set(&index, block, model[block] = simdisk_random(s->sim) | 1);
            } else if (model[block] != 0) {
                cg_block_index_remove(&index, block);
                model[block] = 0;
            }
        }
        uint32_t next = CG_BLOCKMAP_BLOCKS;
        uint32_t there = 0;
        for (uint32_t block = CG_BLOCKMAP_BLOCKS; turn % 100 == 0 && block-- > 0;) {
            next = model[block] != 0 ? block : next;
            there += model[block] != 0;
            assert_int_equal(model[block], cg_block_index_get(&index, block));
            assert_int_equal(next, cg_block_index_next(&index, block));
            assert_true(block > 0 || there == index.count);
        }
    }
    cg_block_index_clear(&index);
}

#define CASE(test) cmocka_unit_test_setup_teardown(test, simstore_setup, simstore_teardown)

int main(void) {
    const struct CMUnitTest tests[] = {
        CASE(the_newest_version_goes_home_once_and_neighbours_together),
        CASE(what_is_written_over_during_a_checkpoint_waits_for_the_next),
        CASE(a_write_home_that_fails_loses_nothing),
        CASE(what_needs_space_at_home_does_not_stay),
        CASE(a_snapshot_keeps_a_version_that_never_was_in_the_file),
        CASE(an_older_content_with_the_same_checksum_is_not_taken_for_it),
        CASE(the_log_is_not_recycled_under_a_read),
        CASE(a_flipped_bit_and_a_lost_sector_cost_their_blocks),
        CASE(a_log_that_cannot_be_read_for_a_moment_costs_nothing),
        CASE(many_writes_stay_and_go_home_when_they_are_over),
        CASE(write_back_yields_to_readers_unless_somebody_waits_for_it),
        CASE(longer_writes_go_to_the_page_cache_meanwhile),
        CASE(a_disk_that_reads_slowly_has_none),
        CASE(a_chunk_that_is_read_is_written_to_the_page_cache_for_a_while),
        CASE(a_start_neither_reads_entries_back_nor_writes_them),
        CASE(without_a_backlog_it_does),
        CASE(the_index_is_as_an_array),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
