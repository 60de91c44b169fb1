// SPDX-License-Identifier: BSD-3-Clause
//
// Counts the chunkservers' answers for each copyset of a takeover. Pure.
#ifndef CG_VOLUME_CHUNKS_TALLY_H
#define CG_VOLUME_CHUNKS_TALLY_H

#include <stdbool.h>
#include <stdint.h>

#include "volume/mds/mds.h"

struct vol_tally;

// `ranges` are in ascending order, and are copied. NULL: out of memory.
struct vol_tally *vol_tally_create(const struct cg_mds_range *ranges, uint32_t count);
void vol_tally_free(struct vol_tally *tally);

// The copyset is complete when `needed` different servers have answered. Unknown ones are ignored.
void vol_tally_add(struct vol_tally *tally, uint32_t copyset, uint16_t server, uint32_t needed);

bool vol_tally_complete(const struct vol_tally *tally);

// The lowest copyset that is not complete; 0 if all are.
uint32_t vol_tally_first_missing(const struct vol_tally *tally);

#endif
