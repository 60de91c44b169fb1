// SPDX-License-Identifier: BSD-3-Clause
//
// The room's own life, and what it says of itself.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/ops/state.h"

// Operations do not count as stalled while they are retried, so one moment proves nothing.
#define STALL_OVER_NS (2 * CG_NS_PER_S)

static void fail_waiting(struct cg_chunk *chunk, cg_status ops, cg_status reads) {
    cg_ops_fail_waiting(chunk, ops);
    cg_reads_fail(chunk, reads);
}

// Its metadata is there, a range was unlocked, or something was applied.
static void look_at(struct cg_chunk *chunk) {
    const struct cg_store *store = chunk->copyset->store;
    if (chunk->state == CG_CHUNK_BROKEN) {
        fail_waiting(chunk, chunk->load_status, chunk->load_status);
        if (chunk->decided > 0) {
            cg_commit_unloadable(chunk);
        }
    } else if (chunk->state == CG_CHUNK_READY) {
        if (chunk->stalled && cg_ops_stalled(store)) {
            fail_waiting(chunk, cg_stall_status(store), CG_STATUS(OVERLOAD));
        }
        chunk->stalled = false;
        cg_apply_pump(chunk);
        cg_ops_pump(chunk);
        cg_reads_pump(chunk);
    } // else it is being loaded, and comes by here again
}

static void go_on_with_woken(struct cg_deferred *deferred) {
    struct cg_store *store = CG_CONTAINER_OF(deferred, struct cg_store, woken_work);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&store->woken)) != NULL) {
        struct cg_chunk *chunk = CG_CONTAINER_OF(node, struct cg_chunk, woken);
        cg_bypass_pump(chunk);
        look_at(chunk);
        cg_chunk_put(chunk);
    }
}

static int make_zeros(struct cg_ops *ops) {
    ops->zeros = aligned_alloc(CG_BLOCK_SIZE, CG_ZERO_PIECE);
    if (ops->zeros == NULL) {
        return -ENOMEM;
    }
    memset(ops->zeros, 0, CG_ZERO_PIECE);
    for (unsigned i = 0; i < CG_ZERO_PIECES; i++) {
        ops->zero_iov[i] = (struct iovec){ops->zeros, CG_ZERO_PIECE};
    }
    return 0;
}

int cg_ops_create(struct cg_store *store) {
    struct cg_ops *ops = calloc(1, sizeof(*ops));
    store->ops = ops;
    if (ops == NULL) {
        return -ENOMEM;
    }
    ops->store = store;
    cg_fair_gate_init(ops);
    cg_list_init(&ops->free_ops);
    cg_list_init(&ops->free_reads);
    cg_list_init(&ops->stalled);
    cg_list_init(&ops->unloadable);
    cg_list_init(&ops->to_apply);
    cg_list_init(&ops->apply_work.node);
    ops->apply_work.run = cg_apply_work;
    cg_list_init(&ops->unheld);
    cg_list_init(&ops->unheld_work.node);
    ops->unheld_work.run = cg_ops_resume_links;
    ops->stall_timer.fire = cg_stall_timer;
    store->woken_work.run = go_on_with_woken;
    store->blocked_work.run = cg_commit_resume;
    return make_zeros(ops);
}

void cg_ops_stop(struct cg_store *store) {
    cg_timer_disarm(&store->ops->stall_timer);
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        cg_fair_gate_fail(store->copysets[i], CG_STATUS(REDIRECTED));
    }
}

// What waits for space stays in the log.
static void drop_unapplied(struct cg_copyset *copyset) {
    struct cg_list *node;
    while ((node = cg_list_pop_front(&copyset->unapplied)) != NULL) {
        struct cg_op *op = CG_CONTAINER_OF(node, struct cg_op, unapplied);
        cg_list_remove(&op->node);
        op->locked = false;
        cg_op_free(op);
    }
}

void cg_ops_destroy(struct cg_store *store) {
    struct cg_ops *ops = store->ops;
    if (ops == NULL) {
        return;
    }
    cg_reactor_undefer(&ops->apply_work);
    cg_reactor_undefer(&ops->unheld_work);
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        drop_unapplied(store->copysets[i]);
    }
    cg_fair_gate_destroy(ops);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&ops->free_ops)) != NULL) {
        free(CG_CONTAINER_OF(node, struct cg_op, node));
    }
    while ((node = cg_list_pop_front(&ops->free_reads)) != NULL) {
        free(CG_CONTAINER_OF(node, struct cg_read, node));
    }
    cg_reactor_undefer(&store->woken_work);
    cg_reactor_undefer(&store->blocked_work);
    free(ops->zeros);
    free(ops);
    store->ops = NULL;
}

void cg_ops_tick(struct cg_store *store) {
    cg_fair_gate_wake(store->ops);
    if (store->ops->stalled_count > 0 || !cg_list_empty(&store->ops->unloadable)) {
        cg_stall_arm(store);
    } else if (store->ops->stall_told && store->disk_error == 0 &&
               cg_reactor_now(store->reactor) - store->ops->stalled_ns > STALL_OVER_NS) {
        store->ops->stall_told = false;
        cg_log(CG_LOG_INFO, "the logged writes are applied: accepting writes again");
    }
}

// ---- What it says of itself

// Of the operations, those that wait for nothing but the disk, or another one.
static uint32_t moving(const struct cg_ops *ops) {
    return ops->ops_active - ops->ops_parked - ops->stalled_count - ops->ops_decided;
}

bool cg_ops_idle(const struct cg_store *store) {
    return moving(store->ops) == 0 && store->ops->reads_active == 0 && cg_list_empty(&store->woken);
}

bool cg_ops_busy(const struct cg_store *store, uint32_t reads) {
    return moving(store->ops) > 0 || store->ops->reads_active > reads;
}

// A chunk stays in memory from its first entry until a checkpoint has put it into the table.
bool cg_copyset_lacks_chunk(struct cg_copyset *copyset, uint64_t id) {
    return cg_copyset_leads(copyset) && !copyset->paused && copyset->store->disk_error == 0 &&
           cg_copyset_recovered(copyset) && cg_chunk_find(copyset, id) == NULL &&
           cg_chunk_table_find(&copyset->table, id) == NULL;
}

bool cg_ops_stalled(const struct cg_store *store) {
    return store->ops->stalled_count > 0;
}

bool cg_ops_pruning(const struct cg_store *store) {
    return store->ops->pruning_count > 0;
}

bool cg_copyset_stalled(const struct cg_copyset *copyset) {
    return cg_ops_stalled(copyset->store) && !cg_list_empty(&copyset->unapplied) &&
           cg_list_linked(
               &CG_CONTAINER_OF(copyset->unapplied.next, struct cg_op, unapplied)->stalled);
}

bool cg_ops_deleting(const struct cg_chunk *chunk) {
    CG_LIST_FOREACH (node, &chunk->waiting) {
        const struct cg_op *op = CG_CONTAINER_OF(node, struct cg_op, node);
        if (op->stage == CG_OP_DECIDED && op->change.type == CG_ENTRY_DELETE) {
            return true;
        }
    }
    return false;
}

// ---- Another leader

// What waits for its range was let in by a leader that is none any more. What has its range ends
// when it would be logged, or when the log says that it failed.
static void turn_away(const struct cg_copyset *copyset) {
    const struct cg_store *store = copyset->store;
    cg_status status = store->disk_error != 0 ? CG_STATUS(DISK_FAIL) : CG_STATUS(REDIRECTED);
    cg_fair_gate_fail(copyset, status);
    struct cg_chunk *chunk = NULL;
    while ((chunk = cg_chunk_next(copyset, chunk)) != NULL) {
        if (!cg_list_empty(&chunk->waiting)) {
            chunk->refs++;
            cg_ops_fail_waiting(chunk, status);
            cg_chunk_wake(chunk); // committed entries may have waited behind them
            cg_chunk_put(chunk);
        }
    }
}

void cg_ops_leader_changed(struct cg_copyset *copyset) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(copyset->log, &status);
    uint64_t led = status.ready ? status.term : 0;
    uint64_t before = copyset->term_led;
    copyset->term_led = led;
    if (before != 0 && before != led) {
        turn_away(copyset);
    }
    cg_leader_gate_changed(copyset);
}

// ---- The end of what waits

static void fail_chunks(const struct cg_copyset *copyset) {
    struct cg_chunk *chunk = NULL;
    while ((chunk = cg_chunk_next(copyset, chunk)) != NULL) {
        if (!cg_list_empty(&chunk->waiting) || !cg_list_empty(&chunk->waiting_reads)) {
            chunk->refs++;
            fail_waiting(chunk, CG_STATUS(DISK_FAIL), CG_STATUS(DISK_FAIL));
            cg_commit_give_up(chunk);
            cg_chunk_put(chunk);
        }
    }
}

void cg_ops_fail(struct cg_store *store) {
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        fail_chunks(store->copysets[i]);
        cg_leader_gate_fail(store->copysets[i], CG_STATUS(DISK_FAIL));
    }
}

// What waits in `stalled` ends when it is tried again.
void cg_copyset_give_up(struct cg_copyset *copyset) {
    assert(copyset->gone);
    struct cg_chunk *chunk = NULL;
    while ((chunk = cg_chunk_next(copyset, chunk)) != NULL) {
        cg_commit_give_up(chunk);
    }
}
