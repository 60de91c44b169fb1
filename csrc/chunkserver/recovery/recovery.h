// SPDX-License-Identifier: BSD-3-Clause
//
// Replicas help each other out: one that lacks what the log no longer has gets a snapshot from the
// copyset's leader, chunk by chunk, and one that finds blocks of its own damaged repairs them from
// another. One for each store, on its reactor's thread.
//
// A snapshot is fuzzy, as a checkpoint is: the replicated state (windows, epochs, members) is as of
// an index S, the chunks are read later, while writes go on, and may be ahead of it. The entries
// after S are applied again when the snapshot counts; each writes whole blocks, so that the end is
// the same. Nobody reads from the replica before that: it can lead only when it has applied all
// that was committed.
//
// Half a snapshot never counts. Before the first chunk is touched a durable mark says so, and only
// the complete state takes it away. Nor can the replica be elected meanwhile: it asks for a
// snapshot only if its log lacks S, which a majority without it has committed.
//
// Only the blocks that changed are copied, if the leader has a record of them (copyset/changes.h).
// So when the log has moved on during a copy, the next one is shorter, until the log suffices.
//
// All snapshots and repairs of a disk share one rate, in both directions. A first copy of all
// chunks yields to clients.
#ifndef CG_CHUNKSERVER_RECOVERY_RECOVERY_H
#define CG_CHUNKSERVER_RECOVERY_RECOVERY_H

#include <stdbool.h>
#include <stdint.h>

#include "base/list.h"
#include "rpc/server.h"

struct cg_recovery;
struct cg_copyset;
struct cg_repair_wait;
struct cg_peers;
struct cg_store;

#define CG_RECOVERY_METHODS 9U

#define CG_RECOVERY_RATE_DEFAULT (UINT64_C(100) << 20) // bytes per second

struct cg_recovery_options {
    struct cg_peers *peers; // NULL: this server is alone
    uint64_t rate;          // bytes per second; 0: CG_RECOVERY_RATE_DEFAULT
};

// Before the store is opened, so that the store can tell of what it finds. Returns 0 or -ENOMEM.
int cg_recovery_create(const struct cg_recovery_options *options, struct cg_recovery **out);

// The store is open: goes on with what was interrupted. Returns 0 or -ENOMEM.
int cg_recovery_start(struct cg_recovery *recovery, struct cg_store *store);

// Begins nothing more, and ends what can be ended; idle when nothing is under way.
void cg_recovery_stop(struct cg_recovery *recovery);
bool cg_recovery_idle(const struct cg_recovery *recovery);

// Stopped and idle, or never started; before the store is closed.
void cg_recovery_destroy(struct cg_recovery *recovery);

// From now on `rate` bytes per second at most; 0, or more than it was created with: that again.
void cg_recovery_limit(struct cg_recovery *recovery, uint64_t rate);

// The server's methods: CG_RECOVERY_METHODS of them.
void cg_recovery_methods(struct cg_recovery *recovery, struct cg_server_method *out);

// A copyset is about to be removed: whatever goes on with it here ends. `done` is called once that
// is so, never inside.
struct cg_recovery_forget {
    struct cg_copyset *copyset;
    void (*done)(struct cg_recovery_forget *forget);
    struct cg_list node; // recovery's
};
void cg_recovery_forget(struct cg_recovery *recovery, struct cg_recovery_forget *forget);

// ---- What the store tells (cg_store_events)

// This replica leads, and `member` needs the state.
void cg_recovery_send_snapshot(struct cg_recovery *recovery, struct cg_copyset *copyset,
                               uint64_t member);

// A block, or CG_BAD_SLOT, is bad: it is repaired some time.
void cg_recovery_damaged(struct cg_recovery *recovery, struct cg_copyset *copyset,
                         uint64_t chunk_id, uint32_t block);

// Somebody waits for bad blocks. `repair->done` is called later, with 0 if all are well again.
void cg_recovery_repair(struct cg_recovery *recovery, struct cg_repair_wait *wait);

struct cg_recovery_progress {
    uint64_t left_bytes; // an estimate of what the member still has to copy
    uint64_t sent_bytes; // grows while it copies, and begins at 0 with each round
};
// For the copyset's leader. False: the member needs no state copy.
bool cg_recovery_progress(const struct cg_recovery *recovery, const struct cg_copyset *copyset,
                          uint64_t member, struct cg_recovery_progress *out);

struct cg_recovery_stats {
    uint32_t receiving;      // copysets that are being copied here, or have to be
    uint32_t sending;        // to other members
    uint64_t received_bytes; // of chunks
    uint64_t received_chunks;
    uint64_t sent_bytes;
    uint64_t completed; // copysets copied here
    uint64_t repaired_blocks;
    uint64_t repaired_chunks; // whose metadata was bad
};
void cg_recovery_stats(const struct cg_recovery *recovery, struct cg_recovery_stats *out);

#endif
