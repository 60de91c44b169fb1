// SPDX-License-Identifier: BSD-3-Clause
//
// Admits an operation's entry, and proposes it to raft. commit.c continues when it is committed.
#include <assert.h>
#include <errno.h>

#include "base/clock.h"
#include "chunkserver/checkpoint/checkpoint.h"
#include "chunkserver/ops/state.h"

// The most that a record takes in the log besides its payload: its share of a batch's header
// region.
#define RECORD_OVERHEAD 8192U

// The limit on the bytes that are proposed but not yet in the chunk files. Later requests may have
// to wait until the disk has written them.
#define UNWRITTEN_MAX (UINT64_C(128) << 20)

void cg_op_fill_entry(struct cg_op *op, enum cg_entry_type type, uint32_t first, uint32_t count) {
    const struct cg_mutation *request = &op->request;
    op->change.type = type;
    op->change.flags |= (request->has_epoch ? CG_ENTRY_HAS_EPOCH : 0U) |
                        (request->has_client ? CG_ENTRY_HAS_CLIENT : 0U);
    op->change.chunk_id = request->chunk_id;
    op->change.file_id = request->file_id;
    op->change.place = request->place;
    op->change.epoch = request->epoch;
    op->change.sn = request->sn;
    op->change.snapshot = request->snapshot;
    op->change.snapshots = request->snapshots;
    op->change.snapshot_count = request->snapshot_count;
    op->change.client_id = request->client_id;
    op->change.sequence = request->sequence;
    op->change.settled_below = request->settled_below;
    op->change.offset = first * CG_BLOCK_SIZE;
    op->change.length = count * CG_BLOCK_SIZE;
}

// True if the request's snapshot number is older than the chunk's. A request with number 0 is
// refused only if the chunk has snapshot versions. A prune, or a deletion with number 0, is never
// outdated.
static bool is_backward(const struct cg_op *op) {
    const struct cg_mutation *request = &op->request;
    if (op->chunk == NULL || request->kind == CG_MUTATE_PRUNE ||
        (request->kind == CG_MUTATE_DELETE && request->sn == 0)) {
        return false;
    }
    return request->sn < cg_op_newest_sn(op) &&
           (request->sn != 0 || !cg_versions_empty(&op->chunk->versions));
}

// SUCCESS, or why the entry cannot be logged now.
static cg_status admit(struct cg_op *op) {
    struct cg_store *store = op->store;
    if (store->disk_error != 0) {
        return CG_STATUS(DISK_FAIL);
    }
    // Merged or compared data is valid only for the term in which the range was locked. In a later
    // term, another leader's entries may have changed it.
    if (op->term != op->request.copyset->term_led) {
        return CG_STATUS(REDIRECTED);
    }
    if (is_backward(op)) {
        return CG_STATUS(BACKWARD);
    }
    if (cg_wal_blocked(store->wal)) {
        return cg_admission_log_full(op->request.copyset);
    }
    if (op->chunk != NULL && cg_admission_is_due(op)) {
        cg_status status = cg_admission_claim(op);
        if (status != CG_STATUS(SUCCESS)) {
            return status;
        }
    }
    // Limits the unwritten data, which delays all other requests for this disk.
    if (store->ops->unwritten_bytes > 0 &&
        store->ops->unwritten_bytes + cg_op_work(op) > UNWRITTEN_MAX) {
        op->claimed = 0;
        return CG_STATUS(OVERLOAD);
    }
    op->logged = op->payload_length + RECORD_OVERHEAD;
    if (op->request.copyset->behind && cg_copyset_fills_log(op->request.copyset, op->logged)) {
        op->logged = 0;
        op->claimed = 0;
        return cg_stall_status(store);
    }
    uint64_t used = cg_wal_used(store->wal) + store->ops->logging_bytes + op->logged;
    if (used > cg_wal_capacity(store->wal)) {
        op->logged = 0;
        op->claimed = 0;
        cg_store_checkpoint(store);
        return cg_admission_log_full(op->request.copyset);
    }
    return CG_STATUS(SUCCESS);
}

// The CRCs of the request's data, if that is logged as it came.
static const uint32_t *known_crcs(const struct cg_op *op) {
    const struct cg_mutation *request = &op->request;
    bool unchanged = request->kind == CG_MUTATE_WRITE && op->stage != CG_OP_MERGING;
    assert(!unchanged || op->payload_length == request->size);
    return unchanged ? request->block_crcs : NULL;
}

static void proposal_failed(struct cg_log_proposal *proposal, int error) {
    struct cg_op *op = CG_CONTAINER_OF(proposal, struct cg_op, proposal);
    op->store->ops->logging_bytes -= op->logged;
    op->logged = 0;
    op->index = 0;
    cg_op_end(op, error == -ESTALE ? CG_STATUS(REDIRECTED) : CG_STATUS(DISK_FAIL), 0);
}

// Proposes the entry to the copyset's log. Returns 0, -ENOMEM or an error of
// cg_copyset_log_propose.
static int log_entry(struct cg_op *op) {
    assert(op->stage == CG_OP_WAITING || op->stage == CG_OP_MERGING);
    uint8_t meta[CG_CHUNK_OP_SIZE_MAX];
    size_t length = cg_chunk_op_encode(&op->change, op->store->format.chunk_size, meta);
    struct cg_buffer *buffer = op->request.kind == CG_MUTATE_ZERO ? op->scratch : op->buffer;
    struct cg_log_entry *entry =
        cg_log_entry_make(op->change.type, 0, 0, meta, (uint32_t)length, buffer, op->payload,
                          op->payload_length, known_crcs(op));
    if (entry == NULL) {
        return -ENOMEM;
    }
    op->proposal.entry = entry;
    op->proposal.failed = proposal_failed;
    int result = cg_copyset_log_propose(op->request.copyset->log, &op->proposal);
    if (result != 0) {
        cg_log_entry_unref(entry);
        return result;
    }
    op->logged_entry = cg_log_entry_ref(entry);
    op->change.snapshots = entry->meta + CG_CHUNK_OP_SIZE; // the caller's copy may be freed
    op->index = op->proposal.index;
    op->stage = CG_OP_LOGGING;
    return 0;
}

cg_status cg_op_log_status(const struct cg_op *op, int error) {
    switch (error) {
    case -EPERM:
        return CG_STATUS(REDIRECTED);
    case -EAGAIN:
        return cg_copyset_log_transferring(op->request.copyset->log) ? CG_STATUS(REDIRECTED)
                                                                     : CG_STATUS(OVERLOAD);
    case -EIO:
        return CG_STATUS(DISK_FAIL);
    default:
        return CG_STATUS(OVERLOAD);
    }
}

static void note_proposed(struct cg_op *op) {
    struct cg_store *store = op->store;
    store->ops->logging_bytes += op->logged;
    cg_space_claim(store, op->claimed);
    op->work = cg_op_work(op);
    op->work_count = &store->ops->unwritten_bytes;
    store->ops->unwritten_bytes += op->work;
    uint32_t kept = op->change.flags & (CG_ENTRY_KEEP | CG_ENTRY_SPARSE);
    if (op->change.type == CG_ENTRY_DELETE ||
        (op->change.type == CG_ENTRY_ZERO && kept != CG_ENTRY_KEEP)) {
        op->freeing = true;
        store->ops->freeing_count++;
    }
    if (op->chunk != NULL && op->request.sn > cg_op_newest_sn(op)) {
        op->chunk->proposed_sn = op->request.sn;
        op->chunk->proposed_term = op->term;
    }
}

void cg_op_propose(struct cg_op *op) {
    cg_status status = admit(op);
    if (status == CG_STATUS(SUCCESS)) {
        int result = log_entry(op);
        if (result == 0) {
            note_proposed(op);
            cg_chain_wake(op);
            return;
        }
        op->logged = 0;
        op->claimed = 0;
        status = cg_op_log_status(op, result);
    }
    cg_op_end(op, status, 0);
}
