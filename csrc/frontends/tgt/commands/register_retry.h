// SPDX-License-Identifier: GPL-2.0-only
//
// Delays the response to a REGISTER that has failed temporarily. Windows repeats the command
// immediately (scsi/arrival.h), so the response sets the pace.
#ifndef COPYGATE_TGT_REGISTER_RETRY_H
#define COPYGATE_TGT_REGISTER_RETRY_H

#include "frontends/tgt/scsi/arrival.h"
#include "frontends/tgt/state/state.h"

// In place of bs_command_end, for a command without IO that may be a REGISTER.
void register_retry_end(struct lun_state *state, struct bs_command *command,
                        struct bs_status status);

// In place of bs_finish, for a command that is not admitted. Returns as bs_extension.admit.
int register_retry_refuse(struct lun_state *state, struct scsi_cmd *cmd, struct bs_status status);

// Sends the unit attentions that are due. Call it after each lun_state_advance.
void register_retry_advance(struct lun_state *state);

#endif
