// SPDX-License-Identifier: GPL-2.0-only
#ifndef CG_FRONTENDS_TGT_OPENING_H
#define CG_FRONTENDS_TGT_OPENING_H

#include "frontends/tgt/lun/lun.h"

// Opens the LUN's volume. tgtd's one thread waits for it; if initiators use other units meanwhile,
// only for a moment, and then -EINPROGRESS: the opening goes on, and the next attempt to make the
// LUN finds it. Returns 0 or -errno with a sentence in `error`.
int bs_opening_wait(struct bs_lun *lun, struct cg_volume **out, char *error, size_t error_size);

// Lets volumes go that nobody came back for, or (`client` not NULL) all that were opened by it.
void bs_openings_expire(const struct bs_client *client);

#endif
