// SPDX-License-Identifier: BSD-3-Clause
//
// What becomes of metadata that is damaged between a kill and the next start, where there is no
// other replica: no block reads as something that it is not.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <errno.h>
#include <stdlib.h>

#include "chunkserver/chunks/repack.h"
#include "simstore.h"

#define CASE(name) cmocka_unit_test_setup_teardown(name, simstore_setup, simstore_teardown)

static unsigned newest_slot(struct simstore *s, uint64_t chunk) {
    return cg_chunk_find(simstore_copyset(s, chunk), chunk)->newest;
}

static void flip(struct simstore *s, uint64_t chunk, uint64_t offset) {
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(chunk, path);
    assert_int_equal(0, simdisk_flip(s->sim, path, offset, 3));
}

static void vanish(struct simstore *s, uint64_t chunk) {
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(chunk, path);
    assert_int_equal(0, simdisk_disk(s->sim)->ops->unlink(simdisk_disk(s->sim), path));
}

static void note_status(void *user, const struct cg_mutation_result *result) {
    *(cg_status *)user = result->status;
}

// One checkpoint, or two; then a write that only the log has; then any bit of the newer slot.
static void no_flipped_bit_of_the_newest_slot_brings_the_older_one_back(void **state) {
    struct simstore *s = *state;
    for (uint64_t i = 0; i < 60; i++) {
        uint64_t chunk = 2 + 2 * (i % 3);
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, chunk, 0, 1, 0xa1));
        assert_true(simstore_checkpoint(s));
        if (i % 2 == 0) {
            assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, chunk, 5, 1, (uint8_t)(i + 1)));
            assert_true(simstore_checkpoint(s));
        }
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, chunk, 9, 1, 0xc3));
        simstore_run(s, 50);
        unsigned newest = newest_slot(s, chunk);
        simdisk_kill(s->sim);
        flip(s, chunk, newest * CG_CHUNK_SLOT_STRIDE + i * 341 % CG_CHUNK_SLOT_SIZE);
        assert_int_equal(0, simstore_open(s));
        // The checksums of the blocks are in it still, but for one at most.
        simstore_expect(s, chunk, 9, 0xc3);
        cg_status status = simstore_read_patiently(s, chunk, 0, 1);
        assert_true(status == CG_STATUS(CRC_FAIL) || s->byte == 0xa1);
        if (i % 2 == 0) {
            cg_status other = simstore_read_patiently(s, chunk, 5, 1);
            assert_true(other == CG_STATUS(CRC_FAIL) || s->byte == (int)(i + 1));
            assert_true(status == CG_STATUS(SUCCESS) || other == CG_STATUS(SUCCESS));
        }
    }
}

static void a_chunk_whose_file_vanished_does_not_read_as_zeros(void **state) {
    struct simstore *s = *state;
    simstore_write(s, 2, 0, 8, 0x11);
    simstore_write(s, 4, 0, 8, 0x22);
    simstore_write(s, 6, 0, 8, 0x33);
    assert_true(simstore_checkpoint(s));
    simstore_write(s, 2, 3, 1, 0x44);
    simstore_run(s, 50);
    simdisk_kill(s->sim);
    vanish(s, 2);
    vanish(s, 6);
    assert_int_equal(0, simstore_open(s));
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, 2, 0, 1));
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, 2, 100, 1)); // who knows
    simstore_expect(s, 2, 3, 0x44);                                               // the log had it
    simstore_expect(s, 4, 0, 0x22);
    // What is written again is there again, and so it is after a start.
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 0, 1, 0x55));
    assert_true(simstore_checkpoint(s));
    assert_int_equal(0, simstore_restart(s));
    simstore_expect(s, 2, 0, 0x55);
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, 2, 1, 1));
    // Giving it up needs no data.
    assert_int_equal(CG_STATUS(SUCCESS), simstore_mutate(s, CG_MUTATE_DELETE, 6, 0, 0, 0));
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), simstore_read_patiently(s, 6, 0, 1));
}

// Its file is gone by right, and the checkpoint does not know yet.
static void a_deleted_chunk_is_not_missed(void **state) {
    struct simstore *s = *state;
    simstore_write(s, 2, 0, 8, 0x11);
    assert_true(simstore_checkpoint(s));
    simstore_write(s, 2, 1, 1, 0x22);
    assert_int_equal(CG_STATUS(SUCCESS), simstore_mutate(s, CG_MUTATE_DELETE, 2, 0, 0, 0));
    simstore_run(s, 100);
    assert_int_equal(0, simstore_restart(s));
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), simstore_read_patiently(s, 2, 0, 1));
    assert_int_equal(0, s->store->bad->count);
    assert_int_equal(0, s->store->bad->crc_errors);
}

// Somebody deletes who has lost the volume meanwhile: the log has it, and it comes to nothing.
static void delete_as_former_owner(struct simstore *s, uint64_t chunk) {
    cg_status status = CG_STATUS(SUCCESS);
    struct cg_mutation mutation = {
        .kind = CG_MUTATE_EPOCH,
        .copyset = simstore_copyset(s, chunk),
        .file_id = SIMSTORE_VOLUME,
        .epoch = 2,
        .done = note_status,
        .user = &status,
    };
    cg_store_mutate(s->store, &mutation);
    mutation.kind = CG_MUTATE_DELETE;
    mutation.chunk_id = chunk;
    mutation.has_epoch = true;
    mutation.epoch = 1;
    cg_store_mutate(s->store, &mutation);
    simstore_run(s, 100);
    assert_int_equal(CG_STATUS(EPOCH_TOO_OLD), status);
}

// The log has a deletion that was refused: it is no reason for the file to be gone. With and
// without a write before it, and behind it.
static void a_refused_deletion_does_not_explain_a_missing_file(void **state) {
    struct simstore *s = *state;
    for (uint64_t chunk = 2; chunk <= 8; chunk += 2) {
        simstore_write(s, chunk, 0, 8, 0x11);
    }
    assert_true(simstore_checkpoint(s));
    simstore_write(s, 4, 1, 1, 0x22);
    simstore_write(s, 8, 1, 1, 0x22);
    for (uint64_t chunk = 2; chunk <= 8; chunk += 2) {
        delete_as_former_owner(s, chunk);
    }
    simstore_write(s, 6, 2, 1, 0x33);
    simstore_write(s, 8, 2, 1, 0x33);
    simstore_run(s, 100);
    simdisk_kill(s->sim);
    for (uint64_t chunk = 2; chunk <= 8; chunk += 2) {
        vanish(s, chunk);
    }
    for (unsigned start = 0; start < 3; start++) {
        assert_int_equal(0, start == 0 ? simstore_open(s) : simstore_restart(s));
        for (uint64_t chunk = 2; chunk <= 8; chunk += 2) {
            assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, chunk, 0, 1));
        }
        simstore_expect(s, 4, 1, 0x22);
        simstore_expect(s, 6, 2, 0x33);
        simstore_expect(s, 8, 1, 0x22);
        simstore_expect(s, 8, 2, 0x33);
        assert_true(start != 1 || simstore_checkpoint(s));
    }
}

// The store's first pass. Returns the number of findings.
static uint64_t scrub(struct simstore *s) {
    assert_int_equal(0, cg_store_scrub(s->store, 1));
    struct cg_store_stats stats = {0};
    for (unsigned turns = 0; stats.scrub.completed == 0; turns++) {
        assert_true(turns < 100000);
        simstore_run(s, 10);
        cg_store_stats(s->store, &stats);
    }
    return stats.scrub.found;
}

static void the_scrub_misses_a_file(void **state) {
    struct simstore *s = *state;
    simstore_write(s, 2, 0, 8, 0x11);
    assert_true(simstore_checkpoint(s));
    simstore_close(s);
    vanish(s, 2);
    s->options.scrub_rate = 1U << 30;
    assert_int_equal(0, simstore_open(s));
    assert_true(scrub(s) > 0);
}

// A checkpoint of the version before did not say which chunks there are: the folder does, and the
// next checkpoint has it.
static void a_folder_of_the_version_before_is_guarded_from_its_next_checkpoint_on(void **state) {
    struct simstore *s = *state;
    simstore_write(s, 2, 0, 8, 0x11);
    simstore_write(s, 4, 0, 8, 0x22);
    assert_true(simstore_checkpoint(s));
    struct cg_copyset *copyset = simstore_copyset(s, 2);
    cg_chunk_table_clear(&copyset->table);
    assert_int_equal(0, cg_copyset_list(copyset, &copyset->table)); // as it is found then
    assert_int_equal(2, copyset->table.count);
    simstore_write(s, 4, 1, 1, 0x33);
    assert_true(simstore_checkpoint(s));
    simdisk_kill(s->sim);
    vanish(s, 2);
    assert_int_equal(0, simstore_open(s));
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, 2, 0, 1));
    simstore_expect(s, 4, 0, 0x22);
}

// The file or its second copy, one flipped bit or a sector that cannot be read; after a kill, after
// the power failed, and again.
static void a_damaged_small_file_costs_nothing(void **state) {
    struct simstore *s = *state;
    static const char *const names[] = {
        "format",     "checkpoint",     "chunks/1-1/member",     "chunks/1-2/member",
        "format.tmp", "checkpoint.tmp", "chunks/1-1/member.tmp",
    };
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 0, 1, 0xa1));
    for (unsigned i = 0; i < 4 * sizeof(names) / sizeof(*names); i++) {
        const char *name = names[i / 4];
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 1, 1, (uint8_t)(i + 1)));
        assert_true(simstore_checkpoint(s));
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 3, 0, 1, (uint8_t)(i + 1)));
        if (i % 2 == 0) {
            simdisk_kill(s->sim);
        } else {
            simdisk_crash(s->sim, SIMDISK_DROP_ALL);
        }
        assert_int_equal(0, i % 4 < 2 ? simdisk_flip(s->sim, name, i, i % 8)
                                      : simdisk_lose(s->sim, name, 0, 0));
        assert_int_equal(0, simstore_open(s));
        simstore_expect(s, 2, 0, 0xa1);
        simstore_expect(s, 2, 1, (int)(i + 1));
        simstore_expect(s, 3, 0, (int)(i + 1));
    }
}

// It is never synced, and says nothing that the next pass does not find again.
static void a_damaged_record_of_the_scrub_costs_a_pass(void **state) {
    struct simstore *s = *state;
    s->options.scrub_rate = 1U << 30;
    for (unsigned i = 0; i < 4; i++) {
        simstore_write(s, 2, 0, 1, 0xa1);
        simstore_close(s);
        assert_int_equal(0, simstore_open(s));
        uint64_t length;
        while (simdisk_bytes(s->sim, "scrub", &length) == NULL) {
            simstore_run(s, 10);
        }
        simdisk_kill(s->sim);
        assert_int_equal(0, i % 2 == 0 ? simdisk_flip(s->sim, "scrub", i * 10, i)
                                       : simdisk_lose(s->sim, "scrub", 0, 0));
        assert_int_equal(0, simstore_open(s));
        simstore_expect(s, 2, 0, 0xa1);
    }
}

// As if the state of a copyset had been copied in part.
static void a_damaged_mark_does_not_make_a_half_copied_replica_whole(void **state) {
    struct simstore *s = *state;
    struct cg_disk *disk = simdisk_disk(s->sim);
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 0, 1, 0xa1));
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 3, 0, 1, 0xb2));
    assert_true(simstore_checkpoint(s));
    assert_int_equal(0, cg_snapshot_mark_save(disk, "chunks/1-2", NULL));
    simdisk_crash(s->sim, SIMDISK_DROP_ALL);
    assert_int_equal(0, simdisk_lose(s->sim, "chunks/1-2/copy", 0, 0));
    assert_int_equal(0, simstore_open(s));
    assert_true(simstore_copyset(s, 3)->incomplete);
    simstore_expect(s, 2, 0, 0xa1);
}

// What the volume, and each of its two snapshots, has in blocks 0 to 4.
static const uint8_t shown[3][5] = {
    {0xa0, 0xc1, 0xb2, 0x00, 0xc4}, // as it is
    {0xa0, 0xa1, 0x00, 0xa3, 0x00},
    {0xa0, 0xb1, 0xb2, 0xa3, 0x00},
};

static void write_with_snapshots(struct simstore *s, uint64_t chunk) {
    s->sn = 0;
    simstore_write(s, chunk, 0, 1, 0xa0);
    simstore_write(s, chunk, 1, 1, 0xa1);
    simstore_write(s, chunk, 3, 1, 0xa3);
    s->sn = 1;
    simstore_write(s, chunk, 1, 1, 0xb1);
    simstore_write(s, chunk, 2, 1, 0xb2);
    assert_true(simstore_checkpoint(s));
    s->sn = 2;
    simstore_write(s, chunk, 1, 1, 0xc1);
    simstore_write(s, chunk, 4, 1, 0xc4);
    simstore_mutate(s, CG_MUTATE_TRIM, chunk, 3, 1, 0);
    assert_true(simstore_checkpoint(s));
}

// Any bit, or a sector, of the metadata slots and the tables of versions. What cannot be told any
// more is an error; the volume loses no more than a block of it, whatever its snapshots do.
static void damaged_metadata_shows_no_snapshot_as_it_never_was(void **state) {
    struct simstore *s = *state;
    unsigned wrong_tables = 0;
    for (uint64_t i = 0; i < 48 + 16; i++) {
        uint64_t chunk = 2 + 2 * i;
        if (i < 48) {
            s->store->stopped = true; // repacking would leave two equal tables
        }
        write_with_snapshots(s, chunk);
        simstore_run(s, 50);
        simdisk_kill(s->sim);
        uint64_t at[] = {i * 331 % CG_CHUNK_SLOT_SIZE,
                         CG_CHUNK_SLOT_STRIDE + i * 331 % CG_CHUNK_SLOT_SIZE,
                         cg_table_offset(SIMSTORE_CHUNK, 0) + i % 96,
                         cg_table_offset(SIMSTORE_CHUNK, 1) + i % 96};
        char path[CG_CHUNK_PATH_MAX];
        simstore_path(chunk, path);
        assert_int_equal(0, i % 8 < 4 ? simdisk_flip(s->sim, path, at[i % 4], 3)
                                      : simdisk_lose(s->sim, path, at[i % 4], 0));
        assert_int_equal(0, simstore_open(s));
        unsigned lost = 0;
        for (unsigned look = 0; look < 15; look++) {
            s->shown = look / 5;
            cg_status status = simstore_read_patiently(s, chunk, look % 5, 1);
            assert_true(status == CG_STATUS(CRC_FAIL) || s->byte == shown[look / 5][look % 5]);
            lost += status == CG_STATUS(CRC_FAIL);
            assert_true(look >= 5 || i % 4 < 2 || status == CG_STATUS(SUCCESS));
        }
        wrong_tables += i % 4 >= 2 && lost > 0;
        s->shown = 0;
    }
    assert_int_equal(12, wrong_tables); // one of the two counts
}

// All versions have the same checksum. Block 0 also loses its present version.
static void a_lost_table_brings_no_older_version_back(void **state) {
    struct simstore *s = *state;
    s->own_checksums = true;
    s->store->stopped = true; // no repacking
    simstore_write(s, 2, 0, 3, 0xa0);
    s->sn = 1;
    simstore_write(s, 2, 2, 1, 0xb0);
    simstore_write(s, 2, 0, 1, 0xb0);
    simstore_write(s, 2, 1, 1, 0xa0);
    assert_true(simstore_checkpoint(s));
    unsigned place = cg_chunk_find(simstore_copyset(s, 2), 2)->table_place;
    flip(s, 2, cg_table_offset(SIMSTORE_CHUNK, place));
    flip(s, 2, cg_region_offset(SIMSTORE_CHUNK, 1, 0));
    assert_int_equal(0, simstore_restart(s));
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, 2, 0, 1));
    simstore_expect(s, 2, 2, 0xb0);
    simstore_expect(s, 2, 1, 0xa0);
}

// The chunk is newer than the snapshot, which only its slots record.
static void damaged_slots_put_no_later_chunk_into_a_snapshot(void **state) {
    struct simstore *s = *state;
    s->sn = 1;
    simstore_write(s, 2, 0, 1, 0xa0);
    assert_true(simstore_checkpoint(s));
    flip(s, 2, newest_slot(s, 2) * CG_CHUNK_SLOT_STRIDE + 96);
    assert_int_equal(0, simstore_restart(s));
    simstore_expect(s, 2, 0, 0xa0);
    s->shown = 1;
    cg_status status = simstore_read_patiently(s, 2, 0, 1);
    assert_true(status == CG_STATUS(CHUNK_NOTEXIST) || s->byte == 0);
}

// As an earlier release leaves it.
static void write_without_parity(struct simstore *s, uint64_t chunk) {
    simstore_write(s, chunk, 0, 1, 0xa0);
    assert_true(simstore_checkpoint(s));
    simstore_downgrade_slot(s, chunk, 0);
    assert_int_equal(0, simstore_restart(s));
}

static void lose_header(struct simstore *s, uint64_t chunk, unsigned slot) {
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(chunk, path);
    assert_int_equal(0, simdisk_lose(s->sim, path, slot * CG_CHUNK_SLOT_STRIDE, 0));
    assert_int_equal(0, simstore_restart(s));
}

static void an_unreadable_header_without_parity_loses_no_block_of_the_volume(void **state) {
    struct simstore *s = *state;
    for (s->sn = 0; s->sn < 2; s->sn++) {
        uint64_t chunk = 2 + 2 * s->sn;
        write_without_parity(s, chunk);
        lose_header(s, chunk, 0);
        simstore_expect(s, chunk, 0, 0xa0);
        simstore_expect(s, chunk, 1, 0);
        assert_int_equal(s->sn > 0, s->store->bad->count > 0); // the snapshot is lost
    }
}

static void a_snapshot_after_the_next_write_is_whole_also_after_a_crash(void **state) {
    struct simstore *s = *state;
    s->sn = 1;
    s->options.backlog = CG_BACKLOG_ALWAYS;
    write_without_parity(s, 2);
    lose_header(s, 2, 0);
    simstore_mutate_patiently(s, CG_MUTATE_WRITE, 2, 0, 1, 0xb0);
    s->sn = s->shown = 2;
    simstore_write(s, 2, 0, 2, 0xc0);
    assert_int_equal(0, simstore_restart(s));
    simstore_expect(s, 2, 0, 0xb0);
    simstore_expect(s, 2, 1, 0);
}

static void a_chunk_gets_its_parity_when_it_is_read(void **state) {
    struct simstore *s = *state;
    s->sn = s->shown = 1;
    write_without_parity(s, 2);
    (void)simstore_checkpoint(s);
    simstore_expect(s, 2, 0, 0);
    assert_true(simstore_checkpoint(s));
    lose_header(s, 2, newest_slot(s, 2));
    simstore_expect(s, 2, 0, 0);
}

// Chunk 2 gets a version table, and `slot` becomes its newest slot.
static void write_table(struct simstore *s, unsigned slot) {
    simstore_write(s, 2, 0, 2, 0xa0);
    s->sn = 1;
    simstore_write(s, 2, 0, 1, 0xb0);
    assert_true(simstore_checkpoint(s));
    simstore_run(s, 300); // repacking
    do {
        cg_chunk_mark_dirty(cg_chunk_find(simstore_copyset(s, 2), 2));
        assert_true(simstore_checkpoint(s));
    } while (newest_slot(s, 2) != slot);
}

static void lose_tables(struct simstore *s) {
    for (unsigned place = 0; place < 2; place++) {
        flip(s, 2, cg_table_offset(SIMSTORE_CHUNK, place));
    }
    assert_int_equal(0, simstore_restart(s));
}

// An interrupted checkpoint may have given only the other slot its parity.
static void a_slot_of_an_earlier_release_needs_no_region_map(void **state) {
    struct simstore *s = *state;
    write_table(s, 0);
    simstore_downgrade_slot(s, 2, 0);
    lose_tables(s);
    simstore_expect(s, 2, 0, 0xb0);
    simstore_expect(s, 2, 1, 0xa0);
}

static void damaged_parity_and_maps_are_renewed_before_they_are_needed(void **state) {
    (void)state;
    for (unsigned i = 0; i < 16; i++) {
        bool second = i & 1, map = i & 2, unreadable = i & 4, by_scrub = i & 8;
        struct simstore s;
        simstore_create(&s, i);
        s.options.scrub_rate = by_scrub ? 1U << 30 : 0;
        assert_int_equal(0, simstore_open(&s));
        write_table(&s, second);
        uint64_t at = second * CG_CHUNK_SLOT_STRIDE + CG_CHUNK_SLOT_SIZE + map * CG_BLOCK_SIZE;
        if (unreadable) {
            assert_int_equal(0, simdisk_lose(s.sim, "chunks/1-1/chunk_2", at, 0));
        } else {
            flip(&s, 2, at);
        }
        if (by_scrub) {
            assert_int_equal(0, scrub(&s));
        } else {
            assert_int_equal(0, simstore_restart(&s));
            simstore_expect(&s, 2, 0, 0xb0);
        }
        (void)simstore_checkpoint(&s);
        assert_int_not_equal(second, newest_slot(&s, 2));
        if (map) {
            lose_tables(&s);
        } else {
            lose_header(&s, 2, !second);
        }
        simstore_expect(&s, 2, 0, 0xb0);
        simstore_expect(&s, 2, 1, 0xa0);
        simstore_destroy(&s);
    }
}

static void one_bad_sector_beside_an_interrupted_checkpoint_loses_nothing(void **state) {
    (void)state;
    for (unsigned seed = 0; seed < 60; seed++) {
        struct simstore s;
        simstore_create(&s, seed);
        s.options.chunks_max = 16;
        assert_int_equal(0, simstore_open(&s));
        simstore_write(&s, 2, 0, 2, 0xa0);
        assert_true(simstore_checkpoint(&s));
        s.sn = 1;
        simstore_write(&s, 2, 0, 1, 0xb0);
        cg_store_checkpoint(s.store);
        simstore_run(&s, seed % 8);
        simdisk_crash(s.sim, SIMDISK_ANY_WRITES);
        lose_header(&s, 2, 0);
        simstore_expect(&s, 2, 0, 0xb0);
        simstore_expect(&s, 2, 1, 0xa0);
        s.shown = 1;
        simstore_expect(&s, 2, 0, 0xa0);
        simstore_destroy(&s);
    }
}

static void a_disk_that_fails_at_any_step_of_the_start_loses_nothing(void **state) {
    (void)state;
    unsigned refused = 0;
    for (uint32_t seed = 0; seed < 90; seed++) {
        struct simstore s;
        simstore_create(&s, seed);
        s.options.chunks_max = 16;
        assert_int_equal(0, simstore_open(&s));
        simstore_write(&s, 2, 0, 1, 0xb0);
        assert_true(simstore_checkpoint(&s));
        simstore_write(&s, 2, 0, 1, 0xa0); // it is replayed while the log creates a segment
        simdisk_kill(s.sim);
        simdisk_power_off(s.sim, seed % 30);
        refused += simstore_open(&s) != 0;
        simdisk_crash(s.sim, SIMDISK_DROP_ALL);
        assert_int_equal(0, simstore_open(&s));
        simstore_expect(&s, 2, 0, 0xa0);
        simstore_destroy(&s);
    }
    assert_true(refused > 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        CASE(no_flipped_bit_of_the_newest_slot_brings_the_older_one_back),
        CASE(a_chunk_whose_file_vanished_does_not_read_as_zeros),
        CASE(a_deleted_chunk_is_not_missed),
        CASE(a_refused_deletion_does_not_explain_a_missing_file),
        CASE(the_scrub_misses_a_file),
        CASE(a_folder_of_the_version_before_is_guarded_from_its_next_checkpoint_on),
        CASE(a_damaged_small_file_costs_nothing),
        CASE(a_damaged_record_of_the_scrub_costs_a_pass),
        CASE(a_damaged_mark_does_not_make_a_half_copied_replica_whole),
        CASE(damaged_metadata_shows_no_snapshot_as_it_never_was),
        CASE(an_unreadable_header_without_parity_loses_no_block_of_the_volume),
        CASE(a_snapshot_after_the_next_write_is_whole_also_after_a_crash),
        CASE(a_chunk_gets_its_parity_when_it_is_read),
        CASE(a_slot_of_an_earlier_release_needs_no_region_map),
        CASE(damaged_parity_and_maps_are_renewed_before_they_are_needed),
        CASE(one_bad_sector_beside_an_interrupted_checkpoint_loses_nothing),
        CASE(a_disk_that_fails_at_any_step_of_the_start_loses_nothing),
        CASE(a_lost_table_brings_no_older_version_back),
        CASE(damaged_slots_put_no_later_chunk_into_a_snapshot),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
