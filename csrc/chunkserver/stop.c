// SPDX-License-Identifier: BSD-3-Clause
//
// A clean stop, stage by stage (enum cg_stop_stage).
#include "base/clock.h"
#include "chunkserver/state.h"

#define STOP_POLL_NS  (2 * CG_NS_PER_MS)
#define STOP_LIMIT_NS (20 * CG_NS_PER_S) // then the log keeps what is left
#define HAND_OVER_NS  (500 * CG_NS_PER_MS)

static void stop_step(struct cg_timer *timer) {
    struct cg_chunkserver *server = CG_CONTAINER_OF(timer, struct cg_chunkserver, stop_timer);
    struct cg_store *store = server->store;
    uint64_t now = cg_reactor_now(server->reactor);
    bool late = now > server->stop_deadline_ns;
    if (server->stop_stage == STOP_HAND_OVER &&
        (now > server->hand_over_deadline_ns || !cg_handing_over(server))) {
        server->stop_stage = STOP_DRAIN;
        server->service.stopping = true;
    }
    if (server->stop_stage == STOP_DRAIN &&
        (late || (server->service.inflight == 0 && cg_recovery_idle(server->recovery)))) {
        server->stop_stage = STOP_APPLY;
        cg_store_stop(store);
        if (cg_store_checkpointing(store)) {
            cg_store_checkpoint(store); // it takes its time no longer
        }
    }
    if (server->stop_stage == STOP_APPLY && (late || cg_store_idle(store))) {
        server->stop_stage = STOP_CHECKPOINT;
        cg_store_checkpoint(store);
    }
    if (server->stop_stage == STOP_CHECKPOINT && (late || !cg_store_checkpointing(store))) {
        cg_reactor_stop(server->reactor);
        return;
    }
    cg_timer_arm(server->reactor, &server->stop_timer, now + STOP_POLL_NS);
}

void cg_begin_stop(struct cg_host_call *call) {
    struct cg_chunkserver *server = call->server;
    if (!server->admitted) {
        cg_reactor_stop(server->reactor); // it has said and written nothing
        cg_host_finish(call);
        return;
    }
    if (server->reopen.due) {
        server->reopen.stop = call;
        return;
    }
    cg_store_stop_waiting(server->store);
    cg_store_scrub_stop(server->store);
    cg_recovery_stop(server->recovery);
    cg_hand_over_all(server);
    server->stop_stage = STOP_HAND_OVER;
    server->hand_over_deadline_ns = cg_reactor_now(server->reactor) + HAND_OVER_NS;
    server->stop_deadline_ns = cg_reactor_now(server->reactor) + STOP_LIMIT_NS;
    server->stop_timer.fire = stop_step;
    stop_step(&server->stop_timer);
    cg_host_finish(call);
}

static void stop_waiting(struct cg_host_call *call) {
    cg_store_stop_waiting(call->server->store);
    cg_host_finish(call);
}

void cg_chunkserver_stop_waiting(struct cg_chunkserver *server) {
    cg_host_call(server, stop_waiting, NULL);
}
