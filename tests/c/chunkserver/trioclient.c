// SPDX-License-Identifier: BSD-3-Clause
//
// The client of three stores, and what it knows that they must hold.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "chunkserver/store/state.h"
#include "mutated.h"
#include "triomodel.h"

#define CLIENT 99U

static void free_op(struct trio_op *op) {
    free(op->data);
    memset(op, 0, sizeof(*op));
}

void trio_drop_mutations(struct trio *trio) {
    for (unsigned i = 0; i < TRIO_OPS; i++) {
        free_op(&trio->op[i]);
    }
    for (unsigned i = 0; i < TRIO_HISTORY; i++) {
        free_op(&trio->history[i]);
    }
    for (uint32_t i = 0; i < trio->snapshot_count; i++) {
        free(trio->snapshots[i]);
    }
}

// ---- What a mutation does

static void apply_to(struct trio_chunk *chunk, const struct trio_op *op) {
    if (mutated_bytes(chunk->data, sizeof(chunk->data), &op->mutation, op->data)) {
        chunk->version++;
    }
}

static struct trio_chunk *chunk_of(struct trio *trio, const struct trio_op *op) {
    return &trio->chunk[op->copyset][op->chunk];
}

static bool meets(const struct cg_mutation *m, uint32_t offset, uint32_t size) {
    if (m->kind == CG_MUTATE_EPOCH) {
        return false;
    }
    if (m->kind == CG_MUTATE_DELETE || m->kind == CG_MUTATE_PRUNE) {
        return true;
    }
    return m->offset < offset + size && offset < m->offset + m->size;
}

static bool anything_under_way(const struct trio *trio, uint32_t copyset, uint32_t chunk,
                               uint32_t offset, uint32_t size) {
    for (unsigned i = 0; i < TRIO_OPS; i++) {
        const struct trio_op *op = &trio->op[i];
        if (op->used && op->copyset == copyset && op->chunk == chunk &&
            meets(&op->mutation, offset, size)) {
            return true;
        }
    }
    return false;
}

// ---- Answers

struct attempt {
    struct trio *trio;
    struct trio_op *op;
    uint64_t serial;
    unsigned at;
    uint64_t life;
};

static uint64_t lowest_open(const struct trio *trio) {
    uint64_t lowest = trio->sequence + 1;
    for (unsigned i = 0; i < TRIO_OPS; i++) {
        const struct trio_op *op = &trio->op[i];
        if (op->used && op->mutation.has_client && op->mutation.sequence < lowest) {
            lowest = op->mutation.sequence;
        }
    }
    return lowest;
}

static void remember(struct trio *trio, struct trio_op *op) {
    struct trio_op *place = &trio->history[trio->history_count++ % TRIO_HISTORY];
    free_op(place);
    *place = *op;
    place->known = true;
    memset(op, 0, sizeof(*op));
}

static void succeeded(struct trio *trio, struct trio_op *op) {
    const struct cg_mutation *m = &op->mutation;
    trio->counts.acknowledged++;
    if (m->kind == CG_MUTATE_EPOCH) {
        if (m->epoch > trio->epoch[op->copyset]) {
            trio->epoch[op->copyset] = m->epoch;
        }
        free_op(op);
        return;
    }
    if (m->has_epoch && m->epoch < op->low_epoch) {
        trio_fail(trio, "a fenced mutation was accepted");
    }
    if (m->kind == CG_MUTATE_PRUNE) {
        free_op(op);
        return;
    }
    apply_to(chunk_of(trio, op), op);
    remember(trio, op);
}

static void miscompared(struct trio *trio, struct trio_op *op, uint32_t mismatch) {
    const struct cg_mutation *m = &op->mutation;
    for (uint32_t i = 0; i <= mismatch; i++) {
        bool same = chunk_of(trio, op)->data[m->offset + i] == op->data[i];
        if (same != (i < mismatch)) {
            trio_fail(trio, "a wrong offset of the first difference");
        }
    }
}

static void try_again(struct trio *trio, struct trio_op *op, uint64_t leader, uint64_t wait_ns) {
    op->target = leader != 0 ? (unsigned)(leader - 1) : (unsigned)trio_pick(trio, TRIO_NODES);
    op->next_try_ns = trio->now_ns + wait_ns;
    trio->counts.redirected++;
}

static void answered(void *user, const struct cg_mutation_result *result) {
    struct attempt *attempt = user;
    struct trio *trio = attempt->trio;
    struct trio_op *op = attempt->op;
    bool open = op->used && op->serial == attempt->serial;
    if (open && op->lives[attempt->at] == attempt->life) {
        op->out[attempt->at]--;
    }
    free(attempt);
    if (!open) {
        return; // another attempt was answered before
    }
    switch (result->status) {
    case CG_STATUS(SUCCESS):
        succeeded(trio, op);
        return;
    case CG_STATUS(REDIRECTED):
        try_again(trio, op, result->leader, CG_NS_PER_MS);
        return;
    case CG_STATUS(OVERLOAD):
        try_again(trio, op, 0, 5 * CG_NS_PER_MS);
        return;
    case CG_STATUS(MISCOMPARE):
        miscompared(trio, op, result->mismatch_offset);
        break;
    case CG_STATUS(EPOCH_TOO_OLD):
        if (!op->mutation.has_epoch) {
            trio_fail(trio, "a mutation without an epoch was fenced");
        }
        break;
    default:
        fprintf(stderr, "status %d\n", (int)result->status);
        trio_fail(trio, "an unexpected status of a mutation");
    }
    trio->counts.refused++;
    free_op(op);
}

// ---- Sending

// A buffer as the service makes it.
static struct cg_buffer *place(struct trio_node *node, const struct trio_op *op,
                               struct cg_mutation *m) {
    if (op->data == NULL) {
        return NULL;
    }
    uint32_t compare = m->kind == CG_MUTATE_COMPARE_AND_WRITE ? m->size : 0;
    m->data_offset = compare + (m->offset - compare) % 4096;
    struct cg_buffer *buffer = cg_buffer_alloc(node->pool, (size_t)m->data_offset + m->size + 4096);
    if (buffer == NULL) {
        trio_fail(node->trio, "the test's pool is too small");
    }
    memset(buffer->data, 0xee, buffer->capacity);
    memcpy(buffer->data + m->data_offset - compare, op->data, (size_t)compare + m->size);
    return buffer;
}

static void send_to(struct trio *trio, struct trio_op *op, unsigned at) {
    struct trio_node *node = &trio->node[at];
    if (!node->up || node->stands_until_ns != 0) {
        return;
    }
    struct cg_mutation m = op->mutation;
    struct attempt *attempt = malloc(sizeof(*attempt));
    *attempt = (struct attempt){trio, op, op->serial, at, node->life};
    m.copyset = trio_copyset(node, op->copyset);
    m.done = answered;
    m.user = attempt;
    m.settled_below = lowest_open(trio);
    m.buffer = place(node, op, &m);
    if (op->lives[at] != node->life) {
        op->lives[at] = node->life;
        op->out[at] = 0;
    }
    op->out[at]++;
    cg_store_mutate(node->store, &m); // may end and free `op`
    cg_buffer_unref(m.buffer);
}

static bool is_out(const struct trio *trio, const struct trio_op *op) {
    for (unsigned i = 0; i < TRIO_NODES; i++) {
        if (trio->node[i].up && op->lives[i] == trio->node[i].life && op->out[i] > 0) {
            return true;
        }
    }
    return false;
}

void trio_send_mutations(struct trio *trio) {
    for (unsigned i = 0; i < TRIO_OPS; i++) {
        struct trio_op *op = &trio->op[i];
        if (op->used && op->next_try_ns <= trio->now_ns && !is_out(trio, op)) {
            trio->counts.retried++;
            op->next_try_ns = trio->now_ns + 10 * CG_NS_PER_MS;
            unsigned target = op->target;
            op->target = (unsigned)trio_pick(trio, TRIO_NODES);
            send_to(trio, op, target);
        }
    }
}

static void choose_range(struct trio *trio, struct cg_mutation *m) {
    uint32_t longest = trio_pick(trio, 4) == 0 ? TRIO_CHUNK_SIZE : 20000;
    m->size = 1 + (uint32_t)trio_pick(trio, longest);
    m->offset = (uint32_t)trio_pick(trio, TRIO_CHUNK_SIZE);
    if (trio->options.backlog == CG_BACKLOG_ALWAYS && trio_pick(trio, 3) == 0) {
        m->size = 1 + m->size % 4096; // the same few blocks, again and again
        m->offset %= 8192;
    }
    if (trio_pick(trio, 2) == 0) {
        m->offset = m->offset / 4096 * 4096;
        m->size = (m->size + 4095) / 4096 * 4096;
    }
    if (m->offset + m->size > TRIO_CHUNK_SIZE) {
        m->size = TRIO_CHUNK_SIZE - m->offset;
    }
}

static void choose_data(struct trio *trio, struct trio_op *op) {
    struct cg_mutation *m = &op->mutation;
    bool compare = m->kind == CG_MUTATE_COMPARE_AND_WRITE;
    if (m->kind != CG_MUTATE_WRITE && !compare) {
        return;
    }
    op->data = malloc(2 * (size_t)m->size);
    uint64_t value = trio_pick(trio, UINT64_MAX);
    for (size_t i = 0; i < 2 * (size_t)m->size; i++) {
        value = value * UINT64_C(6364136223846793005) + 1442695040888963407U;
        op->data[i] = (uint8_t)(value >> 56);
    }
    if (trio->seed % 13 < 6) {
        mutation_equalize_checksums(m, op->data);
    }
    if (compare) {
        memcpy(op->data, chunk_of(trio, op)->data + m->offset, m->size);
        if (trio_pick(trio, 3) == 0) {
            op->data[trio_pick(trio, m->size)] ^= 0x40;
        }
    }
}

static struct trio_op *free_place(struct trio *trio) {
    for (unsigned i = 0; i < TRIO_OPS; i++) {
        if (!trio->op[i].used) {
            return &trio->op[i];
        }
    }
    return NULL;
}

// ---- Snapshots

void trio_take_snapshot(struct trio *trio) {
    struct trio_snapshot *snapshot = malloc(sizeof(*snapshot));
    snapshot->sn = trio->sn++;
    for (uint32_t copyset = 0; copyset < TRIO_COPYSETS; copyset++) {
        for (uint32_t chunk = 0; chunk < TRIO_CHUNKS; chunk++) {
            memcpy(snapshot->data[copyset][chunk], trio->chunk[copyset][chunk].data,
                   TRIO_CHUNK_SIZE);
        }
    }
    trio->snapshots[trio->snapshot_count++] = snapshot;
}

// One that was asked for is taken, or deleted, as soon as nothing is without an answer. True: there
// is none.
static bool snapshot_taken(struct trio *trio) {
    for (unsigned i = 0; i < TRIO_OPS && trio->snapshot_wanted; i++) {
        if (trio->op[i].used) {
            return false;
        }
    }
    if (trio->snapshot_wanted && trio->snapshot_count < TRIO_SNAPSHOTS && trio_pick(trio, 3) > 0) {
        trio_take_snapshot(trio);
    } else if (trio->snapshot_wanted && trio->snapshot_count > 0) {
        uint32_t victim = (uint32_t)trio_pick(trio, trio->snapshot_count);
        free(trio->snapshots[victim]);
        trio->snapshot_count--;
        memmove(&trio->snapshots[victim], &trio->snapshots[victim + 1],
                (trio->snapshot_count - victim) * sizeof(trio->snapshots[0]));
    }
    for (uint32_t i = 0; i < trio->snapshot_count; i++) {
        cg_put_u32(trio->live + (size_t)i * 4, (uint32_t)(trio->sn - trio->snapshots[i]->sn));
    }
    trio->snapshot_wanted = false;
    return true;
}

void trio_snapshot(struct trio *trio) {
    trio->snapshot_wanted = trio->with_snapshots;
}

static uint64_t newest_snapshot(const struct trio *trio) {
    return trio->snapshot_count > 0 ? trio->snapshots[trio->snapshot_count - 1]->sn : 0;
}

void trio_mutate(struct trio *trio) {
    static const enum cg_op_kind kinds[] = {
        CG_MUTATE_WRITE, CG_MUTATE_WRITE, CG_MUTATE_WRITE,
        CG_MUTATE_WRITE, CG_MUTATE_WRITE, CG_MUTATE_ZERO,
        CG_MUTATE_ZERO,  CG_MUTATE_TRIM,  CG_MUTATE_COMPARE_AND_WRITE,
        CG_MUTATE_EPOCH, CG_MUTATE_WRITE, CG_MUTATE_COMPARE_AND_WRITE,
        CG_MUTATE_TRIM,  CG_MUTATE_WRITE, CG_MUTATE_DELETE,
    };
    struct trio_op *op = free_place(trio);
    if (op == NULL || !snapshot_taken(trio)) {
        return;
    }
    struct trio_op fresh = {
        .copyset = trio->focus ? 0 : (uint32_t)trio_pick(trio, TRIO_COPYSETS),
        .chunk = trio->focus ? 1 + (uint32_t)trio_pick(trio, TRIO_CHUNKS - 1)
                             : (uint32_t)trio_pick(trio, TRIO_CHUNKS),
        .serial = ++trio->serial,
        .target = (unsigned)trio_pick(trio, TRIO_NODES),
    };
    bool fallows = trio->options.bypass_bytes != 0;
    fresh.chunk =
        (fresh.chunk + (fallows && fresh.chunk == trio->fallow[fresh.copyset])) % TRIO_CHUNKS;
    struct cg_mutation *m = &fresh.mutation;
    m->kind = kinds[trio_pick(trio, sizeof(kinds) / sizeof(kinds[0]))];
    m->chunk_id = fresh.chunk + 1;
    m->file_id = TRIO_VOLUME;
    m->place = cg_place_of_offset((uint64_t)fresh.chunk * TRIO_CHUNK_SIZE);
    m->epoch = trio->epoch[fresh.copyset];
    if (trio->with_snapshots && m->kind == CG_MUTATE_DELETE) {
        m->kind = CG_MUTATE_PRUNE; // chunks stay while there are snapshots
    }
    choose_range(trio, m);
    bool vacates = fallows && trio_pick(trio, 8) == 0;
    if (vacates) {
        mutation_vacate(m, TRIO_CHUNK_SIZE, !trio->with_snapshots && trio_pick(trio, 2) == 0);
    }
    struct mutation_stream stream = trio->stream[fresh.copyset];
    if (trio->streams && trio_pick(trio, 8) > 0) {
        fresh.chunk = mutation_stream_next(&stream, m, TRIO_CHUNK_SIZE) % TRIO_CHUNKS;
        m->chunk_id = fresh.chunk + 1;
        m->place = cg_place_of_offset((uint64_t)fresh.chunk * TRIO_CHUNK_SIZE);
    }
    if (m->kind == CG_MUTATE_EPOCH) {
        m->epoch += trio_pick(trio, 2);
    } else {
        bool all = m->kind == CG_MUTATE_DELETE || m->kind == CG_MUTATE_PRUNE;
        uint32_t offset = all ? 0 : m->offset;
        uint32_t size = all ? TRIO_CHUNK_SIZE : m->size;
        if (anything_under_way(trio, fresh.copyset, fresh.chunk, offset, size)) {
            return;
        }
        m->has_client = m->kind != CG_MUTATE_PRUNE;
        m->client_id = CLIENT;
        m->sequence = m->has_client ? ++trio->sequence : 0;
        m->sn = trio->sn;
        m->snapshot = newest_snapshot(trio);
        m->snapshots = trio->live;
        m->snapshot_count = trio->snapshot_count;
        m->no_hole = m->kind == CG_MUTATE_ZERO && trio_pick(trio, 2) == 0;
        // As in a clone: zeros that are no holes, on all replicas.
        m->clone = m->kind == CG_MUTATE_ZERO && (m->offset | m->size) % CG_BLOCK_SIZE == 0 &&
                   trio_pick(trio, 2) == 0;
        // Only writes that agree in this form a chain.
        m->has_epoch = m->has_client && trio_pick(trio, stream.misaligned ? 16 : 2) != 1;
        if (m->has_epoch && m->epoch > 0 && trio_pick(trio, 8) == 0) {
            m->epoch--;
        }
    }
    if (vacates) {
        trio->fallow[fresh.copyset] = fresh.chunk;
    }
    trio->stream[fresh.copyset] = stream;
    fresh.low_epoch = trio->epoch[fresh.copyset];
    choose_data(trio, &fresh);
    fresh.used = true;
    *op = fresh;
    chunk_of(trio, op)->version++;
    trio_send_mutations(trio);
}

void trio_write_ambiguous(struct trio *trio, uint8_t fill) {
    struct trio_op *op = free_place(trio);
    *op = (struct trio_op){
        .used = true,
        .serial = ++trio->serial,
        .data = malloc(CG_BLOCK_SIZE),
        .mutation = {.kind = CG_MUTATE_WRITE,
                     .chunk_id = 1,
                     .file_id = TRIO_VOLUME,
                     .size = CG_BLOCK_SIZE,
                     .has_client = true,
                     .client_id = CLIENT,
                     .sequence = ++trio->sequence,
                     .sn = trio->sn,
                     .snapshot = newest_snapshot(trio)},
    };
    memset(op->data, fill, CG_BLOCK_SIZE);
    cg_put_u32(op->data + CG_BLOCK_SIZE - 4, cg_crc32c(0, op->data, CG_BLOCK_SIZE - 4));
    trio_send_mutations(trio);
}

// One that is answered comes again, or one that is not comes to another node as well.
static void repeated(void *user, const struct cg_mutation_result *result) {
    struct trio *trio = user;
    switch (result->status) {
    case CG_STATUS(SUCCESS):
    case CG_STATUS(SETTLED):
    case CG_STATUS(OVERLOAD):
    case CG_STATUS(REDIRECTED):
    case CG_STATUS(EPOCH_TOO_OLD):
    case CG_STATUS(BACKWARD): // a snapshot was taken since
        break;
    default:
        trio_fail(trio, "an unexpected status of a late copy");
    }
}

void trio_repeat(struct trio *trio) {
    unsigned at = (unsigned)trio_pick(trio, TRIO_NODES);
    struct trio_op *open = &trio->op[trio_pick(trio, TRIO_OPS)];
    if (trio_pick(trio, 2) == 0 && open->used) {
        send_to(trio, open, at);
        return;
    }
    unsigned known = trio->history_count < TRIO_HISTORY ? trio->history_count : TRIO_HISTORY;
    struct trio_node *node = &trio->node[at];
    if (known == 0 || !node->up || node->stands_until_ns != 0) {
        return;
    }
    const struct trio_op *old = &trio->history[trio_pick(trio, known)];
    struct cg_mutation m = old->mutation;
    m.copyset = trio_copyset(node, old->copyset);
    m.buffer = place(node, old, &m);
    m.done = repeated;
    m.user = trio;
    cg_store_mutate(node->store, &m);
    cg_buffer_unref(m.buffer);
}

// ---- Reads

struct reading {
    struct trio *trio;
    uint32_t copyset, chunk, offset, size;
    uint64_t version;
    unsigned at;
    bool exact;
    uint8_t held[]; // what the client has read from a replica
};

static void read_answered(void *user, const struct cg_read_result *result) {
    struct reading *reading = user;
    struct trio *trio = reading->trio;
    const struct trio_chunk *chunk = &trio->chunk[reading->copyset][reading->chunk];
    if (result->status == CG_STATUS(CRC_FAIL) || result->status == CG_STATUS(DISK_FAIL)) {
        trio_fail(trio, "a read failed though others have the data");
    }
    bool answer =
        result->status == CG_STATUS(SUCCESS) || result->status == CG_STATUS(CHUNK_NOTEXIST);
    if (reading->exact && chunk->version == reading->version && answer) {
        static const uint8_t zeros[TRIO_CHUNK_SIZE];
        const uint8_t *got = result->status == CG_STATUS(SUCCESS) ? result->data : zeros;
        got = result->unchanged ? reading->held : got;
        trio->counts.held_reads += result->unchanged;
        if (memcmp(got, chunk->data + reading->offset, reading->size) != 0) {
            fprintf(stderr, "node %u, copyset %u, chunk %u\n", reading->at + 1,
                    reading->copyset + 1, reading->chunk + 1);
            trio_fail(trio, "a read returned other data than was written");
        }
        trio->counts.reads++;
    }
    free(reading);
}

void trio_read(struct trio *trio) {
    uint32_t copyset = (uint32_t)trio_pick(trio, TRIO_COPYSETS);
    const struct trio_node *node = trio_leader(trio, copyset);
    if (node == NULL || trio_pick(trio, 2) == 0) {
        node = &trio->node[trio_pick(trio, TRIO_NODES)];
    }
    trio_read_at(trio, node->at, copyset);
}

// What a client on the node's machine would find (base/local_map.h) has to be what it should: its
// look at the checksums is no guard against older content.
static void read_locally(struct trio_node *node, uint32_t copyset, uint32_t chunk_id) {
    const struct cg_chunk *chunk = cg_chunk_find(trio_copyset(node, copyset), chunk_id);
    if (chunk == NULL || chunk->state != CG_CHUNK_READY || !chunk->exists ||
        chunk->slot->version % 2 != 0 || !cg_copyset_leads(chunk->copyset) ||
        !cg_copyset_recovered(chunk->copyset) || cg_store_disk_error(node->store) != 0) {
        return;
    }
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(chunk->copyset, chunk_id, path);
    uint64_t length;
    const uint8_t *file = simdisk_bytes(node->sim, path, &length);
    for (uint32_t block = 0; block < TRIO_CHUNK_SIZE / CG_BLOCK_SIZE; block++) {
        uint8_t region = (uint8_t)cg_local_region(chunk->slot, block);
        if (region != CG_LOCAL_REGION_FAR && cg_blockmap_test(chunk->slot->allocated, block) &&
            cg_crc32c(0, file + cg_region_offset(TRIO_CHUNK_SIZE, region, block), CG_BLOCK_SIZE) !=
                chunk->slot->crc[block]) {
            trio_fail(node->trio, "a local reader finds other data than was written");
        }
    }
}

static void ignore(void *user, const struct cg_read_result *result) {
    (void)user;
    (void)result;
}

// Reads whole blocks from the file of any replica, as a client on its machine does.
static bool read_replica(struct trio_node *node, struct reading *reading, struct cg_held *held) {
    if (!node->up) {
        return false;
    }
    struct cg_copyset *copyset = trio_copyset(node, reading->copyset);
    struct cg_chunk *chunk = cg_chunk_find(copyset, reading->chunk + 1);
    if (chunk == NULL && node->stands_until_ns == 0) { // loads it for a later read
        cg_store_read(node->store, &(struct cg_query){.kind = CG_READ_DATA,
                                                      .copyset = copyset,
                                                      .chunk_id = reading->chunk + 1,
                                                      .local = true,
                                                      .done = ignore});
    }
    uint32_t first = reading->offset / CG_BLOCK_SIZE, count = reading->size / CG_BLOCK_SIZE;
    if (chunk == NULL || !cg_held_describe(chunk, first, count, held)) {
        return false;
    }
    char path[CG_CHUNK_PATH_MAX];
    cg_chunk_path(copyset, chunk->id, path);
    uint64_t length;
    const uint8_t *file = simdisk_bytes(node->sim, path, &length);
    for (uint32_t block = first; block < first + count; block++) {
        uint8_t region = (uint8_t)cg_local_region(chunk->slot, block);
        uint8_t *to = reading->held + (size_t)(block - first) * CG_BLOCK_SIZE;
        if (region == CG_LOCAL_REGION_FAR) {
            return false;
        }
        if (cg_blockmap_test(chunk->slot->allocated, block)) {
            memcpy(to, file + cg_region_offset(TRIO_CHUNK_SIZE, region, block), CG_BLOCK_SIZE);
            if (cg_crc32c(0, to, CG_BLOCK_SIZE) != chunk->slot->crc[block]) {
                return false;
            }
        }
    }
    return true;
}

// Its `user` is a new struct reading.
static struct cg_query query_for(struct trio_node *node, uint32_t copyset, uint32_t chunk,
                                 uint32_t offset, uint32_t size) {
    struct trio *trio = node->trio;
    struct reading *reading = calloc(1, sizeof(*reading) + size);
    *reading = (struct reading){
        .trio = trio,
        .copyset = copyset,
        .chunk = chunk,
        .offset = offset,
        .size = size,
        .version = trio->chunk[copyset][chunk].version,
        .at = node->at,
        .exact = !anything_under_way(trio, copyset, chunk, offset, size),
    };
    return (struct cg_query){
        .kind = CG_READ_DATA,
        .copyset = trio_copyset(node, copyset),
        .chunk_id = chunk + 1,
        .offset = offset,
        .size = size,
        .done = read_answered,
        .user = reading,
    };
}

// The client holds each replica's blocks in turn, and asks `node` to confirm them.
static void read_through_replicas(struct trio_node *node, uint32_t copyset, uint32_t chunk,
                                  uint32_t first, uint32_t count) {
    struct trio *trio = node->trio;
    uint32_t offset = first * CG_BLOCK_SIZE, size = count * CG_BLOCK_SIZE;
    for (unsigned i = 0; i < TRIO_NODES; i++) {
        struct cg_query query = query_for(node, copyset, chunk, offset, size);
        struct reading *reading = query.user;
        if (reading->exact && read_replica(&trio->node[i], reading, &query.held)) {
            cg_store_read(node->store, &query);
        } else {
            free(reading);
        }
    }
}

void trio_read_last_change(struct trio *trio) {
    const struct trio_op *op = &trio->history[(trio->history_count - 1) % TRIO_HISTORY];
    struct trio_node *node = op->used ? trio_leader(trio, op->copyset) : NULL;
    if (node != NULL && node->stands_until_ns == 0) {
        uint32_t middle = (op->mutation.offset + op->mutation.size / 2) % TRIO_CHUNK_SIZE;
        read_through_replicas(node, op->copyset, op->chunk, middle / CG_BLOCK_SIZE, 1);
    }
}

static void start_read(struct trio_node *node, uint32_t copyset, uint32_t chunk, uint32_t offset,
                       uint32_t size) {
    struct cg_query query = query_for(node, copyset, chunk, offset, size);
    cg_store_read(node->store, &query);
}

void trio_read_at(struct trio *trio, unsigned at, uint32_t copyset) {
    struct trio_node *node = &trio->node[at];
    if (!node->up || node->stands_until_ns != 0) {
        return;
    }
    uint32_t chunk = (uint32_t)trio_pick(trio, TRIO_CHUNKS);
    read_locally(node, copyset, chunk + 1);
    struct cg_mutation range = {0};
    choose_range(trio, &range);
    uint32_t first = range.offset / CG_BLOCK_SIZE;
    read_through_replicas(node, copyset, chunk, first,
                          (range.offset + range.size - 1) / CG_BLOCK_SIZE - first + 1);
    start_read(node, copyset, chunk, range.offset, range.size);
}

void trio_scan(struct trio *trio) {
    uint32_t size = 4 * trio->options.direct_bytes;
    uint32_t copyset = (uint32_t)trio_pick(trio, TRIO_COPYSETS);
    struct trio_node *node = trio_leader(trio, copyset);
    struct trio_scan *scan = &trio->scan[copyset];
    if (node == NULL || node->stands_until_ns != 0) {
        return;
    }
    start_read(node, copyset, scan->chunk, scan->offset, size);
    scan->offset = (scan->offset + size) % TRIO_CHUNK_SIZE;
    scan->chunk = (scan->chunk + (scan->offset == 0)) % TRIO_CHUNKS;
}
