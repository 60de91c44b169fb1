// SPDX-License-Identifier: BSD-3-Clause
//
// Sequential overwrites through shadow files (chunks/shadow.h), on the simulated disk.
#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "logplace.h"
#include "simdisk_internal.h"
#include "simstore.h"

#define BLOCKS (SIMSTORE_CHUNK / CG_BLOCK_SIZE)
#define PIECE  (BLOCKS / 4)
#define CHUNKS 6U
#define IDLE   400U // turns, after which a shadow is swapped or detached

static struct cg_store_stats stats_of(const struct simstore *s) {
    struct cg_store_stats stats;
    cg_store_stats(s->store, &stats);
    return stats;
}

static void write_pieces(struct simstore *s, uint64_t chunk, uint32_t first, uint32_t end,
                         uint8_t fill) {
    for (uint32_t i = first; i < end; i++) {
        assert_int_equal(CG_STATUS(SUCCESS), simstore_mutate_patiently(s, CG_MUTATE_WRITE, chunk,
                                                                       i * PIECE, PIECE, fill));
    }
}

static void overwrite(struct simstore *s, uint64_t chunk, uint32_t pieces, uint8_t fill) {
    write_pieces(s, chunk, 0, pieces, fill);
    simstore_run(s, 40);
}

// The first pieces have the new byte, and the others the initial one.
static void expect(struct simstore *s, uint64_t chunk, uint32_t pieces, int fill) {
    for (uint32_t block = 0; block < BLOCKS; block++) {
        simstore_expect(s, chunk, block, block < pieces * PIECE ? fill : 1);
    }
}

static void lose_power(struct simstore *s, enum simdisk_crash mode) {
    simdisk_crash(s->sim, mode);
    assert_int_equal(0, simstore_restart(s));
}

static void make_shadows_ready(struct simstore *s) {
    assert_true(simstore_checkpoint(s));
    overwrite(s, CHUNKS, 1, 1);
    assert_true(simstore_checkpoint(s));
}

// All chunks are filled with ones. Checksums do not tell any two blocks apart.
static struct simstore *filled(void **state) {
    struct simstore *s = *state;
    s->options.bypass_bytes = PIECE * CG_BLOCK_SIZE;
    s->own_checksums = true;
    lose_power(s, SIMDISK_KEEP_ALL);
    simstore_run(s, 3000); // the log creates its segments
    for (uint64_t chunk = 1; chunk <= CHUNKS; chunk++) {
        overwrite(s, chunk, 4, 1);
    }
    make_shadows_ready(s);
    return s;
}

static void overwrites_are_written_once_in_bounded_space(void **state) {
    struct simstore *s = filled(state);
    uint64_t logged = stats_of(s).wal.bytes;
    for (uint8_t i = 0; i < 5 * CHUNKS; i++) {
        overwrite(s, 1 + i % CHUNKS, 4, i);
        assert_in_range(stats_of(s).shadows.bytes, 1, 4 * SIMSTORE_CHUNK);
    }
    assert_int_equal(5 * CHUNKS * SIMSTORE_CHUNK, stats_of(s).shadows.swapped_bytes);
    assert_int_equal(0, stats_of(s).backlog.home_blocks);
    assert_true(stats_of(s).wal.bytes - logged < 2 * SIMSTORE_CHUNK);
    lose_power(s, SIMDISK_DROP_ALL);
    for (uint8_t i = 4 * CHUNKS; i < 5 * CHUNKS; i++) {
        expect(s, 1 + i % CHUNKS, 4, i);
    }
}

static void write_small(struct simstore *s, uint32_t block, uint8_t fill) {
    assert_int_equal(CG_STATUS(SUCCESS),
                     simstore_mutate_patiently(s, CG_MUTATE_WRITE, 1, block, 1, fill));
}

static struct simstore *filled_with_backlog(void **state) {
    ((struct simstore *)*state)->options.backlog = CG_BACKLOG_ALWAYS;
    return filled(state);
}

static void a_swap_makes_logged_writes_obsolete_even_with_a_damaged_slot(void **state) {
    struct simstore *s = filled_with_backlog(state);
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(1, path);
    for (uint8_t slot = 0; slot < 2; slot++) {
        for (uint32_t block = 0; block < BLOCKS; block += 7) {
            write_small(s, block, 9);
        }
        overwrite(s, 1, 4, 2 + slot);
        assert_int_equal(SIMSTORE_CHUNK, stats_of(s).shadows.swapped_bytes);
        write_small(s, BLOCKS - 1, 8);
        assert_int_equal(0, simdisk_flip(s->sim, path, slot * CG_CHUNK_SLOT_STRIDE + 96, 0));
        s->options.backlog = slot == 0 ? CG_BACKLOG_ALWAYS : CG_BACKLOG_NEVER;
        lose_power(s, SIMDISK_DROP_ALL);
        for (uint32_t block = 0; block < BLOCKS; block++) {
            simstore_expect(s, 1, block, block < BLOCKS - 1 ? 2 + slot : 8);
        }
        const struct cg_chunk *chunk = cg_chunk_find(simstore_copyset(s, 1), 1);
        assert_false(cg_blockmap_any(chunk->unsynced_blocks, 0, BLOCKS - 1)); // not written again
        make_shadows_ready(s);
    }
}

static void delete_file(struct simstore *s, uint64_t chunk) {
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(chunk, path);
    assert_int_equal(0, simdisk_disk(s->sim)->ops->unlink(simdisk_disk(s->sim), path));
}

static void damage_slots(struct simstore *s, uint64_t chunk) {
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(chunk, path);
    for (unsigned slot = 0; slot < 2; slot++) {
        assert_int_equal(0, simdisk_flip(s->sim, path, slot * CG_CHUNK_SLOT_STRIDE + 96, 0));
        uint64_t parity = slot * CG_CHUNK_SLOT_STRIDE + CG_CHUNK_SLOT_SIZE;
        assert_int_equal(0, simdisk_flip(s->sim, path, parity, 0));
    }
}

static void expect_lost(struct simstore *s, uint64_t chunk, uint32_t block) {
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, chunk, block, 1));
}

// The log has nines for every block, and the swapped file has twos.
static struct simstore *swapped_over_logged_writes(void **state, uint64_t chunk) {
    struct simstore *s = filled(state);
    for (uint32_t block = 0; block < BLOCKS; block += PIECE / 2) {
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, chunk, block, PIECE / 2, 9));
    }
    simstore_run(s, 40);
    overwrite(s, chunk, 4, 2);
    assert_int_equal(SIMSTORE_CHUNK, stats_of(s).shadows.swapped_bytes);
    return s;
}

static void check_swap_with_damaged_slots(void **state, uint64_t chunk) {
    struct simstore *s = swapped_over_logged_writes(state, chunk);
    assert_int_equal(chunk <= CHUNKS,
                     cg_chunk_table_find(&simstore_copyset(s, chunk)->table, chunk) != NULL);
    damage_slots(s, chunk);
    for (unsigned start = 0; start < 3; start++) {
        lose_power(s, SIMDISK_KEEP_ALL);
        expect(s, chunk, 4, 2);
        const struct cg_chunk *loaded = cg_chunk_find(simstore_copyset(s, chunk), chunk);
        assert_false(cg_blockmap_any(loaded->unsynced_blocks, 0, BLOCKS)); // not written again
        assert_true(start == 0 || simstore_checkpoint(s));
    }
}

static void a_swap_survives_two_damaged_slots(void **state) {
    check_swap_with_damaged_slots(state, 1);
}

static void a_swap_survives_two_damaged_slots_of_a_chunk_that_no_checkpoint_lists(void **state) {
    check_swap_with_damaged_slots(state, CHUNKS + 1);
}

static void check_deleted_after_swap(struct simstore *s) {
    for (unsigned start = 0; start < 2; start++) {
        lose_power(s, SIMDISK_KEEP_ALL);
        expect_lost(s, 1, 0);
        expect_lost(s, 1, BLOCKS - 1);
    }
}

static void a_deleted_file_brings_no_obsolete_write_back(void **state) {
    struct simstore *s = swapped_over_logged_writes(state, 1);
    write_small(s, 1, 8);
    delete_file(s, 1);
    check_deleted_after_swap(s);
    simstore_expect(s, 1, 1, 8);
}

static void a_file_that_is_rebuilt_before_the_crash_brings_no_obsolete_write_back(void **state) {
    struct simstore *s = swapped_over_logged_writes(state, 1);
    assert_true(cg_chunks_forget(simstore_copyset(s, 1)));
    delete_file(s, 1);
    expect_lost(s, 1, 0);
    check_deleted_after_swap(s);
}

static void a_damaged_payload_is_not_replaced_by_the_older_block(void **state) {
    struct simstore *s = filled(state);
    overwrite(s, 1, 1, 2);
    struct logplace place = logplace_of(cg_chunk_find(simstore_copyset(s, 1), 1), 3);
    assert_int_equal(0, simdisk_flip(s->sim, place.path, place.offset, 0));
    lose_power(s, SIMDISK_KEEP_ALL);
    simstore_expect(s, 1, 2, 2);
    expect_lost(s, 1, 3);
}

static void a_deleted_shadow_is_not_taken_for_swapped(void **state) {
    struct simstore *s = filled(state);
    overwrite(s, 1, 1, 2);
    struct logplace place = logplace_of(cg_chunk_find(simstore_copyset(s, 1), 1), 3);
    assert_int_equal(0, simdisk_disk(s->sim)->ops->unlink(simdisk_disk(s->sim), place.path));
    for (unsigned start = 0; start < 2; start++) {
        lose_power(s, SIMDISK_KEEP_ALL);
        expect_lost(s, 1, 3);
        simstore_expect(s, 1, PIECE, 1);
        assert_true(simstore_checkpoint(s));
    }
}

// Puts a block of ones, with the usual checksum, into chunk 1's file.
static void plant_stale_block(struct simstore *s, uint32_t block) {
    char path[CG_CHUNK_PATH_MAX];
    uint64_t length;
    simstore_path(2, path);
    const uint8_t *ones = simdisk_bytes(s->sim, path, &length) + CG_CHUNK_DATA_OFFSET;
    struct cg_disk *disk = simdisk_disk(s->sim);
    simstore_path(1, path);
    int handle = disk->ops->open(disk, path, O_RDWR);
    assert_int_equal(CG_BLOCK_SIZE, disk->ops->write(disk, handle, ones, CG_BLOCK_SIZE,
                                                     cg_region_offset(SIMSTORE_CHUNK, 0, block)));
    disk->ops->close(disk, handle);
}

static struct simstore *with_hole(void **state) {
    struct simstore *s = filled(state);
    assert_int_equal(CG_STATUS(SUCCESS), simstore_mutate(s, CG_MUTATE_TRIM, 1, 0, PIECE, 0));
    assert_true(simstore_checkpoint(s));
    return s;
}

// A copy from another replica can have another version in the payload's place.
static void another_version_is_not_taken_for_a_bypassed_payload(void **state) {
    struct simstore *s = with_hole(state);
    overwrite(s, 1, 1, 2);
    plant_stale_block(s, 3);
    lose_power(s, SIMDISK_KEEP_ALL);
    simstore_expect(s, 1, 2, 2);
    expect_lost(s, 1, 3);
}

static void write_and_damage_log(struct simstore *s, uint32_t block, uint8_t fill) {
    write_small(s, block, fill);
    struct logplace place = logplace_at(s->store->wal, cg_wal_tail(s->store->wal) - CG_WAL_BLOCK);
    simstore_run(s, 3000); // the log is sealed
    assert_int_equal(0, simdisk_flip(s->sim, place.path, place.offset, 0));
}

static void a_block_that_the_log_has_lost_is_taken_from_the_file_only_if_it_is_there(void **state) {
    struct simstore *s = with_hole(state);
    write_and_damage_log(s, 3, 7);
    write_and_damage_log(s, 4, 8);
    write_and_damage_log(s, PIECE, 9);
    plant_stale_block(s, 3);
    lose_power(s, SIMDISK_KEEP_ALL);
    expect_lost(s, 1, 3);
    simstore_expect(s, 1, 4, 8);
    simstore_expect(s, 1, PIECE, 9);
}

static void a_logged_write_beside_the_stream_survives(void **state) {
    struct simstore *s = filled_with_backlog(state);
    write_small(s, BLOCKS - 1, 9);
    overwrite(s, 1, 3, 2);
    simstore_run(s, IDLE);
    lose_power(s, SIMDISK_DROP_ALL);
    simstore_expect(s, 1, 0, 2);
    simstore_expect(s, 1, BLOCKS - 1, 9);
}

static void a_replayed_deletion_destroys_no_payload(void **state) {
    struct simstore *s = filled(state);
    for (unsigned i = 0; i < 3; i++) { // the new file's sequence is then below the checkpoint's
        write_small(s, 0, 1);
        assert_true(simstore_checkpoint(s));
    }
    assert_int_equal(CG_STATUS(SUCCESS), simstore_mutate(s, CG_MUTATE_DELETE, 1, 0, 0, 0));
    overwrite(s, 1, 4, 2);
    overwrite(s, 1, 4, 3);
    lose_power(s, SIMDISK_DROP_ALL);
    expect(s, 1, 4, 3);
}

static void an_index_that_a_later_term_reuses_is_applied(void **state) {
    struct simstore *s = filled(state);
    overwrite(s, 1, 4, 2);
    struct cg_chunk *chunk = cg_chunk_find(simstore_copyset(s, 1), 1);
    assert_int_not_equal(0, chunk->complete.term);
    chunk->complete.index += 100; // as if the log had lost its end
    assert_true(simstore_checkpoint(s));
    lose_power(s, SIMDISK_DROP_ALL);
    write_small(s, 0, 3);
    simstore_expect(s, 1, 0, 3);
}

static void the_smaller_part_is_copied(void **state) {
    struct simstore *s = filled(state);
    overwrite(s, 1, 3, 2);
    overwrite(s, 2, 1, 3);
    expect(s, 1, 3, 2);
    expect(s, 2, 1, 3);
    simstore_run(s, IDLE);
    assert_true(simstore_checkpoint(s));
    assert_int_equal(1, stats_of(s).shadows.swaps);
    assert_int_equal(PIECE, stats_of(s).backlog.home_blocks);
    lose_power(s, SIMDISK_DROP_ALL);
    expect(s, 1, 3, 2);
    expect(s, 2, 1, 3);
}

static void a_snapshot_keeps_blocks_that_are_in_a_shadow(void **state) {
    struct simstore *s = filled(state);
    overwrite(s, 1, 3, 2);
    s->sn++;
    write_pieces(s, 1, 2, 4, 3);
    simstore_run(s, IDLE);
    assert_true(simstore_checkpoint(s));
    lose_power(s, SIMDISK_DROP_ALL);
    simstore_expect(s, 1, BLOCKS - 1, 3);
    s->shown = 1;
    expect(s, 1, 3, 2);
}

static void a_trim_is_not_undone_by_a_swap(void **state) {
    struct simstore *s = filled(state);
    overwrite(s, 1, 3, 2);
    assert_int_equal(CG_STATUS(SUCCESS),
                     simstore_mutate(s, CG_MUTATE_TRIM, 1, 3 * PIECE, PIECE, 0));
    simstore_run(s, IDLE);
    assert_int_equal(0, stats_of(s).shadows.swaps);
    simstore_expect(s, 1, 0, 2);
    simstore_expect(s, 1, BLOCKS - 1, 0);
}

static void an_unreadable_old_block_costs_only_itself(void **state) {
    struct simstore *s = filled(state);
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(1, path);
    assert_int_equal(
        0, simdisk_lose(s->sim, path, cg_region_offset(SIMSTORE_CHUNK, 0, BLOCKS - 1), 0));
    overwrite(s, 1, 3, 2);
    simstore_run(s, IDLE);
    assert_true(simstore_checkpoint(s));
    simstore_expect(s, 1, 0, 2);
    simstore_expect(s, 1, BLOCKS - 2, 1);
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, 1, BLOCKS - 1, 1));
}

static void note_byte(void *user, const struct cg_read_result *result) {
    *(int *)user = result->status == CG_STATUS(SUCCESS) ? result->data[0] : -1;
}

static void a_slow_read_does_not_see_the_next_use_of_its_file(void **state) {
    struct simstore *s = filled(state);
    int bytes[32] = {0}; // some are served from the page cache at once
    simdisk_hold_reads(s->sim, true);
    for (unsigned i = 0; i < 32; i++) {
        cg_store_read(s->store, &(struct cg_query){.copyset = simstore_copyset(s, 1),
                                                   .chunk_id = 1,
                                                   .size = CG_BLOCK_SIZE,
                                                   .done = note_byte,
                                                   .user = &bytes[i]});
    }
    for (uint8_t chunk = 1; chunk <= CHUNKS; chunk++) {
        overwrite(s, chunk, 4, chunk + 1);
        simstore_run(s, IDLE);
    }
    simdisk_hold_reads(s->sim, false);
    simstore_run(s, IDLE);
    assert_true(stats_of(s).shadows.swaps >= 4);
    for (unsigned i = 0; i < 32; i++) {
        assert_in_range(bytes[i], 1, 2);
    }
}

// The process dies at each step of a swap. The power fails then, or after further overwrites.
static void an_interrupted_swap_loses_nothing(void **state) {
    struct simstore *s = filled(state);
    for (uint8_t round = 0; round < 10 * (SIMDISK_CRASH_MODES + 1); round++) {
        overwrite(s, 1, 3, round);
        simdisk_power_off(s->sim, round % 10U);
        simstore_run(s, IDLE);
        if (round / 10 < SIMDISK_CRASH_MODES) {
            simdisk_crash(s->sim, (enum simdisk_crash)(round / 10));
        }
        assert_int_equal(0, simstore_restart(s));
        make_shadows_ready(s);
        overwrite(s, 2, 4, 200);
        overwrite(s, 3, 4, 201);
        lose_power(s, SIMDISK_ANY_WRITES);
        expect(s, 1, 3, round);
        make_shadows_ready(s);
    }
}

static void idle_shadows_are_deleted_also_after_a_crash(void **state) {
    struct simstore *s = filled(state);
    overwrite(s, 1, 1, 2);
    lose_power(s, SIMDISK_KEEP_ALL);
    make_shadows_ready(s);
    simstore_run(s, 7000);
    lose_power(s, SIMDISK_KEEP_ALL);
    assert_int_equal(0, stats_of(s).shadows.bytes);
    expect(s, 1, 1, 2);
}

static void a_full_disk_gets_the_space_back_and_writes_are_logged(void **state) {
    struct simstore *s = filled(state);
    overwrite(s, 1, 1, 2);
    s->sim->options.capacity_bytes = simdisk_used(s->sim) + SIMSTORE_CHUNK;
    simstore_run(s, 1500);
    assert_int_equal(0, stats_of(s).shadows.bytes);
    uint64_t bypassed = stats_of(s).log.bypassed_bytes;
    overwrite(s, 2, 4, 3);
    assert_int_equal(bypassed, stats_of(s).log.bypassed_bytes);
    expect(s, 1, 1, 2);
    expect(s, 2, 4, 3);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, simstore_setup, simstore_teardown)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(overwrites_are_written_once_in_bounded_space),
        TEST(a_swap_makes_logged_writes_obsolete_even_with_a_damaged_slot),
        TEST(a_swap_survives_two_damaged_slots),
        TEST(a_swap_survives_two_damaged_slots_of_a_chunk_that_no_checkpoint_lists),
        TEST(a_deleted_file_brings_no_obsolete_write_back),
        TEST(a_file_that_is_rebuilt_before_the_crash_brings_no_obsolete_write_back),
        TEST(a_damaged_payload_is_not_replaced_by_the_older_block),
        TEST(a_deleted_shadow_is_not_taken_for_swapped),
        TEST(another_version_is_not_taken_for_a_bypassed_payload),
        TEST(a_block_that_the_log_has_lost_is_taken_from_the_file_only_if_it_is_there),
        TEST(a_logged_write_beside_the_stream_survives),
        TEST(a_replayed_deletion_destroys_no_payload),
        TEST(an_index_that_a_later_term_reuses_is_applied),
        TEST(the_smaller_part_is_copied),
        TEST(a_snapshot_keeps_blocks_that_are_in_a_shadow),
        TEST(a_trim_is_not_undone_by_a_swap),
        TEST(an_unreadable_old_block_costs_only_itself),
        TEST(a_slow_read_does_not_see_the_next_use_of_its_file),
        TEST(an_interrupted_swap_loses_nothing),
        TEST(idle_shadows_are_deleted_also_after_a_crash),
        TEST(a_full_disk_gets_the_space_back_and_writes_are_logged),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
