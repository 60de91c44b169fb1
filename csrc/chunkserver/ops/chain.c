// SPDX-License-Identifier: BSD-3-Clause
//
// Chains of adjacent writes that share a block (docs/internals/decisions/0119-chained-writes.md).
//
// A write that begins inside a block, at the byte where a locked write ends, locks that block too.
// It is then `behind` the other write. The links of a chain are logged and applied in their order,
// and each completes its first block from the entry of the write ahead. A link that cannot continue
// is held until the write ahead is logged, is committed, or leaves the chain.
#include <assert.h>

#include "chunkserver/log/defect.h"
#include "chunkserver/ops/state.h"

static uint32_t last_block(const struct cg_op *op) {
    return op->first + op->count - 1;
}

// ---- Joining and leaving

// Epochs and snapshot numbers only rise. So if a commit refuses `ahead` for one of them, it also
// refuses `next`, whose entry has bytes of `ahead`.
static bool is_refused_with(const struct cg_mutation *next, const struct cg_mutation *ahead) {
    return (next->file_id == ahead->file_id && next->has_epoch == ahead->has_epoch &&
            next->epoch == ahead->epoch && next->sn == ahead->sn) ||
           CG_DEFECT(CHAINED_ACROSS_EPOCHS);
}

static bool can_extend(const struct cg_mutation *end, const struct cg_mutation *next) {
    return end->kind == CG_MUTATE_WRITE && end->offset + end->size == next->offset &&
           is_refused_with(next, end);
}

// Links are applied one at a time, which may be slower than they are committed. They must leave
// room for the disk's other requests.
static bool store_is_behind(const struct cg_store *store) {
    return store->ops->unwritten_bytes >= CG_CHAIN_UNWRITTEN_MAX ||
           store->ops->ops_decided >= store->options.operations_max / 2;
}

struct cg_op *cg_chain_find(const struct cg_op *op) {
    const struct cg_mutation *request = &op->request;
    const struct cg_chunk *chunk = op->chunk;
    if (request->kind != CG_MUTATE_WRITE || request->offset % CG_BLOCK_SIZE == 0 ||
        chunk->state != CG_CHUNK_READY || store_is_behind(op->store) ||
        cg_blockmap_any(chunk->busy, op->first + 1, op->count - 1)) {
        return NULL;
    }
    const struct cg_list *from = cg_list_linked(&op->node) ? &op->node : &chunk->waiting;
    for (struct cg_list *node = from->prev; node != &chunk->waiting; node = node->prev) {
        if (cg_ops_overlap(op, CG_CONTAINER_OF(node, struct cg_op, node))) {
            return NULL;
        }
    }
    // Of the operations that have a block, the newest is the end of their chain.
    for (struct cg_list *node = chunk->inflight.prev; node != &chunk->inflight; node = node->prev) {
        struct cg_op *other = CG_CONTAINER_OF(node, struct cg_op, node);
        if (cg_ops_overlap(op, other)) {
            return can_extend(&other->request, request) ? other : NULL;
        }
    }
    return NULL;
}

void cg_chain_join(struct cg_op *op, struct cg_op *ahead) {
    assert(ahead->locked && ahead->behind == NULL && last_block(ahead) == op->first);
    op->ahead = ahead;
    ahead->behind = op;
}

void cg_chain_leave(struct cg_op *op) {
    struct cg_chunk *chunk = op->chunk;
    struct cg_op *ahead = op->ahead;
    struct cg_op *behind = op->behind;
    assert(!op->held);
    cg_chain_wake(op);
    op->ahead = NULL;
    op->behind = NULL;
    if (ahead != NULL) {
        ahead->behind = NULL;
        cg_blockmap_set(chunk->busy, last_block(ahead), 1);
    }
    if (behind == NULL) {
        return;
    }
    behind->ahead = NULL;
    cg_blockmap_set(chunk->busy, behind->first, 1);
    if (behind->effect) {
        cg_blockmap_set(chunk->applying, behind->first, 1);
    }
    if (ahead != NULL && last_block(ahead) == behind->first) {
        cg_chain_join(behind, ahead);
    }
}

// ---- The shared block

// Whether the request window will accept a proposed write. It refuses one that its client has given
// up, which an entry that is ahead in the log may be the first to report.
static bool will_be_new(const struct cg_op *op) {
    const struct cg_mutation *request = &op->request;
    const struct cg_copyset *copyset = request->copyset;
    struct cg_log_proposal *proposal = NULL;
    while ((proposal = cg_copyset_log_next_proposal(copyset->log, proposal)) != &op->proposal) {
        if (proposal == NULL) {
            return false; // it has failed, and is about to be notified
        }
        const struct cg_mutation *earlier =
            &CG_CONTAINER_OF(proposal, struct cg_op, proposal)->request;
        if (request->has_client && earlier->has_client &&
            earlier->client_id == request->client_id &&
            earlier->settled_below > request->sequence) {
            return false;
        }
    }
    return !request->has_client ||
           cg_dedup_check(&copyset->dedup, request->client_id, request->sequence) == CG_DEDUP_NEW;
}

const uint8_t *cg_chain_block(const struct cg_op *op) {
    const struct cg_op *ahead = op->ahead;
    if (ahead->stage == CG_OP_LOGGING ? !will_be_new(ahead) : !ahead->effect) {
        return NULL;
    }
    assert(ahead->payload_length == ahead->count * CG_BLOCK_SIZE);
    return ahead->payload + ahead->payload_length - CG_BLOCK_SIZE;
}

// ---- Waiting for the write ahead

void cg_chain_hold(struct cg_op *op) {
    assert(op->ahead != NULL && !op->held);
    op->held = true;
    op->store->ops->ops_decided += op->effect;
}

void cg_chain_wake(const struct cg_op *ahead) {
    struct cg_op *op = ahead->behind;
    if (op != NULL && op->held) {
        struct cg_ops *ops = op->store->ops;
        op->held = false;
        ops->ops_decided -= op->effect;
        cg_list_push_back(&ops->unheld, &op->stalled);
        cg_reactor_defer(op->store->reactor, &ops->unheld_work);
    }
}
