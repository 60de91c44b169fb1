// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/service/epoch_raise.h"

#include <stdlib.h>
#include <string.h>

#include "chunkserver/service/state.h"

#define LOOK_INTERVAL_NS (4 * CG_NS_PER_MS)
#define PROPOSALS_MAX    256U // at once: clients need operations, too

struct epoch_raise {
    struct cg_store *store;
    struct cg_reactor *reactor;
    void (*done)(void *user, cg_status status);
    void *user;
    uint32_t proposals;   // under way
    bool proposing;       // inside propose
    cg_status status;     // of the last one that failed
    uint64_t deadline_ns; // 0 until all are proposed
    struct cg_timer timer;
    uint32_t copyset;  // the next one to propose in, by position,
    uint32_t proposed; // of the epochs: those before this one have been
    uint32_t seen;     // likewise: are everywhere
    uint32_t count;
    struct cg_epoch epochs[];
};

// A replica that is to join and has no state yet knows of no configuration. It is no voter before
// it knows one (raft/membership.c), and gets the epoch with the log; its copying may take hours.
static bool is_joining(struct cg_copyset *copyset) {
    struct cg_copyset_log_status status;
    cg_copyset_log_status(cg_copyset_raft(copyset), &status);
    return status.config.count == 0;
}

bool cg_epoch_any(struct cg_store *store) {
    for (uint32_t i = 0; i < cg_store_copyset_count(store); i++) {
        if (!is_joining(cg_store_copyset_at(store, i))) {
            return true;
        }
    }
    return false;
}

// ---- Looking

// SUCCESS, EPOCH_TOO_OLD, or FAILURE_UNKNOWN while it is not everywhere.
static cg_status look_for(struct cg_store *store, const struct cg_epoch *epoch) {
    cg_status status = CG_STATUS(SUCCESS);
    for (uint32_t i = 0; i < cg_store_copyset_count(store); i++) {
        struct cg_copyset *copyset = cg_store_copyset_at(store, i);
        uint64_t known = cg_copyset_epoch(copyset, epoch->file_id);
        if (known > epoch->epoch) {
            return CG_STATUS(EPOCH_TOO_OLD);
        }
        if (known < epoch->epoch && !is_joining(copyset)) {
            status = CG_STATUS(FAILURE_UNKNOWN);
        }
    }
    return status;
}

// Goes on from the first that was missing: epochs only rise.
static cg_status look(struct epoch_raise *raise) {
    cg_status status = CG_STATUS(SUCCESS);
    while (raise->seen < raise->count) {
        status = look_for(raise->store, &raise->epochs[raise->seen]);
        if (status == CG_STATUS(FAILURE_UNKNOWN)) {
            return status;
        }
        raise->seen++;
    }
    return raise->count == 1 ? status : CG_STATUS(SUCCESS);
}

// Ends it if there is nothing to wait for.
static void answer_if_over(struct epoch_raise *raise) {
    if (raise->proposals > 0) {
        return;
    }
    cg_status status = raise->status;
    uint64_t now = cg_reactor_now(raise->reactor);
    if (status == CG_STATUS(SUCCESS)) {
        status = look(raise);
        if (status == CG_STATUS(FAILURE_UNKNOWN)) {
            cg_store_want_leaders(raise->store);
        }
        if (status == CG_STATUS(FAILURE_UNKNOWN) && now < raise->deadline_ns &&
            cg_timer_arm(raise->reactor, &raise->timer, now + LOOK_INTERVAL_NS) == 0) {
            return;
        }
    }
    raise->done(raise->user, status);
    free(raise);
}

static void look_again(struct cg_timer *timer) {
    answer_if_over(CG_CONTAINER_OF(timer, struct epoch_raise, timer));
}

// ---- Proposing

static void propose(struct epoch_raise *raise);

static void proposal_done(void *user, const struct cg_mutation_result *result) {
    struct epoch_raise *raise = user;
    // Redirected: somebody else leads now, and may raise it.
    if (result->status != CG_STATUS(SUCCESS) && result->status != CG_STATUS(REDIRECTED)) {
        raise->status = result->status;
    }
    raise->proposals--;
    if (!raise->proposing) {
        propose(raise);
        answer_if_over(raise);
    }
}

static void propose_in(struct epoch_raise *raise, struct cg_copyset *copyset,
                       const struct cg_epoch *epoch) {
    if (!cg_copyset_leads(copyset) || cg_copyset_epoch(copyset, epoch->file_id) >= epoch->epoch) {
        return;
    }
    struct cg_mutation mutation = {
        .kind = CG_MUTATE_EPOCH,
        .copyset = copyset,
        .file_id = epoch->file_id,
        .epoch = epoch->epoch,
        .done = proposal_done,
        .user = raise,
    };
    raise->proposals++;
    cg_store_mutate(raise->store, &mutation);
}

// As many as may be under way at once. A copyset that comes meanwhile may be left out: look says
// so.
static void propose(struct epoch_raise *raise) {
    raise->proposing = true;
    while (raise->proposed < raise->count && raise->proposals < PROPOSALS_MAX) {
        if (raise->copyset < cg_store_copyset_count(raise->store)) {
            propose_in(raise, cg_store_copyset_at(raise->store, raise->copyset++),
                       &raise->epochs[raise->proposed]);
        } else {
            raise->copyset = 0;
            raise->proposed++;
        }
    }
    raise->proposing = false;
    if (raise->proposed == raise->count && raise->deadline_ns == 0) {
        raise->deadline_ns = cg_reactor_now(raise->reactor) + CG_EPOCH_WAIT_NS;
    }
}

void cg_epoch_raise_all(struct cg_store *store, struct cg_reactor *reactor,
                        const struct cg_epoch *epochs, uint32_t count,
                        void (*done)(void *user, cg_status status), void *user) {
    struct epoch_raise *raise = calloc(1, sizeof(*raise) + count * sizeof(*epochs));
    if (raise == NULL) {
        done(user, CG_STATUS(OVERLOAD));
        return;
    }
    raise->store = store;
    raise->reactor = reactor;
    raise->done = done;
    raise->user = user;
    raise->status = CG_STATUS(SUCCESS);
    raise->timer.fire = look_again;
    raise->count = count;
    memcpy(raise->epochs, epochs, count * sizeof(*epochs));
    propose(raise);
    answer_if_over(raise);
}
