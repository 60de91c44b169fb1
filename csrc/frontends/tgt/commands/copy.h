// SPDX-License-Identifier: GPL-2.0-only
//
// EXTENDED COPY (LID1) within a LUN and between the LUNs of one target. See
// docs/internals/decisions/0062-extended-copy.md.
//
//   copy_commands.c  the opcodes, and the copies of a LUN
//   copy_list.c      the parameter list (pure)
//   copy_results.c   status and operating parameters (pure)
//   copy.c           runs one copy
#ifndef CG_FRONTENDS_TGT_COPY_H
#define CG_FRONTENDS_TGT_COPY_H

#include "frontends/tgt/lun/dispatch.h"
#include "frontends/tgt/scsi/copy_list.h"
#include "frontends/tgt/scsi/copy_results.h"

extern const struct bs_extension copy_extension;

// The copies that were sent to one LUN.
struct copy_manager {
    unsigned running;
    struct copy_results results;
};

// Runs the segments of `list`, whose units are struct bs_lun, and ends `command`, perhaps inside
// this call. The list has at least one segment. Returns -ENOMEM if it has done neither, or 0.
int copy_start(struct copy_manager *manager, struct bs_command *command,
               const struct copy_list *list);

// Ends all copies that read or write `lun`, whichever LUN they were sent to.
void copy_stop_using(struct bs_lun *lun);

#endif
