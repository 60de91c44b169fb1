// SPDX-License-Identifier: GPL-2.0-only
//
// The commands of reservations and port groups: opcodes' `perform` functions (dispatch.h).
#ifndef COPYGATE_TGT_RESERVATION_COMMANDS_H
#define COPYGATE_TGT_RESERVATION_COMMANDS_H

#include "frontends/tgt/lun/dispatch.h"
#include "frontends/tgt/state/state.h"

extern const struct bs_extension lun_state_extension;

struct lun_state *lun_state_of(struct bs_lun *lun);

int reservation_perform_in(struct bs_lun *lun, struct scsi_cmd *cmd);
int reservation_perform_out(struct bs_lun *lun, struct scsi_cmd *cmd);
int reservation_perform_reserve(struct bs_lun *lun, struct scsi_cmd *cmd);
int reservation_perform_release(struct bs_lun *lun, struct scsi_cmd *cmd);
int alua_perform_report(struct bs_lun *lun, struct scsi_cmd *cmd);
int alua_perform_set(struct bs_lun *lun, struct scsi_cmd *cmd);

// Frees what is known of commands that ended with BUSY.
void reservation_forget_doubts(struct lun_state *state);

// May the command run, as far as reservations go? Returns what bs_extension.admit returns.
int reservation_admit(struct lun_state *state, struct scsi_cmd *cmd);

#endif
