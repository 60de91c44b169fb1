// SPDX-License-Identifier: BSD-3-Clause
//
// The store's pure parts against simple models, from fixed seeds.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <errno.h>
#include <pb_decode.h>
#include <pb_encode.h>
#include <stdlib.h>
#include <string.h>

#include "base/blockmap.h"
#include "base/crc32c.h"
#include "chunkserver/checkpoint/schedule.h"
#include "chunkserver/chunks/format.h"
#include "chunkserver/copyset/epoch_table.h"
#include "chunkserver/ops/chunk_op.h"
#include "chunkserver/service/chunk_request.h"
#include "chunkserver/service/turns.h"
#include "gateway/proto/chunk.pb.h"

static uint64_t state_of_random = 1;

static uint64_t random64(void) {
    state_of_random ^= state_of_random << 13;
    state_of_random ^= state_of_random >> 7;
    state_of_random ^= state_of_random << 17;
    return state_of_random;
}

static uint32_t below(uint32_t limit) {
    return (uint32_t)(random64() >> 20) % limit;
}

static void a_block_of_zeros_has_the_known_checksum(void **state) {
    (void)state;
    static const uint8_t block[CG_BLOCK_SIZE];
    assert_int_equal(CG_ZERO_BLOCK_CRC, cg_crc32c(0, block, sizeof(block)));
}

// ---- Block maps

static void block_maps_behave_as_arrays_of_bools(void **state) {
    (void)state;
    static uint8_t map[CG_BLOCKMAP_BYTES];
    static bool model[CG_BLOCKMAP_BLOCKS];
    for (int i = 0; i < 20000; i++) {
        uint32_t first = below(CG_BLOCKMAP_BLOCKS);
        uint32_t count = below(i % 3 == 0 ? CG_BLOCKMAP_BLOCKS - first : 20);
        count = first + count > CG_BLOCKMAP_BLOCKS ? CG_BLOCKMAP_BLOCKS - first : count;
        bool set = below(2) == 0;
        cg_blockmap_fill(map, first, count, set);
        memset(model + first, set, count);
        first = below(CG_BLOCKMAP_BLOCKS);
        count = 1 + below(CG_BLOCKMAP_BLOCKS - first);
        uint32_t run = 0;
        uint32_t sum = 0;
        while (run < count && model[first + run] == model[first]) {
            run++;
        }
        for (uint32_t j = 0; j < count; j++) {
            sum += model[first + j];
        }
        assert_int_equal(model[first], cg_blockmap_test(map, first));
        assert_int_equal(run, cg_blockmap_run(map, first, count));
        assert_int_equal(sum, cg_blockmap_count(map, first, count));
        assert_int_equal(sum > 0, cg_blockmap_any(map, first, count));
    }
}

// ---- Chunk metadata

static void make_slots(uint8_t *file, uint64_t a, uint64_t b) {
    static uint8_t allocated[CG_BLOCKMAP_BYTES];
    static uint32_t crcs[CG_BLOCKMAP_BLOCKS];
    memset(file, 0, CG_CHUNK_SLOTS_SIZE);
    struct cg_chunk_header header = {.chunk_id = 9,
                                     .group = 5,
                                     .file_id = 7,
                                     .place = cg_place_of_offset(0),
                                     .chunk_size = 1U << 20};
    cg_blockmap_set(allocated, 3, 70);
    for (uint32_t i = 0; i < CG_BLOCKMAP_BLOCKS; i++) {
        crcs[i] = i * 77;
    }
    if (a != 0) {
        header.sequence = a;
        cg_chunk_slot_encode(&header, allocated, crcs, file);
    }
    if (b != 0) {
        header.sequence = b;
        cg_chunk_slot_encode(&header, allocated, crcs, file + CG_CHUNK_SLOT_STRIDE);
    }
}

static void the_newer_metadata_slot_is_chosen(void **state) {
    (void)state;
    static uint8_t file[CG_CHUNK_SLOTS_SIZE];
    static uint8_t allocated[CG_BLOCKMAP_BYTES];
    static uint32_t crcs[CG_BLOCKMAP_BLOCKS];
    struct cg_chunk_header header;
    unsigned newest;
    make_slots(file, 4, 5);
    assert_int_equal(0, cg_chunk_slots_choose(file, NULL, false, &newest, &header));
    assert_int_equal(1, newest);
    assert_int_equal(5, header.sequence);
    assert_int_equal(9, header.chunk_id);
    assert_int_equal(7, header.file_id);
    assert_int_equal(cg_place_of_offset(0), header.place);
    cg_chunk_slot_blocks(file, allocated, crcs);
    assert_int_equal(70, cg_blockmap_count(allocated, 0, CG_BLOCKMAP_BLOCKS));
    assert_int_equal(72 * 77, crcs[72]);
    assert_int_equal(0, crcs[73]);
    make_slots(file, 6, 5);
    assert_int_equal(0, cg_chunk_slots_choose(file, NULL, false, &newest, &header));
    assert_int_equal(0, newest);
    make_slots(file, 1, 0);
    assert_int_equal(0, cg_chunk_slots_choose(file, NULL, false, &newest, &header));
    assert_int_equal(0, newest);
    make_slots(file, 0, 0);
    assert_int_equal(-ENODATA, cg_chunk_slots_choose(file, NULL, false, &newest, &header));
}

static void any_flipped_bit_of_a_slot_is_noticed(void **state) {
    (void)state;
    static uint8_t file[CG_CHUNK_SLOTS_SIZE];
    struct cg_chunk_header header;
    unsigned newest;
    for (uint32_t i = 0; i < 2000; i++) {
        make_slots(file, 4, 5);
        uint32_t bit = below(CG_CHUNK_SLOT_SIZE * 8);
        file[CG_CHUNK_SLOT_STRIDE + bit / 8] ^= (uint8_t)(1U << (bit % 8));
        assert_int_equal(-EBADMSG, cg_chunk_slots_choose(file, NULL, false, &newest, &header));
        assert_int_equal(0, cg_chunk_slots_choose(file, NULL, true, &newest, &header));
        assert_int_equal(0, newest);
        assert_int_equal(4, header.sequence);
    }
}

// What a checkpoint knows decides whether the slot that is left may stand for the chunk.
static void a_slot_older_than_the_last_checkpoints_is_refused(void **state) {
    (void)state;
    static uint8_t file[CG_CHUNK_SLOTS_SIZE];
    struct cg_chunk_header header;
    unsigned newest;
    for (unsigned replaying = 0; replaying < 2; replaying++) {
        struct cg_chunk_entry known = {.id = 9, .sequence = 5};
        make_slots(file, 4, 5);
        assert_int_equal(0, cg_chunk_slots_choose(file, &known, replaying, &newest, &header));
        file[CG_CHUNK_SLOT_STRIDE + 600] ^= 1;
        assert_int_equal(-EBADMSG,
                         cg_chunk_slots_choose(file, &known, replaying, &newest, &header));
        known.sequence = 4; // the other one was being written
        assert_int_equal(0, cg_chunk_slots_choose(file, &known, replaying, &newest, &header));
        assert_int_equal(4, header.sequence);
        make_slots(file, 0, 0);
        assert_int_equal(-EBADMSG,
                         cg_chunk_slots_choose(file, &known, replaying, &newest, &header));
    }
    // A chunk of an earlier version: it is there, and that is all that is known.
    struct cg_chunk_entry known = {.id = 9};
    make_slots(file, 1, 0);
    file[600] ^= 1;
    assert_int_equal(-EBADMSG, cg_chunk_slots_choose(file, &known, true, &newest, &header));
    assert_int_equal(-ENODATA, cg_chunk_slots_choose(file, NULL, true, &newest, &header));
}

static void the_chunk_table_behaves_as_an_array(void **state) {
    (void)state;
    enum { IDS = 300 };
    static uint64_t model[IDS]; // sequence + 1; 0: not there
    struct cg_chunk_table table = {0};
    for (unsigned i = 0; i < 20000; i++) {
        uint32_t id = below(IDS);
        uint64_t sequence = random64() >> below(64);
        if (below(3) == 0) {
            cg_chunk_table_remove(&table, id);
            model[id] = 0;
        } else {
            sequence = sequence == UINT64_MAX ? 0 : sequence;
            assert_int_equal(0, cg_chunk_table_set(&table, id, sequence));
            model[id] = sequence + 1;
        }
    }
    uint8_t *bytes = malloc(cg_chunk_table_size(&table));
    size_t length = cg_chunk_table_encode(&table, bytes);
    assert_true(length <= cg_chunk_table_size(&table));
    for (unsigned restored = 0; restored < 2; restored++) {
        for (uint32_t id = 0; id < IDS; id++) {
            const struct cg_chunk_entry *entry = cg_chunk_table_find(&table, id);
            assert_int_equal(model[id] != 0, entry != NULL);
            assert_true(entry == NULL || entry->sequence == model[id] - 1);
        }
        cg_chunk_table_clear(&table);
        assert_int_equal(0, cg_chunk_table_decode(&table, bytes, length));
    }
    cg_chunk_table_clear(&table);
    assert_int_equal(-EBADMSG, cg_chunk_table_decode(&table, bytes, length - 1));
    for (unsigned i = 0; i < 2000; i++) { // whatever it is, nothing is read past its end
        bytes[below((uint32_t)length)] = (uint8_t)random64();
        uint8_t *exact = malloc(length);
        memcpy(exact, bytes, length);
        (void)cg_chunk_table_decode(&table, exact, length);
        free(exact);
        cg_chunk_table_clear(&table);
    }
    free(bytes);
}

// ---- Entries

static void entries_survive_their_encoding_and_garbage_is_refused(void **state) {
    (void)state;
    struct cg_chunk_op entry = {
        .type = CG_ENTRY_ZERO,
        .flags = CG_ENTRY_HEAD | CG_ENTRY_TAIL | CG_ENTRY_HAS_CLIENT,
        .chunk_id = 1,
        .file_id = 2,
        .place = cg_place_of_offset(UINT64_C(9) << 40),
        .epoch = 3,
        .sn = 4,
        .client_id = 5,
        .sequence = 6,
        .settled_below = 7,
        .offset = 8192,
        .length = 4096,
    };
    uint8_t meta[CG_CHUNK_OP_SIZE];
    cg_chunk_op_encode(&entry, 1U << 20, meta);
    struct cg_chunk_op copy;
    assert_int_equal(8192, cg_chunk_op_payload_length(&entry));
    assert_int_equal(0, cg_chunk_op_decode(2, meta, sizeof(meta), 8192, 1U << 20, &copy));
    assert_int_equal(entry.settled_below, copy.settled_below);
    assert_int_equal(entry.offset, copy.offset);
    assert_int_equal(entry.flags, copy.flags);
    assert_int_equal(entry.place, copy.place);
    memset(meta + 68, 0, 4); // as versions wrote it that knew no places
    assert_int_equal(0, cg_chunk_op_decode(2, meta, sizeof(meta), 8192, 1U << 20, &copy));
    assert_int_equal(0, copy.place);
    assert_int_equal(-EBADMSG, cg_chunk_op_decode(2, meta, sizeof(meta), 4096, 1U << 20, &copy));
    assert_int_equal(-EBADMSG, cg_chunk_op_decode(2, meta, sizeof(meta), 8192, 12288, &copy));
    assert_int_equal(-EBADMSG,
                     cg_chunk_op_decode(2, meta, sizeof(meta) - 1, 8192, 1U << 20, &copy));
    assert_int_equal(-EBADMSG, cg_chunk_op_decode(5, meta, sizeof(meta), 8192, 1U << 20, &copy));
    assert_int_equal(-EBADMSG, cg_chunk_op_decode(0, meta, sizeof(meta), 8192, 1U << 20, &copy));
    entry.offset = 0; // no room for a block in front
    cg_chunk_op_encode(&entry, 1U << 20, meta);
    assert_int_equal(-EBADMSG, cg_chunk_op_decode(2, meta, sizeof(meta), 8192, 1U << 20, &copy));
    for (int i = 0; i < 20000; i++) {
        for (size_t j = 0; j < sizeof(meta); j++) {
            meta[j] = (uint8_t)random64();
        }
        uint32_t payload = below(4) * 4096;
        if (cg_chunk_op_decode(below(6), meta, sizeof(meta), payload, 1U << 20, &copy) == 0) {
            assert_true((uint64_t)copy.offset + copy.length <= 1U << 20);
        }
    }
}

// ---- Epochs

static void epochs_only_rise(void **state) {
    (void)state;
    static uint64_t model[300];
    struct cg_epoch_table table;
    cg_epoch_table_init(&table);
    for (int i = 0; i < 5000; i++) {
        uint64_t file = below(300);
        uint64_t epoch = below(1000);
        assert_int_equal(0, cg_epoch_raise(&table, file, epoch));
        model[file] = epoch > model[file] ? epoch : model[file];
        assert_int_equal(model[file], cg_epoch_get(&table, file));
    }
    size_t size = cg_epoch_table_size(&table, false);
    uint8_t *saved = malloc(size);
    assert_int_equal(size, cg_epoch_table_encode(&table, false, saved));
    cg_epoch_table_clear(&table);
    assert_int_equal(-EBADMSG, cg_epoch_table_decode(&table, saved, size - 1));
    cg_epoch_table_clear(&table);
    assert_int_equal(size, cg_epoch_table_decode(&table, saved, size));
    for (uint64_t file = 0; file < 300; file++) {
        assert_int_equal(model[file], cg_epoch_get(&table, file));
    }
    cg_epoch_table_clear(&table);
    free(saved);
}

// ---- Requests

static uint64_t odd_number(void) {
    static const uint64_t numbers[] = {0, 1, 127, 128, 16383, UINT32_MAX, UINT64_MAX};
    return below(2) == 0 ? numbers[below(7)] : random64() >> below(64);
}

static bool encode_source(pb_ostream_t *stream, const pb_field_t *field, void *const *arg) {
    (void)arg;
    return pb_encode_tag_for_field(stream, field) &&
           pb_encode_string(stream, (const pb_byte_t *)"/origin", 7);
}

static void random_request(curve_chunkserver_ChunkRequest *request) {
    *request = (curve_chunkserver_ChunkRequest)curve_chunkserver_ChunkRequest_init_zero;
    request->opType = (curve_chunkserver_CHUNK_OP_TYPE)below(10);
    request->logicPoolId = (uint32_t)odd_number();
    request->copysetId = (uint32_t)odd_number();
    request->chunkId = odd_number();
    request->has_appliedIndex = below(2);
    request->has_offset = below(2);
    request->offset = (uint32_t)odd_number();
    request->has_size = below(2);
    request->size = (uint32_t)odd_number();
    request->has_sn = below(2);
    request->sn = odd_number();
    request->has_location = below(4) == 0;
    memcpy(request->location, "a@b", 4);
    request->has_fileId = below(2);
    request->fileId = odd_number();
    request->has_epoch = below(2);
    request->epoch = odd_number();
    request->has_clientId = below(2);
    request->clientId = odd_number();
    request->has_sequence = below(2);
    request->sequence = odd_number();
    request->has_settledBelow = below(2);
    request->settledBelow = odd_number();
    request->has_strictEpoch = below(2);
    request->strictEpoch = below(2);
    request->has_attachmentCrc = below(2);
    request->attachmentCrc = (uint32_t)odd_number();
    request->has_noHole = below(2);
    request->noHole = below(2);
    request->has_volumeOffset = below(2);
    request->volumeOffset = odd_number();
    request->has_correctedSn = below(2);
    request->correctedSn = odd_number();
    request->has_newestSnapshot = below(2);
    request->newestSnapshot = odd_number();
    if (below(8) == 0) {
        request->cloneFileSource.funcs.encode = encode_source;
    }
}

static void assert_same(const curve_chunkserver_ChunkRequest *a, const struct cg_chunk_request *b) {
    assert_int_equal(a->opType, b->op_type);
    assert_int_equal(a->logicPoolId, b->pool);
    assert_int_equal(a->copysetId, b->copyset);
    assert_int_equal(a->chunkId, b->chunk_id);
    assert_int_equal(a->has_offset ? a->offset : 0, b->offset);
    assert_int_equal(a->has_size ? a->size : 0, b->size);
    assert_int_equal(a->has_sn ? a->sn : 0, b->sn);
    assert_int_equal(a->has_fileId ? a->fileId : 0, b->file_id);
    assert_int_equal(a->has_epoch, (b->has & CG_REQUEST_EPOCH) != 0);
    assert_int_equal(a->has_epoch ? a->epoch : 0, b->epoch);
    assert_int_equal(a->has_clientId, (b->has & CG_REQUEST_CLIENT_ID) != 0);
    assert_int_equal(a->has_clientId ? a->clientId : 0, b->client_id);
    assert_int_equal(a->has_sequence, (b->has & CG_REQUEST_SEQUENCE) != 0);
    assert_int_equal(a->has_sequence ? a->sequence : 0, b->sequence);
    assert_int_equal(a->has_settledBelow ? a->settledBelow : 0, b->settled_below);
    assert_int_equal(a->has_strictEpoch && a->strictEpoch, b->strict_epoch);
    assert_int_equal(a->has_attachmentCrc, (b->has & CG_REQUEST_CRC) != 0);
    assert_int_equal(a->has_attachmentCrc ? a->attachmentCrc : 0, b->attachment_crc);
    assert_int_equal(a->has_noHole && a->noHole, b->no_hole);
    assert_int_equal(a->has_volumeOffset, (b->has & CG_REQUEST_VOLUME_OFFSET) != 0);
    assert_int_equal(a->has_volumeOffset ? a->volumeOffset : 0, b->volume_offset);
    assert_int_equal(a->has_correctedSn ? a->correctedSn : 0, b->corrected_sn);
    assert_int_equal(a->has_newestSnapshot, (b->has & CG_REQUEST_SNAPSHOT) != 0);
    assert_int_equal(a->has_newestSnapshot ? a->newestSnapshot : 0, b->newest_snapshot);
    assert_int_equal(a->has_location || a->cloneFileSource.funcs.encode != NULL,
                     (b->has & CG_REQUEST_CLONE) != 0);
}

static void requests_are_decoded_as_nanopb_decodes_them(void **state) {
    (void)state;
    for (int i = 0; i < 20000; i++) {
        curve_chunkserver_ChunkRequest request;
        random_request(&request);
        uint8_t bytes[512];
        pb_ostream_t stream = pb_ostream_from_buffer(bytes, sizeof(bytes));
        assert_true(pb_encode(&stream, curve_chunkserver_ChunkRequest_fields, &request));
        struct cg_chunk_request decoded;
        assert_int_equal(0, cg_chunk_request_decode(bytes, stream.bytes_written, &decoded));
        assert_same(&request, &decoded);
        // Broken ones: what we take, nanopb takes too.
        size_t length = stream.bytes_written;
        if (below(2) == 0) {
            length = below((uint32_t)length + 1);
        }
        for (uint32_t j = below(4); j > 0 && length > 0; j--) {
            bytes[below((uint32_t)length)] = (uint8_t)random64();
        }
        uint8_t *exact = malloc(length + 1); // so that a sanitizer sees a byte too many
        memcpy(exact, bytes, length);
        int result = cg_chunk_request_decode(exact, length, &decoded);
        pb_istream_t in = pb_istream_from_buffer(exact, length);
        memset(&request, 0, sizeof(request));
        bool taken = pb_decode(&in, curve_chunkserver_ChunkRequest_fields, &request);
        if (taken && result == 0 && !(decoded.has & CG_REQUEST_CLONE)) {
            assert_int_equal(request.chunkId, decoded.chunk_id);
            assert_int_equal(request.has_sequence ? request.sequence : 0, decoded.sequence);
        }
        free(exact);
    }
}

// ---- Turns

static void who_was_refused_comes_before_who_is_new(void **state) {
    (void)state;
    struct cg_turns turns = {0};
    uint64_t now = 1000;
    assert_true(cg_turns_may_try(&turns, 1, 1, now));
    cg_turns_refused(&turns, 1, 1, now);
    for (uint64_t sequence = 1; sequence < 100; sequence++) { // of a busy client
        assert_false(cg_turns_may_try(&turns, 2, sequence, now));
    }
    assert_int_equal(1 + CG_TURNS_OF_CLIENT, turns.count);
    assert_true(cg_turns_may_try(&turns, 1, 1, now));
    assert_true(cg_turns_may_try(&turns, 2, 1, now)); // there may be room for both
    cg_turns_refused(&turns, 2, 1, now);              // there was not
    cg_turns_over(&turns, 1, 1);
    assert_false(cg_turns_may_try(&turns, 1, 2, now));
    cg_turns_over(&turns, 2, 1);
    assert_true(cg_turns_may_try(&turns, 3, 1, now));
}

// Clients that always have another request: each refusal made the next, at 50 writes a second.
static void when_there_is_room_again_nobody_waits_for_those_who_only_waited(void **state) {
    (void)state;
    struct cg_turns turns = {0};
    uint64_t now = 1000;
    cg_turns_refused(&turns, 1, 1, now);
    for (uint64_t client = 2; client < 50; client++) {
        assert_false(cg_turns_may_try(&turns, client, 1, now));
    }
    cg_turns_over(&turns, 1, 1);
    assert_true(cg_turns_may_try(&turns, 1, 2, now));
    assert_true(cg_turns_may_try(&turns, 49, 1, now));
    // They have kept their places for when it is short again.
    cg_turns_refused(&turns, 1, 2, now);
    assert_true(cg_turns_may_try(&turns, 2, 1, now));
    assert_false(cg_turns_may_try(&turns, 1, 2, now));
}

static void a_place_is_lost_by_not_coming_or_by_coming_in_vain(void **state) {
    (void)state;
    struct cg_turns turns = {0};
    uint64_t now = 1000;
    cg_turns_refused(&turns, 1, 1, now);
    now += CG_TURNS_KEPT_NS + 1;
    assert_true(cg_turns_may_try(&turns, 2, 1, now));
    // Some have to wait for something else: there are others behind them.
    for (uint64_t client = 1; client <= CG_TURNS_AT_ONCE; client++) {
        cg_turns_refused(&turns, client, 1, now);
    }
    cg_turns_refused(&turns, 99, 1, now);
    unsigned rounds = 0;
    while (!cg_turns_may_try(&turns, 99, 1, now)) {
        assert_true(++rounds <= CG_TURNS_IN_VAIN);
        for (uint64_t client = 1; client <= CG_TURNS_AT_ONCE; client++) {
            cg_turns_refused(&turns, client, 1, now);
        }
    }
    for (uint64_t client = 0; client < 1000; client++) {
        cg_turns_refused(&turns, client, 2, now);
    }
    assert_int_equal(CG_TURNS_MAX, turns.count);
}

// ---- Checkpoints

static void a_checkpoint_keeps_step_with_the_log_and_ends_in_time(void **state) {
    (void)state;
    struct cg_schedule schedule = {.steps = 100, .tail = 5000, .room = 1000, .began_ns = 7};
    uint64_t now = 7;
    for (uint64_t logged = 0; logged < 1000; logged += 10) {
        schedule.done = logged / 10;
        assert_float_equal(0, cg_schedule_lag(&schedule, 5000 + logged, now), 1e-6);
        schedule.done++;
        assert_float_equal(-0.01, cg_schedule_lag(&schedule, 5000 + logged, now), 1e-6);
    }
    // Little is logged: its time counts.
    schedule.done = 50;
    assert_true(cg_schedule_lag(&schedule, 5000, now + CG_SCHEDULE_LONGEST_NS / 2 - 1) < 0);
    assert_float_equal(0.5, cg_schedule_lag(&schedule, 5000, now + CG_SCHEDULE_LONGEST_NS), 1e-6);
    // Nothing to be done, or no log to keep step with.
    schedule = (struct cg_schedule){0};
    assert_true(cg_schedule_lag(&schedule, 0, 0) >= 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_block_of_zeros_has_the_known_checksum),
        cmocka_unit_test(block_maps_behave_as_arrays_of_bools),
        cmocka_unit_test(the_newer_metadata_slot_is_chosen),
        cmocka_unit_test(any_flipped_bit_of_a_slot_is_noticed),
        cmocka_unit_test(a_slot_older_than_the_last_checkpoints_is_refused),
        cmocka_unit_test(the_chunk_table_behaves_as_an_array),
        cmocka_unit_test(entries_survive_their_encoding_and_garbage_is_refused),
        cmocka_unit_test(epochs_only_rise),
        cmocka_unit_test(who_was_refused_comes_before_who_is_new),
        cmocka_unit_test(when_there_is_room_again_nobody_waits_for_those_who_only_waited),
        cmocka_unit_test(a_place_is_lost_by_not_coming_or_by_coming_in_vain),
        cmocka_unit_test(a_checkpoint_keeps_step_with_the_log_and_ends_in_time),
        cmocka_unit_test(requests_are_decoded_as_nanopb_decodes_them),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
