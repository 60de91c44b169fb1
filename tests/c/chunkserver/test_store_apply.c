// SPDX-License-Identifier: BSD-3-Clause
//
// How committed entries get into the chunk files, on the simulated disk, with one descriptor for
// all chunks: what one of them opens closes another's.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "chunkserver/ops/state.h"
#include "simstore.h"

#define BLOCKS (SIMSTORE_CHUNK / CG_BLOCK_SIZE)

static int setup(void **state) {
    struct simstore *s = malloc(sizeof(*s));
    simstore_create(s, 1);
    s->options.descriptors_max = 1;
    s->options.wal_bytes = 256U << 20; // a checkpoint would write everything back
    assert_int_equal(0, simstore_open(s));
    *state = s;
    return 0;
}

// An acknowledged write is on its way into its file while the next one, of another chunk, comes.
static void writeback_begins_though_the_descriptor_was_closed(void **state) {
    struct simstore *s = *state;
    for (unsigned i = 0; i < 60; i++) {
        for (uint64_t chunk = 1; chunk <= 4; chunk++) {
            assert_int_equal(CG_STATUS(SUCCESS),
                             simstore_mutate_patiently(s, CG_MUTATE_WRITE, chunk, 0, BLOCKS / 2,
                                                       (uint8_t)chunk));
        }
    }
    for (uint64_t chunk = 1; chunk <= 4; chunk++) {
        assert_int_equal(CG_STATUS(SUCCESS), simstore_read_patiently(s, chunk, 0, 1));
        assert_int_equal(chunk, s->byte);
    }
}

// Long ones go past the page cache, where others may not be at work: the simulated disk looks.
static void long_and_short_writes_to_a_chunk_do_not_meet_in_its_file(void **state) {
    struct simstore *s = *state;
    for (unsigned i = 0; i < 300; i++) {
        uint8_t fill = (uint8_t)(1 + i % 200);
        assert_int_equal(CG_STATUS(SUCCESS),
                         simstore_mutate_patiently(s, CG_MUTATE_WRITE, 1, 0, 16 + i % 16, fill));
        assert_int_equal(CG_STATUS(SUCCESS),
                         simstore_mutate_patiently(s, CG_MUTATE_WRITE, 1, 32, 1 + i % 15, fill));
        if (i % 20 == 0) {
            cg_store_checkpoint(s->store); // it writes the metadata to the same file
        }
        if (i % 50 == 0) {
            simstore_expect(s, 1, 0, fill);
            simstore_expect(s, 1, 32, fill);
        }
    }
    assert_true(simstore_checkpoint(s));
    assert_int_equal(0, simstore_restart(s));
    simstore_expect(s, 1, 15, 100);
    simstore_expect(s, 1, 32, 100);
}

// A small write that a pool thread began goes on in the reactor's thread.
static void an_interrupted_write_goes_on_though_the_descriptor_was_closed(void **state) {
    struct simstore *s = *state;
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 0, 1, 0x22));
    simstore_run(s, 10);
    s->store->ops->slow_until_ns = UINT64_MAX; // so it goes to a thread
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 1, 0, 1, 0x11));
    simreactor_iterate(s->reactor);
    simdisk_fail_write(s->sim, 0, -EINTR, false);
    s->store->ops->slow_until_ns = 0;
    assert_int_equal(CG_STATUS(SUCCESS), simstore_read(s, 2, 0, 1));
    assert_int_equal(0x22, s->byte);
    assert_int_equal(CG_STATUS(SUCCESS), simstore_read(s, 1, 0, 1));
    assert_int_equal(0x11, s->byte);
}

static void write_some(struct simstore *s) {
    for (uint8_t i = 1; i <= 3; i++) {
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 1, 0, 1, i));
        simstore_run(s, 10);
    }
    simstore_expect(s, 1, 0, 3);
}

static void
writes_go_to_threads_if_the_disk_is_slow_and_not_if_the_processor_is_busy(void **state) {
    struct simstore *s = *state;
    simreactor_preempt(s->reactor, 3 * CG_NS_PER_MS);
    write_some(s);
    assert_int_equal(0, s->store->ops->slow_until_ns);
    simreactor_preempt(s->reactor, 0);
    simreactor_slow(s->reactor, 3 * CG_NS_PER_MS);
    write_some(s);
    assert_int_not_equal(0, s->store->ops->slow_until_ns);
    simreactor_slow(s->reactor, 0);
    write_some(s);
}

static cg_status preallocate(struct simstore *s, uint64_t chunk, uint32_t block, uint32_t count) {
    return simstore_mutate(s, CG_MUTATE_ZERO, chunk, block, count, 0);
}

static void zeroes_that_keep_their_space(struct simstore *s, uint64_t chunk) {
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, chunk, 0, BLOCKS, 0x11));
    assert_int_equal(CG_STATUS(SUCCESS), preallocate(s, chunk, 1, BLOCKS - 1));
    assert_int_equal(CG_STATUS(SUCCESS), simstore_read(s, chunk, 0, 1));
    assert_int_equal(0x11, s->byte);
    assert_int_equal(CG_STATUS(SUCCESS), simstore_read(s, chunk, BLOCKS - 1, 1));
    assert_int_equal(0, s->byte);
    const struct cg_chunk *in_memory = cg_chunk_find(simstore_copyset(s, chunk), chunk);
    assert_int_equal(BLOCKS, cg_blockmap_count(in_memory->slot->allocated, 0, BLOCKS));
}

static void zeroes_that_keep_their_space_are_not_written(void **state) {
    struct simstore *s = *state;
    zeroes_that_keep_their_space(s, 1);
    assert_false(s->store->ops->writes_zeroes);
}

static void where_the_file_system_cannot_zero_they_are_written(void **state) {
    (void)state;
    struct simstore s;
    simstore_create(&s, 1);
    struct simdisk_options disk = {.seed = 1, .refuse_zero_range = true};
    simdisk_destroy(s.sim);
    s.sim = simdisk_create(&disk);
    assert_int_equal(0, simstore_open(&s));
    zeroes_that_keep_their_space(&s, 1);
    assert_true(s.store->ops->writes_zeroes);
    simstore_destroy(&s);
}

// Their log entries are small, but whoever comes later would wait until the disk has written them.
static void what_is_acknowledged_and_not_yet_written_is_bounded(void **state) {
    struct simstore *s = *state;
    uint64_t much = UINT64_C(128) << 20;
    s->store->ops->unwritten_bytes = much - 2 * CG_BLOCK_SIZE;
    assert_int_equal(CG_STATUS(OVERLOAD), simstore_write(s, 1, 0, 3, 0x11));
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 1, 0, 1, 0x11));
    assert_int_equal(CG_STATUS(SUCCESS), preallocate(s, 2, 0, BLOCKS));
    s->store->ops->writes_zeroes = true;
    assert_int_equal(CG_STATUS(OVERLOAD), preallocate(s, 2, 0, BLOCKS));
    simstore_run(s, 100);
    assert_int_equal(much - 2 * CG_BLOCK_SIZE, s->store->ops->unwritten_bytes);
    s->store->ops->unwritten_bytes = 0;
    assert_int_equal(CG_STATUS(SUCCESS), preallocate(s, 2, 0, BLOCKS));
}

// ---- Whose a new chunk is

static void noted(void *user, const struct cg_mutation_result *result) {
    *(int *)user = (int)result->status;
}

static void begin_chunk(struct simstore *s, uint64_t file_id, uint64_t volume_offset,
                        uint32_t block, int *status) {
    struct cg_buffer *buffer = cg_buffer_alloc(s->pool, CG_BLOCK_SIZE);
    assert_non_null(buffer);
    memset(buffer->data, (int)file_id, CG_BLOCK_SIZE);
    struct cg_mutation mutation = {
        .kind = CG_MUTATE_WRITE,
        .copyset = simstore_copyset(s, 8),
        .chunk_id = 8,
        .file_id = file_id,
        .place = cg_place_of_offset(volume_offset),
        .sn = 1,
        .offset = block * CG_BLOCK_SIZE,
        .size = CG_BLOCK_SIZE,
        .buffer = buffer,
        .done = noted,
        .user = status,
    };
    *status = -1;
    cg_store_mutate(s->store, &mutation);
    cg_buffer_unref(buffer);
}

// The chunk learns it when the first write is applied; until then what is under way decides.
static void of_two_volumes_that_begin_a_chunk_at_once_one_gets_it(void **state) {
    struct simstore *s = *state;
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 0, 1, 1)); // it leads
    int status[4];
    begin_chunk(s, 5, 0, 0, &status[0]);
    begin_chunk(s, 6, 0, 1, &status[1]);
    begin_chunk(s, 5, SIMSTORE_CHUNK, 2, &status[2]);
    begin_chunk(s, 5, 0, 3, &status[3]);
    simstore_run(s, 1000);
    assert_int_equal(CG_STATUS(SUCCESS), status[0]);
    assert_int_equal(CG_STATUS(OTHER_VOLUME), status[1]);
    assert_int_equal(CG_STATUS(OTHER_VOLUME), status[2]);
    assert_int_equal(CG_STATUS(SUCCESS), status[3]);
    // A third one does not get to delete it.
    assert_int_equal(CG_STATUS(OTHER_VOLUME), simstore_mutate(s, CG_MUTATE_DELETE, 8, 0, 0, 0));
}

// The disk goes on, and nothing reads as zeros: there is no other replica.
static void a_file_that_somebody_deletes_costs_its_chunk_alone(void **state) {
    struct simstore *s = *state;
    struct cg_disk *disk = simdisk_disk(s->sim);
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(2, path);
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 0, 1, 0x11));
        simstore_write(s, 4, 0, 1, 0x44); // closes the other one
        simstore_expect(s, 4, 0, 0x44);
        assert_int_equal(0, disk->ops->unlink(disk, path));
        if (i == 0) {
            assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, 2, 0, 1));
        } else if (i == 1) {
            assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 5, 1, 0x55));
            simstore_expect(s, 2, 5, 0x55);
        }
        assert_true(simstore_checkpoint(s));
        assert_int_equal(0, s->store->disk_error);
        assert_int_equal(0, simstore_restart(s));
        assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, 2, 0, 1));
        if (i == 1) {
            simstore_expect(s, 2, 5, 0x55);
        }
    }
    assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, 2, 5, 1));
}

// Neither the file that was made in its place nor a start makes holes of what it had.
static void what_somebody_deletes_stays_lost_after_a_kill(void **state) {
    struct simstore *s = *state;
    struct cg_disk *disk = simdisk_disk(s->sim);
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(2, path);
    simstore_write(s, 2, 0, 4, 0x11);
    assert_true(simstore_checkpoint(s));
    simstore_write(s, 2, 1, 1, 0x22);
    simstore_write(s, 4, 0, 1, 0x44); // closes the other one
    simstore_expect(s, 4, 0, 0x44);
    assert_int_equal(0, disk->ops->unlink(disk, path));
    for (unsigned starts = 0; starts < 3; starts++) {
        assert_int_equal(CG_STATUS(CRC_FAIL), simstore_read_patiently(s, 2, 0, 1));
        assert_int_equal(0, simstore_restart(s));
    }
    simstore_expect(s, 2, 1, 0x22); // the log has it
}

static void late_copy(struct simstore *s, uint64_t sequence, uint8_t fill) {
    uint64_t next = s->sequence;
    s->sequence = sequence - 1;
    simstore_write(s, 2, 0, 1, fill);
    s->sequence = next;
}

static void a_late_copy_overwrites_nothing_however_many_clients_wrote_since(void **state) {
    struct simstore *s = *state;
    simstore_write(s, 2, 0, 1, 0x11);
    uint64_t first = s->sequence;
    simstore_write(s, 2, 0, 1, 0x22);
    for (unsigned i = 0; i <= CG_DEDUP_CLIENTS_MAX; i++) {
        s->sequence += 8; // another client
        assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 4, 0, 1, 0x33));
    }
    late_copy(s, first, 0x11);
    simstore_expect(s, 2, 0, 0x22);
    assert_true(simstore_checkpoint(s));
    assert_int_equal(0, simstore_restart(s));
    late_copy(s, first, 0x11);
    simstore_expect(s, 2, 0, 0x22);
}

static void a_snapshot_has_a_chunks_first_write_though_a_later_one_is_applied_first(void **state) {
    struct simstore *s = *state;
    simdisk_refuse(s->sim, "chunks/1-1/chunk_2");
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 0, 1, 1));
    simstore_run(s, 5);
    assert_true(cg_ops_stalled(s->store));
    simdisk_refuse(s->sim, NULL);
    s->sn++;
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, 2, 1, 1, 2));
    simstore_run(s, 500);
    s->shown = 1;
    simstore_expect(s, 2, 0, 1);
    simstore_expect(s, 2, 1, 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_file_that_somebody_deletes_costs_its_chunk_alone, setup,
                                        simstore_teardown),
        cmocka_unit_test_setup_teardown(what_somebody_deletes_stays_lost_after_a_kill, setup,
                                        simstore_teardown),
        cmocka_unit_test_setup_teardown(
            a_late_copy_overwrites_nothing_however_many_clients_wrote_since, setup,
            simstore_teardown),
        cmocka_unit_test_setup_teardown(writeback_begins_though_the_descriptor_was_closed, setup,
                                        simstore_teardown),
        cmocka_unit_test_setup_teardown(long_and_short_writes_to_a_chunk_do_not_meet_in_its_file,
                                        simstore_setup, simstore_teardown),
        cmocka_unit_test_setup_teardown(
            an_interrupted_write_goes_on_though_the_descriptor_was_closed, setup,
            simstore_teardown),
        cmocka_unit_test_setup_teardown(
            writes_go_to_threads_if_the_disk_is_slow_and_not_if_the_processor_is_busy, setup,
            simstore_teardown),
        cmocka_unit_test_setup_teardown(zeroes_that_keep_their_space_are_not_written, setup,
                                        simstore_teardown),
        cmocka_unit_test_setup_teardown(
            a_snapshot_has_a_chunks_first_write_though_a_later_one_is_applied_first, setup,
            simstore_teardown),
        cmocka_unit_test(where_the_file_system_cannot_zero_they_are_written),
        cmocka_unit_test_setup_teardown(what_is_acknowledged_and_not_yet_written_is_bounded, setup,
                                        simstore_teardown),
        cmocka_unit_test_setup_teardown(of_two_volumes_that_begin_a_chunk_at_once_one_gets_it,
                                        setup, simstore_teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
