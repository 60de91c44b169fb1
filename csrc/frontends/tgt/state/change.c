// SPDX-License-Identifier: GPL-2.0-only
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/state/state.h"

static void end(struct lun_state *state, struct bs_status status) {
    struct lun_state_change *change = state->making;
    state->making = NULL;
    state->made = false;
    change->end(change, status);
}

// What the initiator is told of a change that the MDS did not make, or not for sure.
static struct bs_status failure(struct lun_state *state, int result) {
    if (result == -ESTALE || result == -ESHUTDOWN)
        return BS_CHECK(KEY_NOT_READY, ASC_STANDBY);
    bs_lun_log(state->lun, true, "the shared state cannot be changed: %s", strerror(-result));
    return (struct bs_status){.status = SAM_BUSY};
}

static void make(struct lun_state *state);

static void told_newer(struct lun_state *state, const struct cg_state_call *call) {
    if (!lun_shared_decode(state->set_buffer, call->buffer_length, state->next)) {
        end(state, failure(state, -EBADMSG));
        return;
    }
    lun_state_take(state, state->next, call->revision);
    if (state->making == NULL)
        return;
    // What is newer may be that another gateway has the volume.
    if (state->lun->volume == NULL)
        end(state, failure(state, -ESTALE));
    else
        make(state);
}

// The other gateway writes the volume and does not hear of the change. Taking the volume over ends
// that, and then the change is the owner's.
static void postpone(struct lun_state *state) {
    struct lun_state_change *change = state->making;
    state->making = NULL;
    change->kept = true;
    cg_list_push_back(&state->postponed, &change->node);
}

void lun_state_change_resume(struct lun_state *state, bool taken) {
    struct cg_list *node;
    while ((node = cg_list_pop_front(&state->postponed)) != NULL) {
        struct lun_state_change *change = CG_CONTAINER_OF(node, struct lun_state_change, node);
        if (taken)
            cg_list_push_back(&state->changes, &change->node);
        else
            change->end(change, (struct bs_status){.status = SAM_BUSY});
    }
}

static void on_set(struct cg_state_call *call) {
    struct lun_state *state = call->user;
    state->setting = false;
    if (state->stopping) {
        end(state, (struct bs_status){.status = SAM_BUSY});
        return;
    }
    if (call->result == 0) {
        state->made = true;
        lun_state_take(state, state->next, call->revision);
    } else if (call->result == -EAGAIN) {
        told_newer(state, call);
    } else {
        // With a revision it is kept, but somebody may still act by the older state.
        if (call->revision != 0)
            lun_state_take(state, state->next, call->revision);
        if (call->result == -EOWNERDEAD)
            postpone(state);
        else
            end(state, failure(state, call->result));
    }
}

static bool submit_set(struct lun_state *state) {
    size_t length;
    if (!lun_shared_encode(state->next, state->set_buffer, CG_STATE_LIMIT, &length))
        return false;
    const struct lun_state_change *change = state->making;
    state->setting = true;
    state->set = (struct cg_state_call){
        .op = CG_STATE_SET,
        .flags = change->forbids_nothing ? CG_STATE_NO_WAIT : 0,
        .revision_known = state->revision,
        .data = state->set_buffer,
        .length = (uint32_t)length,
        .buffer = state->set_buffer,
        .capacity = CG_STATE_LIMIT,
        .epoch = change->epoch,
        .timeout_ms =
            change->command != NULL ? bs_command_remaining_ms(change->command) : change->timeout_ms,
        .done = on_set,
        .user = state,
    };
    cg_state_submit(state->lun->volume, &state->set);
    bs_client_kick(state->lun->client);
    return true;
}

// Applies the change to the newest state and hands it to the MDS.
static void make(struct lun_state *state) {
    if (state->making->aborted) {
        end(state, BS_ABORTED);
        return;
    }
    bool changed = false;
    lun_shared_copy(state->next, state->now);
    struct bs_status status = state->making->apply(state->making, state->next, &changed);
    if (status.status != SAM_GOOD) {
        end(state, status);
    } else if (!changed || state->local) {
        state->made = true;
        if (changed)
            lun_state_take(state, state->next, state->revision + 1);
    } else if (!submit_set(state)) {
        end(state, failure(state, -EMSGSIZE));
    }
}

static bool too_late(const struct lun_state_change *change) {
    return change->aborted || change->state->machine.phase == LUN_RETIRED ||
           (change->command != NULL && change->command->deadline_ns <= cg_now_ns());
}

// A command keeps its deadline also behind a change that has a later one.
static void end_late(struct cg_list *changes) {
    CG_LIST_FOREACH_SAFE (node, following, changes) {
        struct lun_state_change *change = CG_CONTAINER_OF(node, struct lun_state_change, node);
        if (too_late(change) && (change->command != NULL || change->aborted)) {
            cg_list_remove(&change->node);
            change->end(change, (struct bs_status){.status = SAM_BUSY});
        }
    }
}

// Closing a volume ends its commands, but their writes may still land. The MDS knows whether they
// can, so the change is made again with the next volume.
static void requeue(struct lun_state *state) {
    state->making->kept = true;
    cg_list_push_front(&state->changes, &state->making->node);
    state->making = NULL;
    state->made = false;
}

void lun_state_change_advance(struct lun_state *state) {
    end_late(&state->postponed);
    end_late(&state->changes);
    for (;;) {
        if (state->made && state->lun->volume == NULL && !state->making->forbids_nothing)
            requeue(state);
        if (state->making != NULL) {
            if (!state->made)
                return;
            bool draining = lun_state_draining(state);
            if (draining && !too_late(state->making))
                return;
            end(state, draining ? (struct bs_status){.status = SAM_BUSY} : BS_GOOD);
        }
        if (cg_list_empty(&state->changes))
            return;
        struct lun_state_change *first =
            CG_CONTAINER_OF(state->changes.next, struct lun_state_change, node);
        bool ready = state->known && state->lun->volume != NULL && state->arrived == NULL;
        if (!ready && !too_late(first))
            return;
        cg_list_remove(&first->node);
        state->making = first;
        if (ready)
            make(state);
        else
            end(state, (struct bs_status){.status = SAM_BUSY});
        if (state->setting)
            return;
    }
}

// A change that the MDS may have received continues without its command.
static void abort_command(struct bs_command *command) {
    struct lun_state_change *change = command->argument;
    if (change != change->state->making && !change->kept) {
        cg_list_remove(&change->node);
        change->end(change, BS_ABORTED);
        return;
    }
    change->command = NULL;
    change->aborted = true;
    bs_command_end(command, BS_ABORTED);
}

void lun_state_submit(struct lun_state *state, struct lun_state_change *change) {
    change->state = state;
    if (change->command != NULL)
        change->command->abort = abort_command;
    cg_list_push_back(&state->changes, &change->node);
    if (!state->stopping) {
        lun_state_change_advance(state);
        bs_client_kick(state->lun->client);
    }
}
