// SPDX-License-Identifier: BSD-3-Clause
//
// The way in of a mutation: past the leader gate, retries found, its range locked, or waited for.
#include <assert.h>
#include <string.h>

#include "chunkserver/ops/state.h"

// A retry of a request that is still under way waits for that one's answer.
static bool attach_to(struct cg_list *list, struct cg_op *op) {
    CG_LIST_FOREACH (node, list) {
        struct cg_op *other = CG_CONTAINER_OF(node, struct cg_op, node);
        if (other->request.has_client && !other->answered &&
            other->request.client_id == op->request.client_id &&
            other->request.sequence == op->request.sequence) {
            cg_list_push_back(&other->attached, &op->node);
            return true;
        }
    }
    return false;
}

// ---- The way in

// What the replicated state says of a request already now; it is asked again at commit.
static bool known(const struct cg_op *op, cg_status *answer) {
    const struct cg_mutation *request = &op->request;
    if (!request->has_client) {
        return false;
    }
    switch (cg_dedup_check(&request->copyset->dedup, request->client_id, request->sequence)) {
    case CG_DEDUP_NEW:
        return false;
    case CG_DEDUP_DONE:
        *answer = CG_STATUS(SUCCESS);
        break;
    case CG_DEDUP_SETTLED:
        *answer = CG_STATUS(SETTLED);
        break;
    case CG_DEDUP_FULL:
        *answer = CG_STATUS(OVERLOAD);
        break;
    }
    return true;
}

// The range is free, apart from the last block of `ahead` unless that is NULL.
static void start(struct cg_op *op, struct cg_op *ahead) {
    if (op->stage == CG_OP_DECIDED) {
        op->store->ops->ops_decided--;
        op->chunk->decided--;
        cg_op_lock(op);
        cg_op_apply(op);
        return;
    }
    assert(op->stage == CG_OP_WAITING);
    // While it waited, leadership may have been lost, or its first copy committed.
    op->term = op->request.copyset->term_led;
    cg_status answer;
    if (op->term == 0) {
        cg_op_end(op, op->store->disk_error != 0 ? CG_STATUS(DISK_FAIL) : CG_STATUS(REDIRECTED), 0);
    } else if (known(op, &answer)) {
        cg_op_end(op, answer, 0);
    } else {
        if (ahead != NULL) {
            cg_chain_join(op, ahead);
        }
        cg_op_lock(op);
        cg_op_start(op);
    }
}

static void set_range(struct cg_op *op) {
    const struct cg_mutation *request = &op->request;
    if (request->kind == CG_MUTATE_DELETE || request->kind == CG_MUTATE_PRUNE ||
        request->size == 0) {
        op->first = 0;
        op->count = op->store->format.chunk_size / CG_BLOCK_SIZE;
        return;
    }
    op->first = request->offset / CG_BLOCK_SIZE;
    op->count = (request->offset + request->size - 1) / CG_BLOCK_SIZE - op->first + 1;
}

// This replica leads, and the operation is admitted: it locks its range, or waits for it.
static void enter(struct cg_op *op) {
    assert(op->stage == CG_OP_WAITING && op->chunk == NULL);
    const struct cg_mutation *mutation = &op->request;
    cg_status answer;
    if (known(op, &answer)) {
        cg_op_end(op, answer, 0);
        return;
    }
    if (mutation->kind == CG_MUTATE_EPOCH) {
        op->term = mutation->copyset->term_led;
        cg_op_start(op);
        return;
    }
    set_range(op);
    struct cg_chunk *chunk = cg_chunk_get(mutation->copyset, mutation->chunk_id, false);
    if (chunk == NULL) {
        cg_op_end(op, CG_STATUS(OVERLOAD), 0);
        return;
    }
    op->chunk = chunk;
    struct cg_op *ahead;
    if (chunk->state == CG_CHUNK_BROKEN) {
        cg_status status = chunk->load_status;
        if (!cg_op_await_repair(op, status, true)) {
            cg_op_end(op, status, 0);
        }
    } else if (!cg_op_must_wait(op)) {
        start(op, NULL);
    } else if (mutation->has_client &&
               (attach_to(&chunk->inflight, op) || attach_to(&chunk->waiting, op))) {
        op->chunk = NULL;
        cg_chunk_put(chunk);
    } else if (op->store->ops->stalled_count > 0) {
        cg_op_end(op, cg_stall_status(op->store), 0);
    } else if ((ahead = cg_chain_find(op)) != NULL) {
        start(op, ahead);
    } else {
        cg_list_push_back(&chunk->waiting, &op->node);
    }
}

static void go_on(struct cg_wait *wait, cg_status status) {
    struct cg_op *op = CG_CONTAINER_OF(wait, struct cg_op, wait);
    if (status != CG_STATUS(SUCCESS)) {
        cg_op_end(op, status, 0);
    } else if (cg_fair_gate_enter(op)) {
        enter(op);
    }
}

void cg_store_mutate(struct cg_store *store, const struct cg_mutation *mutation) {
    assert(mutation->copyset->store == store && mutation->done != NULL);
    // The last one is for what the log gives out: what is proposed here may wait for that.
    bool room = store->ops->ops_active + 1 < store->options.operations_max;
    struct cg_op *op = room ? cg_op_alloc(store) : NULL;
    if (op == NULL) {
        cg_mutation_answer(mutation, (struct cg_mutation_result){
                                         .status = CG_STATUS(OVERLOAD),
                                         .index = cg_copyset_applied(mutation->copyset),
                                     });
        return;
    }
    op->request = *mutation;
    if (mutation->buffer != NULL) {
        op->buffer = cg_buffer_ref(mutation->buffer);
    }
    op->wait.go_on = go_on;
    cg_leader_gate_enter(mutation->copyset, &op->wait);
}

// ---- Those who wait for their range

// Starts the first one whose range is free of those that came before it, too, or that can join a
// chain. False: there is none.
static bool start_next(struct cg_chunk *chunk) {
    uint8_t taken[CG_BLOCKMAP_BYTES];
    memcpy(taken, chunk->busy, sizeof(taken));
    CG_LIST_FOREACH (node, &chunk->waiting) {
        struct cg_op *op = CG_CONTAINER_OF(node, struct cg_op, node);
        struct cg_op *ahead = NULL;
        if (!cg_blockmap_any(taken, op->first, op->count) || (ahead = cg_chain_find(op)) != NULL) {
            cg_list_remove(&op->node);
            start(op, ahead);
            return true;
        }
        cg_blockmap_set(taken, op->first, op->count);
    }
    return false;
}

void cg_ops_pump(struct cg_chunk *chunk) {
    assert(chunk->refs > 0);
    // Starting one may change the list: it is gone through from its front again.
    while (chunk->state == CG_CHUNK_READY && !cg_list_empty(&chunk->waiting) && start_next(chunk)) {
    }
}

void cg_ops_resume_links(struct cg_deferred *deferred) {
    struct cg_ops *ops = CG_CONTAINER_OF(deferred, struct cg_ops, unheld_work);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&ops->unheld)) != NULL) {
        struct cg_op *op = CG_CONTAINER_OF(node, struct cg_op, stalled);
        if (op->effect) {
            cg_op_apply(op);
        } else {
            cg_op_merge(op);
        }
    }
}

void cg_ops_fail_waiting(struct cg_chunk *chunk, cg_status status) {
    assert(chunk->refs > 0 || cg_list_empty(&chunk->waiting));
    struct cg_list failed;
    cg_list_init(&failed);
    CG_LIST_FOREACH_SAFE (node, following, &chunk->waiting) {
        if (CG_CONTAINER_OF(node, struct cg_op, node)->stage == CG_OP_WAITING) {
            cg_list_remove(node);
            cg_list_push_back(&failed, node);
        }
    }
    struct cg_list *node;
    while ((node = cg_list_pop_front(&failed)) != NULL) {
        struct cg_op *op = CG_CONTAINER_OF(node, struct cg_op, node);
        if (!cg_op_await_repair(op, status, true)) {
            cg_op_end(op, status, 0);
        }
    }
}
