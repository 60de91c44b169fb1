// SPDX-License-Identifier: BSD-3-Clause
//
// A copyset on several stores in one process: each member has a simulated disk, the network is a
// queue which the test may cut, and a client writes numbered data through whoever leads. It
// repeats what is not answered, so that in the end everything it asked for has been done, once. One
// seed decides the order of everything. The real code of the store, its log, and of catching up;
// what is faked is sockets: cg_peers_channel, cg_channel_call, cg_server_reply and the like.
#ifndef CG_TESTS_REPLICAMODEL_H
#define CG_TESTS_REPLICAMODEL_H

#include <stdbool.h>
#include <stdint.h>

#include "chunkserver/recovery/recovery.h"
#include "chunkserver/store/state.h"
#include "simdisk.h"

#define MEMBERS      4U
#define VOLUME       5U
#define CHUNKS       6U
#define CHUNK_SIZE   (512U << 10)
#define CHUNK_BLOCKS (CHUNK_SIZE / CG_BLOCK_SIZE)
#define POOL         1U
#define COPYSET      1U
#define PENDING      8U
#define SNAPSHOTS    14U

struct replicamodel;

struct member {
    struct replicamodel *model;
    unsigned at;
    uint64_t id; // member id: position + 1 in the low half
    struct simdisk *sim;
    struct cg_reactor *reactor;
    struct cg_buffer_pool *pool;
    struct cg_store *store; // NULL: down
    struct cg_recovery *recovery;
    struct cg_server_method methods[CG_RECOVERY_METHODS];
    unsigned life; // odd while it is up
    uint64_t link_busy_until_ns;
};

struct client_op {
    bool used;
    bool sent;
    unsigned to;
    unsigned life; // of the member it was sent to
    struct cg_mutation mutation;
    uint64_t stamp;
    uint64_t due_ns;
    uint8_t snapshots[4 * SNAPSHOTS]; // that there are, for CG_MUTATE_PRUNE
    struct replicamodel *model;
};

struct replica_snapshot {
    uint64_t sn;
    uint64_t expected[CHUNKS][CHUNK_BLOCKS];
};

// A deletion of snapshots, which reaches the chunks one by one.
struct replica_prune {
    uint64_t sn;
    uint8_t snapshots[4 * SNAPSHOTS];
    unsigned snapshot_count;
    unsigned chunks; // a bit for each that has not had it yet
};

struct replicamodel {
    uint64_t random;
    uint64_t seed;
    uint64_t now;
    uint64_t turns;
    struct member member[MEMBERS];
    bool cut[MEMBERS][MEMBERS];
    struct cg_list network;
    unsigned queued;
    struct client_op op[PENDING];
    uint64_t sequence;
    uint64_t done;
    uint64_t expected[CHUNKS][CHUNK_BLOCKS]; // stamp; 0: zeros
    bool locked[CHUNKS][CHUNK_BLOCKS];       // by an operation under way
    uint64_t sn;                             // the volume's
    bool clone;          // trims leave sparse zeros, and some data has the checksum of zeros
    bool with_snapshots; // some are taken and deleted between operations
    struct replica_snapshot snapshot[SNAPSHOTS];
    unsigned snapshot_count;
    unsigned snapshots_max;
    bool scheduled;         // model_mutate also makes and deletes snapshots, and prunes
    unsigned old_snapshots; // so many of them are seldom deleted
    struct replica_prune prune;
    uint64_t written; // blocks
    uint64_t copied;  // blocks that members received in their earlier lives
    struct cg_store_options options;
    uint64_t rate;      // of copying
    uint64_t link_rate; // bytes of data per second to each member; 0: no limit
    uint64_t disk_bytes;
    unsigned refused_for_space;          // answers
    unsigned calls[CG_RECOVERY_METHODS]; // of each method, delivered
    bool lose_calls;                     // one in eight
    unsigned garbled_members;            // answers in which a leader names a member twice
    bool hides_committed; // leaders do not tell a member what its log has committed, as in 0.7.0
    bool spoiled;   // metadata or log: what a check meets of it may take a while to be repaired
    unsigned focus; // operations are about the first so many chunks; 0: about all
};

void model_create(struct replicamodel *model, uint64_t seed);
void model_destroy(struct replicamodel *model);
uint64_t model_pick(struct replicamodel *model, uint64_t below);

// ---- Members. The first three found the copyset

void model_found(struct replicamodel *model);
// Only the first two.
void model_found_pair(struct replicamodel *model);
// A blank one in the place of a member that is down, under a new id.
void model_wipe(struct replicamodel *model, unsigned at);
void model_start(struct replicamodel *model, unsigned at);
void model_crash(struct replicamodel *model, unsigned at, enum simdisk_crash mode);
// A clean stop.
void model_stop(struct replicamodel *model, unsigned at);
void model_isolate(struct replicamodel *model, unsigned at, bool cut);
struct cg_copyset *model_copyset(const struct member *member);
// The position of the leader that is ready; MEMBERS: none.
unsigned model_leader(const struct replicamodel *model);
struct cg_recovery_stats model_stats(const struct member *member);

// ---- Time

// One thing happens.
void model_turn(struct replicamodel *model);
// Until `ready`; fails after a while.
void model_until(struct replicamodel *model, bool (*ready)(struct replicamodel *model),
                 const char *what);
void model_run(struct replicamodel *model, unsigned turns);
void model_await_leader(struct replicamodel *model);

// ---- The client

// Sends a random operation, unless too many are under way.
void model_mutate(struct replicamodel *model);
void model_write(struct replicamodel *model, unsigned chunk, unsigned block);
void model_delete(struct replicamodel *model, unsigned chunk);
void model_trim(struct replicamodel *model, unsigned chunk, unsigned first, unsigned count);
// Writes zeros that keep their space.
void model_preallocate(struct replicamodel *model, unsigned chunk);
// Writes eighths of the chunk sequentially, until the first `blocks` are covered.
void model_overwrite(struct replicamodel *model, unsigned chunk, unsigned blocks);
// Writes a part of a block at the leader, with what is there already. True if that was done.
bool model_unaligned(struct replicamodel *model, unsigned chunk, unsigned block);
// Until all is answered.
void model_drain(struct replicamodel *model);
// Reads a block at the leader, which must have what is expected.
void model_read(struct replicamodel *model, unsigned chunk, unsigned block);
// Takes one at once; nothing may be under way.
void model_snapshot(struct replicamodel *model);
// Nothing may be under way. The chunks are pruned by model_mutate, or by model_prune_all.
void model_delete_snapshot(struct replicamodel *model, unsigned snapshot);
void model_prune_all(struct replicamodel *model);
// How a member's own block reads.
cg_status model_look(struct replicamodel *model, unsigned at, unsigned chunk, unsigned block);
// The same of a snapshot of the model's.
cg_status model_look_back(struct replicamodel *model, unsigned at, unsigned snapshot,
                          unsigned chunk, unsigned block);

// ---- Checks

// Whether a block has the content of this stamp.
bool model_holds(const uint8_t *block, uint64_t stamp, unsigned chunk, unsigned at);
// Some blocks of each follower's files: what the leader would confirm must be right
// (replicaheld.c).
void model_read_replicas(struct replicamodel *model);
// What the scrub compares of a member's chunk.
uint64_t model_digest(struct replicamodel *model, unsigned at, unsigned chunk);
// All members that are up have applied all, and have the same: what is expected.
void model_check_equal(struct replicamodel *model);

_Noreturn void model_fail(const struct replicamodel *model, const char *what);

#endif
