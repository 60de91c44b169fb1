// SPDX-License-Identifier: GPL-2.0-only
//
// Reservations and port groups as the module meets them (dispatch.h).
#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <sys/param.h>

#include "base/clock.h"
#include "frontends/tgt/commands/register_retry.h"
#include "frontends/tgt/commands/reservation_commands.h"
#include "frontends/tgt/lun/client.h"

#define SETTLE_NS      (5 * CG_NS_PER_S)
#define SETTLE_SOON_NS (300 * CG_NS_PER_MS) // while initiators use other units

static unsigned own_index(void) {
    static unsigned index = BS_EXTENSIONS_MAX;
    for (unsigned i = 0; index == BS_EXTENSIONS_MAX && bs_extensions[i] != NULL; i++) {
        if (bs_extensions[i] == &lun_state_extension)
            index = i;
    }
    return index;
}

struct lun_state *lun_state_of(struct bs_lun *lun) {
    return lun->extension[own_index()];
}

// With wait=yes, tgtadm learns whether the volume can be opened, and the first command finds the
// LUN ready. tgtd's one thread stands still meanwhile, so other LUNs in use shorten the wait.
static void settle(struct lun_state *state) {
    struct cg_client *core = bs_client_core(state->lun->client);
    uint64_t until =
        bs_lun_others_would_wait(state->lun) ? cg_now_ns() + SETTLE_SOON_NS : UINT64_MAX;
    while (state->machine.phase == LUN_OPENING && cg_now_ns() < until) {
        if (cg_client_progress(core) < 0)
            return; // as at every later call, the module logs it
        lun_state_advance(state);
        if (state->lun->volume != NULL)
            until = MIN(until, cg_now_ns() + SETTLE_NS);
        struct pollfd descriptor = {.fd = cg_client_fd(core), .events = POLLIN};
        (void)poll(&descriptor, 1, 10);
    }
}

static void stop(struct bs_lun *lun) {
    struct lun_state *state = lun_state_of(lun);
    lun_state_role_stop(state);
    lun->extension[own_index()] = NULL;
    reservation_forget_doubts(state);
    lun_state_free(state);
}

static int start(struct bs_lun *lun, char *error, size_t error_size) {
    if (!host_knows_initiator_ports()) {
        snprintf(error, error_size, "this tgtd does not report initiator names");
        return -ENOTSUP;
    }
    struct lun_state *state;
    int result = lun_state_create(lun, &state);
    if (result != 0)
        return result;
    lun->extension[own_index()] = state;
    lun_state_role_start(state);
    lun_state_advance(state);
    if (!lun->options.wait)
        return 0;
    settle(state);
    if (state->machine.phase != LUN_UNAVAILABLE)
        return 0;
    result = state->open_error;
    snprintf(error, error_size, "%s", state->reason);
    stop(lun);
    return result;
}

static void request(struct bs_lun *lun, enum bs_request what) {
    lun_state_request(lun_state_of(lun), what);
}

// What is answered before the shared state is known: what finds the unit, and nothing that goes by
// the state.
static bool needs_state(const struct lun_state *state, const uint8_t *cdb) {
    // A gateway that was just fenced still knows the groups, and may be told to take over again.
    bool groups_known = state->local || state->revision != 0;
    switch (cdb[0]) {
    case 0x5e: // PERSISTENT RESERVE IN
    case 0x5f: // PERSISTENT RESERVE OUT
        // Their confirmation waits for the state.
        return lun_state_role(state) != ALUA_STANDBY || !lun_state_may_be_stale(state);
    case 0xa4: // SET TARGET PORT GROUPS
        return !groups_known;
    case 0xa3:
        // Windows waits for the report. A volume that the cluster refuses to open may never have
        // a state, so that LUN reports only its own group, as unavailable.
        return is_report_groups(cdb) && !groups_known &&
               (state->machine.phase != LUN_UNAVAILABLE || lun_state_awaits_cluster(state));
    default:
        return alua_access(ALUA_STANDBY, cdb).status != SAM_GOOD;
    }
}

// How a gateway that cannot reach the cluster refuses a command; 0 if it does not. It refuses data
// and reservation commands only if another gateway can serve them; otherwise initiators should
// wait.
static uint16_t unreachable_code(const struct bs_lun *lun, const uint8_t *cdb) {
    switch (cdb[0]) {
    case 0x00: // TEST UNIT READY
        return ASC_UNAVAILABLE;
    case 0xa4: // SET TARGET PORT GROUPS; Windows retries it after this code and no other
        return ASC_TRANSITION;
    case 0x5e: // PERSISTENT RESERVE IN
    case 0x5f: // PERSISTENT RESERVE OUT
        return bs_lun_has_peer(lun) ? ASC_UNAVAILABLE : 0;
    default:
        return bs_lun_peer_may_help(lun) && alua_access(ALUA_STANDBY, cdb).status != SAM_GOOD
                   ? ASC_UNAVAILABLE
                   : 0;
    }
}

// The only gateway makes IO wait for the cluster, as it does when the volume is open (decision 24).
static bool must_wait(const struct lun_state *state, struct scsi_cmd *cmd,
                      const struct bs_opcode *op) {
    return lun_state_awaits_cluster(state) && state->lun->group_count == 1 &&
           (op->flags & (BS_OP_READS | BS_OP_WRITES | BS_OP_SYNCS)) != 0 &&
           host_internal_task(cmd) == NULL;
}

static int admit(struct bs_lun *lun, struct scsi_cmd *cmd, const struct bs_opcode *op) {
    struct lun_state *state = lun_state_of(lun);
    if (is_register(host_cdb(cmd)))
        lun->register_ns = cg_now_ns();
    uint16_t refusal = lun->out_of_reach ? unreachable_code(lun, host_cdb(cmd)) : 0;
    if (refusal != 0)
        return register_retry_refuse(state, cmd, BS_CHECK(KEY_NOT_READY, refusal));
    if (must_wait(state, cmd, op)) {
        struct bs_command *command = bs_command_begin(lun, cmd);
        if (command == NULL)
            return BS_FULL;
        lun_state_hold(state, command);
        return BS_ANSWERED_LATER;
    }
    struct bs_status status = alua_access(lun_state_role(state), host_cdb(cmd));
    if (status.status != SAM_GOOD && state->machine.phase == LUN_UNAVAILABLE)
        status.code = lun->group_count > 1 ? ASC_UNAVAILABLE : ASC_BECOMING_READY;
    if (status.status == SAM_GOOD && !state->known && needs_state(state, host_cdb(cmd)))
        status = BS_CHECK(KEY_NOT_READY, lun_state_role(state) == ALUA_TRANSITIONING
                                             ? ASC_TRANSITION
                                             : ASC_BECOMING_READY);
    return status.status == SAM_GOOD ? reservation_admit(state, cmd)
                                     : register_retry_refuse(state, cmd, status);
}

static bool failed(struct bs_lun *lun, int error, struct bs_status *status) {
    struct lun_state *state = lun_state_of(lun);
    switch (error) {
    case -ESTALE:
        if (state->owner)
            lun_state_lost(state);
        *status = BS_CHECK(KEY_NOT_READY, ASC_STANDBY);
        return true;
    case -ESHUTDOWN: // the volume was given up or replaced meanwhile
        *status =
            BS_CHECK(KEY_NOT_READY,
                     lun_state_role(state) == ALUA_TRANSITIONING ? ASC_TRANSITION : ASC_STANDBY);
        return true;
    case -EAGAIN: // the state is another one: the initiator's repetition is checked by that
        *status = (struct bs_status){.status = SAM_BUSY};
        return true;
    default:
        return false;
    }
}

static void progress(struct bs_lun *lun) {
    struct lun_state *state = lun_state_of(lun);
    lun_state_advance(state);
    register_retry_advance(state);
}

#define PR_IN(service)                                                                             \
    {.opcode = 0x5e,                                                                               \
     .length = 10,                                                                                 \
     .action = (service),                                                                          \
     .perform = reservation_perform_in,                                                            \
     .usage = {0x1f, 0, 0, 0, 0, 0, 0xff, 0xff, 0x04}}
#define PR_OUT(service)                                                                            \
    {.opcode = 0x5f,                                                                               \
     .length = 10,                                                                                 \
     .action = (service),                                                                          \
     .perform = reservation_perform_out,                                                           \
     .usage = {0x1f, 0xff, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x04}}

static const struct bs_opcode opcodes[] = {
    PR_IN(0),
    PR_IN(1),
    PR_IN(2),
    PR_IN(3),
    PR_OUT(PR_REGISTER),
    PR_OUT(PR_RESERVE),
    PR_OUT(PR_RELEASE),
    PR_OUT(PR_CLEAR),
    PR_OUT(PR_PREEMPT),
    PR_OUT(PR_PREEMPT_AND_ABORT),
    PR_OUT(PR_REGISTER_AND_IGNORE),
    PR_OUT(PR_REGISTER_AND_MOVE),
    {.opcode = 0x16,
     .length = 6,
     .action = BS_NO_ACTION,
     .perform = reservation_perform_reserve,
     .usage = {0x11, 0, 0, 0, 0x04}},
    {.opcode = 0x56,
     .length = 10,
     .action = BS_NO_ACTION,
     .perform = reservation_perform_reserve,
     .usage = {0x13, 0, 0, 0, 0, 0, 0, 0, 0x04}},
    {.opcode = 0x17,
     .length = 6,
     .action = BS_NO_ACTION,
     .perform = reservation_perform_release,
     .usage = {0x11, 0, 0, 0, 0x04}},
    {.opcode = 0x57,
     .length = 10,
     .action = BS_NO_ACTION,
     .perform = reservation_perform_release,
     .usage = {0x13, 0, 0, 0, 0, 0, 0, 0, 0x04}},
    {.opcode = 0xa3,
     .length = 12,
     .action = 0x0a,
     .perform = alua_perform_report,
     .usage = {0xff, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0, 0x04}},
    {.opcode = 0xa4,
     .length = 12,
     .action = 0x0a,
     .perform = alua_perform_set,
     .usage = {0x1f, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0, 0x04}},
};

const struct bs_extension lun_state_extension = {
    .name = "reservations",
    .start = start,
    .stop = stop,
    .request = request,
    .admit = admit,
    .failed = failed,
    .progress = progress,
    .inquiry_tpgs = ALUA_TPGS_BITS,
    .opcodes = opcodes,
    .opcode_count = sizeof(opcodes) / sizeof(opcodes[0]),
};
