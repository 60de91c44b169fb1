// SPDX-License-Identifier: GPL-2.0-only
#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/state/state.h"

#define RETRY_DOUBLINGS_MAX 3U

static void end_all(struct cg_list *commands, struct bs_status status) {
    struct cg_list *node;
    while ((node = cg_list_pop_front(commands)) != NULL)
        bs_command_end(CG_CONTAINER_OF(node, struct bs_command, node), status);
}

// Passes an event to the machine, and acts on the change.
static void step(struct lun_state *state, enum lun_event event) {
    struct bs_lun *lun = state->lun;
    struct lun_machine before = state->machine;
    struct lun_machine now = state->machine = lun_machine_step(before, event);
    state->take_asked &= now.takeover;
    lun->active = now.phase == LUN_ACTIVE;
    lun->retired = now.phase == LUN_RETIRED;
    lun->only_path =
        lun->options.floating && now.phase != LUN_UNAVAILABLE && now.phase != LUN_RETIRED;
    // The host has only this path. Its next login takes the volume back, and no command that it
    // has sent before may run then.
    if (lun->options.floating && before.phase == LUN_ACTIVE && now.phase == LUN_STANDBY)
        host_close_sessions(lun);
    if (now.takeover || lun_machine_role(now) == lun_machine_role(before))
        return;
    // The session that asked for a takeover has its response. No session has the ID 0.
    bs_lun_announce_state(lun, state->taker_nexus);
    state->taker_nexus = 0;
    if (lun->active)
        bs_lun_log(lun, false, "this gateway, %s, serves the volume now (epoch %llu)",
                   lun->options.gateway, (unsigned long long)lun->info.epoch);
    else if (before.phase == LUN_ACTIVE && now.phase == LUN_STANDBY)
        bs_lun_log(lun, false, "another client has taken the volume over: switching to standby");
    end_all(&state->takers,
            lun->active ? BS_GOOD : BS_CHECK(KEY_HARDWARE_ERROR, ASC_SET_GROUPS_FAILED));
    lun_state_change_resume(state, lun->active);
}

// --- The group in the shared state, and the claim of who opened for writing

static uint64_t claimed_epoch(const struct lun_state *state) {
    return state->owner && !state->local ? state->lun->info.epoch : 0;
}

static void publish(struct lun_state *state);

static struct bs_status apply_publish(struct lun_state_change *change, lun_shared_state *next,
                                      bool *changed) {
    struct lun_state *state = change->state;
    if (change->epoch != claimed_epoch(state))
        return (struct bs_status){.status = SAM_BUSY}; // the volume is another one by now
    struct alua_own own = lun_state_own(state);
    *changed = false;
    int result = state->lun->options.floating ? 0 : alua_publish(next, &own, NULL, changed);
    if (result == -EEXIST)
        bs_lun_log(state->lun, true,
                   "group=%u or port=%u is used by another gateway: give each gateway its own",
                   own.group, own.port);
    else if (result != 0)
        bs_lun_log(state->lun, true, "group=%u already has the maximum number of ports", own.group);
    if (change->epoch == 0 && !(state->local && state->owner))
        return BS_GOOD;
    if (next->has_active_gateway && next->active_epoch == state->lun->info.epoch &&
        strcmp(next->active_gateway, own.gateway) == 0)
        return BS_GOOD;
    next->has_active_gateway = true;
    strcpy(next->active_gateway, own.gateway);
    next->active_epoch = state->lun->info.epoch;
    *changed = true;
    return BS_GOOD;
}

static void end_publish(struct lun_state_change *change, struct bs_status status) {
    struct lun_state *state = change->state;
    uint64_t epoch = change->epoch;
    free(change);
    state->publishing = false;
    if (state->stopping)
        return;
    // The volume may be another one by now, and what was published not what this one needs.
    bool same_volume = epoch == claimed_epoch(state);
    if (status.status == SAM_GOOD && same_volume) {
        state->published = true;
        if (state->owner && !state->opening && state->arrived == NULL)
            step(state, LUN_READY);
    } else if (status.status == SAM_CHECK_CONDITION && state->owner && same_volume) {
        lun_state_lost(state);
    } else if (same_volume) {
        state->publish_after_ns = cg_now_ns() + LUN_STATE_RETRY_NS;
    } else {
        publish(state);
    }
}

static void publish(struct lun_state *state) {
    if (!state->known || state->published || state->publishing ||
        cg_now_ns() < state->publish_after_ns)
        return;
    struct lun_state_change *change = calloc(1, sizeof(*change));
    if (change == NULL)
        return; // the next event tries again
    cg_list_init(&change->node);
    change->apply = apply_publish;
    change->end = end_publish;
    change->epoch = claimed_epoch(state);
    // The epoch fences the one before, wherever it is. A gateway that died is not waited for.
    change->forbids_nothing = true;
    state->publishing = true;
    lun_state_submit(state, change);
}

// --- Opening

static void open_volume(struct lun_state *state, bool if_free);

static void open_failed(struct lun_state *state, int result, const char *error) {
    if (strncmp(state->reason, error, sizeof(state->reason) - 1) != 0)
        bs_lun_log(state->lun, true, "cannot open the volume: %s", error);
    snprintf(state->reason, sizeof(state->reason), "%s", error);
    if (state->opening_if_free) {
        state->lun->only_path &= result != -EBUSY; // another client writes, so retries are in vain
        return;
    }
    if (result == -EBUSY && state->opening_unasked) {
        if (state->take_asked)
            open_volume(state, false);
        else
            step(state, LUN_FENCED);
        return;
    }
    unsigned doublings = MIN(state->open_failures, RETRY_DOUBLINGS_MAX);
    state->open_after_ns = cg_now_ns() + (LUN_STATE_RETRY_NS << doublings);
    state->open_failures++;
    state->open_error = result;
    bs_client_watch(state->lun->client);
    if (result == -ETIMEDOUT) {
        state->taker_nexus = 0;
        end_all(&state->takers, BS_CHECK(KEY_NOT_READY, ASC_TRANSITION)); // initiators retry
    }
    step(state, LUN_OPEN_FAILED);
    if (state->owner) // a standby must not count as the volume's writer
        lun_state_lost(state);
}

static void on_opened(void *user, int result, struct cg_volume *volume, const char *error) {
    struct lun_state *state = user;
    state->opening = false;
    if (result == -ECANCELED)
        return; // whoever cancels it goes on
    if (result == 0)
        result = bs_lun_check_volume(state->lun, volume, &error);
    if (result != 0) {
        open_failed(state, result, error);
        return;
    }
    state->arrived = volume;
    state->open_error = 0;
    state->open_failures = 0;
    state->reason[0] = '\0';
    if (state->opening_if_free)
        step(state, LUN_TAKE);
}

static void open_volume(struct lun_state *state, bool if_free) {
    struct bs_lun *lun = state->lun;
    state->opening_if_free = if_free;
    state->opening_to_write = if_free || state->machine.writer;
    struct cg_volume_options options = bs_lun_volume_options(lun, state->opening_to_write);
    // Without a gateway's process, nobody would activate the LUN later.
    state->opening_unasked = state->machine.writer && !state->take_asked && !lun->options.wait;
    options.flags |= if_free || state->opening_unasked ? CG_OPEN_NO_TAKEOVER : 0;
    int result = cg_volume_open_start(bs_client_core(lun->client), &options, on_opened, state);
    state->opening = result == 0;
    bs_client_kick(lun->client);
    if (result != 0)
        open_failed(state, result, strerror(-result));
}

static void cancel_open(struct lun_state *state) {
    if (state->opening)
        cg_volume_open_cancel(bs_client_core(state->lun->client), state);
    bs_lun_let_go(state->arrived);
    state->arrived = NULL;
}

// The volume that was opened becomes the LUN's. The old one closes by itself; what waits for its
// state ends with -ESHUTDOWN.
static void swap(struct lun_state *state) {
    struct cg_volume *old = bs_lun_adopt(state->lun, state->arrived);
    state->arrived = NULL;
    state->owner = state->opening_to_write;
    state->known = false;
    state->local = false;
    state->published = false;
    state->publish_after_ns = 0;
    state->follow_after_ns = 0;
    bs_lun_let_go(old);
}

// The takeover continues, and the command's nexus is notified like all others.
static void abort_taker(struct bs_command *command) {
    struct lun_state *state = command->argument;
    state->taker_nexus = 0;
    cg_list_remove(&command->node);
    bs_command_end(command, BS_ABORTED);
}

static void begin_takeover(struct lun_state *state) {
    if (state->machine.takeover)
        return;
    step(state, LUN_TAKE);
    if (state->machine.takeover) {
        cancel_open(state);
        open_volume(state, false);
    } else { // read-only or retired
        state->taker_nexus = 0;
        end_all(&state->takers, BS_GOOD);
        lun_state_change_resume(state, !state->lun->retired);
    }
}

void lun_state_take_over(struct lun_state *state, struct bs_command *command) {
    if (command != NULL) {
        command->abort = abort_taker;
        command->argument = state;
        cg_list_push_back(&state->takers, &command->node);
        state->taker_nexus = host_session(command->cmd);
    }
    state->take_asked = true;
    begin_takeover(state);
}

static void abort_held(struct bs_command *command) {
    cg_list_remove(&command->node);
    bs_command_end(command, BS_ABORTED);
}

void lun_state_hold(struct lun_state *state, struct bs_command *command) {
    command->abort = abort_held;
    cg_list_push_back(&state->held, &command->node);
}

void lun_state_request(struct lun_state *state, enum bs_request request) {
    state->requests++;
    if (request == BS_REQUEST_TAKE) {
        lun_state_take_over(state, NULL);
    } else if (request == BS_REQUEST_RETIRE) {
        cancel_open(state);
        step(state, LUN_RETIRE);
        lun_state_fence_all(state);
    } else if (state->machine.phase == LUN_STANDBY && !state->opening && state->arrived == NULL) {
        open_volume(state, true);
    }
    bs_client_kick(state->lun->client);
}

void lun_state_role_start(struct lun_state *state) {
    const struct bs_options *options = &state->lun->options;
    state->starting = true;
    state->machine = lun_machine_start(options->read_only, options->standby);
    state->lun->only_path = options->floating;
}

static void on_first_state(struct lun_state *state) {
    // A gateway that was the active one and comes back, or is the first, needs nobody to tell it
    // so. Later, it must not take the volume back from another client by itself.
    bool mine = !state->now->has_active_gateway ||
                strcmp(state->now->active_gateway, state->lun->options.gateway) == 0;
    // If the epoch is unchanged, the storage has evicted us and there is no successor. Windows
    // activates no path while all are connected. The attempt raises the epoch, so it is made once.
    // Only a volume that was opened after the loss has the current epoch.
    bool reopened = state->lun->volume != NULL && !state->owner;
    bool evicted = reopened && state->now->has_active_gateway && bs_lun_has_peer(state->lun) &&
                   state->now->active_epoch == state->lun->info.epoch;
    // A client that has written since then may be alive. The gateway's process decides that case.
    bool is_last =
        !state->now->has_active_gateway || state->now->active_epoch == state->lun->info.epoch;
    bool takes = mine && (evicted || (state->starting && is_last)) && !state->lun->options.floating;
    state->starting = false;
    if (state->machine.takeover || state->lun->volume == NULL)
        return;
    if (takes && !state->machine.writer && !state->machine.read_only)
        begin_takeover(state);
    else
        step(state, LUN_READY);
}

static void end_late(struct lun_state *state, struct cg_list *commands, struct bs_status status) {
    if (cg_list_empty(commands))
        return;
    uint64_t now = cg_now_ns();
    CG_LIST_FOREACH_SAFE (node, following, commands) {
        struct bs_command *command = CG_CONTAINER_OF(node, struct bs_command, node);
        if (command->deadline_ns > now)
            continue;
        state->taker_nexus = 0;
        cg_list_remove(&command->node);
        bs_command_end(command, status);
    }
}

static void role_advance(struct lun_state *state) {
    if (state->has_learnt) {
        state->has_learnt = false;
        on_first_state(state);
    }
    // A takeover in progress continues: it concerns the next volume.
    if (state->has_lost && !(state->machine.takeover && (state->opening || state->arrived != NULL)))
        step(state, LUN_FENCED);
    state->has_lost = false;
    if (!cg_list_empty(&state->postponed))
        lun_state_take_over(state, NULL);
    if (state->arrived != NULL && !state->setting)
        swap(state);
    if (state->lun->retired) {
        if (state->lun->volume != NULL && !lun_state_draining(state))
            lun_state_lost(state);
    } else if (state->lun->volume == NULL && !state->opening && state->arrived == NULL &&
               cg_now_ns() >= state->open_after_ns) {
        open_volume(state, false);
    }
    end_late(state, &state->takers, BS_CHECK(KEY_NOT_READY, ASC_TRANSITION));
    end_late(state, &state->held, (struct bs_status){.status = SAM_BUSY});
    if (!lun_state_awaits_cluster(state))
        end_all(&state->held, (struct bs_status){.status = SAM_BUSY});
    publish(state);
}

// gateway/iscsi/luns.py reads these lines. A retired LUN is reported when its writes have ended.
static void report(struct lun_state *state) {
    enum lun_phase phase = state->machine.phase;
    const char *reason = phase == LUN_STANDBY || phase == LUN_UNAVAILABLE ? state->reason : "";
    bool is_unreachable = state->lun->out_of_reach || state->lun->is_isolated;
    if (is_unreachable && (phase == LUN_ACTIVE || phase == LUN_STANDBY)) {
        phase = LUN_UNAVAILABLE;
        reason = "the cluster is unreachable";
    }
    if ((phase == state->reported_phase && state->requests == state->reported_requests &&
         strcmp(reason, state->reported_reason) == 0) ||
        (phase == LUN_RETIRED && lun_state_draining(state)))
        return;
    state->reported_phase = phase;
    state->reported_requests = state->requests;
    snprintf(state->reported_reason, sizeof(state->reported_reason), "%s", reason);
    host_log_warning("copygate: LUN %llu is %s after request %u%s%s",
                     (unsigned long long)bs_lun_number(state->lun), lun_phase_name(phase),
                     state->requests, reason[0] != '\0' ? ": " : "", reason);
}

void lun_state_advance(struct lun_state *state) {
    if (state->stopping)
        return;
    role_advance(state);
    lun_state_confirm_advance(state);
    lun_state_share_resets(state);
    lun_state_change_advance(state);
    lun_state_follow(state);
    report(state);
}

void lun_state_role_stop(struct lun_state *state) {
    struct cg_client *core = bs_client_core(state->lun->client);
    state->stopping = true;
    lun_state_change_resume(state, false);
    cancel_open(state);
    bs_lun_let_go(bs_lun_adopt(state->lun, NULL));
    // What belongs to a volume that was let go ends soon.
    while (state->following || state->setting || state->confirm.in_flight ||
           state->lun->pursued_count > 0) {
        int handled = cg_client_progress(core);
        struct pollfd descriptor = {.fd = cg_client_fd(core), .events = POLLIN};
        if (handled <= 0)
            (void)poll(&descriptor, 1, 10);
    }
    struct cg_list *node;
    while ((node = cg_list_pop_front(&state->changes)) != NULL) {
        struct lun_state_change *change = CG_CONTAINER_OF(node, struct lun_state_change, node);
        change->end(change, (struct bs_status){.status = SAM_BUSY});
    }
    if (state->making != NULL)
        state->making->end(state->making, (struct bs_status){.status = SAM_BUSY});
    state->making = NULL;
}
