// SPDX-License-Identifier: GPL-2.0-only
//
// LOGICAL UNIT RESET, beyond the commands that tgtd marks (task_set.h). A reset also drops changes
// that have timed out and writes whose data is still arriving. On a standby gateway, its response
// waits until the active gateway has aborted its commands too.
#ifndef CG_FRONTENDS_TGT_RESET_H
#define CG_FRONTENDS_TGT_RESET_H

#include "frontends/tgt/iscsi/flow.h"
#include "frontends/tgt/lun/lun.h"

// tgtd is about to execute `request`, which may be another function or for another LUN.
void bs_reset_expect(struct bs_lun *lun, const struct flow_management *request);

// tgtd has executed it. Must precede bs_task_set_abort_marked.
void bs_reset_unlink(struct bs_lun *lun);

// Completes the resets that the active gateway has carried out, and rejects those that are late.
void bs_reset_advance(struct bs_lun *lun);

// Rejects all waiting resets.
void bs_reset_stop(struct bs_lun *lun);

#endif
