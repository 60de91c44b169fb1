// SPDX-License-Identifier: GPL-2.0-only
//
// What a change of reservations, or a reset through another gateway, does to sessions and to the
// commands that were admitted before it.
//
// Each command that the change aborts or forbids is marked at the moment of the change, and its IO
// that has not been sent is withdrawn. The change is acknowledged when no marked command is left.
// Commands that are still allowed do not delay it, however long they wait for a limit.
#include <strings.h>

#include "frontends/tgt/lun/pursuit.h"
#include "frontends/tgt/lun/task_set.h"
#include "frontends/tgt/state/state.h"

static bool is_running_io(const struct bs_command *command) {
    return command->cmd != NULL && bs_command_does_io(command);
}

static void fence_command(struct lun_state *state, struct bs_command *command,
                          struct bs_status status) {
    state->draining = true;
    command->fenced = true;
    bs_command_stop(command, status);
}

static void fence_abort_session(struct lun_state *state, uint64_t nexus_id) {
    bs_task_set_abort_unstarted(state->lun, nexus_id);
    for (unsigned i = 0; i < BS_SLOTS; i++) {
        struct bs_command *command = &state->lun->commands[i];
        if (is_running_io(command) && host_session(command->cmd) == nexus_id)
            fence_command(state, command, BS_ABORTED);
    }
}

// Queues a unit attention for the sessions of an initiator port, or for all if it is NULL.
static void fence_notify(struct lun_state *state, const char *port, uint16_t code, bool abort) {
    // Ending a command can free its session, so each session is looked up from the start.
    for (uint64_t id = 0; (id = host_next_session(state->lun, id)) != BS_NO_NEXUS;) {
        char name[RESERVATION_NAME_SIZE];
        if (port != NULL &&
            (!host_initiator_port(state->lun, id, name) || strcasecmp(name, port) != 0))
            continue;
        host_attention(state->lun, id, code);
        if (abort)
            fence_abort_session(state, id);
    }
}

static void fence_forbidden(struct lun_state *state, const reservation_state *after) {
    for (unsigned i = 0; i < BS_SLOTS; i++) {
        struct bs_command *command = &state->lun->commands[i];
        if (!is_running_io(command) || command->fenced)
            continue;
        char name[RESERVATION_NAME_SIZE];
        struct reservation_nexus nexus;
        bool known = lun_state_nexus(state, command->cmd, name, &nexus);
        if (!reservation_allows(after, known ? &nexus : NULL, command->cdb))
            fence_command(state, command, (struct bs_status){.status = SAM_RESERVATION_CONFLICT});
    }
}

void lun_state_fence(struct lun_state *state, const lun_shared_state *next) {
    static struct reservation_notice notices[RESERVATION_REGISTRATIONS_MAX];
    const reservation_state *before = &state->now->reservations;
    const reservation_state *after = &next->reservations;
    unsigned count = reservation_notices(before, after, notices);
    bool fences = reservation_forbids_more(before, after);
    for (unsigned i = 0; i < count; i++) {
        if (notices[i].target_port != state->lun->options.port)
            continue;
        fence_notify(state, notices[i].initiator_port, notices[i].code, notices[i].abort);
        fences |= notices[i].abort;
    }
    // A gateway of an earlier release drops the count when it changes the state.
    if (state->known && state->owner && next->resets != state->now->resets && next->resets != 0) {
        fence_notify(state, NULL, ASC_RESET_OCCURRED, true);
        host_set_reserver(state->lun, 0); // ends a RESERVE, as a reset through tgtd does
        fences = true;
    }
    fence_forbidden(state, after);
    if (fences) {
        state->draining = true;
        bs_pursuit_withdraw(state->lun, true);
    }
}

void lun_state_fence_all(struct lun_state *state) {
    for (uint64_t id = 0; (id = host_next_session(state->lun, id)) != BS_NO_NEXUS;)
        fence_abort_session(state, id);
    state->draining = true;
    bs_pursuit_withdraw(state->lun, true);
}

bool lun_state_draining(struct lun_state *state) {
    for (unsigned i = 0; state->draining && i < BS_SLOTS; i++) {
        if (state->lun->commands[i].fenced)
            return true;
    }
    state->draining = false;
    return false;
}
