// SPDX-License-Identifier: BSD-3-Clause
//
// Taking a volume over: the metadata server raises its epoch, and the engine fences the previous
// writer.
//
// An exclusive opening does it at once (open.c), one with CG_OPEN_ON_WRITE with its first change
// (first_write.c). See docs/internals/decisions/0022-first-write.md.
#ifndef CG_VOLUME_TAKEOVER_H
#define CG_VOLUME_TAKEOVER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "volume/loop/volume.h"

// Begins; `ended` comes once, later. Driver.
void vol_takeover_begin(struct vol_takeover *takeover);

// Ends it with `ended`. The second form writes the error text first.
void vol_takeover_finish(struct vol_takeover *takeover, int result);
void vol_takeover_fail(struct vol_takeover *takeover, int result, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

// For vol_engine.fence after a reply with `must_probe`: the probe has passed. Raises the epoch.
void vol_takeover_probed(struct vol_takeover *takeover);

// vol_takeover.position for the volume's first write (first_write.c).
uint64_t vol_takeover_position(struct cg_volume *volume);

bool vol_takeover_active(const struct vol_takeover *takeover);

// Ends it without `ended`. The epoch may have been raised. Harmless if it is not under way. Driver.
void vol_takeover_cancel(struct vol_takeover *takeover);

// Writes why the metadata server did not do what `call` asked; returns the errno. `result` and
// `call` as in cg_mds_call.done.
int vol_mds_failure(const struct cg_volume *volume, const struct cg_mds_call *call, int result,
                    char *error, size_t error_size);

#endif
