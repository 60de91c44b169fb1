// SPDX-License-Identifier: BSD-3-Clause
//
// An operation's life: made, answered, the range it locks, freed. Ranges are given first come first
// served, to mutations from here and to committed entries alike.
#include <assert.h>
#include <stdlib.h>

#include "chunkserver/ops/state.h"

bool cg_op_available(const struct cg_store *store) {
    return !cg_list_empty(&store->ops->free_ops) ||
           store->ops->ops_made < store->options.operations_max;
}

struct cg_op *cg_op_alloc(struct cg_store *store) {
    struct cg_list *node = cg_list_pop_front(&store->ops->free_ops);
    struct cg_op *op;
    if (node != NULL) {
        op = CG_CONTAINER_OF(node, struct cg_op, node);
    } else {
        if (store->ops->ops_made >= store->options.operations_max) {
            return NULL;
        }
        op = calloc(1, sizeof(*op));
        if (op == NULL) {
            return NULL;
        }
        store->ops->ops_made++;
        cg_list_init(&op->node);
        cg_list_init(&op->unapplied);
        cg_list_init(&op->attached);
        cg_list_init(&op->stalled);
        cg_list_init(&op->wait.node);
    }
    op->store = store;
    op->chunk = NULL;
    op->stage = CG_OP_WAITING;
    op->locked = false;
    op->answered = false;
    op->effect = false;
    op->applied = false;
    op->raising = false;
    op->wait.repaired = false;
    op->index = 0;
    op->logged_entry = NULL;
    op->payload = NULL;
    op->payload_length = 0;
    op->buffer = NULL;
    op->scratch = NULL;
    op->merge_step = 0;
    op->apply_step = 0;
    op->apply_done = 0;
    op->logged = 0;
    op->claimed = 0;
    op->work = 0;
    op->freeing = false;
    op->reserved = 0;
    op->holes = NULL;
    op->file = NULL;
    op->close_there = false;
    op->change.flags = 0;
    store->ops->ops_active++;
    return op;
}

uint32_t cg_op_blocks_there(const struct cg_op *op) {
    const struct cg_chunk *chunk = op->chunk;
    return chunk->exists ? cg_blockmap_count(chunk->slot->allocated, op->first, op->count) : 0;
}

bool cg_op_makes_sparse(const struct cg_op *op) {
    return op->request.kind == CG_MUTATE_ZERO && op->request.clone && !op->request.no_hole;
}

uint32_t cg_op_work(const struct cg_op *op) {
    uint32_t kept = op->change.flags & (CG_ENTRY_KEEP | CG_ENTRY_SPARSE);
    bool writes_zeroes =
        op->change.type == CG_ENTRY_ZERO && kept == CG_ENTRY_KEEP && op->store->ops->writes_zeroes;
    return op->payload_length + (writes_zeroes ? op->change.length : 0);
}

void cg_op_unclaim(struct cg_op *op) {
    cg_space_unclaim(op->store, op->claimed);
    op->claimed = 0;
    if (op->work > 0) {
        *op->work_count -= op->work;
        op->work = 0;
    }
    if (op->freeing) {
        op->freeing = false;
        op->store->ops->freeing_count--;
        cg_space_given_back(op->store);
    }
}

void cg_op_free(struct cg_op *op) {
    cg_fair_gate_leave(op); // a retry that was answered with its original
    cg_op_unclaim(op);
    assert(cg_list_empty(&op->attached) && !op->locked && !op->raising && op->file == NULL);
    cg_buffer_unref(op->buffer);
    cg_buffer_unref(op->scratch);
    cg_log_entry_unref(op->logged_entry);
    op->buffer = NULL;
    op->scratch = NULL;
    op->logged_entry = NULL;
    op->store->ops->ops_active--;
    cg_list_push_front(&op->store->ops->free_ops, &op->node);
    cg_store_unblock(op->store);
}

uint64_t cg_op_newest_sn(const struct cg_op *op) {
    const struct cg_chunk *chunk = op->chunk;
    return chunk->proposed_term == op->term && chunk->proposed_sn > chunk->sn ? chunk->proposed_sn
                                                                              : chunk->sn;
}

void cg_mutation_answer(const struct cg_mutation *request, struct cg_mutation_result result) {
    if (request->done != NULL) {
        result.status = cg_leader_status(request->copyset, result.status);
        if (result.status == CG_STATUS(REDIRECTED)) {
            result.leader = cg_copyset_leader(request->copyset);
        }
        request->done(request->user, &result);
    }
}

void cg_op_answer(struct cg_op *op, cg_status status, uint32_t mismatch) {
    assert(!op->answered);
    op->answered = true;
    cg_fair_gate_leave(op);
    struct cg_mutation_result result = {
        .status = status,
        .index = op->index != 0 ? op->index : cg_copyset_applied(op->request.copyset),
        .mismatch_offset = mismatch,
        .volume_sn = status == CG_STATUS(BACKWARD) && op->chunk != NULL ? cg_op_newest_sn(op) : 0,
    };
    cg_mutation_answer(&op->request, result);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&op->attached)) != NULL) {
        struct cg_op *retry = CG_CONTAINER_OF(node, struct cg_op, node);
        cg_mutation_answer(&retry->request, result);
        cg_op_free(retry);
    }
}

// ---- Range locks

bool cg_op_must_wait(const struct cg_op *op) {
    const struct cg_chunk *chunk = op->chunk;
    if (chunk->state != CG_CHUNK_READY || cg_blockmap_any(chunk->busy, op->first, op->count)) {
        return true;
    }
    CG_LIST_FOREACH (node, &chunk->waiting) {
        if (cg_ops_overlap(op, CG_CONTAINER_OF(node, struct cg_op, node))) {
            return true;
        }
    }
    return false;
}

void cg_op_lock(struct cg_op *op) {
    assert(!op->locked && op->chunk->state == CG_CHUNK_READY &&
           (op->ahead != NULL || !cg_blockmap_any(op->chunk->busy, op->first, op->count)));
    op->locked = true;
    cg_blockmap_set(op->chunk->busy, op->first, op->count);
    cg_list_push_back(&op->chunk->inflight, &op->node);
}

void cg_op_unlock(struct cg_op *op) {
    assert(op->chunk != NULL);
    struct cg_chunk *chunk = op->chunk;
    if (op->locked) {
        op->locked = false;
        cg_list_remove(&op->node);
        cg_blockmap_clear(chunk->busy, op->first, op->count);
        cg_chain_leave(op);
        cg_chunk_wake(chunk);
    }
    op->chunk = NULL;
    cg_chunk_put(chunk);
}

// ---- What is promised

void cg_chunk_announce(struct cg_chunk *chunk, uint32_t first, uint32_t count) {
    cg_blockmap_set(chunk->applying, first, count);
    chunk->applying_count++;
    cg_local_slot_begin(chunk->slot, &chunk->slot_pending);
}

void cg_chunk_withdraw(struct cg_chunk *chunk, uint32_t first, uint32_t count) {
    assert(chunk->applying_count > 0);
    chunk->changes++;
    cg_blockmap_clear(chunk->applying, first, count);
    chunk->applying_count--;
    // What else was announced, and waits for the same blocks, is promised still.
    if (chunk->decided > 0) {
        CG_LIST_FOREACH (node, &chunk->waiting) {
            const struct cg_op *other = CG_CONTAINER_OF(node, struct cg_op, node);
            if (other->stage == CG_OP_DECIDED) {
                cg_blockmap_set(chunk->applying, other->first, other->count);
            }
        }
    }
    cg_local_slot_end(chunk->slot, &chunk->slot_pending);
    cg_chunk_wake(chunk);
}

void cg_op_raise_begin(struct cg_op *op) {
    if (op->store->share != NULL) {
        op->raising = true;
        cg_local_share_epoch_begin(op->store->share);
    }
}

void cg_op_raise_end(struct cg_op *op) {
    if (op->raising) {
        op->raising = false;
        cg_local_share_epoch_end(op->store->share);
    }
}

// ---- The end

void cg_op_end(struct cg_op *op, cg_status status, uint32_t mismatch) {
    cg_op_raise_end(op);
    cg_op_answer(op, status, mismatch);
    if (op->chunk != NULL) {
        cg_op_unlock(op);
    }
    cg_op_free(op);
}
