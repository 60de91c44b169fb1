// SPDX-License-Identifier: BSD-3-Clause
//
// Where a request waits for its leader. Only the leader takes requests, once it is ready. While
// there is none, which takes an election at most, and while one hands over, requests wait here, so
// that their clients need not ask around; a new leader goes on with them, a follower redirects
// them.
#include <assert.h>

#include "base/clock.h"
#include "chunkserver/ops/state.h"

enum gate {
    GATE_OPEN,     // this replica leads and is ready
    GATE_HOLD,     // there is no leader that is ready, or it is not known
    GATE_REDIRECT, // another one leads
};

static enum gate gate_of(const struct cg_copyset *copyset) {
    if (copyset->term_led != 0) {
        // It takes nothing new while it hands over, which is a matter of milliseconds; then it
        // knows whom to redirect to.
        return cg_copyset_log_transferring(copyset->log) ? GATE_HOLD : GATE_OPEN;
    }
    uint64_t leader = cg_copyset_leader(copyset);
    return leader == 0 || leader == copyset->member.self ? GATE_HOLD : GATE_REDIRECT;
}

cg_status cg_leader_status(const struct cg_copyset *copyset, cg_status status) {
    // A retired disk repairs nothing any more, but the next leader has the block.
    if (status == CG_STATUS(CRC_FAIL) && copyset->store->disk_error != 0 &&
        cg_copyset_has_others(copyset)) {
        return CG_STATUS(REDIRECTED);
    }
    bool repeats = status == CG_STATUS(DISK_FAIL) &&
                   (cg_copyset_has_others(copyset) || cg_store_suspended(copyset->store));
    return repeats ? CG_STATUS(REDIRECTED) : status;
}

// It has waited long enough, or need not wait.
static void go_on(const struct cg_copyset *copyset, struct cg_wait *wait) {
    if (copyset->store->disk_error != 0) {
        wait->go_on(wait, CG_STATUS(DISK_FAIL));
    } else if (gate_of(copyset) == GATE_OPEN) {
        wait->go_on(wait, CG_STATUS(SUCCESS));
    } else {
        wait->go_on(wait, CG_STATUS(REDIRECTED));
    }
}

// ---- Those who wait, in order of arrival

static struct cg_wait *first(const struct cg_copyset *copyset) {
    return cg_list_empty(&copyset->held)
               ? NULL
               : CG_CONTAINER_OF(copyset->held.next, struct cg_wait, node);
}

static void hold_over(struct cg_timer *timer);

static void arm(struct cg_copyset *copyset) {
    const struct cg_wait *wait = first(copyset);
    copyset->hold_timer.fire = hold_over;
    if (wait == NULL) {
        cg_timer_disarm(&copyset->hold_timer);
    } else if (cg_timer_arm(copyset->store->reactor, &copyset->hold_timer, wait->until_ns) != 0) {
        cg_leader_gate_fail(copyset, CG_STATUS(OVERLOAD)); // out of memory: nothing would end them
    }
}

static void hold_over(struct cg_timer *timer) {
    struct cg_copyset *copyset = CG_CONTAINER_OF(timer, struct cg_copyset, hold_timer);
    uint64_t now = cg_reactor_now(copyset->store->reactor);
    struct cg_wait *wait;
    while ((wait = first(copyset)) != NULL && wait->until_ns <= now) {
        cg_list_remove(&wait->node);
        go_on(copyset, wait);
    }
    arm(copyset);
}

void cg_leader_gate_enter(struct cg_copyset *copyset, struct cg_wait *wait) {
    assert(!cg_list_linked(&wait->node));
    if (copyset->store->disk_error != 0 || gate_of(copyset) != GATE_HOLD) {
        go_on(copyset, wait);
        return;
    }
    wait->until_ns = cg_reactor_now(copyset->store->reactor) + CG_HOLD_NS;
    cg_list_push_back(&copyset->held, &wait->node);
    if (!cg_timer_armed(&copyset->hold_timer)) {
        arm(copyset);
    }
}

void cg_leader_gate_changed(struct cg_copyset *copyset) {
    if (gate_of(copyset) == GATE_HOLD) {
        return;
    }
    // Who enters meanwhile waits for the next occasion.
    struct cg_list waiting;
    cg_list_init(&waiting);
    cg_list_splice_back(&waiting, &copyset->held);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&waiting)) != NULL) {
        go_on(copyset, CG_CONTAINER_OF(node, struct cg_wait, node));
    }
    arm(copyset);
}

void cg_leader_gate_fail(struct cg_copyset *copyset, cg_status status) {
    cg_fair_gate_fail(copyset, status);
    struct cg_list waiting;
    cg_list_init(&waiting);
    cg_list_splice_back(&waiting, &copyset->held);
    cg_timer_disarm(&copyset->hold_timer);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&waiting)) != NULL) {
        struct cg_wait *wait = CG_CONTAINER_OF(node, struct cg_wait, node);
        wait->go_on(wait, status);
    }
}
