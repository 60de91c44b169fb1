// SPDX-License-Identifier: BSD-3-Clause
//
// Operations on chunks: mutations, which go through the copyset's log, and reads. One reactor
// thread.
//
// Only the copyset's leader mutates and reads, once it is ready. A request that finds none is held
// for at most CG_HOLD_NS; elsewhere, and for those whose leader stops leading, the answer is
// REDIRECTED with the leader's member id if that is known. What was redirected may have been logged
// and may still take effect: clients repeat it with the same number, which the window recognises.
// That goes for a disk that has failed, too, unless it has the only replica: then it is DISK_FAIL.
// A store that is only suspended always redirects.
//
// The life of a 4 KiB write on its leader, and where it may wait:
//   service/write.c     the request is checked, and becomes a struct cg_mutation
//   ops/leader_gate.c   it waits for a leader, for an election at most
//   ops/fair_gate.c     a busy volume's write waits while quiet volumes write
//   ops/mutate.c        a retry is recognised; the write waits for others of the same blocks
//   ops/prepare.c       parts of blocks are completed with stored data
//   ops/propose.c       is there room (admission.c)? The entry is made, and given to the log
//   log/actions.c       the log gives it to the disk and to the other members
//   wal/writer.c        it waits for the disk: one write for all that came together
//   peers/send.c        and for a majority, which does the same
//   log/notify.c        it is committed, in the order of the log
//   ops/commit.c        epochs and request windows decide; the client is answered
//   ops/apply.c         the blocks go to the chunk file, and are unlocked
// Later checkpoint/ makes the chunk file durable, so that the log may forget the entry.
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
    CG_MUTATE_PRUNE, // versions that no snapshot needs
    CG_MUTATE_EPOCH,
};

struct cg_mutation {
    enum cg_op_kind kind;
    bool no_hole; // ZERO: keep the blocks allocated
    // The volume is a clone: a hole is its parent's data. ZERO, of whole blocks: they are the
    // chunk's afterwards, but take no space unless `no_hole` asks for it.
    bool clone;
    bool only_missing; // WRITE, of whole blocks: those that are no holes stay as they are
    bool has_epoch;    // check `epoch` of `file_id` when the entry is applied
    bool has_client;   // client_id, sequence and settled_below are set
    bool own_only;     // OTHER_VOLUME also for a chunk whose volume is not known
    struct cg_copyset *copyset;
    uint64_t chunk_id;
    uint64_t file_id; // 0: not known
    uint64_t place;   // the chunk's in that volume (chunks/format.h); 0: not known
    uint64_t epoch;
    uint64_t sn;
    uint64_t snapshot;        // as in struct cg_chunk_op, like the next two: the caller's until
    const uint8_t *snapshots; // `done`
    uint32_t snapshot_count;
    uint64_t client_id;
    uint64_t sequence;
    uint64_t settled_below;
    uint32_t offset; // bytes, any alignment; offset + size is inside the chunk
    uint32_t size;
    // The CRC-32C of each 4 KiB of the data, the caller's until `done`; NULL: not known.
    const uint32_t *block_crcs;
    // WRITE: `size` bytes at buffer->data + data_offset, where data_offset % 4096 == offset % 4096
    // and the last block is whole inside the buffer. COMPARE_AND_WRITE: the data to write is there,
    // the data to compare with in the `size` bytes before. The store takes a reference and fills up
    // the first and the last block in place.
    struct cg_buffer *buffer;
    uint32_t data_offset;
    // Called once, possibly inside cg_store_mutate. `status` is a cg_status.
    void (*done)(void *user, const struct cg_mutation_result *result);
    void *user;
};

struct cg_mutation_result {
    cg_status status;
    uint64_t index;           // of the log entry; else the copyset's applied index
    uint32_t mismatch_offset; // MISCOMPARE: first differing byte, from `offset` on
    uint64_t leader;          // REDIRECTED: its member id; 0 if it is not known
    uint64_t volume_sn;       // BACKWARD: the volume has this number at least
};

// Copies `mutation`.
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
    uint64_t index;                    // applied
    uint64_t sn;                       // the chunk's
    uint64_t older[CG_READ_OLDER_MAX]; // INFO: what snapshots need, the highest first
    uint32_t older_count;
    uint64_t leader;          // REDIRECTED: its member id; 0 if it is not known
    const uint8_t *data;      // `size` bytes
    struct cg_buffer *buffer; // holds them; take a reference to keep it
    uint32_t crc;             // of them, if asked for
    // STATUS, and DATA if asked for: a bit for each of the chunk's that is no hole, or differs;
    // those outside of the range mean nothing. Valid in `done`.
    const uint8_t *blocks;
};

struct cg_query {
    enum cg_read_kind kind;
    struct cg_copyset *copyset;
    uint64_t chunk_id;
    uint64_t file_id; // as in struct cg_mutation
    uint64_t place;
    uint64_t snapshot; // DATA, STATUS: as it shows the chunk; 0: as it is
    uint64_t since;    // STATUS: what differs from this snapshot; 0: what is allocated
    uint32_t offset;   // bytes, inside the chunk
    uint32_t size;
    bool own_only;    // as in struct cg_mutation
    bool tells_holes; // DATA: `blocks` are told, too
    bool tells_crc;   // DATA, of whole blocks: `crc` is told, too
    bool local; // what is applied here, whoever leads: may be older than what was acknowledged
    // And local: also soon after a start, before all that may have been applied earlier has been
    // applied again. What power loss tore reads as CRC_FAIL, or as it was, until then.
    bool torn;
    // Called once, possibly inside cg_store_read.
    void (*done)(void *user, const struct cg_read_result *result);
    void *user;
};

void cg_store_read(struct cg_store *store, const struct cg_query *query);

// True if the copyset has no such chunk, which is found without the disk and without the cache of
// chunks. False: it has the chunk, or only cg_store_read can tell. This does not prove leadership:
// the result is as recent as the copyset's last read or mutation that has succeeded.
bool cg_copyset_lacks_chunk(struct cg_copyset *copyset, uint64_t id);

// ---- Waiting for damage to be repaired (cg_store_events.repair)

// Bad blocks of a chunk that are to be fetched from another replica, or its metadata with all
// blocks.
struct cg_repair_wait {
    struct cg_copyset *copyset;
    uint64_t chunk_id;
    uint32_t first; // blocks
    uint32_t count;
    uint64_t snapshot; // as it shows them; 0: as they are
    bool metadata;
    void (*done)(struct cg_repair_wait *repair, int status); // 0: all are well
    struct cg_list node;                                     // the repair's
};

// ---- Room for new data

// What the disk lacks for new data. Everything else goes on.
enum cg_shortage {
    CG_SHORT_OF_NOTHING,
    CG_SHORT_OF_SPACE,
    CG_SHORT_OF_INODES, // of the file system: files cannot be made
};
enum cg_shortage cg_store_shortage(const struct cg_store *store);

// Whether the log takes entries now. It usually does on a full disk.
bool cg_store_can_log(const struct cg_store *store);

// The other one's disk has no room for new data, or has some (again).
void cg_store_peer_full(struct cg_store *store, uint32_t chunkserver, bool full);
// Takes over what a predecessor knew of that.
void cg_store_inherit_peers(struct cg_store *store, const struct cg_store *from);

// ---- For those who lock blocks, or replace a chunk's file, on their own

// Reads of these blocks wait: they will have other content. The caller has locked them, or waits
// until he can.
void cg_chunk_announce(struct cg_chunk *chunk, uint32_t first, uint32_t count);
// The file has it.
void cg_chunk_withdraw(struct cg_chunk *chunk, uint32_t first, uint32_t count);
// The chunk's deletion is committed, and waits for it.
bool cg_ops_deleting(const struct cg_chunk *chunk);

// ---- For the store: life, and the events of a copyset's log

int cg_ops_create(struct cg_store *store); // 0 or -ENOMEM
void cg_ops_destroy(struct cg_store *store);
// Tries nothing again by itself any more: the store is about to be closed.
void cg_ops_stop(struct cg_store *store);
// Now and then: what is stalled is tried again, should there have been no memory for a timer.
void cg_ops_tick(struct cg_store *store);

// Nothing is under way but what waits for space, or for its chunk to be repaired.
bool cg_ops_idle(const struct cg_store *store);
// Requests wait for the disk, besides `reads` reads. Those that the page cache serves are over by
// the time anyone could look.
bool cg_ops_busy(const struct cg_store *store, uint32_t reads);
// Something that was committed cannot be applied now.
bool cg_ops_stalled(const struct cg_store *store);
// The copyset's oldest entry that is not applied is such a one.
bool cg_copyset_stalled(const struct cg_copyset *copyset);
// How many mutations have waited for fair admission.
uint64_t cg_ops_delayed(const struct cg_store *store);

// See cg_copyset_log_options and cg_copyset_log_events.
extern const struct cg_log_home cg_ops_home;
bool cg_commit(void *context, struct cg_log_entry *entry, struct cg_log_proposal *proposal);
bool cg_commit_outline(void *context, struct cg_log_entry *entry);
void cg_ops_leader_changed(struct cg_copyset *copyset);

// Ends what waits for a leader, or is to be logged, or waits for its range: the disk is retired.
void cg_ops_fail(struct cg_store *store);
// The copyset is being removed: ends what waits for a leader or for fair admission; and, once it is
// `gone`, lets go of what is committed and waits for its range.
void cg_leader_gate_fail(struct cg_copyset *copyset, cg_status status);
void cg_copyset_give_up(struct cg_copyset *copyset);

#endif
