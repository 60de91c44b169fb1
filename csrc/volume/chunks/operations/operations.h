// SPDX-License-Identifier: BSD-3-Clause
// Operations that need several requests, or that decide where a request goes.
//
//   witness.c   confirms that a writer's holes are still holes
//   parents.c   Copygate's clones: data that is only in their parent snapshots
//   clone.c     CurveBS's clones: data that is still in the source volume
//   scan*.c     block status and changes, for many chunks at a time
//   fence.c     sends a new epoch to the chunkservers; tally.c counts their replies
#ifndef CG_VOLUME_CHUNKS_OPERATIONS_OPERATIONS_H
#define CG_VOLUME_CHUNKS_OPERATIONS_OPERATIONS_H

#include "volume/chunks/operations/clone.h"
#include "volume/chunks/operations/parents.h"
#include "volume/chunks/operations/scan.h"
#include "volume/chunks/operations/witness.h"

// vol_engine.fence (fence.c).
void vol_chunks_fence(struct vol_takeover *takeover);

#endif
