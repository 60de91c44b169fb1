// SPDX-License-Identifier: BSD-3-Clause
//
// What only the files of this folder see.
#ifndef CG_CHUNKSERVER_CHUNKS_STATE_H
#define CG_CHUNKSERVER_CHUNKS_STATE_H

#include <stdatomic.h>

#include "chunkserver/chunks/backlog.h"
#include "chunkserver/chunks/chunk.h"
#include "chunkserver/chunks/read_ahead.h"
#include "chunkserver/chunks/reserve.h"
#include "chunkserver/chunks/shadow.h"
#include "chunkserver/chunks/space.h"

// Of all chunks.
struct cg_backlog {
    struct cg_backlog_stats stats;
    uint64_t from_lsn; // nothing below is added
    uint64_t due_lsn;  // what is below has to go home
    // backlog_use.c
    uint64_t read_before; // stats.read_blocks at the last checkpoint
    uint64_t offered;     // blocks that were written over since the last tick
    bool busy;
    bool no_seeks;  // as the last probe says
    unsigned quick; // probes that may fail until the disk is slow; 0: it is, or untried
    struct cg_wal_gather *probe; // under way, or NULL
    uint64_t probed_ns;          // when the last one began
};

struct cg_repack {
    bool running;
    uint32_t cursor; // in the cache's chunks
    uint64_t tail;   // of the log at the last search
    uint64_t rests_until_ns;
    uint64_t bytes;
};

struct cg_chunk_cache {
    struct cg_chunk *chunks;
    uint32_t used; // of `chunks`, taken at least once
    struct cg_local_slot *slots;
    // Of `chunks`, side by side for who searches; NULL: it is free.
    const struct cg_copyset **owners;
    struct cg_list *bucket;
    uint32_t bucket_count;
    struct cg_list lru; // the one used last in front; some that may not leave are missing
    uint64_t evicted;   // though they were in use
    struct cg_list free;
    struct cg_list dirty;
    uint32_t dirty_count;
    struct cg_list opened;   // chunks with a descriptor, the one used last in front
    uint32_t opened_count;   // descriptors
    uint32_t lingering;      // descriptors that have left `opened`, but that operations still use
    uint64_t direct_bytes;   // on their way past the page cache
    bool refuses_direct;     // the file system takes no O_DIRECT
    struct cg_list admitted; // struct cg_cached_write
    struct cg_deferred admitted_work;
    uint32_t read_pieces; // in flight (file_read.h)
    struct cg_read_ahead ahead;
    struct cg_backlog backlog;
    struct cg_repack repack;
    uint64_t highest; // id that was ever met
    atomic_bool had_snapshots;
};

static inline struct cg_backlog *cg_backlog_of(const struct cg_chunk *chunk) {
    return &chunk->copyset->store->cache->backlog;
}

// The hash bucket of a chunk.
struct cg_list *cg_chunk_bucket(struct cg_store *store, uint64_t group, uint64_t id);
// Gives the chunk's shared slot to `id`, or frees it with 0. The caller ends the change with
// cg_local_slot_end.
void cg_chunk_assign_slot(struct cg_chunk *chunk, uint64_t id);
// As cg_chunk_get, but if the chunk is `*added` to the cache, the caller has to load it.
struct cg_chunk *cg_chunk_acquire(struct cg_copyset *copyset, uint64_t id, bool recovering,
                                  bool *added);

// Writes through the page cache that waited go on.
void cg_cached_writes_admit(struct cg_deferred *deferred);

#define CG_SHADOW_FOLDER "shadows"
#define CG_SWAP_COUNTS   256U

struct cg_shadows {
    struct cg_store *store;
    struct cg_list all;
    uint32_t count;
    uint32_t highest;          // number in the directory or the log
    uint64_t wanted_until_ns;  // free ones are kept ready until then
    struct cg_shadow *working; // being created or deleted by `op`, or NULL
    struct cg_file_op op;
    bool failed;          // `op` is not tried again before the next tick
    bool streaming;       // the last shadow ended in a swap
    struct cg_timer poll; // while any is attached
    _Atomic uint32_t swap_count[CG_SWAP_COUNTS];
    struct cg_shadow_stats stats;
};

static inline uint64_t cg_shadow_length(const struct cg_store *store) {
    return CG_CHUNK_DATA_OFFSET + (uint64_t)store->format.chunk_size;
}

// A shadow with a new number and no file yet, or NULL.
struct cg_shadow *cg_shadow_add(struct cg_shadows *pool);
// A free shadow, now open and used. NULL: none is ready yet.
struct cg_shadow *cg_shadow_take(struct cg_shadows *pool);
void cg_shadow_detach(struct cg_chunk *chunk);
// Starts the next creation or deletion.
void cg_shadows_tend(struct cg_shadows *pool);
// Whether the chunk has neither holes nor block versions.
bool cg_shadow_is_plain(const struct cg_chunk *chunk);
// Whether a shadow could replace the chunk's file. If so, that file is open.
bool cg_shadow_fits(struct cg_chunk *chunk);
// Starts the swap of an attached shadow, which is detached at its end. False: not possible now.
bool cg_shadow_swap(struct cg_shadow *shadow);

struct cg_space {
    struct cg_store *store;
    uint64_t looked_ns;  // when the disk was asked
    uint64_t free_bytes; // as of the last look, less what was allocated since
    uint64_t total_bytes;
    uint64_t free_inodes;   // likewise
    uint64_t total_inodes;  // 0: no limit
    uint64_t claimed_bytes; // new blocks of what was proposed and is not in the chunk files yet
    struct cg_reserve reserve;
    struct cg_file_op op; // makes it grow
    uint64_t target;
    bool growing;
    // These three last until the reserve is whole again.
    bool told;              // in the log
    bool over_quota;        // the disk refuses although it reports free space
    bool copies_overwrites; // an overwrite has found no space
};

#endif
