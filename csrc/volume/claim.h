// SPDX-License-Identifier: BSD-3-Clause
//
// For front ends whose connections share one handle that is open with CG_OPEN_ON_WRITE. Each
// connection has its own position in the volume's open order, and the position counts only when
// that connection writes. A connection that only reads therefore changes nothing for the others.
// See docs/internals/decisions/0022-first-write.md.
#ifndef CG_VOLUME_CLAIM_H
#define CG_VOLUME_CLAIM_H

#include <stdint.h>

#include "copygate.h"

// Reads the position of a connection that joins the handle now: the highest epoch that it may take
// the volume over from. Position 0 means that the handle's own number decides, as it does for the
// connection that opened the handle. Blocks and fails as cg_volume_reopen does, but does not change
// the open order.
int cg_volume_join(struct cg_volume *volume, uint64_t *position);

// The same without blocking, as cg_volume_reopen_start. `position` must stay valid until `done`.
int cg_volume_join_start(struct cg_volume *volume, uint64_t *position,
                         void (*done)(void *user, int result), void *user);

// Call this before submitting a write, trim or write-zeroes of the connection at `position`. Cheap,
// never blocks. Any thread.
void cg_volume_claim(struct cg_volume *volume, uint64_t position);

// Flag of an empty WRITE_ZEROES: takes the volume over as the handle's first write would, but
// changes no data and ignores IO limits. Does nothing if the handle already writes.
#define CG_IO_TAKE_OVER (1U << 27)

#endif
