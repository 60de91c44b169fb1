// SPDX-License-Identifier: BSD-3-Clause
//
// Payloads that bypass the log (log/bypass.h), case by case, on the simulated disk.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <errno.h>
#include <stdlib.h>

#include "base/sealed_file.h"
#include "chunkserver/log/footprint.h"
#include "chunkserver/log/record.h"
#include "simstore.h"

#define LONG       64U // blocks
#define LONG_BYTES (LONG * CG_BLOCK_SIZE)
#define CHUNK      2U
#define PATH       "chunks/1-1/chunk_2"
#define TICKS      3000U // turns

static struct cg_store_stats stats_of(const struct simstore *s) {
    struct cg_store_stats stats;
    cg_store_stats(s->store, &stats);
    return stats;
}

static void change(struct simstore *s, enum cg_op_kind kind, uint32_t count, uint8_t fill) {
    assert_int_equal(CG_STATUS(SUCCESS), simstore_mutate_patiently(s, kind, CHUNK, 0, count, fill));
    simstore_run(s, 20); // it is applied
}

// Writes the chunk's first blocks.
static bool bypasses(struct simstore *s, uint32_t count, uint8_t fill) {
    uint64_t before = stats_of(s).log.bypassed_bytes;
    change(s, CG_MUTATE_WRITE, count, fill);
    return stats_of(s).log.bypassed_bytes > before;
}

static void lose_power(struct simstore *s, enum simdisk_crash mode) {
    simdisk_crash(s->sim, mode);
    assert_int_equal(0, simstore_restart(s));
}

static bool has_file(const struct simstore *s) {
    uint64_t length;
    return simdisk_bytes(s->sim, PATH, &length) != NULL;
}

static void a_long_first_write_is_written_once_and_survives_a_power_loss(void **state) {
    struct simstore *s = *state;
    simstore_run(s, TICKS); // the log makes its segments
    uint64_t writes = simdisk_writes(s->sim);
    uint64_t logged = stats_of(s).wal.bytes;
    assert_true(bypasses(s, LONG, 1));
    assert_int_equal(writes + 2, simdisk_writes(s->sim)); // the payload, and its record
    assert_int_equal(logged + CG_WAL_BLOCK, stats_of(s).wal.bytes);
    lose_power(s, SIMDISK_DROP_ALL);
    simstore_expect(s, CHUNK, LONG - 1, 1);
}

static void only_what_holds_nothing_since_a_checkpoint_is_written_before_the_commit(void **state) {
    struct simstore *s = *state;
    assert_false(bypasses(s, 1, 1));
    assert_true(simstore_checkpoint(s));
    assert_false(bypasses(s, LONG, 2));
    change(s, CG_MUTATE_TRIM, LONG, 0);
    assert_false(bypasses(s, LONG, 3));
    change(s, CG_MUTATE_TRIM, LONG, 0);
    assert_true(simstore_checkpoint(s));
    assert_true(bypasses(s, LONG, 4));
}

static void after_a_snapshot_it_goes_to_new_space(void **state) {
    struct simstore *s = *state;
    assert_true(bypasses(s, LONG, 1));
    assert_true(simstore_checkpoint(s));
    s->sn++;
    assert_true(bypasses(s, LONG, 2));
    lose_power(s, SIMDISK_DROP_ALL);
    simstore_expect(s, CHUNK, 0, 2);
    s->shown = 1;
    simstore_expect(s, CHUNK, 0, 1);
}

static void it_is_recalled_once_before_it_is_written_over_also_after_a_start(void **state) {
    struct simstore *s = *state;
    assert_true(bypasses(s, LONG, 1));
    lose_power(s, SIMDISK_DROP_ALL);
    simdisk_fail_open(s->sim, 0, 3, -EMFILE);
    change(s, CG_MUTATE_WRITE, 1, 2);
    change(s, CG_MUTATE_WRITE, 2, 3);
    assert_int_equal(LONG_BYTES, stats_of(s).log.recalled_bytes);
    lose_power(s, SIMDISK_KEEP_ALL);
    simstore_expect(s, CHUNK, 1, 3);
    simstore_expect(s, CHUNK, 2, 1);
    assert_int_equal(0, s->store->bad->found);
}

static void what_a_checkpoint_contains_is_not_recalled(void **state) {
    struct simstore *s = *state;
    assert_true(bypasses(s, LONG, 1));
    assert_true(simstore_checkpoint(s));
    change(s, CG_MUTATE_WRITE, 1, 2);
    assert_int_equal(0, stats_of(s).log.recalled_bytes);
}

static void a_flipped_bit_and_a_lost_sector_cost_their_blocks(void **state) {
    struct simstore *s = *state;
    assert_true(bypasses(s, LONG, 1));
    assert_int_equal(0, simdisk_flip(s->sim, PATH, CG_CHUNK_DATA_OFFSET + 5 * CG_BLOCK_SIZE, 0));
    assert_int_equal(0, simdisk_lose(s->sim, PATH, CG_CHUNK_DATA_OFFSET + 9 * CG_BLOCK_SIZE, 0));
    change(s, CG_MUTATE_WRITE, 1, 2);
    lose_power(s, SIMDISK_KEEP_ALL);
    for (uint32_t block = 0; block < LONG; block++) {
        if (block == 5 || block == 9) {
            assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, CHUNK, block, 1));
        } else {
            simstore_expect(s, CHUNK, block, block == 0 ? 2 : 1);
        }
    }
}

static void a_file_that_is_gone_does_not_read_as_zeros(void **state) {
    struct simstore *s = *state;
    struct cg_disk *disk = simdisk_disk(s->sim);
    assert_true(bypasses(s, LONG, 1));
    assert_int_equal(0, disk->ops->unlink(disk, PATH));
    lose_power(s, SIMDISK_KEEP_ALL);
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, CHUNK, 0, 1));
}

static void what_finds_no_space_at_home_is_logged(void **state) {
    struct simstore *s = *state;
    simstore_run(s, TICKS);
    simdisk_fail_write(s->sim, 0, -ENOSPC, false);
    assert_false(bypasses(s, LONG, 1));
    lose_power(s, SIMDISK_DROP_ALL);
    simstore_expect(s, CHUNK, LONG - 1, 1);
}

static void a_write_home_that_fails_retires_the_disk_and_its_file_goes_later(void **state) {
    struct simstore *s = *state;
    simstore_run(s, TICKS);
    simdisk_fail_write(s->sim, 0, -EIO, false);
    assert_int_equal(CG_STATUS(DISK_FAIL), simstore_write(s, CHUNK, 0, LONG, 1));
    lose_power(s, SIMDISK_KEEP_ALL);
    assert_true(has_file(s));
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), simstore_read_patiently(s, CHUNK, 0, 1));
    simstore_run(s, TICKS);
    assert_false(has_file(s));
}

static void answered(void *user, const struct cg_mutation_result *result) {
    (void)user;
    assert_int_equal(CG_STATUS(SUCCESS), result->status);
}

static void a_disk_that_hangs_under_it_is_noticed(void **state) {
    struct simstore *s = *state;
    simstore_run(s, TICKS);
    simdisk_delay_writes(s->sim, 100);
    struct cg_mutation write = {.copyset = simstore_copyset(s, CHUNK),
                                .chunk_id = CHUNK,
                                .size = LONG_BYTES,
                                .done = answered,
                                .buffer = cg_buffer_alloc(s->pool, LONG_BYTES)};
    memset(write.buffer->data, 1, LONG_BYTES);
    cg_store_mutate(s->store, &write);
    cg_buffer_unref(write.buffer);
    simstore_run(s, 20);
    assert_int_equal(0, cg_wal_writing_since(s->store->wal));
    assert_int_not_equal(0, cg_store_logging_since(s->store));
}

static void checkpoints_come_with_what_bypasses_the_log(void **state) {
    struct simstore *s = *state;
    uint64_t chunks = 2 * s->options.wal_bytes / LONG_BYTES;
    for (uint64_t chunk = 1; chunk <= chunks; chunk++) {
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, chunk, 0, LONG, 1));
        simstore_run(s, 20);
    }
    assert_int_equal(chunks * LONG_BYTES, stats_of(s).log.bypassed_bytes);
}

static void a_folder_of_the_version_before_is_taken_over_and_closed_to_it(void **state) {
    struct simstore *s = *state;
    struct cg_disk *disk = simdisk_disk(s->sim);
    const uint64_t magic = UINT64_C(0x544d464f46474743);
    uint8_t *data;
    size_t length;
    assert_int_equal(4, cg_sealed_load(disk, "", "format", magic, 64, &data, &length));
    assert_int_equal(0, cg_sealed_save(disk, "", "format", magic, 1, data, length));
    free(data);
    lose_power(s, SIMDISK_DROP_ALL);
    assert_true(bypasses(s, LONG, 1));
    assert_int_equal(4, cg_sealed_load(disk, "", "format", magic, 64, &data, &length));
    free(data);
}

static void a_footprint_without_room_takes_everything_for_touched(void **state) {
    (void)state;
    struct log_footprint footprint = {0};
    const uint64_t most = LOG_FOOTPRINT_CHUNKS_MAX;
    for (uint64_t i = 1; i <= most; i++) {
        assert_false(log_footprint_add(&footprint, i, &(struct cg_log_range){most - i, 0, 1}));
    }
    const struct cg_log_range more = {most, 0, 1};
    assert_true(log_footprint_add(&footprint, most + 1, &more));
    log_footprint_forget(&footprint, most);
    assert_true(log_footprint_add(&footprint, most + 2, &more));
    log_footprint_forget(&footprint, most + 2);
    assert_false(log_footprint_has_chunk(&footprint, more.chunk_id));
}

static void the_record_of_the_longest_payload_fits_and_a_short_one_is_refused(void **state) {
    (void)state;
    uint32_t crcs[CG_WAL_PAYLOAD_BLOCKS_MAX] = {[CG_WAL_PAYLOAD_BLOCKS_MAX - 1] = 7};
    uint8_t meta[CG_WAL_BARE_META_MAX];
    const struct cg_wal_record entry = {.type = CG_ENTRY_WRITE,
                                        .meta = "says",
                                        .meta_length = 4,
                                        .payload_length = CG_WAL_PAYLOAD_MAX,
                                        .block_crcs = crcs};
    const struct cg_record_bypass bypass = {entry, 8192, .digests = {5, 6}};
    struct cg_wal_record record = cg_record_bypass_encode(&bypass, meta);
    struct cg_record_bypass found;
    assert_int_equal(0, cg_record_bypass_decode(&record, &found));
    assert_int_equal(8192, found.offset);
    assert_memory_equal(crcs, found.entry.block_crcs, sizeof(crcs));
    assert_memory_equal(bypass.digests, found.digests, sizeof(found.digests));
    assert_memory_equal("says", found.entry.meta, 4);
    for (record.meta_length -= entry.meta_length; record.meta_length-- > 0;) {
        assert_int_equal(-EBADMSG, cg_record_bypass_decode(&record, &found));
    }
}

#define WITH_STORE(test) cmocka_unit_test_setup_teardown(test, simstore_setup, simstore_teardown)

int main(void) {
    const struct CMUnitTest tests[] = {
        WITH_STORE(a_long_first_write_is_written_once_and_survives_a_power_loss),
        WITH_STORE(only_what_holds_nothing_since_a_checkpoint_is_written_before_the_commit),
        WITH_STORE(after_a_snapshot_it_goes_to_new_space),
        WITH_STORE(it_is_recalled_once_before_it_is_written_over_also_after_a_start),
        WITH_STORE(what_a_checkpoint_contains_is_not_recalled),
        WITH_STORE(a_flipped_bit_and_a_lost_sector_cost_their_blocks),
        WITH_STORE(a_file_that_is_gone_does_not_read_as_zeros),
        WITH_STORE(what_finds_no_space_at_home_is_logged),
        WITH_STORE(a_write_home_that_fails_retires_the_disk_and_its_file_goes_later),
        WITH_STORE(a_disk_that_hangs_under_it_is_noticed),
        WITH_STORE(checkpoints_come_with_what_bypasses_the_log),
        WITH_STORE(a_folder_of_the_version_before_is_taken_over_and_closed_to_it),
        cmocka_unit_test(a_footprint_without_room_takes_everything_for_touched),
        cmocka_unit_test(the_record_of_the_longest_payload_fits_and_a_short_one_is_refused),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
