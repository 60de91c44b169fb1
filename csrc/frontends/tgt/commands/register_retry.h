// SPDX-License-Identifier: GPL-2.0-only
//
// How a LUN that is not ready refuses a REGISTER.
//
// Windows registers a path when it arrives, and does not use the path if that fails. It repeats the
// command without limit after a unit attention, but never after NOT READY. So a REGISTER gets a
// unit attention wherever another command gets NOT READY.
// See docs/internals/decisions/0048-windows-failover.md.
#ifndef COPYGATE_TGT_REGISTER_RETRY_H
#define COPYGATE_TGT_REGISTER_RETRY_H

#include "frontends/tgt/state/state.h"

static inline bool is_register(const uint8_t *cdb) {
    unsigned action = cdb[1] & 0x1f;
    return cdb[0] == 0x5f && (action == PR_REGISTER || action == PR_REGISTER_AND_IGNORE);
}

// In place of bs_command_end, for a command without IO that may be a REGISTER.
void register_retry_end(struct lun_state *state, struct bs_command *command,
                        struct bs_status status);

// In place of bs_finish, for a command that is not admitted. Returns as bs_extension.admit.
int register_retry_refuse(struct lun_state *state, struct scsi_cmd *cmd, struct bs_status status);

// Sends the unit attentions that are due. Call it after each lun_state_advance.
void register_retry_advance(struct lun_state *state);

#endif
