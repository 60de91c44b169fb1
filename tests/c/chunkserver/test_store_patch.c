// SPDX-License-Identifier: BSD-3-Clause
//
// Metadata that checkpoints save as patches (chunks/patch.h), on the simulated disk.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <errno.h>

#include "base/clock.h"
#include "simdisk_internal.h"
#include "simstore.h"

#define FILLED 8U // blocks of each chunk

static const struct cg_chunk_entry *entry_of(struct simstore *s, uint64_t chunk) {
    return cg_chunk_table_find(&simstore_copyset(s, chunk)->table, chunk);
}

static size_t patch_bytes(struct simstore *s) {
    return simstore_copyset(s, 1)->table.patch_bytes + simstore_copyset(s, 2)->table.patch_bytes;
}

static void change(struct simstore *s, enum cg_op_kind kind, uint64_t chunk, uint32_t block,
                   uint32_t count, uint8_t fill) {
    assert_int_equal(CG_STATUS(SUCCESS),
                     simstore_mutate_patiently(s, kind, chunk, block, count, fill));
}

static void lose_power(struct simstore *s, enum simdisk_crash mode) {
    simdisk_crash(s->sim, mode);
    assert_int_equal(0, simstore_restart(s));
}

// Chunk 1 gets an overwrite, a trim and a first write, each in a checkpoint of its own.
static void patch(struct simstore *s, uint8_t fill) {
    change(s, CG_MUTATE_WRITE, 1, 0, FILLED, 1);
    change(s, CG_MUTATE_TRIM, 1, FILLED, 1, 0);
    cg_chunk_mark_dirty(cg_chunk_find(simstore_copyset(s, 1), 1));
    assert_true(simstore_checkpoint(s));
    uint64_t sequence = entry_of(s, 1)->sequence;
    change(s, CG_MUTATE_WRITE, 1, 1, 1, fill);
    assert_true(simstore_checkpoint(s));
    change(s, CG_MUTATE_TRIM, 1, 2, 1, 0);
    assert_true(simstore_checkpoint(s));
    change(s, CG_MUTATE_WRITE, 1, FILLED, 1, fill);
    assert_true(simstore_checkpoint(s));
    assert_int_equal(sequence, entry_of(s, 1)->sequence);
    assert_int_equal(cg_chunk_patch_size(3), patch_bytes(s));
}

static void expect_patched(struct simstore *s, int fill) {
    simstore_expect(s, 1, 0, 1);
    simstore_expect(s, 1, 1, fill);
    simstore_expect(s, 1, 2, 0);
    simstore_expect(s, 1, FILLED, fill);
}

static struct simstore *patched(void **state) {
    struct simstore *s = *state;
    s->options.backlog = CG_BACKLOG_ALWAYS;
    s->options.chunks_max = 2;
    s->options.checkpoint_interval_ns = 5 * CG_NS_PER_S;
    lose_power(s, SIMDISK_KEEP_ALL);
    patch(s, 2);
    return s;
}

static void a_patch_survives_the_eviction_of_its_chunk(void **state) {
    struct simstore *s = patched(state);
    for (uint64_t chunk = 2; chunk < 6; chunk++) {
        change(s, CG_MUTATE_WRITE, chunk, 0, 1, 1);
    }
    assert_null(cg_chunk_find(simstore_copyset(s, 1), 1));
    change(s, CG_MUTATE_WRITE, 1, 3, 1, 3);
    simstore_checkpoint(s);
    lose_power(s, SIMDISK_DROP_ALL);
    expect_patched(s, 2);
    simstore_expect(s, 1, 3, 3);
}

static void an_idle_chunk_gets_a_slot_also_after_a_restart(void **state) {
    struct simstore *s = patched(state);
    simstore_run(s, 20000);
    assert_int_equal(0, patch_bytes(s));
    patch(s, 3);
    lose_power(s, SIMDISK_DROP_ALL);
    simstore_run(s, 20000);
    assert_int_equal(0, patch_bytes(s));
    lose_power(s, SIMDISK_DROP_ALL);
    expect_patched(s, 3);
}

// No log entry could repeat that work.
static void a_crash_while_the_slot_is_written_loses_nothing(void **state) {
    struct simstore *s = patched(state);
    for (uint8_t round = 0; round < 6 * SIMDISK_CRASH_MODES; round++) {
        patch(s, round + 2);
        cg_chunk_mark_dirty(cg_chunk_find(simstore_copyset(s, 1), 1));
        cg_store_checkpoint(s->store);
        simstore_run(s, round % 6U);
        lose_power(s, (enum simdisk_crash)(round / 6));
        expect_patched(s, round + 2);
    }
}

static void a_damaged_slot_or_checkpoint_loses_no_patched_block(void **state) {
    struct simstore *s = patched(state);
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(1, path);
    assert_int_equal(0, simdisk_flip(s->sim, path, 100, 0));
    assert_int_equal(0, simdisk_flip(s->sim, "checkpoint", 100, 0));
    lose_power(s, SIMDISK_DROP_ALL);
    expect_patched(s, 2);
}

static void a_new_chunk_does_not_inherit_the_patch(void **state) {
    struct simstore *s = patched(state);
    change(s, CG_MUTATE_DELETE, 1, 0, 0, 0);
    change(s, CG_MUTATE_WRITE, 1, 2, 1, 3);
    assert_true(simstore_checkpoint(s));
    lose_power(s, SIMDISK_DROP_ALL);
    simstore_expect(s, 1, 1, 0);
    simstore_expect(s, 1, 2, 3);
}

static void a_snapshot_keeps_patched_blocks(void **state) {
    struct simstore *s = patched(state);
    lose_power(s, SIMDISK_DROP_ALL);
    s->sn++;
    change(s, CG_MUTATE_WRITE, 1, 0, FILLED + 1, 3);
    assert_true(simstore_checkpoint(s));
    lose_power(s, SIMDISK_DROP_ALL);
    simstore_expect(s, 1, 1, 3);
    s->shown = 1;
    expect_patched(s, 2);
}

static void a_nearly_full_disk_gets_slots(void **state) {
    struct simstore *s = patched(state);
    s->sim->options.capacity_bytes = simdisk_used(s->sim) + s->options.wal_bytes / 2;
    simstore_run(s, 1500);
    change(s, CG_MUTATE_WRITE, 1, 3, 1, 3);
    simstore_checkpoint(s);
    assert_int_equal(0, patch_bytes(s));
    expect_patched(s, 2);
}

static void many_dirty_chunks_are_patched_within_a_bound(void **state) {
    struct simstore *s = *state;
    const uint64_t chunks = 260;
    s->options.descriptors_max = 32;
    lose_power(s, SIMDISK_KEEP_ALL);
    for (uint64_t chunk = 1; chunk <= chunks; chunk++) {
        change(s, CG_MUTATE_WRITE, chunk, 0, 1, 1);
    }
    assert_true(simstore_checkpoint(s));
    for (uint64_t chunk = 1; chunk <= chunks; chunk++) {
        change(s, CG_MUTATE_TRIM, chunk, 0, 32, 0);
    }
    assert_true(simstore_checkpoint(s));
    assert_in_range(patch_bytes(s), s->options.wal_bytes / 512, s->options.wal_bytes / 256);
    lose_power(s, SIMDISK_DROP_ALL);
    for (uint64_t chunk = 1; chunk <= chunks; chunk++) {
        simstore_expect(s, chunk, 0, 0);
    }
}

static void a_truncated_patch_is_refused(void **state) {
    uint8_t data[128];
    size_t length = cg_chunk_table_encode(&simstore_copyset(patched(state), 1)->table, data);
    for (size_t cut = 1; cut < cg_chunk_patch_size(3); cut++) {
        struct cg_chunk_table table = {0};
        assert_int_equal(-EBADMSG, cg_chunk_table_decode(&table, data, length - cut));
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, simstore_setup, simstore_teardown)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(a_patch_survives_the_eviction_of_its_chunk),
        TEST(an_idle_chunk_gets_a_slot_also_after_a_restart),
        TEST(a_crash_while_the_slot_is_written_loses_nothing),
        TEST(a_damaged_slot_or_checkpoint_loses_no_patched_block),
        TEST(a_new_chunk_does_not_inherit_the_patch),
        TEST(a_snapshot_keeps_patched_blocks),
        TEST(a_nearly_full_disk_gets_slots),
        TEST(many_dirty_chunks_are_patched_within_a_bound),
        TEST(a_truncated_patch_is_refused),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
