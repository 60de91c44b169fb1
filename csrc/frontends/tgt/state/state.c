// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/state/state.h"

#include <errno.h>
#include <stdlib.h>

int lun_state_create(struct bs_lun *lun, struct lun_state **out) {
    struct lun_state *state = calloc(1, sizeof(*state));
    if (state == NULL)
        return -ENOMEM;
    state->lun = lun;
    cg_list_init(&state->changes);
    cg_list_init(&state->takers);
    cg_list_init(&state->held);
    cg_list_init(&state->refused_registers);
    cg_list_init(&state->doubts);
    cg_list_init(&state->postponed);
    cg_list_init(&state->confirm.this_round);
    cg_list_init(&state->confirm.next_round);
    state->now = calloc(1, sizeof(*state->now));
    state->next = calloc(1, sizeof(*state->next));
    state->follow_buffer = malloc(CG_STATE_LIMIT);
    state->set_buffer = malloc(CG_STATE_LIMIT);
    state->confirm.buffer = malloc(CG_STATE_LIMIT);
    *out = state;
    if (state->now == NULL || state->next == NULL || state->follow_buffer == NULL ||
        state->set_buffer == NULL || state->confirm.buffer == NULL) {
        lun_state_free(state);
        *out = NULL;
        return -ENOMEM;
    }
    return 0;
}

void lun_state_free(struct lun_state *state) {
    free(state->now);
    free(state->next);
    free(state->follow_buffer);
    free(state->set_buffer);
    free(state->confirm.buffer);
    free(state);
}

struct alua_own lun_state_own(const struct lun_state *state) {
    const struct bs_options *options = &state->lun->options;
    enum alua_state role = state->lun->out_of_reach ? ALUA_UNAVAILABLE : lun_state_role(state);
    return (struct alua_own){
        .gateway = options->gateway,
        .group = options->group,
        .port = options->port,
        .state = role,
        .read_only = options->read_only,
        .exported = state->lun->groups,
        .exported_count = state->lun->group_count,
    };
}

bool lun_state_nexus(const struct lun_state *state, const struct scsi_cmd *cmd,
                     char name[RESERVATION_NAME_SIZE], struct reservation_nexus *out) {
    *out = (struct reservation_nexus){name, state->lun->options.port};
    return host_initiator_port(state->lun, host_session(cmd), name);
}
