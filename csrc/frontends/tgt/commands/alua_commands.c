// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/commands/reservation_commands.h"

static uint32_t be32(const uint8_t *p) {
    return (uint32_t)p[0] << 24 | (uint32_t)p[1] << 16 | (uint32_t)p[2] << 8 | p[3];
}

static struct bs_status report(struct bs_lun *lun, struct scsi_cmd *cmd) {
    struct lun_state *state = lun_state_of(lun);
    bs_lun_read_groups(lun);
    struct alua_own own = lun_state_own(state);
    uint8_t answer[ALUA_REPORT_MAX];
    size_t length;
    struct bs_status status = alua_report(state->now, &own, host_cdb(cmd), answer, &length);
    if (status.status == SAM_GOOD)
        (void)bs_reply(cmd, answer, (uint32_t)length, be32(host_cdb(cmd) + 6));
    return status;
}

// Initiators need an answer, so an unconfirmed state is reported too.
static void report_confirmed(struct bs_command *command, struct bs_status status, bool by_mds) {
    (void)by_mds;
    if (status.status != SAM_TASK_ABORTED)
        status = report(command->lun, command->cmd);
    bs_command_end(command, status);
}

int alua_perform_report(struct bs_lun *lun, struct scsi_cmd *cmd) {
    struct lun_state *state = lun_state_of(lun);
    // A gateway that was just fenced does not know its successor yet. If it reported no active
    // group, Windows would move the volume back.
    bool fenced =
        !state->known && lun_state_role(state) == ALUA_STANDBY && lun_state_may_be_stale(state);
    struct bs_command *command = fenced ? bs_command_begin(lun, cmd) : NULL;
    if (command == NULL)
        return bs_finish(cmd, report(lun, cmd));
    lun_state_confirm(state, command, report_confirmed);
    return BS_PENDING;
}

int alua_perform_set(struct bs_lun *lun, struct scsi_cmd *cmd) {
    struct lun_state *state = lun_state_of(lun);
    bs_lun_read_groups(lun);
    struct alua_own own = lun_state_own(state);
    bool take_over;
    struct bs_status status = alua_parse_set(state->now, &own, host_cdb(cmd), host_out_buffer(cmd),
                                             host_out_length(cmd), &take_over);
    if (status.status != SAM_GOOD || !take_over)
        return bs_finish(cmd, status);
    struct bs_command *command = bs_command_begin(lun, cmd);
    if (command == NULL)
        return BS_FULL;
    lun_state_take_over(state, command);
    return BS_PENDING;
}
