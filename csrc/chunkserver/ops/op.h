// SPDX-License-Identifier: BSD-3-Clause
// Operations on chunks: mutations, which go through the copyset's log, and reads. Everything runs
// on one reactor thread.
//
// Only a ready leader executes mutations and reads, except for `local` reads. If the copyset has no
// such leader, a request is held for at most CG_HOLD_NS. The result is REDIRECTED, with the
// leader's member ID if it is known, when that time expires, another member leads, or this replica
// loses its leadership. A redirected mutation may have been logged, and may still take effect. The
// client repeats it with the same sequence number, and the request window detects the duplicate.
//
// A failed disk also redirects, unless it has the only replica, in which case the result is
// DISK_FAIL. A store that is only suspended always redirects.
//
// The path of a 4 KiB write on its leader, and where it may wait:
//   service/write.c     checks the request, and builds a struct cg_mutation
//   ops/leader_gate.c   waits for a leader, for at most an election timeout
//   ops/fair_gate.c     delays a busy volume's write while quiet volumes write
//   ops/mutate.c        recognizes a retry; waits for other writes of the same blocks
//   ops/prepare.c       completes partial blocks with stored data, or from a neighbour (chain.c)
//   ops/propose.c       checks for space (admission.c), builds the entry and proposes it
//   log/actions.c       passes the entry to the WAL and to the other members
//   wal/writer.c        waits for the disk, with one write for all concurrent entries
//   peers/send.c        waits for a majority, whose members do the same
//   log/notify.c        delivers the committed entry, in log order
//   ops/commit.c        checks the epoch and the request window, and replies to the client
//   ops/apply.c         writes the blocks to the chunk file, and unlocks them
// Later, checkpoint/ makes the chunk file durable, so that the log can discard the entry.
#ifndef CG_CHUNKSERVER_OPS_OP_H
#define CG_CHUNKSERVER_OPS_OP_H

#include <stdbool.h>
#include <stdint.h>

#include "chunkserver/chunks/chunk.h"
#include "chunkserver/ops/chunk_op.h"

struct cg_mutation_result;
struct cg_read_result;

#define CG_HOLD_NS (450 * UINT64_C(1000000)) // an election timeout

// ---- Mutations

enum cg_op_kind {
    CG_MUTATE_WRITE,
    CG_MUTATE_COMPARE_AND_WRITE,
    CG_MUTATE_ZERO,
    CG_MUTATE_TRIM,
    CG_MUTATE_DELETE,
    CG_MUTATE_PRUNE, // discards the versions that no snapshot needs
    CG_MUTATE_EPOCH,
};

struct cg_mutation {
    enum cg_op_kind kind;
    bool no_hole; // ZERO: keep the blocks allocated
    // The volume is a clone, in which a hole shows the parent's data. A ZERO of whole blocks
    // therefore leaves no holes. Its blocks still take no space unless `no_hole` is set.
    bool clone;
    bool only_missing; // WRITE of whole blocks: write only the blocks that are holes
    bool has_epoch;    // check `epoch` of `file_id` when the entry is applied
    bool has_client;   // client_id, sequence and settled_below are set
    bool own_only;     // return OTHER_VOLUME also for a chunk whose volume is unknown
    struct cg_copyset *copyset;
    uint64_t chunk_id;
    uint64_t file_id; // 0: not known
    uint64_t place;   // the chunk's position in that volume (chunks/format.h); 0: not known
    uint64_t epoch;
    uint64_t sn;
    uint64_t snapshot;        // this and the next two: as in struct cg_chunk_op
    const uint8_t *snapshots; // must stay valid until `done`
    uint32_t snapshot_count;
    uint64_t client_id;
    uint64_t sequence;
    uint64_t settled_below;
    uint32_t offset; // bytes, any alignment; offset + size is inside the chunk
    uint32_t size;
    // The CRC-32C of each 4 KiB of the data, which must stay valid until `done`. NULL: not known.
    const uint32_t *block_crcs;
    // WRITE: the data is `size` bytes at buffer->data + data_offset. data_offset % 4096 must equal
    // offset % 4096, and the last block must lie wholly inside the buffer. COMPARE_AND_WRITE: the
    // same, and the `size` bytes before the data are the bytes to compare. The store takes a
    // reference, and completes the first and last block in place.
    struct cg_buffer *buffer;
    uint32_t data_offset;
    // Called once, possibly inside cg_store_mutate.
    void (*done)(void *user, const struct cg_mutation_result *result);
    void *user;
};

struct cg_mutation_result {
    cg_status status;
    uint64_t index;           // of the log entry, or without one the applied index
    uint32_t mismatch_offset; // MISCOMPARE: first differing byte, relative to `offset`
    uint64_t leader;          // REDIRECTED: the leader's member ID; 0: not known
    uint64_t volume_sn;       // BACKWARD: a lower bound of the volume's snapshot number
};

// Starts a mutation. Copies `mutation`, but not the memory to which it points.
void cg_store_mutate(struct cg_store *store, const struct cg_mutation *mutation);

// ---- Reads

enum cg_read_kind {
    CG_READ_DATA,
    CG_READ_STATUS, // which blocks are allocated, or have changed
    CG_READ_INFO,   // the chunk's sn, and those of older versions
};

#define CG_READ_OLDER_MAX 7U

struct cg_read_result {
    cg_status status;
    uint64_t index;                    // the copyset's applied index
    uint64_t sn;                       // the chunk's snapshot number
    uint64_t older[CG_READ_OLDER_MAX]; // INFO: the numbers of older versions, highest first
    uint32_t older_count;
    uint64_t leader;          // REDIRECTED: the leader's member ID; 0: not known
    const uint8_t *data;      // `size` bytes
    struct cg_buffer *buffer; // holds `data`; take a reference to keep it
    uint32_t crc;             // of `data`, with `tells_crc`
    bool unchanged;           // the query's `held` blocks are current; there is no `data`
    // STATUS, and DATA with `tells_holes`: a bitmap of the chunk's blocks. A bit is set if the
    // block is allocated or, with `since`, has changed. Bits outside the queried range are
    // meaningless. Valid only inside `done`.
    const uint8_t *blocks;
};

struct cg_query {
    enum cg_read_kind kind;
    struct cg_copyset *copyset;
    uint64_t chunk_id;
    uint64_t file_id; // as in struct cg_mutation
    uint64_t place;
    uint64_t snapshot; // DATA, STATUS: the snapshot to read; 0: the current data
    uint64_t since;    // STATUS: report changes since this snapshot; 0: report allocation
    uint32_t offset;   // bytes, inside the chunk
    uint32_t size;
    bool own_only;       // as in struct cg_mutation
    bool tells_holes;    // DATA: also return `blocks`
    bool tells_crc;      // DATA of whole blocks: also return `crc`
    struct cg_held held; // DATA: what the client has read from a replica already
    // Reads what this replica has applied, even if it does not lead. The data may lack acknowledged
    // writes.
    bool local;
    // With `local`: also read soon after a restart, before all entries that may have been applied
    // earlier are applied again. Until then, a block that a power loss tore reads as CRC_FAIL or as
    // its old data.
    bool torn;
    // Called once, possibly inside cg_store_read.
    void (*done)(void *user, const struct cg_read_result *result);
    void *user;
};

void cg_store_read(struct cg_store *store, const struct cg_query *query);

// Describes the present content of `count` blocks for a client that reads them from the chunk's
// file. Returns false if this replica is in no state to be read. The description is valid for as
// long as the chunk's slot keeps its version (base/local_map.h).
bool cg_held_describe(struct cg_chunk *chunk, uint32_t first, uint32_t count, struct cg_held *out);

// On a leader that may answer the query now: whether the blocks that it holds are the answer.
bool cg_held_is_current(const struct cg_chunk *chunk, const struct cg_query *query, uint32_t first,
                        uint32_t count);

// Reports that a client reads from this disk, so that background work yields.
void cg_ops_note_reader(struct cg_store *store);

// True if the copyset has no such chunk, which is found without the disk and without the cache of
// chunks. False: it has the chunk, or only cg_store_read can tell. This does not prove leadership:
// the result is as recent as the copyset's last read or mutation that has succeeded.
bool cg_copyset_lacks_chunk(struct cg_copyset *copyset, uint64_t id);

// ---- Waiting for damage to be repaired (cg_store_events.repair)

// A wait for bad blocks of a chunk to be fetched from another replica. With `metadata`, the chunk's
// metadata and all its blocks are fetched.
struct cg_repair_wait {
    struct cg_copyset *copyset;
    uint64_t chunk_id;
    uint32_t first; // blocks
    uint32_t count;
    uint64_t snapshot; // the snapshot whose blocks are needed; 0: the current data
    bool metadata;
    void (*done)(struct cg_repair_wait *repair, int status); // 0: all are repaired
    struct cg_list node;                                     // private to the repair
};

// ---- Space for new data

// What the disk lacks for storing new data. All other operations continue.
enum cg_shortage {
    CG_SHORT_OF_NOTHING,
    CG_SHORT_OF_SPACE,
    CG_SHORT_OF_INODES, // the file system cannot create files
};
enum cg_shortage cg_store_shortage(const struct cg_store *store);

// Returns true if the log accepts entries now. It usually does even on a full disk.
bool cg_store_can_log(const struct cg_store *store);

// Records whether another chunkserver's disk is too full for new data.
void cg_store_peer_full(struct cg_store *store, uint32_t chunkserver, bool full);
// Copies what cg_store_peer_full has recorded in `from`, the store that this one replaces.
void cg_store_inherit_peers(struct cg_store *store, const struct cg_store *from);

// ---- For code outside ops/ that locks blocks or replaces a chunk's file

// Announces that these blocks will get new content, so that reads of them wait. The caller has
// locked the blocks, or is waiting for the lock.
void cg_chunk_announce(struct cg_chunk *chunk, uint32_t first, uint32_t count);
// Ends cg_chunk_announce, once the file has the new content, and wakes the waiting reads.
void cg_chunk_withdraw(struct cg_chunk *chunk, uint32_t first, uint32_t count);
// Returns true if a committed deletion of the chunk is waiting to be applied.
bool cg_ops_deleting(const struct cg_chunk *chunk);

// ---- For the store: life cycle, and the events of a copyset's log

int cg_ops_create(struct cg_store *store); // 0 or -ENOMEM
void cg_ops_destroy(struct cg_store *store);
// Prepares for closing the store: stops retrying stalled operations, and redirects those that wait
// for fair admission.
void cg_ops_stop(struct cg_store *store);
// Call it periodically. Retries stalled operations, in case there was no memory for their timer.
void cg_ops_tick(struct cg_store *store);

// Returns true if no operation or read is in progress, apart from committed operations that wait
// for space or for their chunk's repair.
bool cg_ops_idle(const struct cg_store *store);
// Returns true if any mutation, or more than `reads` reads, are waiting for the disk. Reads that
// the page cache serves complete immediately, so they are never counted.
bool cg_ops_busy(const struct cg_store *store, uint32_t reads);
// Returns true if a committed entry is stalled, which means that it cannot be applied now.
bool cg_ops_stalled(const struct cg_store *store);
// Returns true while a prune frees the blocks of a chunk, whether this replica leads or follows.
bool cg_ops_pruning(const struct cg_store *store);
// Returns true if the copyset's oldest unapplied entry is stalled.
bool cg_copyset_stalled(const struct cg_copyset *copyset);
// Returns how many mutations have waited for fair admission.
uint64_t cg_ops_delayed(const struct cg_store *store);

// See cg_copyset_log_options and cg_copyset_log_events.
extern const struct cg_log_home cg_ops_home;
bool cg_commit(void *context, struct cg_log_entry *entry, struct cg_log_proposal *proposal);
bool cg_commit_outline(void *context, struct cg_log_entry *entry);
void cg_ops_leader_changed(struct cg_copyset *copyset);

// Call it when the disk is retired. Fails the requests that wait for a leader, for fair admission
// or for their chunk, and drops the committed operations that wait for their range.
void cg_ops_fail(struct cg_store *store);
// For a copyset that is being removed. cg_leader_gate_fail fails the requests that wait for a
// leader or for fair admission. Once the copyset is `gone`, cg_copyset_give_up drops the committed
// operations that wait for their range.
void cg_leader_gate_fail(struct cg_copyset *copyset, cg_status status);
void cg_copyset_give_up(struct cg_copyset *copyset);

#endif
