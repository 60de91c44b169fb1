// SPDX-License-Identifier: BSD-3-Clause
//
// Only the exclusive writer may remember holes, so any other handle asks the MDS for each read of
// one. When many reads would ask at once, one page of the segment map answers for them all.
#ifndef CG_VOLUME_CHUNKS_HOLES_H
#define CG_VOLUME_CHUNKS_HOLES_H

#include "volume/chunks/map/map.h"

// Call it before the MDS is asked for a transfer's segment. True: the transfer waits for a page
// instead, or has an error. It is then advanced, and finds a hole or has to ask after all.
bool vol_holes_wait(struct vol_transfer *transfer);

// Advances the waiting transfers without an answer.
void vol_holes_wake(struct cg_volume *volume);

// No transfer may wait. Cancels the call. The caller frees map.holes later.
void vol_holes_stop(struct cg_volume *volume);

#endif
