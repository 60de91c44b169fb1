// SPDX-License-Identifier: BSD-3-Clause
//
// Whose a chunk is. Its first write says which volume it belongs to, and to which place in it;
// requests that take it for something else come from a metadata server that gave the chunk out
// twice, or whose records are damaged. They are refused: each of the two volumes would read and
// overwrite the other's data.
#include <assert.h>
#include <inttypes.h>
#include <stdio.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/ops/state.h"

static bool differ(uint64_t one, uint64_t other) {
    return one != 0 && other != 0 && one != other;
}

static void describe(uint64_t file_id, uint64_t place, char out[64]) {
    if (place != 0) {
        snprintf(out, 64, "volume %" PRIu64 " at offset %" PRIu64, file_id, place - 1);
    } else {
        snprintf(out, 64, "volume %" PRIu64, file_id);
    }
}

static void tell(const struct cg_chunk *chunk, uint64_t file_id, uint64_t place, uint64_t said_id,
                 uint64_t said_place) {
    struct cg_store *store = chunk->copyset->store;
    uint64_t now = cg_reactor_now(store->reactor);
    if (store->ops->stranger_told_ns != 0 && now - store->ops->stranger_told_ns < CG_NS_PER_S) {
        return;
    }
    store->ops->stranger_told_ns = now;
    char owner[64];
    char said[64];
    describe(file_id, place, owner);
    describe(said_id, said_place, said);
    cg_log(CG_LOG_ERROR,
           "chunk %" PRIu64 " of copyset %" PRIu32 "-%" PRIu32
           " belongs to %s; refused a request for %s: the metadata server has allocated the chunk "
           "twice, or its records are damaged",
           chunk->id, chunk->copyset->pool, chunk->copyset->id, owner, said);
}

bool cg_chunk_belongs_to(const struct cg_chunk *chunk, uint64_t file_id, uint64_t place) {
    if (!differ(chunk->file_id, file_id) && !differ(chunk->place, place)) {
        return true;
    }
    tell(chunk, chunk->file_id, chunk->place, file_id, place);
    return false;
}

// Notes for which volumes the operations in `list` are. Only those in the log have been checked.
static void survey(const struct cg_list *list, uint64_t file_id, bool *own, bool *other) {
    CG_LIST_FOREACH (node, list) {
        const struct cg_op *op = CG_CONTAINER_OF(node, struct cg_op, node);
        if (op->stage != CG_OP_WAITING && op->stage != CG_OP_MERGING) {
            *(op->request.file_id == file_id ? own : other) = true;
        }
    }
}

bool cg_chunk_is_own(const struct cg_chunk *chunk, uint64_t file_id) {
    assert(file_id != 0);
    if (chunk->file_id != 0) {
        return chunk->file_id == file_id;
    }
    // A new chunk's file exists before its first write has been applied and has named the volume.
    bool own = false;
    bool other = false;
    survey(&chunk->inflight, file_id, &own, &other);
    survey(&chunk->waiting, file_id, &own, &other);
    return !other && (own || !chunk->exists);
}

bool cg_op_owns_chunk(const struct cg_op *op) {
    const struct cg_chunk *chunk = op->chunk;
    const struct cg_mutation *request = &op->request;
    if (request->own_only && !cg_chunk_is_own(chunk, request->file_id)) {
        return false;
    }
    if (!cg_chunk_belongs_to(chunk, request->file_id, request->place)) {
        return false;
    }
    bool news = (chunk->file_id == 0 && request->file_id != 0) ||
                (chunk->place == 0 && request->place != 0);
    if (!news) {
        return true;
    }
    // The chunk learns it when the first of them is applied.
    CG_LIST_FOREACH (node, &chunk->inflight) {
        const struct cg_mutation *other = &CG_CONTAINER_OF(node, struct cg_op, node)->request;
        if (differ(other->file_id, request->file_id) || differ(other->place, request->place)) {
            tell(chunk, other->file_id, other->place, request->file_id, request->place);
            return false;
        }
    }
    return true;
}
