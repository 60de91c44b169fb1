// SPDX-License-Identifier: BSD-3-Clause
//
// Loads a volume's whole segment map and the addresses of its copysets in the background, so that
// IO does not need the MDS to find them. See docs/internals/decisions/0089-mds-outages.md.
//
// The map is kept in the compact form of its pages. segment.c expands a segment at its first use,
// and what it has learned since then takes precedence.
#ifndef CG_VOLUME_CHUNKS_PRELOAD_H
#define CG_VOLUME_CHUNKS_PRELOAD_H

#include "volume/chunks/map/map.h"

// Discards what was loaded, and starts again shortly. Does nothing on CurveBS.
void vol_preload_restart(struct cg_volume *volume);

// The first IO has its segment, so loading no longer delays it.
void vol_preload_begin_now(struct cg_volume *volume);

// Call it when the lease or the session may have changed.
void vol_preload_check_session(struct cg_volume *volume);

void vol_preload_stop(struct cg_volume *volume);

// If neither the volume nor a parent has the segment `index`, the index of the next segment that
// may exist. Otherwise, or if that is unknown, `index`. Only the exclusive writer can know it.
uint64_t vol_preload_holes_end(const struct cg_volume *volume, uint64_t index);

// Fills a zeroed `answer` as the MDS would for CG_MDS_SEGMENT: its chunks, if the volume has the
// segment, and its parents. False if the map does not say, or memory is short. In either case the
// caller frees `answer` with cg_mds_call_free.
bool vol_preload_answer(const struct cg_volume *volume, uint64_t index, struct cg_mds_call *answer);

// Whether a page is in order and describes whole segments.
bool vol_page_is_valid(const struct cg_volume *volume, const struct cg_mds_page *page);

// Chunk `i` of a segment in a valid page.
struct cg_mds_chunk vol_listed_chunk(const struct cg_mds_listed *listed, uint32_t i);

#endif
