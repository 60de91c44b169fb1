// SPDX-License-Identifier: BSD-3-Clause
//
// Replaces a store that a lack of space has suspended (store/suspended.c). The process, its
// connections and its admission stay. Until a successor opens, the old store reports a full disk.
#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/state.h"

// Each attempt reads the log, and a successor may be suspended by its first checkpoint.
#define PAUSE_MIN_NS CG_NS_PER_S
#define PAUSE_MAX_NS (8 * CG_NS_PER_S)
#define FORGET_NS    (60 * CG_NS_PER_S)

// Whether nothing refers to the suspended store any more.
static bool is_released(struct cg_chunkserver *server) {
    if (!cg_store_suspended(server->store) || server->stop_stage != STOP_NOT) {
        return false;
    }
    cg_recovery_stop(server->recovery);
    return cg_store_quiesce(server->store) && cg_recovery_idle(server->recovery) &&
           server->service.inflight == 0 && server->host_calls == 0;
}

void cg_reopen_check(struct cg_chunkserver *server) {
    if (!server->reopen.due && is_released(server) &&
        cg_reactor_now(server->reactor) >= server->reopen.next_ns) {
        server->reopen.due = true;
        cg_reactor_stop(server->reactor);
    }
}

static void replace(struct cg_chunkserver *server, struct cg_store *store) {
    struct cg_store *old = server->store;
    server->store = server->service.store = store;
    cg_store_close(old);
    char why[512] = "cannot resume copying replicas";
    int result = cg_recovery_start(server->recovery, store);
    if (result == 0) {
        result = cg_store_begin(store, why, sizeof(why));
    }
    if (result != 0) {
        cg_store_retire(store, -result, why);
    } else if (!cg_store_suspended(store)) {
        cg_share_chunks(server);
        cg_log(CG_LOG_INFO, "the log is replayed: the disk is in service again");
    }
}

static void plan_next(struct cg_chunkserver *server) {
    struct cg_reopen *reopen = &server->reopen;
    uint64_t now = cg_reactor_clock(server->reactor);
    bool recent = reopen->next_ns != 0 && now < reopen->next_ns + FORGET_NS;
    uint64_t pause = recent ? 2 * reopen->pause_ns : PAUSE_MIN_NS;
    reopen->pause_ns = pause < PAUSE_MAX_NS ? pause : PAUSE_MAX_NS;
    reopen->next_ns = now + reopen->pause_ns;
}

void cg_reopen(struct cg_chunkserver *server) {
    struct cg_reopen *reopen = &server->reopen;
    if (is_released(server)) { // a request may have come since the check
        struct cg_store *store;
        if (cg_store_reopen(server->store, &store) == 0) {
            replace(server, store);
        }
        plan_next(server);
    }
    reopen->due = false;
    if (reopen->stop != NULL) {
        cg_begin_stop(reopen->stop);
        reopen->stop = NULL;
    }
}
