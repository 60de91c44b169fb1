// SPDX-License-Identifier: BSD-3-Clause
// Copygate's clones (docs/internals/decisions/0037-clones.md). A block that a clone's chunk lacks
// is read from the nearest parent that has it. Parents are snapshots, so they never change, and a
// clone never makes holes. CurveBS's clones are in clone.c.
//
// - The reply to a read of a clone's chunk reports which blocks the chunk has. The other blocks are
//   read from a parent. If there are several parents, the client first fetches all their block maps
//   of the chunk concurrently, and caches them. It then knows which parent has each block, however
//   many parents there are.
// - The clone's writer also fetches the map of the clone's own chunk, and keeps it up to date. It
//   can then read each block from the right chunk with one request. That request carries the
//   clone's epoch even when it goes to a parent, so a writer that has lost the volume finds out.
// - Once the clone has all its data, its parents are no longer read. They may be deleted when the
//   client has learned this, or when its lease has expired. A reader therefore accepts a parent's
//   data only under its lease. The writer needs no lease, because the parents stay until it has
//   learned that the clone is complete, or has lost the volume.
#ifndef CG_VOLUME_PARENTS_H
#define CG_VOLUME_PARENTS_H

#include "volume/chunks/requests/requests.h"

// Chooses the source of a read, as far as the cached map shows it. Sets *parent to the parent to
// read from, or to NULL for the clone's own chunk. Returns how many leading bytes of the piece have
// that source.
uint32_t vol_parents_split(const struct vol_segment *segment, const struct cg_piece *piece,
                           const struct vol_parent **parent);

// Reads the transfer's next bytes, which the clone lacks, from a parent, or as zeros if no parent
// has them. Returns true if the transfer has advanced, and false if it waits or has failed.
bool vol_parents_pass(struct vol_transfer *transfer, const struct cg_piece *piece,
                      struct vol_segment *segment);

// vol_engine.submit for a VOL_ORIGIN transfer: requests the chunk's block map from the next parent,
// or last from the clone itself.
bool vol_origin_ask(struct vol_transfer *transfer);

#endif
