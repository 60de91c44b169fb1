// SPDX-License-Identifier: BSD-3-Clause
//
// Where a leader's mutations wait for fair admission; fair.h has the policy. A waiting mutation has
// no range, chunk or log entry, so it is like one that the network delays: its epoch, its snapshot
// number and its request window are all checked later.
#include <assert.h>

#include "chunkserver/chunks/local_share.h"
#include "chunkserver/ops/state.h"

#define POLL_NS (CG_FAIR_STUCK_NS / 2)

static struct cg_op *op_of(struct cg_fair_ticket *ticket) {
    return CG_CONTAINER_OF(ticket, struct cg_op, ticket);
}

static void go_on(struct cg_fair_ticket *ticket, cg_status status) {
    struct cg_wait *wait = &op_of(ticket)->wait;
    wait->go_on(wait, status);
}

// cg_ops_tick tries again if there is no memory for the timer.
static void arm_timer(struct cg_ops *ops) {
    struct cg_reactor *reactor = ops->store->reactor;
    if (cg_fair_has_waiting(&ops->fair) && !cg_timer_armed(&ops->fair_timer)) {
        (void)cg_timer_arm(reactor, &ops->fair_timer, cg_reactor_now(reactor) + POLL_NS);
    }
}

static void admit_waiting(struct cg_deferred *deferred) {
    struct cg_ops *ops = CG_CONTAINER_OF(deferred, struct cg_ops, fair_work);
    struct cg_store *store = ops->store;
    struct cg_fair_ticket *ticket;
    // After a disk error, cg_ops_fail ends them.
    while (store->disk_error == 0 &&
           (ticket = cg_fair_next(&ops->fair, cg_reactor_now(store->reactor))) != NULL) {
        go_on(ticket, CG_STATUS(SUCCESS));
    }
    arm_timer(ops);
}

void cg_fair_gate_wake(struct cg_ops *ops) {
    if (cg_fair_has_waiting(&ops->fair)) {
        cg_reactor_defer(ops->store->reactor, &ops->fair_work);
    }
}

static void timer_fired(struct cg_timer *timer) {
    cg_fair_gate_wake(CG_CONTAINER_OF(timer, struct cg_ops, fair_timer));
}

void cg_fair_gate_init(struct cg_ops *ops) {
    cg_fair_init(&ops->fair);
    cg_list_init(&ops->fair_work.node);
    ops->fair_work.run = admit_waiting;
    ops->fair_timer.fire = timer_fired;
}

void cg_fair_gate_destroy(struct cg_ops *ops) {
    assert(!cg_fair_has_waiting(&ops->fair));
    cg_timer_disarm(&ops->fair_timer);
    cg_reactor_undefer(&ops->fair_work);
    cg_fair_destroy(&ops->fair);
}

// Whatever changes a volume's data takes part, so that a trim cannot overtake a write. An epoch
// must not wait for the writes that it fences.
static bool takes_part(const struct cg_op *op) {
    const struct cg_mutation *request = &op->request;
    return !op->store->options.no_fair_admission && !op->store->stopped && request->file_id != 0 &&
           request->kind != CG_MUTATE_EPOCH && request->kind != CG_MUTATE_PRUNE;
}

bool cg_fair_gate_enter(struct cg_op *op) {
    assert(op->stage == CG_OP_WAITING && op->chunk == NULL);
    if (!takes_part(op) || op->ticket.volume != NULL) { // it was admitted earlier
        return true;
    }
    struct cg_ops *ops = op->store->ops;
    uint32_t bytes = op->buffer != NULL ? op->request.size : 0;
    bool admitted = cg_fair_enter(&ops->fair, &op->ticket, op->request.file_id, bytes,
                                  cg_reactor_now(op->store->reactor));
    if (op->ticket.busy && op->store->share != NULL) {
        cg_local_share_busy(op->store->share, op->request.file_id, CG_FAIR_BUSY_NS);
    }
    if (!admitted) {
        arm_timer(ops);
    }
    return admitted;
}

// Snapshots are read by backups, which can wait, and by clones, which may be the busy writer.
void cg_fair_gate_read_begin(struct cg_read *read) {
    const struct cg_query *query = &read->query;
    struct cg_store *store = read->store;
    if (!store->options.no_fair_admission && !query->local && query->file_id != 0 &&
        query->snapshot == 0) {
        cg_fair_read_begin(&store->ops->fair, &read->fair, query->file_id, query->size,
                           cg_reactor_now(store->reactor));
    }
}

void cg_fair_gate_leave(struct cg_op *op) {
    if (op->ticket.volume != NULL) {
        cg_fair_leave(&op->store->ops->fair, &op->ticket, cg_reactor_now(op->store->reactor));
        cg_fair_gate_wake(op->store->ops);
    }
}

static bool is_of_copyset(struct cg_fair_ticket *ticket, const void *copyset) {
    return op_of(ticket)->request.copyset == copyset;
}

void cg_fair_gate_fail(const struct cg_copyset *copyset, cg_status status) {
    struct cg_list failed;
    cg_list_init(&failed);
    cg_fair_withdraw(&copyset->store->ops->fair, is_of_copyset, copyset, &failed);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&failed)) != NULL) {
        go_on(CG_CONTAINER_OF(node, struct cg_fair_ticket, node), status);
    }
}

uint64_t cg_ops_delayed(const struct cg_store *store) {
    return store->ops->fair.delayed;
}
