// SPDX-License-Identifier: BSD-3-Clause
//
// What the copysets' logs of a disk share: the log on disk (wal/wal.h), the memory for entries that
// slow peers may ask for again, reading entries back, and the end when the disk fails. One reactor
// thread.
#ifndef CG_CHUNKSERVER_LOG_LOG_SET_H
#define CG_CHUNKSERVER_LOG_LOG_SET_H

#include <stddef.h>
#include <stdint.h>

#include "base/buffer.h"
#include "base/reactor.h"
#include "chunkserver/log/entry.h"
#include "chunkserver/wal/wal.h"
#include "raft/raft.h"

struct cg_log_set;

struct cg_log_set_options {
    struct cg_reactor *reactor;
    struct cg_buffer_pool *pool; // for entries that are read back

    // Sends a message to another member (message->to) of `group`; an APPEND has message->count
    // entries, of which the callee takes references. Best effort: what is lost is repeated. Must
    // not call back into a log. NULL: there are no others.
    void (*send)(void *context, uint64_t group, const struct cg_raft_message *message,
                 struct cg_log_entry *const *entries);
    void *send_context;

    // The log on disk failed with `error` (negative errno): called once, before anything that was
    // under way fails. Not if cg_log_set_failed was told from outside. May be NULL.
    void (*failed)(void *context, int error);
    void *failed_context;

    // The clock of leases and timeouts, nanoseconds; NULL: CLOCK_BOOTTIME.
    uint64_t (*now)(void *context);
    void *now_context;

    uint64_t cache_bytes;  // that durable entries pin in memory; 0: 32 MiB
    uint32_t bypass_bytes; // payloads of this length may bypass the log (bypass.h); 0: 64 KiB

    // Of every group; 0: the default.
    uint64_t election_timeout_ns;   // 450 ms; drawn from [this, twice this)
    uint64_t heartbeat_interval_ns; // 100 ms
    uint64_t quiesce_after_ns;      // 2 s
    uint32_t clock_drift_ppm;       // 1000
};

// Returns 0, -EINVAL or -ENOMEM.
int cg_log_set_create(const struct cg_log_set_options *options, struct cg_log_set **out);
// All its logs are destroyed.
void cg_log_set_destroy(struct cg_log_set *set);

// The log on disk, before the first cg_copyset_log_start: cg_wal_open reports its records to
// cg_copyset_log_restore, and gives it afterwards.
void cg_log_set_attach(struct cg_log_set *set, struct cg_wal *wal);

// Retires every log of the disk: they fall silent for good; what is proposed fails with -EIO.
void cg_log_set_failed(struct cg_log_set *set, int error);

// The log of a group; NULL if there is none.
struct cg_copyset_log *cg_log_set_find(const struct cg_log_set *set, uint64_t group);

// Whether a stopped log has finished with its user's chunk files. That needs no free space.
bool cg_log_set_may_abandon(struct cg_copyset_log *log);
// Takes over such a log, in place of cg_copyset_log_destroy. Its user is not called any more.
void cg_log_set_abandon(struct cg_copyset_log *log);
// Frees the abandoned logs whose records are written. True if none of `group` is left; 0 stands for
// any group. Not for use in a callback of the log on disk.
bool cg_log_set_sweep(struct cg_log_set *set, uint64_t group);

// Evicts durable entries, the oldest first, until `bytes` have returned to options.pool or no entry
// is left that would release any. For cg_buffer_pool_set_reclaim.
void cg_log_set_reclaim(struct cg_log_set *set, size_t bytes);

// As cg_wal_writing_since; records that wait for a payload at home count, too.
uint64_t cg_log_set_writing_since(const struct cg_log_set *set);

// Bytes of payloads that have bypassed the log. Grows only.
uint64_t cg_log_set_bypassed(const struct cg_log_set *set);

struct cg_log_set_stats {
    uint64_t cached_entries; // durable ones in memory
    uint64_t cached_bytes;
    uint64_t fetches;        // batches read back
    uint64_t evictions;      // entries dropped from memory for want of room
    uint64_t bypassed_bytes; // of payloads that went home instead; those found at the start, too
    uint64_t recalled_bytes; // of those, logged after all
};
void cg_log_set_stats(const struct cg_log_set *set, struct cg_log_set_stats *out);

#endif
