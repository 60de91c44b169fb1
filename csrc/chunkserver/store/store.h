// SPDX-License-Identifier: BSD-3-Clause
//
// The store of one disk: copysets, chunks, the log, checkpoints. It knows no wire: the service
// above turns requests into operations (ops/op.h). One reactor thread.
#ifndef CG_CHUNKSERVER_STORE_STORE_H
#define CG_CHUNKSERVER_STORE_STORE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "chunkserver/checkpoint/checkpoint.h"
#include "chunkserver/chunks/backlog.h"
#include "chunkserver/chunks/bad_blocks.h"
#include "chunkserver/chunks/shadow.h"
#include "chunkserver/ops/op.h"
#include "chunkserver/scrub/scrub.h"

// Opens the folder, reads the log, and starts the copysets. Those with a single replica have
// applied the whole log when it returns (unless the disk is too full for that); others apply what
// their leader says is committed. Blocking; drives the reactor, which the calling thread must own
// from now on. `error` gets a sentence.
int cg_store_open(struct cg_disk *disk, struct cg_reactor *reactor, struct cg_buffer_pool *pool,
                  const struct cg_store_options *options, struct cg_store **out, char *error,
                  size_t error_size);

// The copysets of a store that was opened `silent` take part from now on. Blocking, and drives the
// reactor, as cg_store_open. After a failure the store is still to be closed.
int cg_store_begin(struct cg_store *store, char *error, size_t error_size);

// Falls silent: proposals that are under way, and all requests from now on, are redirected; nothing
// more is delivered.
void cg_store_stop(struct cg_store *store);

// Frees everything; nothing may be in flight (cg_store_idle). Writes no checkpoint. Blocking, as
// cg_wal_close.
void cg_store_close(struct cg_store *store);

// Opens the socket for local readers (local_map.h) beside the server at `address`. Returns 0,
// -ENOTSUP if the store has no shared map (share_folder), or another -errno.
int cg_store_share(struct cg_store *store, const char *address);

// No operation, read or checkpoint is under way. An operation that waits for space counts as idle,
// the log keeps it; and so does a checkpoint that waits for it.
bool cg_store_idle(const struct cg_store *store);

const uint8_t *cg_store_uuid(const struct cg_store *store);
uint32_t cg_store_chunk_size(const struct cg_store *store);

// When the disk was given what it has been writing to the log for longest, on the reactor's clock;
// 0: nothing is under way.
uint64_t cg_store_logging_since(const struct cg_store *store);

// 0, or the errno that retired the disk: from then on everything ends with DISK_FAIL.
int cg_store_disk_error(const struct cg_store *store);

// Notes that a request or an epoch waits for a leader. Whoever waits asks again, so the note lasts
// only a moment. Without it, a replica need not outdate a peer that was shut down (decision 116).
void cg_store_want_leaders(struct cg_store *store);
bool cg_store_wants_leaders(const struct cg_store *store);

// ---- Copysets

struct cg_copyset_spec {
    uint32_t pool;
    uint32_t copyset;
    uint64_t self;            // this replica's member id, never used before by another one
    const uint64_t *founders; // all members of a new group, `self` included
    uint32_t founder_count;   // 0: the replica joins a group that is there
};

// Makes the replica durably and starts it. Returns 0 (also if it is there), -EEXIST if it is there
// as another member, -EAGAIN while its predecessor is being removed, -EINVAL, -ENOSPC or the disk's
// error. Blocking.
int cg_store_add_copyset(struct cg_store *store, const struct cg_copyset_spec *spec);
// Takes away a replica that its group has removed, with all its files. It is not found any more at
// once; done(user, status) follows when that is durable, perhaps inside this call: 0 (also if there
// is no such replica), -EEXIST if it is here as another member, -ENOMEM, or the disk's error: then
// it may be back after a restart.
void cg_store_remove_copyset(struct cg_store *store, uint32_t pool, uint32_t copyset, uint64_t self,
                             void (*done)(void *user, int status), void *user);

// ---- From the other replicas

// A message for `group` (pool << 32 | copyset), see cg_copyset_log_receive. One with entries that
// cannot be applied here is dropped. False: there is no such copyset here.
bool cg_store_receive(struct cg_store *store, uint64_t group, const struct cg_raft_message *message,
                      struct cg_log_entry *const *entries);

// The connection to a chunkserver is lost, or back.
void cg_store_peer(struct cg_store *store, uint32_t chunkserver, bool up);

// ---- Looking at it

// The `chunks_max` with which the chunks' metadata take that much memory, or as near to it as
// works; 0 for 0. Any thread.
uint32_t cg_store_chunks_in(uint64_t bytes);

// The known bad blocks from position `from` on, at most `max`; returns how many were copied.
uint32_t cg_store_bad_blocks(struct cg_store *store, uint32_t from, struct cg_bad_block *out,
                             uint32_t max);

struct cg_store_stats {
    struct cg_scrub_stats scrub;
    struct cg_wal_stats wal;
    struct cg_log_set_stats log;
    struct cg_backlog_stats backlog;
    struct cg_shadow_stats shadows;
    uint64_t repacked_bytes;
    uint64_t chunk_cache_bytes, chunk_evictions;
    uint64_t wal_used, wal_capacity;
    uint64_t log_position; // cg_wal_durable
    uint64_t checkpoints;
    uint64_t capacity_bytes, free_bytes; // what is kept back counts as free
    uint64_t room_bytes;                 // for new data
    uint64_t free_inodes, total_inodes;  // 0 in all: no limit
    enum cg_shortage shortage;
    uint64_t crc_errors;
    uint32_t copysets, dirty_chunks;
    int disk_error;
    uint64_t highest_chunk; // see cg_chunk_highest
};
void cg_store_stats(const struct cg_store *store, struct cg_store_stats *out);

// Before a stop: log writes that find no space suspend the store instead of waiting.
void cg_store_stop_waiting(struct cg_store *store);

// ---- A store that is suspended (cg_store_suspended)

// Ends its work. True once it has none left and will not touch the disk again. It still refuses
// requests and reports its state.
bool cg_store_quiesce(struct cg_store *store);

// Opens a successor of a quiesced store, as a start does. Blocking. On success the caller closes
// `store`, which does not run the reactor then, and calls cg_store_begin on `*out`. Returns 0;
// -ENOSPC or an error that passes: try again later; after any other error the disk is retired.
int cg_store_reopen(struct cg_store *store, struct cg_store **out);

#endif
