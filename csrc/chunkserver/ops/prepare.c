// SPDX-License-Identifier: BSD-3-Clause
//
// Decides which log entry a mutation needs, if any, once its block range is locked. cg_op_start is
// the entry point. It first reads stored blocks if the mutation covers only part of a block, or
// compares data. propose.c continues with the entry.
#include <assert.h>
#include <string.h>

#include "chunkserver/log/defect.h"
#include "chunkserver/ops/state.h"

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
    cg_op_fill_entry(op, CG_ENTRY_WRITE, op->first, op->count);
    set_payload(op, request_data(op) - head_bytes(op), op->count * CG_BLOCK_SIZE);
    cg_op_propose(op);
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
        cg_op_fill_entry(op, CG_ENTRY_WRITE, from, count);
        set_payload(op, want_head ? scratch : tail_data, count * CG_BLOCK_SIZE);
    } else {
        op->change.flags |= (keep ? CG_ENTRY_KEEP : 0U) | (want_head ? CG_ENTRY_HEAD : 0U) |
                            (want_tail ? CG_ENTRY_TAIL : 0U);
        cg_op_fill_entry(op, CG_ENTRY_ZERO, middle > 0 ? first : op->first, middle);
        uint32_t blocks = (want_head ? 1U : 0U) + (want_tail ? 1U : 0U);
        if (blocks > 0) {
            set_payload(op, want_head ? scratch : tail_data, blocks * CG_BLOCK_SIZE);
        }
    }
    cg_op_propose(op);
}

static void merge_read_done(struct cg_block_read *read, cg_status status) {
    struct cg_op *op = CG_CONTAINER_OF(read, struct cg_op, read);
    if (status != CG_STATUS(SUCCESS)) {
        if (!cg_op_await_repair(op, status, false)) {
            cg_op_end(op, status, 0);
        }
        return;
    }
    op->merge_step++;
    cg_op_merge(op);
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
        cg_op_end(op, status == 0 ? CG_STATUS(REDIRECTED) : cg_op_log_status(op, status), 0);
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

// Step 0 reads the last block, and step 1 the first. If the whole range is needed, one read gets
// it. The first block comes last because an entry that takes it from the write ahead has to be
// proposed while that write is known not to have failed.
void cg_op_merge(struct cg_op *op) {
    assert(op->stage == CG_OP_MERGING);
    if (op->merge_step == 0) {
        if (merges_all(op)) {
            op->merge_step = 1;
            read_blocks(op, op->first, op->count, op->scratch->data);
            return;
        }
        if (op->count > 1 && tail_bytes(op) != 0) {
            read_blocks(op, op->first + op->count - 1, 1, op->scratch->data + CG_BLOCK_SIZE);
            return;
        }
        op->merge_step = 1;
    }
    if (op->merge_step == 1 && (head_bytes(op) != 0 || op->count == 1)) {
        if (op->ahead == NULL || CG_DEFECT(CHAIN_READS_STORED_BLOCK)) {
            read_blocks(op, op->first, 1, op->scratch->data);
            return;
        }
        const uint8_t *block = cg_chain_block(op);
        if (block == NULL) {
            cg_chain_hold(op);
            return;
        }
        memcpy(op->scratch->data, block, CG_BLOCK_SIZE);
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
    cg_op_merge(op);
}

static void start_trim(struct cg_op *op) {
    uint32_t first = op->first + (head_bytes(op) != 0 ? 1 : 0);
    uint32_t last = op->first + op->count - (tail_bytes(op) != 0 ? 1 : 0);
    cg_op_fill_entry(op, CG_ENTRY_ZERO, last > first ? first : op->first,
                     last > first ? last - first : 0);
    cg_op_propose(op);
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

// A prune that frees nothing is not logged, so no replica rewrites the chunk's metadata.
static void start_prune(struct cg_op *op) {
    const struct cg_mutation *request = &op->request;
    uint64_t snapshots[CG_SNAPSHOTS_MAX];
    cg_chunk_op_snapshots(request->sn, request->snapshots, request->snapshot_count, snapshots);
    if (!op->chunk->exists || !cg_versions_prunes(&op->chunk->versions, request->sn, snapshots,
                                                  request->snapshot_count)) {
        end_unlogged(op, CG_STATUS(SUCCESS), 0);
        return;
    }
    cg_op_fill_entry(op, CG_ENTRY_PRUNE, 0, 0);
    cg_op_propose(op);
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
            cg_op_fill_entry(op, CG_ENTRY_ZERO, op->first, op->count);
            cg_op_propose(op);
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
        cg_op_fill_entry(op, CG_ENTRY_DELETE, 0, 0);
        cg_op_propose(op);
        break;
    case CG_MUTATE_PRUNE:
        start_prune(op);
        break;
    case CG_MUTATE_EPOCH:
        cg_op_fill_entry(op, CG_ENTRY_EPOCH, 0, 0);
        if ((op->request.file_id & (CG_NUMBER_BIT | CG_PARENT_BIT)) == 0) {
            cg_op_raise_begin(op);
        }
        cg_op_propose(op);
        break;
    }
}
