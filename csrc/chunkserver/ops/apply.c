// SPDX-License-Identifier: BSD-3-Clause
//
// The way of committed entries into the chunk files, or their backlog. What is applied is not
// synced here: the log keeps it until a checkpoint has.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/checkpoint/checkpoint.h"
#include "chunkserver/log/defect.h"
#include "chunkserver/ops/state.h"

#define STALL_RETRY_NS (100 * CG_NS_PER_MS)

static void apply_next(struct cg_op *op);

// ---- Ending

// Lets go of the operations at the log's front that are applied.
static void advance_applied(struct cg_copyset *copyset) {
    struct cg_store *store = copyset->store;
    uint64_t before = copyset->applied_index;
    while (!cg_list_empty(&copyset->unapplied)) {
        struct cg_op *op = CG_CONTAINER_OF(copyset->unapplied.next, struct cg_op, unapplied);
        if (!op->applied) {
            break;
        }
        cg_list_remove(&op->unapplied);
        copyset->unapplied_count--;
        if (store->disk_error == 0) {
            copyset->applied_index = op->index;
        }
        store->ops->ops_parked--;
        cg_op_free(op);
    }
    if (copyset->applied_index != before) {
        (void)cg_copyset_recovered(copyset);
        cg_copyset_log_applied(copyset->log, copyset->applied_index);
    }
    cg_checkpoint_applied(copyset);
}

static void release_file(struct cg_op *op) {
    if (op->file != NULL) {
        cg_chunk_file_unref(op->store, op->file);
        op->file = NULL;
    }
}

void cg_op_applied(struct cg_op *op) {
    assert(!op->applied && op->answered);
    struct cg_copyset *copyset = op->request.copyset;
    release_file(op);
    if (op->reserved > 0) {
        cg_versions_release(&op->chunk->versions, op->reserved);
        op->reserved = 0;
    }
    if (op->effect) {
        cg_chunk_withdraw(op->chunk, op->first, op->count);
    }
    cg_op_unclaim(op);
    op->applied = true;
    op->store->ops->ops_parked++;
    // The data is not needed any more, even if an earlier operation is still on its way.
    cg_buffer_unref(op->buffer);
    cg_buffer_unref(op->scratch);
    cg_log_entry_unref(op->logged_entry);
    op->buffer = NULL;
    op->scratch = NULL;
    op->logged_entry = NULL;
    if (op->chunk != NULL) {
        cg_op_unlock(op);
    }
    advance_applied(copyset);
}

void cg_stall_arm(struct cg_store *store) {
    if (!cg_timer_armed(&store->ops->stall_timer)) {
        cg_timer_arm(store->reactor, &store->ops->stall_timer,
                     cg_reactor_now(store->reactor) + STALL_RETRY_NS);
    }
}

cg_status cg_stall_status(const struct cg_store *store) {
    return store->ops->stalled_by_space ? CG_STATUS(NOSPACE) : CG_STATUS(OVERLOAD);
}

static void stall(struct cg_op *op, int error) {
    struct cg_store *store = op->store;
    bool full = cg_disk_fault(CG_CALL_WRITE, -error) == CG_FAULT_FULL;
    store->ops->stalled_by_space =
        full || (store->ops->stalled_count > 0 && store->ops->stalled_by_space);
    if (!store->ops->stall_told) {
        store->ops->stall_told = true;
        cg_log(CG_LOG_ERROR, "cannot apply a logged write now: %s; new writes are refused",
               strerror(error));
    }
    store->ops->stalled_count++;
    store->ops->stalled_ns = cg_reactor_now(store->reactor);
    cg_stall_arm(store);
    release_file(op); // many may wait, and descriptors may be what is short
    cg_list_push_back(&store->ops->stalled, &op->stalled);
    // Clients are not kept waiting for it.
    op->chunk->stalled = true;
    cg_chunk_wake(op->chunk);
}

void cg_stall_timer(struct cg_timer *timer) {
    struct cg_store *store = CG_CONTAINER_OF(timer, struct cg_ops, stall_timer)->store;
    cg_store_unblock(store);
    struct cg_list again;
    cg_list_init(&again);
    cg_list_splice_back(&again, &store->ops->stalled);
    store->ops->stalled_count = 0;
    struct cg_list chunks;
    cg_list_init(&chunks);
    cg_list_splice_back(&chunks, &store->ops->unloadable);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&chunks)) != NULL) {
        cg_chunk_reload(CG_CONTAINER_OF(node, struct cg_chunk, unloadable));
    }
    while ((node = cg_list_pop_front(&again)) != NULL) {
        apply_next(CG_CONTAINER_OF(node, struct cg_op, stalled));
    }
}

static bool make_room(const struct cg_op *op, int error) {
    const struct cg_chunk_op *change = &op->change;
    bool overwrites =
        change->type == CG_ENTRY_WRITE && cg_op_blocks_there(op) == op->count &&
        cg_step_run_at(op, change->offset, change->length).place == CG_VERSION_PRESENT;
    return overwrites ? cg_space_make_room_to_overwrite(op->store, error)
                      : cg_space_make_room(op->store, error);
}

// A step failed: either there will be space later (the log keeps the entry), or the disk is done
// for.
static void failed(struct cg_op *op, int error, const char *what) {
    enum cg_disk_fault fault = cg_store_fault(op->store, CG_CALL_WRITE, -error, what);
    if (fault == CG_FAULT_FATAL) {
        cg_op_applied(op);
    } else if (make_room(op, -error)) {
        apply_next(op);
    } else {
        stall(op, error);
    }
}

// ---- One step after the other

static void stepped(struct cg_op *op, int error, const char *what) {
    assert(op->stage == CG_OP_APPLYING);
    if (error != 0) {
        failed(op, error, what);
        return;
    }
    op->apply_step++;
    op->apply_done = 0;
    apply_next(op);
}

static void zero_next(struct cg_op *op) {
    const struct cg_chunk_op *change = &op->change;
    if (op->apply_step == 0 && change->length > 0) {
        if (change->flags & CG_ENTRY_KEEP) {
            cg_step_write(op);
        } else {
            cg_step_punch(op);
        }
        return;
    }
    if (op->apply_step <= 1 && (change->flags & CG_ENTRY_HEAD)) {
        op->apply_step = 1;
        cg_step_write(op);
        return;
    }
    if (op->apply_step <= 2 && (change->flags & CG_ENTRY_TAIL)) {
        op->apply_step = 2;
        cg_step_write(op);
        return;
    }
    if (op->chunk->exists) {
        cg_step_note(op);
    }
    cg_op_applied(op);
}

static void apply_next(struct cg_op *op) {
    if (op->store->disk_error != 0 || op->request.copyset->gone) {
        cg_op_applied(op);
        return;
    }
    // A deletion is repeated, because the checkpoint may still describe the former file.
    if (op->change.type != CG_ENTRY_DELETE && cg_chunk_has_entry(op->chunk, op->logged_entry) &&
        !CG_DEFECT(REPLAYED_OVER_SWAP)) {
        cg_chunk_mark_dirty(op->chunk); // the chunk table may lack it
        cg_op_applied(op);
        return;
    }
    if (cg_backlog_moving(op->chunk, op->first, op->count) && !CG_DEFECT(OVERTAKES_BACKLOG)) {
        cg_list_push_back(&op->chunk->waiting_home, &op->stalled);
        return;
    }
    switch (op->change.type) {
    case CG_ENTRY_WRITE:
        if (op->apply_step > 0) {
            cg_step_note(op);
        } else if (cg_step_may_stay_in_log(op)) {
            cg_step_leave_in_log(op);
        } else if (!cg_step_leave_in_shadow(op)) {
            cg_step_write(op);
            return;
        }
        break;
    case CG_ENTRY_ZERO:
        zero_next(op);
        return;
    case CG_ENTRY_DELETE:
        if (op->apply_step == 0) {
            cg_step_delete(op);
            return;
        }
        break;
    case CG_ENTRY_PRUNE:
        if (op->apply_step == 0) {
            cg_step_prune(op);
            return;
        }
        if (op->chunk->exists) {
            cg_step_note(op);
        }
        break;
    case CG_ENTRY_EPOCH:
        break;
    }
    cg_op_applied(op);
}

// In log order, so that a replay and other replicas get the same result.
static void set_age(struct cg_chunk *chunk) {
    CG_LIST_FOREACH (node, &chunk->copyset->unapplied) {
        const struct cg_op *op = CG_CONTAINER_OF(node, struct cg_op, unapplied);
        if (op->effect && op->chunk == chunk && op->change.type != CG_ENTRY_PRUNE) {
            cg_versions_set_age(&chunk->versions, op->index, op->change.sn);
        }
    }
}

void cg_op_apply(struct cg_op *op) {
    assert(op->locked || op->chunk == NULL);
    if (op->ahead != NULL && !CG_DEFECT(CHAIN_APPLIED_IN_ANY_ORDER)) {
        cg_chain_hold(op);
        return;
    }
    if (op->chunk != NULL && op->chunk->versions.born >= CG_SN_UNKNOWN) {
        set_age(op->chunk);
    }
    op->stage = CG_OP_APPLYING;
    op->stepped = stepped;
    struct cg_ops *ops = op->store->ops;
    cg_reactor_defer_last(op->store->reactor, &ops->apply_work);
    cg_list_push_back(&ops->to_apply, &op->stalled);
}

void cg_apply_pump(struct cg_chunk *chunk) {
    struct cg_list again;
    cg_list_init(&again);
    cg_list_splice_back(&again, &chunk->waiting_home);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&again)) != NULL) {
        apply_next(CG_CONTAINER_OF(node, struct cg_op, stalled));
    }
}

void cg_apply_work(struct cg_deferred *deferred) {
    struct cg_store *store = CG_CONTAINER_OF(deferred, struct cg_ops, apply_work)->store;
    struct cg_list *node;
    while ((node = cg_list_pop_front(&store->ops->to_apply)) != NULL) {
        apply_next(CG_CONTAINER_OF(node, struct cg_op, stalled));
    }
}
