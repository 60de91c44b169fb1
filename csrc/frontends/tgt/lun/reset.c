// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/reset.h"

#include <stdlib.h>

#include "base/clock.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/lun/pursuit.h"

#define RESET_WAIT_NS (2500 * CG_NS_PER_MS)

struct reset {
    struct cg_list node;
    struct host_reset *held;
    uint64_t number;
    uint64_t deadline_ns;
};

static void reset_hold(struct bs_lun *lun, const struct flow_management *request) {
    struct reset *reset = calloc(1, sizeof(*reset));
    if (reset != NULL) {
        reset->held = host_reset_hold(lun, request->session, request->lun);
    }
    if (reset == NULL || reset->held == NULL) {
        free(reset);
        bs_lun_log(lun, true, "out of memory: a reset does not reach the active gateway");
        return;
    }
    reset->number = ++lun->resets_received;
    reset->deadline_ns = cg_now_ns() + RESET_WAIT_NS;
    cg_list_push_back(&lun->resets, &reset->node);
    bs_client_watch(lun->client);
}

void bs_reset_expect(struct bs_lun *lun, const struct flow_management *request) {
    if (!lun->opened || !request->is_reset ||
        flow_lun_number(request->lun) != host_lun_number(lun)) {
        return;
    }
    if (host_session_created(lun, request->session) == 0) {
        return; // a session of another target
    }
    bs_pursuit_withdraw(lun, false);
    for (uint64_t id = 0; (id = host_next_session(lun, id)) != BS_NO_NEXUS;) {
        flow_abort_writes(id, host_lun_number(lun));
    }
    if (!lun->active && lun->served_elsewhere && !lun->options.read_only) {
        reset_hold(lun, request);
    }
}

void bs_reset_unlink(struct bs_lun *lun) {
    CG_LIST_FOREACH (node, &lun->resets) {
        host_reset_unlink(CG_CONTAINER_OF(node, struct reset, node)->held);
    }
}

static void reset_end(struct reset *reset, bool done) {
    cg_list_remove(&reset->node);
    host_reset_respond(reset->held, done);
    free(reset);
}

void bs_reset_advance(struct bs_lun *lun) {
    CG_LIST_FOREACH_SAFE (node, following, &lun->resets) {
        struct reset *reset = CG_CONTAINER_OF(node, struct reset, node);
        if (reset->number <= lun->resets_shared) {
            reset_end(reset, true);
        } else if (cg_now_ns() >= reset->deadline_ns) {
            bs_lun_log(lun, true, "a reset was rejected: the active gateway did not confirm it");
            reset_end(reset, false);
        }
    }
}

void bs_reset_stop(struct bs_lun *lun) {
    while (!cg_list_empty(&lun->resets)) {
        reset_end(CG_CONTAINER_OF(lun->resets.next, struct reset, node), false);
    }
}
