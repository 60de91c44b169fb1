// SPDX-License-Identifier: GPL-2.0-only
//
// The task set of a LUN: ordering by task attribute, and task management.
#ifndef CG_FRONTENDS_TGT_TASK_SET_H
#define CG_FRONTENDS_TGT_TASK_SET_H

#include "frontends/tgt/lun/command.h"

// Returns true if `cmd` must wait for other commands. bs_task_set_resume then runs it later.
bool bs_task_defer(struct bs_lun *lun, struct scsi_cmd *cmd);

// `cmd` runs and will complete asynchronously, by bs_task_complete.
void bs_task_started(struct bs_lun *lun, struct scsi_cmd *cmd);

// Sends the response with a SAM status. tgtd may free `cmd` during the call.
void bs_task_complete(struct bs_lun *lun, struct scsi_cmd *cmd, int status);

// Runs the deferred commands that no longer have to wait. Not from a completion.
void bs_task_set_resume(struct bs_lun *lun);

// Aborts the commands of a session that are deferred, or whose data is still arriving. tgtd may
// free the session during the call.
void bs_task_set_abort_unstarted(struct bs_lun *lun, uint64_t nexus_id);

// Aborts the commands that a task management request has marked, and completes the request. Also
// aborts the IO of sessions that have ended.
void bs_task_set_abort_marked(struct bs_lun *lun);

// Whether a command that has begun is to be aborted, or has lost its session.
bool bs_task_is_abandoned(const struct bs_command *command);

// Dispatches a command again that an extension has begun only to make it wait. An internal command
// ends with BUSY instead.
void bs_task_restart(struct bs_command *command);

#endif
