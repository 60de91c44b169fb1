// SPDX-License-Identifier: GPL-2.0-only
//
// What a LUN shares with the volume's other gateways (LunState), and this gateway's part in it. The
// MDS keeps the state; each gateway has a copy, acts by it alone, and follows it: the MDS tells a
// change to its maker only when every gateway that does IO acts by it.
//
// Each file uses only those above it, and `make lint` checks that they form no cycle.
//
//   machine.c  the states of the LUN (pure)
//   state.c    the copy, and this gateway's port
//   fence.c    what a reservation change or a reset does to sessions and their commands
//   follow.c   receives new states
//   confirm.c  confirms that the copy is current before a command is answered from it
//   change.c   changes, one at a time, by compare-and-set
//   resets.c   passes resets on to the active gateway
//   role.c     runs the state machine: opens the volume, takes it over, retires the LUN
//   presence.c stores which hosts are logged in (presence.h)
//
// The core's callbacks only record what has happened. lun_state_advance acts on it, and must be
// called after each cg_client_progress.
#ifndef COPYGATE_TGT_LUN_STATE_H
#define COPYGATE_TGT_LUN_STATE_H

#include <errno.h>

#include "frontends/tgt/lun/dispatch.h"
#include "frontends/tgt/scsi/alua.h"
#include "frontends/tgt/scsi/reservation.h"
#include "frontends/tgt/state/machine.h"

struct lun_state;

// A change that waits for its turn or for the MDS. It is applied to a copy of the newest state,
// again if somebody else was quicker.
struct lun_state_change {
    struct cg_list node;
    // Changes `next`. Not GOOD: ends the change so. *changed: whether there is something to keep.
    struct bs_status (*apply)(struct lun_state_change *change, lun_shared_state *next,
                              bool *changed);
    // The change is kept, and no IO that it forbids is under way here or elsewhere; or it failed.
    // Frees the change.
    void (*end)(struct lun_state_change *change, struct bs_status status);
    struct lun_state *state;
    struct bs_command *command; // that asked for it, or NULL; its `argument` is the change
    uint64_t epoch;             // not 0: only for the owner with this epoch
    uint32_t timeout_ms;        // without a command; 0: the core's default
    bool forbids_nothing;       // it is enough that it is kept: others may hear of it later
    bool kept;                  // it was, but the volume's writer does not hear of it
    bool aborted;               // its command was; it is not applied again
};

struct lun_confirmation {
    struct cg_list this_round; // the commands that the request in flight confirms the state for
    struct cg_list next_round;
    bool in_flight;
    uint64_t began_ns; // of the last round, monotonic
    uint64_t retry_ns; // not before, after a failure
    struct cg_state_call fetch;
    uint8_t *buffer;
    struct cg_io probe;
    struct cg_extent extents[8];
};

struct lun_state {
    struct bs_lun *lun;
    struct lun_machine machine;

    // The copy. `known`: it was told since the volume was opened; nothing runs before.
    lun_shared_state *now;
    uint64_t revision;
    bool known;
    bool local; // a CurveBS cluster keeps no state: it is this process's alone

    struct cg_state_call follow;
    uint8_t *follow_buffer;
    bool following;
    uint64_t follow_after_ns; // not before, after a failure

    struct lun_confirmation confirm;
    struct cg_list refused_registers; // struct bs_command.node, oldest first (register_retry.h)

    struct lun_state_change reset; // tells the active gateway of resets; at most one at a time
    uint64_t resets_covered;       // lun->resets_received when it was submitted
    bool resetting;

    bool reserve_ended; // this port's RESERVE has ended, and the MDS has yet to store that
    bool draining;      // some command may still be marked as fenced

    struct cg_list changes;          // struct lun_state_change.node
    struct lun_state_change *making; // the one that the MDS has; or that waits for fenced IO
    struct cg_list postponed;        // until this gateway has taken the volume over
    struct cg_list doubts;           // of reservation_commands.c: ended with BUSY, and perhaps made
    unsigned doubt_count;
    struct cg_state_call set;
    uint8_t *set_buffer;
    lun_shared_state *next;
    bool setting;
    bool made; // `making` is kept

    // A volume that is being opened, and why.
    bool opening;
    bool opening_to_write;
    bool opening_if_free;      // the machine learns of it only if it succeeds
    bool opening_unasked;      // the MDS refuses it if another client writes
    bool take_asked;           // a host or an administrator waits for the takeover
    int open_error;            // of the last open, or 0
    unsigned open_failures;    // in a row
    char reason[256];          // why the last open failed
    struct cg_list held;       // struct bs_command.node: wait until the LUN is ready
    struct cg_volume *arrived; // opened; waits until no change is under way
    uint64_t open_after_ns;    // not before, after a failure
    struct cg_list takers;     // struct bs_command.node: SET TARGET PORT GROUPS that wait for it
    uint64_t taker_nexus;      // 0: nobody; is not told of the new state
    bool published;            // the group is in the state, or cannot be
    bool publishing;
    uint64_t publish_after_ns; // not before, after a failure
    bool starting;             // the state was not told since the LUN was made
    bool owner;                // lun->volume was opened for writing, and not fenced
    bool has_lost;             // role.c has not acted on lun_state_lost yet
    bool has_learnt;           // nor on the first state of this volume
    bool stopping;

    // What the gateway was told last.
    unsigned requests; // counts lun_state_request
    unsigned reported_requests;
    enum lun_phase reported_phase;
    char reported_reason[256];
};

// --- state.c
int lun_state_create(struct bs_lun *lun, struct lun_state **out);
void lun_state_free(struct lun_state *state);

static inline enum alua_state lun_state_role(const struct lun_state *state) {
    return lun_machine_role(state->machine);
}

// The target port of this LUN, and its gateway's group.
struct alua_own lun_state_own(const struct lun_state *state);

// The nexus that a command came by; `name` keeps its text. False: it is not known.
bool lun_state_nexus(const struct lun_state *state, const struct scsi_cmd *cmd,
                     char name[RESERVATION_NAME_SIZE], struct reservation_nexus *out);

// --- fence.c
// The state is about to become `next`: queues unit attentions, and stops the commands that are
// aborted or no longer allowed.
void lun_state_fence(struct lun_state *state, const lun_shared_state *next);
// Aborts all IO, and withdraws what has not been sent.
void lun_state_fence_all(struct lun_state *state);
// Whether such a command still has IO in flight. The change is not acknowledged until it has ended.
bool lun_state_draining(struct lun_state *state);

// --- follow.c
void lun_state_follow(struct lun_state *state);
// Acts by a new state from now on.
void lun_state_take(struct lun_state *state, const lun_shared_state *next, uint64_t revision);
// Decodes and takes the state that a call returned. If it is invalid, the state is no longer known.
void lun_state_receive(struct lun_state *state, const struct cg_state_call *call);
// Closes the volume, because another client has taken it over.
void lun_state_lost(struct lun_state *state);

// --- change.c
// `change` is allocated by the caller with malloc; `end` comes exactly once, perhaps inside.
void lun_state_submit(struct lun_state *state, struct lun_state_change *change);
void lun_state_change_advance(struct lun_state *state);
// The takeover that changes were postponed for has succeeded: they are made again; or it has
// failed.
void lun_state_change_resume(struct lun_state *state, bool taken);

// --- confirm.c
// Whether another gateway could have changed the state without this gateway's knowledge.
static inline bool lun_state_may_be_stale(const struct lun_state *state) {
    return !state->local && state->lun->served_elsewhere;
}
// GOOD: the copy has every change that completed before the command arrived. Otherwise the command
// must end with `status`. Without `by_mds`, the MDS is unreachable and the state cannot be changed.
typedef void lun_state_confirmed(struct bs_command *command, struct bs_status status, bool by_mds);
// Calls `done` once, within 2.5 s. Uses command->scratch.
void lun_state_confirm(struct lun_state *state, struct bs_command *command,
                       lun_state_confirmed *done);
void lun_state_confirm_advance(struct lun_state *state);

// --- resets.c
// Passes the resets that this gateway has received on to the active one.
void lun_state_share_resets(struct lun_state *state);

// --- role.c
void lun_state_role_start(struct lun_state *state);
// Opens the volume for writing and becomes active. `command` (may be NULL) is ended with the
// result.
void lun_state_take_over(struct lun_state *state, struct bs_command *command);
void lun_state_request(struct lun_state *state, enum bs_request request);
// Ends the command with BUSY when the LUN stops waiting for its cluster, or at its deadline.
void lun_state_hold(struct lun_state *state, struct bs_command *command);
// Whether the LUN is not ready yet, but only because the cluster has not responded.
static inline bool lun_state_awaits_cluster(const struct lun_state *state) {
    return state->machine.phase == LUN_OPENING ||
           (state->machine.phase == LUN_UNAVAILABLE &&
            (state->open_error == -ETIMEDOUT || state->open_error == 0));
}
void lun_state_advance(struct lun_state *state);
void lun_state_role_stop(struct lun_state *state);

#define LUN_STATE_RETRY_NS (500 * 1000000ULL)

#endif
