// SPDX-License-Identifier: BSD-3-Clause
//
// The last part of a pass: each chunk is compared with its other replicas (decision 114). This
// decides which chunk is next, and records the results. recovery/ does the comparing.
//
// The pass only finds suspects. Each is then compared with regard to its volume's snapshots, which
// the host supplies, and again and again for as long as it differs.
//
// A copyset that cannot be compared now, as while a member is down, does not hold up the pass. It
// stays due, and is tried again.
#ifndef CG_CHUNKSERVER_SCRUB_COMPARISON_H
#define CG_CHUNKSERVER_SCRUB_COMPARISON_H

#include "chunkserver/copyset/state.h"
#include "chunkserver/scrub/differences.h"

struct cg_comparison {
    struct cg_copyset *copyset;
    uint64_t chunk_id;
    bool of_pass;     // otherwise it is in the table of differences
    bool differed;    // when this replica last compared it
    bool tied;        // and without a majority
    uint64_t file_id; // as in the table
    struct cg_snapshot_list snapshots;
};

// Returns 0 and what is to be compared now, or how long to wait. UINT64_MAX: nothing is due.
uint64_t cg_comparison_next(struct cg_store *store, struct cg_comparison *out);

// `found->count` 0: the replicas are equal. `found` NULL: they could not be compared now.
void cg_comparison_done(const struct cg_comparison *comparison, const struct cg_difference *found);

// Another replica has found this chunk different.
void cg_comparison_suspect(struct cg_copyset *copyset, uint64_t chunk_id, uint64_t file_id);

// The chunk has taken the majority's content.
void cg_comparison_replaced(struct cg_copyset *copyset, uint64_t chunk_id);

#endif
