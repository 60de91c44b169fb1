// SPDX-License-Identifier: GPL-2.0-only
//
// Protects a volume that gets the LUN of another volume while sessions are logged in. Those
// sessions may still take the LUN for the earlier volume. A unit attention would not stop them,
// because hosts repeat the command, and neither would a disconnect. So the LUN does not exist for
// such a session until the session has read its identity (VPD page 80h or 83h).
#ifndef CG_FRONTENDS_TGT_LUN_REUSE_H
#define CG_FRONTENDS_TGT_LUN_REUSE_H

#include "frontends/tgt/lun/lun.h"

// Records that the LUN serves the volume of lun->info. Sets lun->number,
// which outlives the LUN. Returns 0 or -ENOMEM.
int bs_lun_reuse_record(struct bs_lun *lun);

// Returns 0 if the command may run, or else a SAM status with its sense data built.
int bs_lun_reuse_admit(struct bs_lun *lun, struct scsi_cmd *cmd);

#endif
