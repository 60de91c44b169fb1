// SPDX-License-Identifier: GPL-2.0-only
//
// Confirms that the copy of the shared state is current before a command is answered from it.
//
// The MDS confirms it by returning the state. If the MDS does not respond, a chunkserver can
// confirm it for the volume's writer: a change completes only after the writer has applied it or
// has been fenced, and a chunkserver rejects the requests of a fenced writer. One round of requests
// serves all commands that arrived before the round began. After a round without any reply, rounds
// continue until one has a reply, and commands are meanwhile refused without waiting.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "base/clock.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/state/state.h"

#define REQUEST_MS   1000U
#define WAIT_NS      (2500 * CG_NS_PER_MS)
#define PAUSE_NS     (50 * CG_NS_PER_MS) // after a failed round
#define PROBE_LENGTH (1U << 20)          // bytes; a partition table is in there

struct waiter {
    struct cg_list node;
    struct bs_command *command;
    uint64_t deadline_ns;
    lun_state_confirmed *done;
};

static void finish(struct waiter *waiter, struct bs_status status, bool by_mds) {
    cg_list_remove(&waiter->node);
    waiter->command->abort = NULL;
    waiter->done(waiter->command, status, by_mds);
}

static void abort_waiter(struct bs_command *command) {
    finish(command->scratch, BS_ABORTED, false);
}

void lun_state_confirm(struct lun_state *state, struct bs_command *command,
                       lun_state_confirmed *done) {
    assert(command->scratch == NULL);
    struct waiter *waiter = calloc(1, sizeof(*waiter));
    if (waiter == NULL) {
        done(command, (struct bs_status){.status = SAM_BUSY}, false);
        return;
    }
    uint64_t since = state->lun->unanswered_ns != 0 ? state->lun->unanswered_ns : cg_now_ns();
    *waiter = (struct waiter){.command = command, .deadline_ns = since + WAIT_NS, .done = done};
    cg_list_init(&waiter->node);
    cg_list_push_back(&state->confirm.next_round, &waiter->node);
    command->scratch = waiter;
    command->abort = abort_waiter;
    lun_state_confirm_advance(state);
}

enum outcome { NO_REPLY, UNCONFIRMED, VOLUME_REPLACED, BY_CHUNKSERVER, BY_MDS };

static void end_round(struct lun_state *state, enum outcome outcome) {
    struct lun_confirmation *confirm = &state->confirm;
    if (outcome != NO_REPLY)
        state->lun->unanswered_ns = 0;
    else if (state->lun->unanswered_ns == 0)
        state->lun->unanswered_ns = confirm->began_ns;
    if ((outcome == BY_CHUNKSERVER || outcome == BY_MDS) && state->known) {
        while (!cg_list_empty(&confirm->this_round))
            finish(CG_CONTAINER_OF(confirm->this_round.next, struct waiter, node), BS_GOOD,
                   outcome == BY_MDS);
    } else if (outcome == NO_REPLY || outcome == UNCONFIRMED) {
        confirm->retry_ns = cg_now_ns() + PAUSE_NS;
    }
    confirm->in_flight = false;
}

// Holes and a clone's inherited data can be reported without a request that carries our epoch.
static bool reports_own_data(const struct cg_io *io) {
    for (uint32_t i = 0; i < io->extent_count; i++) {
        if (io->extents[i].flags == CG_EXTENT_DATA)
            return true;
    }
    return false;
}

static void on_probed(struct cg_io *io) {
    struct lun_state *state = io->user;
    if (io->result == -ETIMEDOUT)
        end_round(state, NO_REPLY);
    else if (io->result == 0 && state->owner && reports_own_data(io))
        end_round(state, BY_CHUNKSERVER);
    else
        end_round(state, UNCONFIRMED);
}

static void probe_chunkserver(struct lun_state *state) {
    struct lun_confirmation *confirm = &state->confirm;
    uint64_t size = state->lun->info.size;
    confirm->probe = (struct cg_io){
        .op = CG_OP_BLOCK_STATUS,
        .length = size < PROBE_LENGTH ? size : PROBE_LENGTH,
        .timeout_ms = REQUEST_MS,
        .extents = confirm->extents,
        .extent_capacity = sizeof(confirm->extents) / sizeof(confirm->extents[0]),
        .done = on_probed,
        .user = state,
    };
    bs_client_kick(state->lun->client);
    cg_submit(state->lun->volume, &confirm->probe);
}

static void on_fetched(struct cg_state_call *call) {
    struct lun_state *state = call->user;
    if (state->stopping || !state->known || call->result == -ESHUTDOWN) {
        end_round(state, VOLUME_REPLACED);
    } else if (call->result == 0) {
        lun_state_receive(state, call);
        end_round(state, BY_MDS);
    } else if (state->owner) {
        probe_chunkserver(state);
    } else {
        end_round(state, call->result == -ETIMEDOUT ? NO_REPLY : UNCONFIRMED);
    }
}

static void refuse_late(struct cg_list *waiters, uint64_t now) {
    CG_LIST_FOREACH_SAFE (node, following, waiters) {
        struct waiter *waiter = CG_CONTAINER_OF(node, struct waiter, node);
        if (waiter->deadline_ns <= now)
            finish(waiter, BS_CHECK(KEY_NOT_READY, ASC_UNAVAILABLE), false);
    }
}

void lun_state_confirm_advance(struct lun_state *state) {
    struct lun_confirmation *confirm = &state->confirm;
    if (cg_list_empty(&confirm->this_round) && cg_list_empty(&confirm->next_round) &&
        state->lun->unanswered_ns == 0)
        return;
    uint64_t now = cg_now_ns();
    refuse_late(&confirm->this_round, now);
    refuse_late(&confirm->next_round, now);
    if (confirm->in_flight || !state->known || state->lun->volume == NULL ||
        now < confirm->retry_ns)
        return;
    cg_list_splice_back(&confirm->this_round, &confirm->next_round);
    confirm->in_flight = true;
    confirm->began_ns = now;
    confirm->fetch = (struct cg_state_call){
        .op = CG_STATE_GET,
        .buffer = confirm->buffer,
        .capacity = CG_STATE_LIMIT,
        .timeout_ms = REQUEST_MS,
        .done = on_fetched,
        .user = state,
    };
    cg_state_submit(state->lun->volume, &confirm->fetch);
    bs_client_kick(state->lun->client);
}
