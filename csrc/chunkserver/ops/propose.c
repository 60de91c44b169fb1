// SPDX-License-Identifier: BSD-3-Clause
//
// Turns a mutation whose block range is locked into a log entry, and proposes that to raft.
// cg_op_start is the entry point. It first reads stored blocks if the mutation covers only part of
// a block, or compares data. commit.c continues when the entry is committed.
#include <assert.h>
#include <errno.h>
#include <string.h>

#include "base/clock.h"
#include "chunkserver/checkpoint/checkpoint.h"
#include "chunkserver/ops/state.h"

// The most that a record takes in the log besides its payload: its share of a batch's header
// region.
#define RECORD_OVERHEAD 8192U

// The limit on the bytes that are proposed but not yet in the chunk files. Later requests may have
// to wait until the disk has written them.
#define UNWRITTEN_MAX (UINT64_C(128) << 20)

// ---- Into the log

static void fill_entry(struct cg_op *op, enum cg_entry_type type, uint32_t first, uint32_t count) {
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

static cg_status status_of(const struct cg_op *op, int error) {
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

// Logs the entry; op->payload is set if there is one.
static void propose(struct cg_op *op) {
    cg_status status = admit(op);
    if (status == CG_STATUS(SUCCESS)) {
        int result = log_entry(op);
        if (result == 0) {
            note_proposed(op);
            return;
        }
        op->logged = 0;
        op->claimed = 0;
        status = status_of(op, result);
    }
    cg_op_end(op, status, 0);
}

static void set_payload(struct cg_op *op, uint8_t *data, uint32_t length) {
    op->payload = data;
    op->payload_length = length;
}

// ---- Edge blocks

// Bytes of the first block in front of the range, and of the last block behind it.
static uint32_t head_bytes(const struct cg_op *op) {
    return op->request.offset % CG_BLOCK_SIZE;
}

static uint32_t tail_bytes(const struct cg_op *op) {
    uint32_t end_in_block = (op->request.offset + op->request.size) % CG_BLOCK_SIZE;
    return end_in_block == 0 ? 0 : CG_BLOCK_SIZE - end_in_block;
}

static uint8_t *request_data(const struct cg_op *op) {
    return op->buffer->data + op->request.data_offset;
}

static void log_write(struct cg_op *op) {
    fill_entry(op, CG_ENTRY_WRITE, op->first, op->count);
    set_payload(op, request_data(op) - head_bytes(op), op->count * CG_BLOCK_SIZE);
    propose(op);
}

static bool block_is_hole(const struct cg_op *op, uint32_t block) {
    return !op->chunk->exists || !cg_blockmap_test(op->chunk->slot->allocated, block);
}

// The edge blocks of a ZERO are in scratch, the first at 0, the last (if another one) at one block.
static void log_zero_edges(struct cg_op *op) {
    uint8_t *scratch = op->scratch->data;
    uint32_t head = head_bytes(op);
    uint32_t tail = tail_bytes(op);
    bool one = op->count == 1;
    bool keep = op->request.no_hole;
    if (head != 0) {
        uint32_t length = one ? op->request.size : CG_BLOCK_SIZE - head;
        memset(scratch + head, 0, length);
    }
    if (tail != 0 && !(one && head != 0)) {
        memset(scratch + (one ? 0 : CG_BLOCK_SIZE), 0, CG_BLOCK_SIZE - tail);
    }
    // A hole is zeros already.
    bool want_head = head != 0 && (keep || !block_is_hole(op, op->first));
    bool want_tail =
        tail != 0 && !(one && head != 0) && (keep || !block_is_hole(op, op->first + op->count - 1));
    uint32_t first = op->first + (head != 0 ? 1 : 0);
    uint32_t last = op->first + op->count - (tail != 0 ? 1 : 0);
    uint32_t middle = last > first ? last - first : 0;
    uint8_t *tail_data = one ? scratch : scratch + CG_BLOCK_SIZE;
    if (middle == 0 && (want_head || want_tail)) {
        // No whole block inside: what is left is a write of the merged edges.
        uint32_t from = want_head ? op->first : op->first + op->count - 1;
        uint32_t count = (want_head ? 1U : 0U) + (want_tail ? 1U : 0U);
        fill_entry(op, CG_ENTRY_WRITE, from, count);
        set_payload(op, want_head ? scratch : tail_data, count * CG_BLOCK_SIZE);
    } else {
        op->change.flags |= (keep ? CG_ENTRY_KEEP : 0U) | (want_head ? CG_ENTRY_HEAD : 0U) |
                            (want_tail ? CG_ENTRY_TAIL : 0U);
        fill_entry(op, CG_ENTRY_ZERO, middle > 0 ? first : op->first, middle);
        uint32_t blocks = (want_head ? 1U : 0U) + (want_tail ? 1U : 0U);
        if (blocks > 0) {
            set_payload(op, want_head ? scratch : tail_data, blocks * CG_BLOCK_SIZE);
        }
    }
    propose(op);
}

static void merge_next(struct cg_op *op);

static void merge_read_done(struct cg_block_read *read, cg_status status) {
    struct cg_op *op = CG_CONTAINER_OF(read, struct cg_op, read);
    if (status != CG_STATUS(SUCCESS)) {
        if (!cg_op_await_repair(op, status, false)) {
            cg_op_end(op, status, 0);
        }
        return;
    }
    op->merge_step++;
    merge_next(op);
}

static void read_blocks(struct cg_op *op, uint32_t first, uint32_t count, uint8_t *into) {
    op->read.chunk = op->chunk;
    op->read.first = first;
    op->read.count = count;
    op->read.snapshot = 0;
    op->read.data = into;
    op->read.done = merge_read_done;
    cg_block_read_start(&op->read);
}

// Completes a write's partial first and last block with data from `head_block` and `tail_block`.
static void merge_write(struct cg_op *op, const uint8_t *head_block, const uint8_t *tail_block) {
    uint32_t head = head_bytes(op);
    uint32_t tail = tail_bytes(op);
    uint8_t *data = request_data(op);
    if (head != 0) {
        memcpy(data - head, head_block, head);
    }
    if (tail != 0) {
        memcpy(data + op->request.size, tail_block + CG_BLOCK_SIZE - tail, tail);
    }
}

// ---- Answers without an entry

static void others_asked(struct cg_log_read *asked, int status) {
    struct cg_op *op = CG_CONTAINER_OF(asked, struct cg_op, asked);
    if (status == 0 && op->term == op->request.copyset->term_led) {
        cg_op_end(op, op->unlogged, op->mismatch);
    } else {
        cg_op_end(op, status == 0 ? CG_STATUS(REDIRECTED) : status_of(op, status), 0);
    }
}

// Replies without a log entry. The reply depends on the chunk's state, so it needs proof of
// leadership, as a read does: this replica may have been deposed without knowing it.
static void end_unlogged(struct cg_op *op, cg_status status, uint32_t mismatch) {
    struct cg_copyset *copyset = op->request.copyset;
    if (op->term == copyset->term_led && cg_copyset_log_can_read(copyset->log)) {
        cg_op_end(op, status, mismatch);
        return;
    }
    op->unlogged = status;
    op->mismatch = mismatch;
    op->asked.done = others_asked;
    cg_copyset_log_read(copyset->log, &op->asked);
}

static void compare_and_log(struct cg_op *op) {
    const uint8_t *stored = op->scratch->data;
    const uint8_t *expected = request_data(op) - op->request.size;
    uint32_t head = head_bytes(op);
    if (memcmp(stored + head, expected, op->request.size) != 0) {
        uint32_t at = 0;
        while (stored[head + at] == expected[at]) {
            at++;
        }
        end_unlogged(op, CG_STATUS(MISCOMPARE), at);
        return;
    }
    merge_write(op, stored, stored + (size_t)(op->count - 1) * CG_BLOCK_SIZE);
    log_write(op);
}

// For a write of missing blocks: replaces the request's data with the stored data wherever the
// chunk already has a block.
static void keep_and_log(struct cg_op *op) {
    for (uint32_t i = 0; i < op->count; i++) {
        if (!block_is_hole(op, op->first + i)) {
            size_t at = (size_t)i * CG_BLOCK_SIZE;
            memcpy(request_data(op) + at, op->scratch->data + at, CG_BLOCK_SIZE);
        }
    }
    log_write(op);
}

static void merged(struct cg_op *op) {
    const uint8_t *scratch = op->scratch->data;
    switch (op->request.kind) {
    case CG_MUTATE_WRITE:
        if (op->request.only_missing) {
            keep_and_log(op);
            break;
        }
        merge_write(op, scratch, op->count == 1 ? scratch : scratch + CG_BLOCK_SIZE);
        log_write(op);
        break;
    case CG_MUTATE_COMPARE_AND_WRITE:
        compare_and_log(op);
        break;
    default:
        log_zero_edges(op);
        break;
    }
}

static bool merges_all(const struct cg_op *op) {
    return op->request.kind == CG_MUTATE_COMPARE_AND_WRITE || op->request.only_missing;
}

// Step 0 reads the first block, and step 1 the last. If the whole range is needed, one read gets
// it.
static void merge_next(struct cg_op *op) {
    if (op->merge_step == 0) {
        if (merges_all(op)) {
            op->merge_step = 1;
            read_blocks(op, op->first, op->count, op->scratch->data);
            return;
        }
        if (head_bytes(op) != 0 || (op->count == 1 && tail_bytes(op) != 0)) {
            read_blocks(op, op->first, 1, op->scratch->data);
            return;
        }
        op->merge_step = 1;
    }
    if (op->merge_step == 1) {
        if (op->count > 1 && tail_bytes(op) != 0) {
            read_blocks(op, op->first + op->count - 1, 1, op->scratch->data + CG_BLOCK_SIZE);
            return;
        }
    }
    merged(op);
}

static void start_merge(struct cg_op *op) {
    size_t length = 2 * (size_t)CG_BLOCK_SIZE;
    if (merges_all(op)) {
        length = (size_t)op->count * CG_BLOCK_SIZE;
    }
    op->scratch = cg_buffer_alloc(op->store->pool, length);
    if (op->scratch == NULL) {
        cg_op_end(op, CG_STATUS(OVERLOAD), 0);
        return;
    }
    op->stage = CG_OP_MERGING;
    merge_next(op);
}

static void start_trim(struct cg_op *op) {
    uint32_t first = op->first + (head_bytes(op) != 0 ? 1 : 0);
    uint32_t last = op->first + op->count - (tail_bytes(op) != 0 ? 1 : 0);
    fill_entry(op, CG_ENTRY_ZERO, last > first ? first : op->first,
               last > first ? last - first : 0);
    propose(op);
}

// Starts a write of missing blocks. The blocks that the chunk has may be newer, so they are kept.
static void start_missing(struct cg_op *op) {
    uint32_t there = cg_op_blocks_there(op);
    if (there == op->count) {
        end_unlogged(op, CG_STATUS(SUCCESS), 0);
    } else if (there == 0) {
        log_write(op);
    } else {
        start_merge(op);
    }
}

void cg_op_start(struct cg_op *op) {
    if (op->chunk != NULL && !cg_op_owns_chunk(op)) {
        end_unlogged(op, CG_STATUS(OTHER_VOLUME), 0);
        return;
    }
    bool aligned = head_bytes(op) == 0 && tail_bytes(op) == 0;
    assert(op->stage == CG_OP_WAITING && op->term != 0);
    switch (op->request.kind) {
    case CG_MUTATE_WRITE:
        if (op->request.only_missing) {
            start_missing(op);
        } else if (aligned) {
            log_write(op);
        } else {
            start_merge(op);
        }
        break;
    case CG_MUTATE_COMPARE_AND_WRITE:
        start_merge(op);
        break;
    case CG_MUTATE_ZERO:
        if (aligned) {
            op->change.flags |= op->request.no_hole ? CG_ENTRY_KEEP : 0U;
            op->change.flags |= cg_op_makes_sparse(op) ? CG_ENTRY_KEEP | CG_ENTRY_SPARSE : 0U;
            fill_entry(op, CG_ENTRY_ZERO, op->first, op->count);
            propose(op);
        } else {
            start_merge(op);
        }
        break;
    case CG_MUTATE_TRIM:
        start_trim(op);
        break;
    case CG_MUTATE_DELETE:
        if (!op->chunk->exists && !op->request.has_client) {
            end_unlogged(op, CG_STATUS(SUCCESS), 0);
            break;
        }
        fill_entry(op, CG_ENTRY_DELETE, 0, 0);
        propose(op);
        break;
    case CG_MUTATE_PRUNE:
        if (!op->chunk->exists ||
            !cg_versions_prunes(&op->chunk->versions, op->request.snapshot_count)) {
            end_unlogged(op, CG_STATUS(SUCCESS), 0);
            break;
        }
        fill_entry(op, CG_ENTRY_PRUNE, 0, 0);
        propose(op);
        break;
    case CG_MUTATE_EPOCH:
        fill_entry(op, CG_ENTRY_EPOCH, 0, 0);
        if ((op->request.file_id & (CG_NUMBER_BIT | CG_PARENT_BIT)) == 0) {
            cg_op_raise_begin(op);
        }
        propose(op);
        break;
    }
}
