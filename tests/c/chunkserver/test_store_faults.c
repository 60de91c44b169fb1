// SPDX-License-Identifier: BSD-3-Clause
//
// What costs a request, and not the disk: sectors that cannot be read, descriptors that are short.
// And what does cost the disk.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "simstore.h"

#define CASE(name) cmocka_unit_test_setup_teardown(name, simstore_setup, simstore_teardown)

static void lose_block(struct simstore *s, uint64_t chunk, uint32_t block, unsigned times) {
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(chunk, path);
    assert_int_equal(
        0,
        simdisk_lose(s->sim, path, CG_CHUNK_DATA_OFFSET + (uint64_t)block * CG_BLOCK_SIZE, times));
}

// ---- Sectors

static void an_unreadable_sector_costs_its_own_block(void **state) {
    struct simstore *s = *state;
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 0, 100, 0x11));
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 3, 0, 1, 0x22));
    assert_true(simstore_checkpoint(s));
    lose_block(s, 2, 40, 0);
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read(s, 2, 0, 100));
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read(s, 2, 40, 1));
    simstore_expect(s, 2, 39, 0x11);
    simstore_expect(s, 2, 41, 0x11);
    simstore_expect(s, 3, 0, 0x22);
    struct cg_bad_block bad[2];
    assert_int_equal(1, cg_store_bad_blocks(s->store, 0, bad, 2));
    assert_int_equal(40, bad[0].block);
    assert_int_equal(0, cg_store_disk_error(s->store));
}

static void writing_mends_it(void **state) {
    struct simstore *s = *state;
    simstore_write(s, 2, 0, 8, 0x11);
    assert_true(simstore_checkpoint(s));
    lose_block(s, 2, 4, 0);
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read(s, 2, 4, 1));
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 4, 1, 0x33));
    simstore_expect(s, 2, 4, 0x33);
    assert_int_equal(0, s->store->bad->count);
}

static void an_error_that_does_not_come_back_is_none(void **state) {
    struct simstore *s = *state;
    simstore_write(s, 2, 0, 8, 0x11);
    assert_true(simstore_checkpoint(s));
    lose_block(s, 2, 4, 1);
    assert_int_equal(CG_STATUS(SUCCESS), simstore_read(s, 2, 0, 8));
    assert_int_equal(0, s->store->bad->count);
}

static void unreadable_metadata_costs_nothing_that_its_checksums_vouch_for(void **state) {
    struct simstore *s = *state;
    simstore_write(s, 2, 0, 8, 0x11);
    simstore_write(s, 4, 0, 8, 0x22);
    assert_true(simstore_checkpoint(s));
    simstore_close(s);
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(2, path);
    for (unsigned slot = 0; slot < 2; slot++) {
        assert_int_equal(0, simdisk_lose(s->sim, path, slot * CG_CHUNK_SLOT_STRIDE, 0));
    }
    assert_int_equal(0, simstore_open(s));
    simstore_expect(s, 2, 0, 0x11);
    simstore_expect(s, 4, 0, 0x22);
    assert_int_equal(0, cg_store_disk_error(s->store));
    assert_int_equal(2, s->store->bad->found);
    assert_int_equal(0, s->store->bad->count); // both slots were written again
}

// Without others that have the blocks a disk that can be read in part is better than none.
static void the_only_replica_is_kept_however_much_is_lost(void **state) {
    struct simstore *s = *state;
    simstore_write(s, 2, 0, 128, 0x11);
    simstore_write(s, 3, 0, 1, 0x22);
    assert_true(simstore_checkpoint(s));
    for (uint32_t block = 0; block < 100; block++) {
        lose_block(s, 2, block, 0);
        assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read(s, 2, block, 1));
    }
    assert_int_equal(0, cg_store_disk_error(s->store));
    simstore_expect(s, 2, 100, 0x11);
    simstore_expect(s, 3, 0, 0x22);
}

// ---- The log

// A block of 0x5A in the log's files that are there.
static void lose_logged(struct simstore *s) {
    unsigned lost = 0;
    for (unsigned slot = 0; slot < 16; slot++) {
        char path[32];
        snprintf(path, sizeof(path), "wal/segment-%06u", slot);
        uint64_t length = 0;
        const uint8_t *bytes = simdisk_bytes(s->sim, path, &length);
        for (uint64_t at = 0; bytes != NULL && at < length; at += CG_WAL_BLOCK) {
            if (bytes[at] == 0x5A && memcmp(bytes + at, bytes + at + 1, CG_WAL_BLOCK - 1) == 0) {
                assert_int_equal(0, simdisk_lose(s->sim, path, at, 0));
                lost++;
            }
        }
    }
    assert_true(lost > 0);
}

static void write_around_a_block(struct simstore *s) {
    simstore_write(s, 2, 0, 1, 0x11);
    simstore_write(s, 2, 1, 1, 0x5A);
    simstore_write(s, 2, 2, 1, 0x33);
    simstore_write(s, 3, 0, 1, 0x44);
    simstore_run(s, 100); // applied
}

static void what_the_log_lost_is_in_the_chunk_file(void **state) {
    struct simstore *s = *state;
    write_around_a_block(s);
    lose_logged(s);
    assert_int_equal(0, simstore_restart(s));
    simstore_expect(s, 2, 0, 0x11);
    simstore_expect(s, 2, 1, 0x5A);
    simstore_expect(s, 2, 2, 0x33);
    simstore_expect(s, 3, 0, 0x44);
}

static void what_is_nowhere_any_more_costs_its_own_block(void **state) {
    struct simstore *s = *state;
    write_around_a_block(s);
    simdisk_crash(s->sim, SIMDISK_DROP_ALL);
    lose_logged(s);
    assert_int_equal(0, simstore_open(s));
    simstore_expect(s, 2, 0, 0x11);
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read(s, 2, 1, 1));
    simstore_expect(s, 2, 2, 0x33);
    simstore_expect(s, 3, 0, 0x44);
    struct cg_bad_block bad[2];
    assert_int_equal(1, cg_store_bad_blocks(s->store, 0, bad, 2));
    assert_int_equal(1, bad[0].block);
    assert_int_equal(0, cg_store_disk_error(s->store));
}

// ---- Descriptors

static cg_status change(struct simstore *s, enum cg_op_kind kind, uint64_t chunk, uint32_t block,
                        uint32_t count, uint8_t fill) {
    return simstore_mutate_patiently(s, kind, chunk, block, count, fill);
}

// Something of everything; chunks take turns with the only descriptor that they may have.
static void use(struct simstore *s) {
    for (uint64_t chunk = 1; chunk <= 4; chunk++) {
        assert_int_equal(CG_STATUS(SUCCESS),
                         change(s, CG_MUTATE_WRITE, chunk, 0, 20, (uint8_t)chunk));
    }
    (void)simstore_checkpoint(s); // may be put off
    for (uint64_t chunk = 1; chunk <= 4; chunk++) {
        assert_int_equal(CG_STATUS(SUCCESS),
                         change(s, CG_MUTATE_WRITE, chunk, 1, 1, (uint8_t)(0x10 + chunk)));
        simstore_expect(s, chunk, 1, 0x10 + (int)chunk);
        simstore_expect(s, chunk, 0, (int)chunk);
    }
    assert_int_equal(CG_STATUS(SUCCESS), change(s, CG_MUTATE_TRIM, 1, 0, 1, 0));
    assert_int_equal(CG_STATUS(SUCCESS), change(s, CG_MUTATE_DELETE, 2, 0, 0, 0));
    assert_int_equal(CG_STATUS(SUCCESS), change(s, CG_MUTATE_WRITE, 3, 30, 1, 3)); // to the file
    for (unsigned tries = 0; !simstore_checkpoint(s); tries++) {
        assert_true(tries < 50); // in life the timer tries again
        simstore_run(s, 300);
    }
}

static void check_used(struct simstore *s) {
    assert_int_equal(0, cg_store_disk_error(s->store));
    simstore_expect(s, 1, 0, 0);
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), simstore_read_patiently(s, 2, 0, 1));
    simstore_expect(s, 3, 1, 0x13);
    simstore_expect(s, 4, 19, 4);
}

static void each_file_that_cannot_be_opened_is_opened_later(void **state) {
    (void)state;
    static const int errors[] = {-EMFILE, -ENFILE, -ENOMEM};
    bool refused = true;
    for (unsigned nth = 0; refused; nth++) {
        struct simstore s;
        simstore_create(&s, nth);
        s.options.descriptors_max = 1;
        s.options.backlog = CG_BACKLOG_ALWAYS;
        assert_int_equal(0, simstore_open(&s));
        simdisk_fail_open(s.sim, nth, 1 + nth % 3, errors[nth % 3]);
        use(&s);
        refused = simdisk_open_errors_left(s.sim) == 0;
        check_used(&s);
        simstore_close(&s);
        simdisk_fail_open(s.sim, 0, 0, 0);
        assert_int_equal(0, simstore_open(&s));
        check_used(&s);
        simstore_destroy(&s);
    }
}

// The store may have more files open than the system lets it.
static void fewer_descriptors_than_the_store_may_use_are_enough(void **state) {
    (void)state;
    struct simstore s;
    simstore_create(&s, 1);
    s.options.descriptors_max = 64;
    assert_int_equal(0, simstore_open(&s));
    simdisk_limit_handles(s.sim, 32);
    for (uint64_t chunk = 1; chunk <= 64; chunk++) {
        assert_int_equal(CG_STATUS(SUCCESS), simstore_mutate_patiently(&s, CG_MUTATE_WRITE, chunk,
                                                                       0, 1, (uint8_t)chunk));
    }
    (void)simstore_checkpoint(&s); // the last one may have had them all
    assert_false(cg_store_unsaved(s.store));
    for (uint64_t chunk = 1; chunk <= 64; chunk++) {
        simstore_expect(&s, chunk, 0, (uint8_t)chunk);
    }
    simstore_destroy(&s);
}

// ---- Memory

static bool counting;
static unsigned allocations;
static unsigned fail_from;
static unsigned fail_count;

static bool is_refused(void) {
    if (!counting) {
        return false;
    }
    unsigned number = allocations++;
    return number >= fail_from && number < fail_from + fail_count;
}

void *__wrap_malloc(size_t size);
void *__wrap_calloc(size_t count, size_t size);
void *__wrap_realloc(void *memory, size_t size);
void *__wrap_aligned_alloc(size_t alignment, size_t size);

void *__wrap_malloc(size_t size) {
    return is_refused() ? NULL : malloc(size);
}

void *__wrap_calloc(size_t count, size_t size) {
    return is_refused() ? NULL : calloc(count, size);
}

void *__wrap_realloc(void *memory, size_t size) {
    return is_refused() ? NULL : realloc(memory, size);
}

void *__wrap_aligned_alloc(size_t alignment, size_t size) {
    return is_refused() ? NULL : aligned_alloc(alignment, size);
}

// One after the other, and some in a row, as when memory is short for a moment.
static void each_allocation_that_fails_costs_a_moment(void **state) {
    (void)state;
    bool reached = true;
    for (unsigned nth = 0; reached; nth++) {
        struct simstore s;
        simstore_create(&s, nth);
        s.options.descriptors_max = 1;
        s.options.backlog = CG_BACKLOG_ALWAYS;
        assert_int_equal(0, simstore_open(&s));
        allocations = 0;
        fail_from = nth;
        fail_count = 1 + nth % 7 * 5;
        counting = true;
        use(&s);
        assert_true(allocations > 0); // the wrappers see the store's allocations
        reached = allocations > fail_from;
        check_used(&s);
        counting = false;
        simstore_destroy(&s);
    }
}

// ---- Syncs

// The kernel tells it once.
static void an_error_while_data_is_written_back_retires_the_disk(void **state) {
    struct simstore *s = *state;
    for (uint32_t block = 0; block < SIMSTORE_CHUNK / CG_BLOCK_SIZE; block += 7) {
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 1, block, 1, 0x11));
    }
    simstore_expect(s, 1, 0, 0x11);
    simdisk_fail_sync(s->sim, 0, -ENOSYS); // some sandboxes lack the call
    assert_true(simstore_checkpoint(s));
    for (uint32_t block = 0; block < SIMSTORE_CHUNK / CG_BLOCK_SIZE; block += 7) {
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 1, block, 1, 0x12));
    }
    simdisk_fail_sync(s->sim, 0, -EIO);
    assert_false(simstore_checkpoint(s));
    assert_int_equal(EIO, cg_store_disk_error(s->store));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        CASE(an_unreadable_sector_costs_its_own_block),
        CASE(writing_mends_it),
        CASE(an_error_that_does_not_come_back_is_none),
        CASE(unreadable_metadata_costs_nothing_that_its_checksums_vouch_for),
        CASE(the_only_replica_is_kept_however_much_is_lost),
        CASE(what_the_log_lost_is_in_the_chunk_file),
        CASE(what_is_nowhere_any_more_costs_its_own_block),
        CASE(an_error_while_data_is_written_back_retires_the_disk),
        cmocka_unit_test(each_allocation_that_fails_costs_a_moment),
        cmocka_unit_test(each_file_that_cannot_be_opened_is_opened_later),
        cmocka_unit_test(fewer_descriptors_than_the_store_may_use_are_enough),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
