// SPDX-License-Identifier: BSD-3-Clause
//
// Repacking (chunks/repack.h) on the simulated disk. Checksums do not tell any two blocks apart.
// `--defects`: interrupting it has to reveal the defects that need no second replica.
#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "defects.h"
#include "simdisk_internal.h"
#include "simstore.h"

#define BLOCKS    (SIMSTORE_CHUNK / CG_BLOCK_SIZE)
#define LONG      64U // blocks of a run that stays while there are snapshots
#define TRIMMED   20U
#define IDLE      1200U // turns, which include a tick
#define STEP_ENDS 44U   // turns, in which both steps of the usual chunk end

static const uint32_t rewritten[] = {3, 9, 10};

static struct cg_store_stats stats_of(const struct simstore *s) {
    struct cg_store_stats stats;
    cg_store_stats(s->store, &stats);
    return stats;
}

static void change(struct simstore *s, enum cg_op_kind kind, uint32_t first, uint32_t count,
                   uint8_t fill) {
    assert_int_equal(CG_STATUS(SUCCESS), simstore_mutate_patiently(s, kind, 1, first, count, fill));
}

// Takes snapshot n, and then writes n + 1 to some blocks.
static void age(struct simstore *s) {
    s->sn++;
    for (size_t i = 0; i < sizeof(rewritten) / sizeof(rewritten[0]); i++) {
        change(s, CG_MUTATE_WRITE, rewritten[i], 1, (uint8_t)(s->sn + 1));
    }
}

// The first step has begun when this returns.
static struct simstore *aged(struct simstore *s) {
    s->own_checksums = true;
    change(s, CG_MUTATE_WRITE, 0, BLOCKS, 1);
    age(s);
    change(s, CG_MUTATE_TRIM, TRIMMED, 1, 0);
    assert_true(simstore_checkpoint(s));
    return s;
}

static void expect_view(struct simstore *s, uint64_t shown) {
    uint64_t night = shown != 0 ? shown : s->sn + 1;
    s->shown = shown;
    for (size_t i = 0; i < sizeof(rewritten) / sizeof(rewritten[0]); i++) {
        simstore_expect(s, 1, rewritten[i], (int)night);
    }
    simstore_expect(s, 1, 4, 1);
    simstore_expect(s, 1, TRIMMED, night == 1 ? 1 : 0);
    s->shown = 0;
}

static void expect_all(struct simstore *s) {
    for (uint64_t shown = 0; shown <= s->sn; shown++) {
        expect_view(s, shown);
    }
}

static uint32_t redirected(struct simstore *s) {
    const struct cg_chunk *chunk = cg_chunk_find(simstore_copyset(s, 1), 1);
    uint32_t count = 0;
    for (uint32_t block = 0; block < BLOCKS; block++) {
        count += cg_versions_region(&chunk->versions, block) != 0;
    }
    return count;
}

static void rest(struct simstore *s) {
    (void)simstore_checkpoint(s);
    simstore_run(s, IDLE);
}

static void lose_power(struct simstore *s, enum simdisk_crash mode) {
    simdisk_crash(s->sim, mode);
    assert_int_equal(0, simstore_restart(s));
}

static void delete_snapshots(struct simstore *s) {
    assert_int_equal(CG_STATUS(SUCCESS), simstore_delete_snapshots(s, 1));
    simstore_run(s, 100);
}

static const uint8_t *file_of(const struct simstore *s, uint64_t *length) {
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(1, path);
    return simdisk_bytes(s->sim, path, length);
}

static uint32_t cells_with_data(const struct simstore *s) {
    uint64_t length;
    const uint8_t *file = file_of(s, &length);
    uint32_t count = 0;
    for (uint32_t cell = 0; cell < 8 * BLOCKS; cell++) {
        uint64_t offset = cg_region_offset(SIMSTORE_CHUNK, (uint8_t)(cell / BLOCKS), cell % BLOCKS);
        count += offset < length && file[offset] != 0;
    }
    return count;
}

// The operations that the disk has not begun wait until `release`.
static void hold(struct simstore *s, struct cg_list *held) {
    cg_list_init(held);
    cg_list_splice_back(held, &s->sim->queue);
    assert_false(cg_list_empty(held));
    s->sim->queued = 0;
}

static void release(struct simstore *s, struct cg_list *held) {
    CG_LIST_FOREACH (node, held) {
        s->sim->queued++;
    }
    cg_list_splice_back(&s->sim->queue, held);
}

static void each_redirected_block_is_copied_twice_and_its_space_returns(void **state) {
    struct simstore *s = aged(*state);
    rest(s);
    uint64_t copied = stats_of(s).repacked_bytes;
    for (unsigned night = 0; night < 3; night++) {
        age(s);
        assert_int_not_equal(0, redirected(s));
        rest(s);
        assert_int_equal(0, redirected(s));
    }
    assert_int_equal(3 * 2 * 3 * CG_BLOCK_SIZE, stats_of(s).repacked_bytes - copied);
    assert_int_equal(BLOCKS + 4 * 3, cells_with_data(s)); // the trimmed one is in a snapshot
    lose_power(s, SIMDISK_DROP_ALL);
    expect_all(s);
}

static void long_runs_move_when_the_last_snapshot_is_gone(void **state) {
    struct simstore *s = aged(*state);
    change(s, CG_MUTATE_WRITE, BLOCKS - LONG, LONG, 7);
    rest(s);
    assert_int_equal(LONG, redirected(s));
    delete_snapshots(s);
    rest(s);
    assert_int_equal(0, redirected(s));
    uint64_t length;
    assert_non_null(file_of(s, &length));
    assert_int_equal(CG_CHUNK_DATA_OFFSET + SIMSTORE_CHUNK, length);
    lose_power(s, SIMDISK_DROP_ALL);
    expect_view(s, 0);
    simstore_expect(s, 1, BLOCKS - 1, 7);
}

static void long_runs_of_zeros_are_not_written(void **state) {
    struct simstore *s = aged(*state);
    rest(s);
    uint64_t copied = stats_of(s).repacked_bytes;
    change(s, CG_MUTATE_ZERO, BLOCKS - LONG, LONG, 0);
    delete_snapshots(s);
    rest(s);
    assert_int_equal(copied, stats_of(s).repacked_bytes);
    simstore_expect(s, 1, BLOCKS - 1, 0);
}

static void a_chunk_that_was_aged_earlier_is_repacked_when_it_is_read(void **state) {
    struct simstore *s = aged(*state);
    lose_power(s, SIMDISK_DROP_ALL);
    expect_all(s);
    assert_int_not_equal(0, redirected(s));
    simstore_run(s, 2 * IDLE);
    assert_int_equal(0, redirected(s));
    expect_all(s);
}

static void a_write_waits_for_one_step_only(void **state) {
    struct simstore *s = aged(*state);
    change(s, CG_MUTATE_WRITE, 0, 1, 1);
    assert_int_equal(4 * CG_BLOCK_SIZE, stats_of(s).repacked_bytes);
}

static void the_scrub_waits_for_a_step(void **state) {
    struct simstore *s = *state;
    s->options.scrub_rate = 1U << 30;
    lose_power(s, SIMDISK_KEEP_ALL);
    struct cg_list held;
    hold(aged(s), &held);
    assert_int_equal(0, cg_store_scrub(s->store, 1));
    simstore_run(s, 3 * IDLE);
    release(s, &held);
    simstore_run(s, 3 * IDLE);
    assert_int_equal(0, stats_of(s).scrub.skipped);
    assert_true(stats_of(s).scrub.checked >= BLOCKS - 1);
}

static void a_damaged_block_is_not_copied(void **state) {
    struct simstore *s = aged(*state);
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(1, path);
    assert_int_equal(0, simdisk_flip(s->sim, path, cg_region_offset(SIMSTORE_CHUNK, 0, 3), 1));
    rest(s);
    assert_int_equal(0, stats_of(s).repacked_bytes);
    expect_view(s, 0);
}

static void a_damaged_slot_loses_nothing_before_the_next_checkpoint(void **state) {
    (void)state;
    for (uint64_t slot = 0; slot < 2; slot++) {
        struct simstore s;
        char path[CG_CHUNK_PATH_MAX];
        simstore_create(&s, 1);
        assert_int_equal(0, simstore_open(&s));
        simstore_run(aged(&s), IDLE);
        assert_int_equal(0, redirected(&s));
        simstore_path(1, path);
        assert_int_equal(0, simdisk_flip(s.sim, path, slot * CG_CHUNK_SLOT_STRIDE + 20, 1));
        lose_power(&s, SIMDISK_DROP_ALL);
        expect_all(&s);
        simstore_destroy(&s);
    }
}

static void note_byte(void *user, const struct cg_read_result *result) {
    *(int *)user = result->status == CG_STATUS(SUCCESS) ? result->data[0] : -1;
}

static void a_slow_read_of_a_snapshot_does_not_see_the_next_use_of_its_cell(void **state) {
    struct simstore *s = aged(*state);
    int bytes[32] = {0}; // some are served from the page cache at once
    struct cg_list step, slow;
    hold(s, &step);
    for (unsigned i = 0; i < 32; i++) {
        cg_store_read(s->store, &(struct cg_query){.copyset = simstore_copyset(s, 1),
                                                   .chunk_id = 1,
                                                   .snapshot = 1,
                                                   .offset = rewritten[0] * CG_BLOCK_SIZE,
                                                   .size = CG_BLOCK_SIZE,
                                                   .done = note_byte,
                                                   .user = &bytes[i]});
    }
    simreactor_iterate(s->reactor);
    hold(s, &slow);
    release(s, &step);
    simstore_run(s, 3 * IDLE);
    assert_int_equal(0, redirected(s));
    release(s, &slow);
    simstore_run(s, IDLE);
    for (unsigned i = 0; i < 32; i++) {
        assert_int_equal(1, bytes[i]);
    }
}

// ---- Interruptions

enum { KILLED = SIMDISK_CRASH_MODES, NO_SPACE, INTERRUPTIONS };

// Afterwards, writes reuse the cells that are unused, and the power fails.
static void interrupt(uint64_t seed) {
    unsigned turns = seed / INTERRUPTIONS % STEP_ENDS, kind = seed % INTERRUPTIONS;
    struct simstore s;
    simstore_create(&s, seed);
    assert_int_equal(0, simstore_open(&s));
    aged(&s);
    if (kind == NO_SPACE) {
        simdisk_run_out(s.sim, turns, 1, -ENOSPC);
        simstore_run(&s, 2 * STEP_ENDS);
        simdisk_run_out(s.sim, 0, 0, 0);
        assert_int_equal(0, stats_of(&s).disk_error);
    } else {
        simstore_run(&s, turns);
    }
    if (kind < KILLED) {
        lose_power(&s, (enum simdisk_crash)kind);
    } else if (kind == KILLED || cg_store_suspended(s.store)) {
        assert_int_equal(0, simstore_restart(&s));
    }
    age(&s);
    simstore_run(&s, 10);
    lose_power(&s, SIMDISK_ANY_WRITES);
    expect_all(&s);
    rest(&s);
    assert_int_equal(0, redirected(&s));
    expect_all(&s);
    simstore_destroy(&s);
}

static void an_interruption_at_any_point_loses_nothing(void **state) {
    struct simstore *s = aged(*state);
    simstore_run(s, STEP_ENDS - 1);
    assert_true(redirected(s) == 0 && cg_store_idle(s->store));
    for (uint64_t seed = 0; seed < INTERRUPTIONS * STEP_ENDS; seed++) {
        interrupt(seed);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, simstore_setup, simstore_teardown)

int main(int argc, char **argv) {
    if (argc > 1 && strcmp(argv[1], "--defects") == 0) {
        return defects_are_found(interrupt, DEFECTS_OF_REPACKING, DEFECTS_OF_CATCHING_UP) ? 0 : 1;
    }
    const struct CMUnitTest tests[] = {
        TEST(each_redirected_block_is_copied_twice_and_its_space_returns),
        TEST(long_runs_move_when_the_last_snapshot_is_gone),
        TEST(long_runs_of_zeros_are_not_written),
        TEST(a_chunk_that_was_aged_earlier_is_repacked_when_it_is_read),
        TEST(a_write_waits_for_one_step_only),
        TEST(the_scrub_waits_for_a_step),
        TEST(a_damaged_block_is_not_copied),
        cmocka_unit_test(a_damaged_slot_loses_nothing_before_the_next_checkpoint),
        TEST(a_slow_read_of_a_snapshot_does_not_see_the_next_use_of_its_cell),
        TEST(an_interruption_at_any_point_loses_nothing),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
