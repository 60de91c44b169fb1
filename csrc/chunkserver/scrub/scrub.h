// SPDX-License-Identifier: BSD-3-Clause
//
// The scrub: reads all blocks in the background and checks them. One reactor thread.
#ifndef CG_CHUNKSERVER_SCRUB_SCRUB_H
#define CG_CHUNKSERVER_SCRUB_SCRUB_H

#include <stdbool.h>
#include <stdint.h>

#include "chunkserver/copyset/state.h"
#include "chunkserver/scrub/differences.h"

int cg_scrub_create(struct cg_store *store); // 0 or -ENOMEM
// Loads what the last process saved, before the log is replayed: replay forgets what it repairs.
void cg_scrub_load(struct cg_store *store);
void cg_scrub_start(struct cg_store *store);
void cg_scrub_destroy(struct cg_store *store);

// Begins a pass for `request`, or after the one that serves another. Requests are numbered upwards;
// one that is known changes nothing. -ENOTSUP if the scrub is off.
int cg_store_scrub(struct cg_store *store, uint64_t request);

// Reads nothing more; what it knows is saved once the store is idle.
void cg_store_scrub_stop(struct cg_store *store);

// Nothing of it is under way.
bool cg_scrub_idle(const struct cg_store *store);
// A copyset is about to leave: its chunks are not looked at any more. The scrub is idle.
void cg_scrub_forget(struct cg_store *store, const struct cg_copyset *copyset);

struct cg_scrub_stats {
    uint64_t rate;
    bool running;
    uint64_t request;   // that the pass under way serves; 0: it was due
    uint64_t queued;    // a request whose pass comes next
    uint64_t completed; // the newest request whose pass is complete
    uint64_t started_s; // since 1970; 0: never
    uint64_t completed_s;
    uint64_t checked;     // blocks, of the pass under way or the last one
    uint64_t skipped;     // written meanwhile
    uint64_t found;       // bad ones that were not known
    uint32_t omitted;     // chunks that the last complete pass could not check or protect
    uint32_t bad_blocks;  // known now
    bool bad_blocks_more; // than can be listed
    uint32_t differing;   // chunks that are known to differ from another replica
    bool differing_more;  // than can be listed
    uint32_t suspects;    // chunks that may differ
    uint32_t replaced;    // chunks that took the majority's content since the last pass began
    uint32_t uncompared;  // copysets that have not been compared since then
};
void cg_scrub_stats(const struct cg_store *store, struct cg_scrub_stats *out);
// For the host, which reports them and must keep calling cg_differences_tell.
struct cg_differences *cg_scrub_differences(struct cg_store *store);

#endif
