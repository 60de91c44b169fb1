// SPDX-License-Identifier: GPL-2.0-only
//
// Warns each session once while the LUN's pool is nearly full.
//
// The unit attention ends the session's next WRITE, which initiators retry. tgtd's queue of unit
// attentions is not used: it misses sessions that log in later, and it would also end commands
// that some initiators do not retry, such as a registration or the READ CAPACITY of a login.
#ifndef CG_FRONTENDS_TGT_THRESHOLD_H
#define CG_FRONTENDS_TGT_THRESHOLD_H

#include "frontends/tgt/lun/lun.h"

// Applies the gateway's report (see space_update). Returns false if it is invalid.
bool bs_threshold_update(struct bs_lun *lun, const char *report);

// Whether the session has yet to be warned. If so, the caller must warn it, because it now counts
// as warned. Call it only while lun->space.low is set.
bool bs_threshold_take_warning(struct bs_lun *lun, uint64_t session);

// Frees the list of warned sessions.
void bs_threshold_forget(struct bs_lun *lun);

#endif
