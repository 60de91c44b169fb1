// SPDX-License-Identifier: BSD-3-Clause
//
// Adjacent writes that share a block (ops/chain.c), on the simulated disk.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <string.h>

#include "chunkserver/ops/state.h"
#include "simstore.h"

#define CHUNK     1U
#define BLOCKS    (SIMSTORE_CHUNK / CG_BLOCK_SIZE)
#define OLD       0xeeU
#define TURNS_MAX 100000U

// What the chunk holds: OLD, and the writes that have succeeded.
static uint8_t expected[SIMSTORE_CHUNK];

struct write {
    struct simstore *s;
    struct cg_mutation mutation;
    uint8_t fill;
    cg_status status;
};

static void written(void *user, const struct cg_mutation_result *result) {
    struct write *write = user;
    write->s->pending--;
    write->status = result->status;
    if (result->status == CG_STATUS(SUCCESS)) {
        memset(expected + write->mutation.offset, write->fill, write->mutation.size);
    }
}

static struct write plan(struct simstore *s, uint32_t offset, uint32_t size) {
    s->sequence++;
    return (struct write){
        .s = s,
        .fill = (uint8_t)(1 + s->sequence % 200),
        .mutation = {.kind = CG_MUTATE_WRITE,
                     .chunk_id = CHUNK,
                     .file_id = SIMSTORE_VOLUME,
                     .sn = 1,
                     .has_epoch = true,
                     .has_client = true,
                     .client_id = 1000,
                     .sequence = s->sequence,
                     .offset = offset,
                     .size = size,
                     .data_offset = offset % CG_BLOCK_SIZE,
                     .done = written},
    };
}

static void submit(struct write *write) {
    struct cg_mutation m = write->mutation;
    m.copyset = simstore_copyset(write->s, CHUNK);
    m.user = write;
    m.buffer = cg_buffer_alloc(write->s->pool, m.data_offset + m.size + CG_BLOCK_SIZE);
    memset(m.buffer->data, 0xff, m.buffer->capacity);
    memset(m.buffer->data + m.data_offset, write->fill, m.size);
    write->s->pending++;
    cg_store_mutate(write->s->store, &m);
    cg_buffer_unref(m.buffer);
}

static void submit_stream(struct simstore *s, struct write *writes, unsigned count, uint32_t offset,
                          uint32_t size) {
    for (unsigned i = 0; i < count; i++) {
        writes[i] = plan(s, offset + i * size, size);
        submit(&writes[i]);
    }
}

static void await(struct simstore *s) {
    for (unsigned turns = 0; s->pending > 0; turns++) {
        assert_true(turns < TURNS_MAX);
        simstore_turn(s);
    }
}

static void was_read(void *user, const struct cg_read_result *result) {
    ((struct simstore *)user)->pending--;
    assert_int_equal(CG_STATUS(SUCCESS), result->status);
    assert_int_equal(0, memcmp(expected, result->data, SIMSTORE_CHUNK));
}

static void check(struct simstore *s) {
    await(s);
    s->pending++;
    cg_store_read(s->store, &(struct cg_query){.kind = CG_READ_DATA,
                                               .copyset = simstore_copyset(s, CHUNK),
                                               .chunk_id = CHUNK,
                                               .size = SIMSTORE_CHUNK,
                                               .done = was_read,
                                               .user = s});
    await(s);
}

static struct simstore *filled(void **state) {
    struct simstore *s = *state;
    memset(expected, OLD, sizeof(expected));
    assert_int_equal(CG_STATUS(SUCCESS),
                     simstore_mutate_patiently(s, CG_MUTATE_WRITE, CHUNK, 0, BLOCKS, OLD));
    simstore_run(s, 100);
    assert_true(simstore_checkpoint(s));
    return s;
}

static struct cg_store_stats stats(const struct simstore *s) {
    struct cg_store_stats out;
    cg_store_stats(s->store, &out);
    return out;
}

// How many of the chunk's locked writes are in this stage.
static unsigned count_stage(struct simstore *s, enum cg_op_stage stage) {
    unsigned count = 0;
    CG_LIST_FOREACH (node, &cg_chunk_find(simstore_copyset(s, CHUNK), CHUNK)->inflight) {
        count += CG_CONTAINER_OF(node, struct cg_op, node)->stage == stage;
    }
    return count;
}

static void adjacent_writes_are_in_the_log_together(void **state) {
    static const uint32_t sizes[] = {512, 1000, 4096, 20000};
    struct simstore *s = filled(state);
    for (unsigned i = 0; i < sizeof(sizes) / sizeof(sizes[0]); i++) {
        struct write writes[16];
        uint64_t batches = stats(s).wal.batches;
        simdisk_delay_writes(s->sim, 200);
        submit_stream(s, writes, 16, 512, sizes[i]);
        simstore_run(s, 100);
        assert_int_equal(16, count_stage(s, CG_OP_LOGGING));
        check(s);
        assert_in_range(stats(s).wal.batches - batches, 1, 4);
        for (unsigned n = 0; n < 16; n++) {
            assert_int_equal(CG_STATUS(SUCCESS), writes[n].status);
        }
    }
    simdisk_crash(s->sim, SIMDISK_DROP_ALL);
    assert_int_equal(0, simstore_open(s));
    check(s);
}

static void a_chain_does_not_grow_while_much_is_unwritten(void **state) {
    struct simstore *s = filled(state);
    struct write writes[4];
    s->store->ops->unwritten_bytes += CG_CHAIN_UNWRITTEN_MAX;
    simdisk_delay_writes(s->sim, 200);
    submit_stream(s, writes, 4, 512, 4096);
    simstore_run(s, 100);
    assert_int_equal(1, count_stage(s, CG_OP_LOGGING));
    s->store->ops->unwritten_bytes -= CG_CHAIN_UNWRITTEN_MAX;
    check(s);
    assert_int_equal(CG_STATUS(SUCCESS), writes[3].status);
}

static void retries_of_links_are_not_logged(void **state) {
    struct simstore *s = filled(state);
    struct write writes[6], retries[6];
    uint64_t records = stats(s).wal.records;
    submit_stream(s, writes, 6, 100, 1500);
    for (unsigned i = 0; i < 6; i++) {
        retries[i] = writes[i];
        submit(&retries[i]);
    }
    check(s);
    assert_int_equal(records + 6, stats(s).wal.records);
}

// The client gave the first write up, and an entry that is not committed yet says so.
static void no_byte_of_a_settled_write_is_stored(void **state) {
    struct simstore *s = filled(state);
    struct write late = plan(s, 0, 5000);
    struct write next = plan(s, 5000, 5000);
    struct write other = plan(s, 65536, 4096);
    other.mutation.settled_below = next.mutation.sequence;
    simdisk_delay_writes(s->sim, 200);
    submit(&other);
    submit(&late);
    submit(&next);
    check(s);
    assert_int_equal(CG_STATUS(SETTLED), late.status);
    assert_int_equal(CG_STATUS(SUCCESS), next.status);
}

// The epoch is raised, or a snapshot has been shown, by an entry that is not committed yet.
static void no_byte_of_a_refused_write_is_stored(void **state) {
    struct simstore *s = filled(state);
    for (uint64_t i = 0; i < 4; i++) {
        bool by_number = i >= 2, renewed = i % 2 == 1;
        struct write raise = plan(s, 0, 0), first = plan(s, 0, 5000), next = plan(s, 5000, 5000);
        raise.mutation.kind = CG_MUTATE_EPOCH;
        raise.mutation.has_client = false;
        raise.mutation.epoch = 2;
        raise.mutation.file_id |= by_number ? CG_NUMBER_BIT : 0;
        first.mutation.epoch = by_number ? 2 : 1;
        next.mutation.epoch = by_number || renewed ? 2 : 1;
        next.mutation.sn = by_number && renewed ? 2 : 1;
        simdisk_delay_writes(s->sim, 200);
        submit(&raise);
        submit(&first);
        submit(&next);
        check(s);
        assert_int_equal(by_number ? CG_STATUS(BACKWARD) : CG_STATUS(EPOCH_TOO_OLD), first.status);
        assert_int_equal(renewed ? CG_STATUS(SUCCESS) : first.status, next.status);
    }
}

static void a_link_survives_the_failure_of_the_write_ahead(void **state) {
    struct simstore *s = filled(state);
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(CHUNK, path);
    assert_int_equal(0, simdisk_lose(s->sim, path, cg_region_offset(SIMSTORE_CHUNK, 0, 0), 0));
    struct write writes[3];
    submit_stream(s, writes, 3, 512, 4096);
    await(s);
    assert_int_equal(CG_STATUS(CRC_FAIL), writes[0].status);
    assert_int_equal(CG_STATUS(SUCCESS), writes[1].status);
    assert_int_equal(CG_STATUS(SUCCESS), writes[2].status);
    assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, CHUNK, 0, 1, OLD));
    check(s);
}

// A store that is not idle cannot be closed.
static void links_behind_a_stalled_write_outlast_a_stop(void **state) {
    struct simstore *s = *state;
    char path[CG_CHUNK_PATH_MAX];
    simstore_path(CHUNK, path);
    memset(expected, 0, sizeof(expected));
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), simstore_read_patiently(s, CHUNK, 0, 1));
    simdisk_refuse(s->sim, path);
    struct write writes[4];
    submit_stream(s, writes, 4, 512, 4096);
    await(s);
    simstore_run(s, 100);
    assert_true(cg_ops_stalled(s->store));
    assert_int_equal(4, count_stage(s, CG_OP_APPLYING));
    simstore_close(s);
    simdisk_refuse(s->sim, NULL);
    assert_int_equal(0, simstore_open(s));
    check(s);
}

static void a_misaligned_stream_does_not_use_the_shadow(void **state) {
    struct simstore *s = filled(state);
    for (unsigned pass = 0; stats(s).shadows.swaps == 0; pass++) {
        assert_true(pass < 10);
        for (uint32_t block = 0; block < BLOCKS; block += 16) {
            assert_int_equal(CG_STATUS(SUCCESS), simstore_write(s, CHUNK, block, 16, OLD));
        }
        simstore_run(s, 500);
        assert_true(simstore_checkpoint(s));
    }
    uint64_t recalled = stats(s).log.recalled_bytes;
    struct write writes[7];
    submit_stream(s, writes, 7, 512, 65536);
    check(s);
    // The first write cannot be told from that of an aligned stream.
    assert_int_equal(recalled + 65536 + CG_BLOCK_SIZE, stats(s).log.recalled_bytes);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, simstore_setup, simstore_teardown)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(adjacent_writes_are_in_the_log_together),
        TEST(a_chain_does_not_grow_while_much_is_unwritten),
        TEST(retries_of_links_are_not_logged),
        TEST(no_byte_of_a_settled_write_is_stored),
        TEST(no_byte_of_a_refused_write_is_stored),
        TEST(a_link_survives_the_failure_of_the_write_ahead),
        TEST(links_behind_a_stalled_write_outlast_a_stop),
        TEST(a_misaligned_stream_does_not_use_the_shadow),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
