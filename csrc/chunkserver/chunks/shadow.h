// SPDX-License-Identifier: BSD-3-Clause
//
// Shadow files let sequential overwrites bypass the log (decision 67). A shadow has the layout of a
// chunk file and takes the payloads of one chunk at their final offsets. Once applied, its blocks
// are part of the backlog. If they cover most of the chunk, the two files are swapped. Otherwise a
// checkpoint writes them back like any other part of the backlog.
//
// 1. A shadow is written only under a name that is durable and that no earlier record refers to.
// 2. A swap requires that each payload in the shadow is the current content of its blocks. All
//    payloads are then in the chunk file, where readers look if a shadow is missing. The chunk has
//    no other backlog, so the new file has every entry so far, and its slots say so.
// 3. The old chunk file is reused only when the swap is durable.
// 4. A shadow that is not swapped stays until a checkpoint contains all of its entries.
//
// One reactor thread, except where noted.
#ifndef CG_CHUNKSERVER_CHUNKS_SHADOW_H
#define CG_CHUNKSERVER_CHUNKS_SHADOW_H

#include "chunkserver/chunks/chunk.h"

enum cg_shadow_state {
    CG_SHADOW_NEW, // its file is being created
    CG_SHADOW_FREE,
    CG_SHADOW_USED,
    CG_SHADOW_SWAPPING,
    CG_SHADOW_OBSOLETE, // deleted when it has no users
};

struct cg_shadow {
    struct cg_list node;
    uint32_t number;
    enum cg_shadow_state state;
    bool exclusive; // the file is known not to be a chunk's file as well
    int handle;     // O_DIRECT; negative: not open
    uint32_t users; // reads and writes in flight

    // The replica whose entries refer to it, and the last of them.
    uint64_t group, member, last_index;
    bool due; // the running checkpoint may contain some of them

    struct cg_chunk *chunk;           // NULL: detached, it takes no more payloads
    uint8_t taken[CG_BLOCKMAP_BYTES]; // blocks that have a payload; each gets only one
    uint32_t written;                 // blocks, including those in flight
    uint32_t applied;                 // blocks
    uint64_t attached_ns, active_ns;
};

// The location of a bypassed payload: a shadow's number (0: the chunk file) and a byte offset.
static inline uint64_t cg_location(uint32_t shadow, uint64_t offset) {
    return (uint64_t)shadow << 32 | offset;
}

static inline uint32_t cg_location_shadow(uint64_t location) {
    return (uint32_t)(location >> 32);
}

static inline uint32_t cg_location_offset(uint64_t location) {
    return (uint32_t)location;
}

_Static_assert(CG_CHUNK_DATA_OFFSET + (CG_REGIONS_MAX + 2ULL) * CG_CHUNK_SIZE_MAX <= UINT32_MAX,
               "every offset in a chunk file fits into a location");

// ---- shadow_pool.c

// Finds the shadows of the previous process. They are read and deleted, but never written: after
// an interrupted swap, one may be a second name of a chunk file. Returns 0 or -errno.
int cg_shadows_open(struct cg_store *store);
// At startup: the log has an entry with its payload at `location`.
void cg_shadows_restore(struct cg_copyset *copyset, uint64_t index, uint64_t location);
void cg_shadows_destroy(struct cg_store *store);

// Once a second: gives space back that is idle or needed elsewhere.
void cg_shadows_tick(struct cg_store *store);
// A checkpoint with the captured state of the first `copysets` copysets is durable.
void cg_shadows_saved(struct cg_store *store, uint32_t copysets);

// NULL if there is none.
struct cg_shadow *cg_shadow_find(const struct cg_store *store, uint32_t number);
// Any thread.
void cg_shadow_path(uint32_t number, char out[CG_CHUNK_PATH_MAX]);

struct cg_shadow_stats {
    uint64_t bytes;         // disk space of all shadows
    uint64_t swaps;         // since the start
    uint64_t swapped_bytes; // payloads that these swaps put in place
};

struct cg_shadow_stats cg_shadow_stats(const struct cg_store *store);

// ---- shadow.c

// The shadow for the payload of entry `index`, which overwrites these blocks in region 0. NULL: it
// must be logged. The caller counts its write in `users`.
struct cg_shadow *cg_shadow_for_write(struct cg_chunk *chunk, uint64_t index, uint32_t first,
                                      uint32_t count);
// Adds the payload at `location` to the backlog, as the present version of `count` cells. Returns
// false if it must be written to the chunk file instead.
bool cg_shadow_apply(struct cg_chunk *chunk, uint32_t cell, uint32_t count, uint64_t location);
// Whether a checkpoint should wait for a swap before it saves the chunk. If so, store->shadow_work
// runs when the wait is over.
bool cg_shadow_delays_flush(struct cg_chunk *chunk, bool hurried);

// ---- shadow_swap.c

// Changes with each swap of this chunk, and of some others. If it changes during a read, the file
// may have been reused. Any thread.
uint32_t cg_shadow_swap_count(const struct cg_store *store, uint64_t chunk_id);

#endif
