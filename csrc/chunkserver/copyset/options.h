// SPDX-License-Identifier: BSD-3-Clause
//
// What the owner of a store decides, and what it wants to be told.
#ifndef CG_CHUNKSERVER_COPYSET_OPTIONS_H
#define CG_CHUNKSERVER_COPYSET_OPTIONS_H

#include <stdbool.h>
#include <stdint.h>

#include "base/buffer.h"
#include "chunkserver/log/entry.h"
#include "raft/raft.h"

struct cg_copyset;
struct cg_repair_wait;

// What goes on in copysets, for those who want to know; each may be NULL. Called on the reactor's
// thread.
struct cg_store_events {
    // Who leads, whether it is ready, the term, or the members have changed.
    void (*role_changed)(void *context, struct cg_copyset *copyset);
    // This replica leads, and `member` needs the state copied: cg_copyset_log_snapshot_sent tells
    // the end.
    void (*send_snapshot)(void *context, struct cg_copyset *copyset, uint64_t member);
    // A block, or CG_BAD_SLOT, of a chunk was found bad that was not known to be.
    void (*damaged)(void *context, struct cg_copyset *copyset, uint64_t chunk_id, uint32_t block);
    // Somebody waits for what is bad: `repair->done` is called, perhaps later. NULL: nobody can
    // help.
    void (*repair)(void *context, struct cg_repair_wait *repair);
    // A volume's epoch was raised here.
    void (*epoch_raised)(void *context, struct cg_copyset *copyset, uint64_t file_id);
    void *context;
};

// Whether short overwrites stay in the log until a checkpoint (chunks/backlog.h).
enum cg_backlog_use {
    CG_BACKLOG_AUTO, // where that is quicker
    CG_BACKLOG_NEVER,
    CG_BACKLOG_ALWAYS, // where it is possible
};

struct cg_store_options {
    uint32_t chunk_size;      // of a new folder, bytes; 0: 16 MiB
    uint32_t chunks_max;      // chunks whose metadata is in memory at most; 0: 4096
    uint32_t chunks_kept;     // so many stay there though nobody uses them; 0: 4096, in 90 MiB
    uint32_t descriptors_max; // chunk files open at once; 0: 512
    uint32_t operations_max;  // mutations known at once, those being applied included; 0: 8192
    uint32_t direct_bytes;    // writes of this length go past the page cache, and uncached reads
                              // of 4 times that; 0: 64 KiB
    uint32_t bypass_bytes;    // writes of this length may go past the log; 0: its default
    enum cg_backlog_use backlog;
    uint32_t backlog_blocks; // the longest write that CG_BACKLOG_AUTO leaves in the log; 0: 1
    bool busy_on_flash;      // for simulators: writes are routed so, whatever is measured
    uint64_t reserve_bytes; // new blocks are refused when less is free; chunks/reserve.h holds most
                            // of it
    uint64_t held_back_bytes;   // kept from new blocks besides; may change while the store is open
    uint64_t wal_bytes;         // 0: 1 GiB
    uint64_t wal_segment_bytes; // 0: the log's default
    uint64_t checkpoint_interval_ns; // 0: 30 s
    uint64_t scrub_rate;             // bytes per second that the scrub reads at most; 0: no scrub
    uint64_t scrub_period_s;         // from the begin of one pass to the next; 0: a week
    bool no_fair_admission;          // see ops/fair.h
    // The copysets wait for cg_store_begin: until then the log is read, and nothing is added to it
    // nor said to anybody.
    bool silent;
    const char *share_folder; // where the map for local readers goes (local_map.h); NULL: none
    // The way to the other replicas and the clock, see log/log_set.h. NULL: there are no others;
    // CLOCK_BOOTTIME.
    void (*send)(void *context, uint64_t group, const struct cg_raft_message *message,
                 struct cg_log_entry *const *entries);
    void *send_context;
    uint64_t (*now)(void *context);
    void *now_context;
    // For entries read back from the log on disk, which requests that wait for them must not be
    // able to exhaust; NULL: the pool of the requests.
    struct cg_buffer_pool *log_pool;
    uint64_t log_cache_bytes; // of log entries kept in memory beyond what is under way; 0: 32 MiB
    struct cg_store_events events;
};

#endif
