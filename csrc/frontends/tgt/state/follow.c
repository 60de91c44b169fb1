// SPDX-License-Identifier: GPL-2.0-only
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/state/state.h"

void lun_state_lost(struct lun_state *state) {
    bs_lun_let_go(bs_lun_adopt(state->lun, NULL));
    state->owner = false;
    state->known = false;
    state->published = false;
    state->has_lost = true;
    bs_client_kick(state->lun->client);
}

void lun_state_take(struct lun_state *state, const lun_shared_state *next, uint64_t revision) {
    if (state->known && revision <= state->revision)
        return;
    state->has_learnt |= !state->known;
    // A change from before the end of the RESERVE must not stop the commands that ran since.
    if (state->reserve_ended && next->reservations.reserved_port == state->lun->options.port) {
        static lun_shared_state released;
        lun_shared_copy(&released, next);
        (void)reservation_drop(&released.reservations, NULL);
        next = &released;
    }
    // After an opening anything may have happened: its own sessions are told at their login, and
    // who was there before is told by the difference all the same.
    lun_state_fence(state, next);
    if (lun_state_role(state) == ALUA_STANDBY && !state->starting &&
        strcmp(state->now->active_gateway, next->active_gateway) != 0)
        bs_lun_announce_state(state->lun, BS_NO_NEXUS);
    lun_shared_copy(state->now, next);
    state->revision = revision;
    state->known = true;
    state->lun->served_elsewhere =
        state->lun->options.floating || alua_has_others(next, state->lun->options.gateway);
    // The epoch tells who is behind: a claim by an older owner can arrive after we took over.
    if (state->owner && next->has_active_gateway &&
        strcmp(next->active_gateway, state->lun->options.gateway) != 0 &&
        next->active_epoch > state->lun->info.epoch)
        lun_state_lost(state);
}

static void keep_locally(struct lun_state *state) {
    if (!state->local)
        bs_lun_log(state->lun, false,
                   "the metadata server does not support shared state: reservations are lost when "
                   "this process exits and are not visible to other gateways");
    state->local = true;
    state->known = true;
    state->has_learnt = true;
}

void lun_state_receive(struct lun_state *state, const struct cg_state_call *call) {
    lun_shared_state *next = malloc(sizeof(*next));
    if (next == NULL || !lun_shared_decode(call->buffer, call->buffer_length, next)) {
        bs_lun_log(state->lun, true, "the shared state of revision %llu cannot be read: %s",
                   (unsigned long long)call->revision,
                   next == NULL ? "out of memory" : "unsupported format");
        state->known = false;
        state->follow_after_ns = cg_now_ns() + LUN_STATE_RETRY_NS;
    } else {
        lun_state_take(state, next, call->revision);
    }
    free(next);
}

static void on_followed(struct cg_state_call *call) {
    struct lun_state *state = call->user;
    state->following = false;
    if (state->stopping)
        return;
    switch (call->result) {
    case -ESHUTDOWN: // the volume is being closed; its successor is followed next
        break;
    case 0:
        lun_state_receive(state, call);
        break;
    case -ENOTSUP:
        keep_locally(state);
        break;
    case -ENOENT: // its data is gone; the next opening reports why
    case -ESTALE:
        lun_state_lost(state);
        break;
    default:
        bs_lun_log(state->lun, true, "cannot watch the shared state: %s", strerror(-call->result));
        state->follow_after_ns = cg_now_ns() + LUN_STATE_RETRY_NS;
        break;
    }
}

void lun_state_follow(struct lun_state *state) {
    if (state->following || state->local || state->lun->volume == NULL ||
        cg_now_ns() < state->follow_after_ns || lun_state_draining(state))
        return;
    state->following = true;
    state->follow = (struct cg_state_call){
        .op = CG_STATE_FOLLOW,
        // A standby gateway does no IO, so changes need not wait for it.
        .flags = state->owner || state->lun->options.read_only ? 0 : CG_STATE_NO_WAIT,
        .revision_known = state->known ? state->revision : CG_STATE_UNKNOWN,
        .buffer = state->follow_buffer,
        .capacity = CG_STATE_LIMIT,
        .done = on_followed,
        .user = state,
    };
    cg_state_submit(state->lun->volume, &state->follow);
    bs_client_kick(state->lun->client);
}
