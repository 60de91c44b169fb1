// SPDX-License-Identifier: GPL-2.0-only
//
// Whether a LUN reaches the cluster, and how initiators learn that it does not.
// See docs/internals/decisions/0048-windows-failover.md.
#ifndef CG_FRONTENDS_TGT_REACH_H
#define CG_FRONTENDS_TGT_REACH_H

#include "frontends/tgt/lun/lun.h"

// Updates lun->out_of_reach, and takes the target offline or online. Call it several times a second
// while commands are running or it returns true.
bool bs_reach_check(struct bs_lun *lun);

// Whether bs_reach_check must be called although no command is running.
bool bs_reach_must_probe(const struct bs_lun *lun);

// The LUN is being closed, and no longer keeps its target offline.
void bs_reach_stop(struct bs_lun *lun);

#endif
