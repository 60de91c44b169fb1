// SPDX-License-Identifier: GPL-2.0-only
//
// A standby gateway counts its resets in the shared state, and the active gateway executes them.
#include "frontends/tgt/state/state.h"

static struct bs_status reset_apply(struct lun_state_change *change, lun_shared_state *next,
                                    bool *changed) {
    if (cg_list_empty(&change->state->lun->resets))
        return BS_ABORTED; // all were rejected meanwhile
    next->resets++;
    *changed = true;
    return BS_GOOD;
}

static void reset_end(struct lun_state_change *change, struct bs_status status) {
    struct lun_state *state = change->state;
    state->resetting = false;
    if (status.status == SAM_GOOD)
        state->lun->resets_shared = state->resets_covered;
}

void lun_state_share_resets(struct lun_state *state) {
    if (state->resetting || state->resets_covered == state->lun->resets_received)
        return;
    state->resetting = true;
    state->resets_covered = state->lun->resets_received;
    state->reset = (struct lun_state_change){.apply = reset_apply, .end = reset_end};
    cg_list_init(&state->reset.node);
    lun_state_submit(state, &state->reset);
}
