// SPDX-License-Identifier: BSD-3-Clause
//
// The store of one disk, as far as its rooms share it. What only one of them needs stands behind a
// pointer, in that folder's own state.h.
//
// Who is below notes what has happened and posts it; who is above looks. So nobody is called back
// by what he called: see the *_work below, which run at the end of the same turn of the loop.
#ifndef CG_CHUNKSERVER_COPYSET_STATE_H
#define CG_CHUNKSERVER_COPYSET_STATE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/buffer.h"
#include "base/disk.h"
#include "base/disk_fault.h"
#include "base/list.h"
#include "base/reactor.h"
#include "chunkserver/copyset/copyset.h"
#include "chunkserver/copyset/folder.h"
#include "chunkserver/copyset/options.h"
#include "chunkserver/wal/wal.h"

#define CG_COPYSETS_MAX    4096U
#define CG_COPYSET_BUCKETS 1024U

struct cg_store {
    struct cg_reactor *reactor;
    struct cg_disk *disk;
    struct cg_buffer_pool *pool;
    struct cg_wal *wal;
    struct cg_log_set *log_set;
    struct cg_store_options options;
    struct cg_folder_format format;

    struct cg_copyset *copysets[CG_COPYSETS_MAX];
    uint32_t copyset_count;
    struct cg_list copyset_bucket[CG_COPYSET_BUCKETS];
    uint64_t *gone; // groups of removed replicas, of which the log may hold records
    uint32_t gone_count;
    struct cg_list removals;    // store/copyset_remove.c: those in progress
    struct cg_epoch_table told; // by the MDS since the start; a copyset's log may lack them yet
    struct cg_timer tick;
    uint64_t nonsense_told_ns; // in the log: another member's entries
    uint64_t read_until_ns;    // until then clients count as reading: checkpoints yield to them
    uint64_t delivered;        // entries, of all copysets, and what else a checkpoint has to save

    struct cg_chunk_cache *cache;     // chunks/
    struct cg_bad_blocks *bad;        // chunks/bad_blocks.h
    struct cg_local_share *share;     // chunks/local_share.h; NULL: nobody reads locally
    struct cg_space *space;           // chunks/
    struct cg_shadows *shadows;       // chunks/
    struct cg_checkpoint *checkpoint; // checkpoint/
    struct cg_ops *ops;               // ops/
    struct cg_scrub *scrub;           // scrub/
    uint32_t file_ops; // under way, besides those of operations: writebacks, metadata
    bool stopped;      // no further background work begins

    // What was noted, and who looks at it.
    int disk_error; // errno that retired the disk; set at once, so that nothing begins any more
    uint64_t wanted_until_ns;           // see cg_store_want_leaders
    bool quiescing;                     // store/suspended.c
    uint32_t unreadable;                // blocks, see CG_BAD_READS_MAX
    struct cg_deferred fault_work;      // store/: what waits fails
    struct cg_deferred checkpoint_work; // checkpoint/: one begins
    struct cg_deferred shadow_work;     // checkpoint/: a swap or a step of repacking has ended
    struct cg_list woken;               // ops/: chunks that requests wait for, see cg_chunk_wake
    struct cg_deferred woken_work;
    struct cg_list blocked; // ops/: copysets whose log waits until an operation or a chunk is free
    bool delivering;        // to them: what is let go of now is no news
    struct cg_deferred blocked_work;
};

// The disk refused a call with `error` (-errno; `what` says which): what that means. Nobody else
// retires the disk, which this does if it has to be.
enum cg_disk_fault cg_store_fault(struct cg_store *store, enum cg_disk_call call, int64_t error,
                                  const char *what);
// One more block cannot be read that other replicas have.
void cg_store_unreadable(struct cg_store *store);
// Stops the store for `error` (an errno). The disk is retired, unless it only lacks space.
void cg_store_retire(struct cg_store *store, int error, const char *what);
// Whether the store has stopped for lack of space, and waits for cg_store_reopen.
static inline bool cg_store_suspended(const struct cg_store *store) {
    return store->disk_error == ENOSPC;
}

// Something is short that a checkpoint gives back: one begins soon.
void cg_store_want_checkpoint(struct cg_store *store);

// Something was let go of: copysets whose log waits for that may go on.
void cg_store_unblock(struct cg_store *store);

#endif
