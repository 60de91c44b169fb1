// SPDX-License-Identifier: BSD-3-Clause
//
// What only the files of this folder see, in the order in which an operation meets them: mutate.c
// (the way in) - leader_gate.c (who may mutate and read) - op.c (range locks) - chain.c
// (adjacent writes) - owner.c (whose a chunk is) - prepare.c (edge blocks) - propose.c (into the
// log) - admission.c (who has room) - commit.c (committed entries: decided and answered) - apply.c
// (to chunk files). Reads: read.c.
#ifndef CG_CHUNKSERVER_OPS_STATE_H
#define CG_CHUNKSERVER_OPS_STATE_H

#include "chunkserver/chunks/backlog.h"
#include "chunkserver/chunks/shadow.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/ops/fair.h"
#include "chunkserver/ops/op.h"

#define CG_ZERO_PIECE  65536U
#define CG_ZERO_PIECES (CG_CHUNK_SIZE_MAX / CG_ZERO_PIECE)
#define CG_UNABLE_MAX  1024U

// No chain grows while so many bytes are proposed but not yet in the chunk files. Their buffers may
// be twice as large, which is half of the memory that a chunkserver has for requests.
#define CG_CHAIN_UNWRITTEN_MAX (16U << 20)

struct cg_ops {
    struct cg_store *store;
    struct cg_list free_ops;
    uint32_t ops_made;
    uint32_t ops_active;
    uint32_t ops_parked;  // applied, waiting for an earlier one
    uint32_t ops_decided; // in stage DECIDED, or committed and held in a chain
    struct cg_list free_reads;
    uint32_t reads_made;
    uint32_t reads_active;
    uint32_t pruning_count;  // prunes that are punching their holes
    struct cg_list to_apply; // answered: applied last, after the answers went
    struct cg_deferred apply_work;
    struct cg_list unheld; // links of chains that may be able to continue
    struct cg_deferred unheld_work;

    struct cg_fair fair;
    struct cg_deferred fair_work;
    struct cg_timer fair_timer;

    struct cg_list unloadable; // chunks: looked at again with the stalled
    struct cg_list stalled;
    uint32_t stalled_count;
    bool stalled_by_space; // rather than by something that passes soon
    bool stall_told;       // in the log, once until all is applied
    uint64_t stalled_ns;   // when an operation last stalled
    struct cg_timer stall_timer;

    uint64_t slow_until_ns;         // writes go to the pool threads until then
    uint64_t doubt_until_ns;        // one was slow: the next slow one tells whether the disk is
    uint64_t stranger_told_ns;      // see owner.c
    uint64_t logging_bytes;         // proposed here, not yet committed
    uint64_t unwritten_bytes;       // of what was proposed here and is not in the chunk files yet
    uint32_t freeing_count;         // operations that give space back once they are applied
    uint32_t unable[CG_UNABLE_MAX]; // other chunkservers that have no room for new data
    uint32_t unable_count;

    bool writes_zeroes; // the file system cannot be told that blocks are zeros
    uint8_t *zeros;     // CG_ZERO_PIECE bytes
    struct iovec zero_iov[CG_ZERO_PIECES];
};

// A request that holds nothing, and waits: for a leader, or for damage to be repaired.
struct cg_wait {
    struct cg_list node; // on the copyset's `held`, by time
    uint64_t until_ns;   // for a leader, at most
    struct cg_repair_wait repair;
    bool repaired; // it has met damage before
    // SUCCESS: this replica leads, and the request begins (anew). Otherwise it ends with `status`.
    void (*go_on)(struct cg_wait *wait, cg_status status);
};

enum cg_op_stage {
    CG_OP_WAITING, // for a leader, fair admission, or its range
    CG_OP_MERGING,
    CG_OP_LOGGING,
    CG_OP_DECIDED, // committed, not proposed here: it waits for its range
    CG_OP_APPLYING,
};

struct cg_op {
    struct cg_wait wait;      // for a leader, fair admission, or a repair
    struct cg_list node;      // free, on the chunk's inflight or waiting, another's attached
    struct cg_list unapplied; // on the copyset's list
    struct cg_list attached;  // retries of the same request that came meanwhile, by `node`
    struct cg_list stalled;   // on ops->to_apply, unheld, stalled, or the chunk's waiting_home
    struct cg_store *store;
    struct cg_mutation request;
    struct cg_fair_ticket ticket;
    struct cg_chunk *chunk; // NULL for epochs
    enum cg_op_stage stage;
    uint32_t first; // blocks, locked or to be locked
    uint32_t count;
    struct cg_op *ahead;  // the write that has locked its first block too (chain.c)
    struct cg_op *behind; // the write whose `ahead` it is
    bool held;            // it waits for `ahead`
    bool locked;
    bool answered;
    bool effect; // committed and to be applied
    bool applied;
    bool raising;                      // an epoch: local readers stand still until it is known
    uint64_t term;                     // of leadership, when it got its range
    uint64_t index;                    // of the log entry, once it is logged
    struct cg_chunk_op change;         // what the entry says
    struct cg_log_entry *logged_entry; // holds the payload, once it is logged
    struct cg_log_proposal proposal;
    struct cg_log_read asked; // an answer without an entry waits for the others' word
    cg_status unlogged;       // that answer
    uint32_t mismatch;
    uint8_t *payload; // to be logged
    uint32_t payload_length;
    struct cg_buffer *buffer;  // holds the payload until it is logged
    struct cg_buffer *scratch; // what is merged, or compared with
    struct cg_block_read read;
    unsigned merge_step;
    unsigned apply_step;
    uint32_t apply_done; // bytes of the present step
    uint32_t logged;     // bytes that it takes in the log
    uint32_t claimed;    // of the disk's space
    uint32_t work;       // bytes that applying it has to write, counted in *work_count until it has
    uint64_t *work_count;
    bool freeing; // counted in ops->freeing_count
    // A step of applying it is through (0), or has failed with an errno at `what`.
    void (*stepped)(struct cg_op *op, int error, const char *what);
    struct cg_chunk_file *file;
    uint32_t reserved;         // blocks, of the chunk's versions
    struct cg_op_holes *holes; // apply_steps.c, while versions are forgotten
    bool close_there; // a deletion closes the file on the pool thread: we hold the last reference
    struct cg_file_op file_op;
    struct iovec file_iov;
    struct cg_cached_write write;
    enum cg_route route; // of a write that is one run
    bool direct;         // the last run went past the page cache
    bool cached;         // some run went through it
};

struct cg_read {
    struct cg_wait wait; // for a leader, or a repair
    struct cg_list node; // free, or on the chunk's waiting_reads
    struct cg_store *store;
    struct cg_query query;
    struct cg_chunk *chunk;
    struct cg_buffer *buffer;
    struct cg_block_read blocks;
    struct cg_fair_read fair;
    struct cg_log_read asked;
};

static inline bool cg_ops_overlap(const struct cg_op *a, const struct cg_op *b) {
    return a->first < b->first + b->count && b->first < a->first + a->count;
}

// ---- chain.c
// For an operation that would have to wait for its range: the locked write that it may join
// instead, or NULL.
struct cg_op *cg_chain_find(const struct cg_op *op);
// Call it just before cg_op_lock.
void cg_chain_join(struct cg_op *op, struct cg_op *ahead);
// The operation has unlocked its range. Its neighbours keep the blocks that they shared with it.
void cg_chain_leave(struct cg_op *op);
// The content of the operation's first block in the entry of the write ahead. NULL: there is no
// entry yet, or the operation could take effect without that entry.
const uint8_t *cg_chain_block(const struct cg_op *op);
// Holds the operation until cg_chain_wake is called for the write ahead. cg_ops_resume_links then
// continues with it, never inside that call.
void cg_chain_hold(struct cg_op *op);
void cg_chain_wake(const struct cg_op *ahead);

// ---- admission.c
// Whether the operation may make new blocks, so that it has to claim room.
bool cg_admission_is_due(const struct cg_op *op);
// Claims room for the new blocks of an operation. SUCCESS; NOSPACE: too few members have some;
// REDIRECTED: another one is going to lead, which has; OVERLOAD: there may be some in a moment.
cg_status cg_admission_claim(struct cg_op *op);
// The log has no room: a moment later it may; or, while the disk has no space to apply what is in
// it, only another member's: REDIRECTED. NOSPACE if the log is blocked and no other can lead.
cg_status cg_admission_log_full(const struct cg_copyset *copyset);

// ---- owner.c
// Whether the chunk may be what a request takes it for: of this volume, at this place (0: the
// request does not say). Tells the log if not.
bool cg_chunk_belongs_to(const struct cg_chunk *chunk, uint64_t file_id, uint64_t place);
// For cg_mutation.own_only: whether the chunk is known to be this volume's, or holds no data and is
// not being written for another volume.
bool cg_chunk_is_own(const struct cg_chunk *chunk, uint64_t file_id);
// Both for an operation whose range is locked: what else is under way counts, too.
bool cg_op_owns_chunk(const struct cg_op *op);

// ---- read.c
// Looks again at reads that waited for the chunk. The caller has a reference of it.
void cg_reads_pump(struct cg_chunk *chunk);
void cg_reads_fail(struct cg_chunk *chunk, cg_status status);

// ---- leader_gate.c
// Goes on with a request as soon as there is a leader, which may be at once; or after CG_HOLD_NS.
void cg_leader_gate_enter(struct cg_copyset *copyset, struct cg_wait *wait);
// Another leader, or none: those who waited for that go on.
void cg_leader_gate_changed(struct cg_copyset *copyset);
// What a client is told: this disk may have failed, those of the other members have not.
cg_status cg_leader_status(const struct cg_copyset *copyset, cg_status status);

// ---- fair_gate.c
void cg_fair_gate_init(struct cg_ops *ops);
void cg_fair_gate_destroy(struct cg_ops *ops);
// True: the operation may continue. False: it waits until its `wait.go_on` is called, and then
// passes this gate without waiting again.
bool cg_fair_gate_enter(struct cg_op *op);
// The operation is answered. May be called again.
void cg_fair_gate_leave(struct cg_op *op);
// The read has missed the page cache. Call cg_fair_read_end when the disk has answered.
void cg_fair_gate_read_begin(struct cg_read *read);
// Admits the waiting operations that have room, at the end of this iteration.
void cg_fair_gate_wake(struct cg_ops *ops);
// Ends the copyset's waiting operations.
void cg_fair_gate_fail(const struct cg_copyset *copyset, cg_status status);

// ---- await_repair.c
// The request has met damage: of blocks, or of the chunk's metadata. True if it waits now until
// that is repaired, without its range or chunk; false: it has to end with `status`.
bool cg_op_await_repair(struct cg_op *op, cg_status status, bool metadata);
bool cg_read_await_repair(struct cg_read *read, cg_status status, bool metadata);

// ---- op.c
// Whether cg_op_alloc has one without asking for memory, or may ask.
bool cg_op_available(const struct cg_store *store);
struct cg_op *cg_op_alloc(struct cg_store *store);
void cg_op_free(struct cg_op *op);
// Its new blocks are in the chunk file, or will never be; the space it gives back is back.
void cg_op_unclaim(struct cg_op *op);
// How many of its blocks are no holes.
uint32_t cg_op_blocks_there(const struct cg_op *op);
// ZERO: the zeros take no space, and are no holes.
bool cg_op_makes_sparse(const struct cg_op *op);
// The chunk's sequence number once all that this leader has logged is applied.
uint64_t cg_op_newest_sn(const struct cg_op *op);
// The bytes that it will write into a chunk file.
uint32_t cg_op_work(const struct cg_op *op);
// Calls `done`. Who leads is added to the result.
void cg_mutation_answer(const struct cg_mutation *request, struct cg_mutation_result result);
// The same for the operation and those attached to it.
void cg_op_answer(struct cg_op *op, cg_status status, uint32_t mismatch);
// The range is locked, by others or those that came before it.
bool cg_op_must_wait(const struct cg_op *op);
void cg_op_lock(struct cg_op *op);
// Unlocks the range if it is locked and lets go of the chunk.
void cg_op_unlock(struct cg_op *op);
// Local readers stand still while a leader raises an epoch; nothing for other operations.
void cg_op_raise_begin(struct cg_op *op);
void cg_op_raise_end(struct cg_op *op);
// Ends an operation that was not committed; unlocks its range if it holds one.
void cg_op_end(struct cg_op *op, cg_status status, uint32_t mismatch);

// ---- mutate.c
// Starts waiting operations whose range is free now. The caller has a reference of the chunk.
void cg_ops_pump(struct cg_chunk *chunk);
// Ends those that are not committed.
void cg_ops_fail_waiting(struct cg_chunk *chunk, cg_status status);
// The work of ops->unheld.
void cg_ops_resume_links(struct cg_deferred *deferred);

// ---- prepare.c
// The range is locked: takes the operation up to the log, or ends it.
void cg_op_start(struct cg_op *op);
// Continues an operation in stage MERGING.
void cg_op_merge(struct cg_op *op);

// ---- propose.c
// Fills op->change from the request, for `count` blocks from `first` on.
void cg_op_fill_entry(struct cg_op *op, enum cg_entry_type type, uint32_t first, uint32_t count);
// Logs the entry, or ends the operation; op->payload is set if there is one.
void cg_op_propose(struct cg_op *op);
// The status for an error (-errno) of the copyset's log.
cg_status cg_op_log_status(const struct cg_op *op, int error);

// ---- bypass.c

// Continues with the payloads that waited for the chunk's metadata.
void cg_bypass_pump(struct cg_chunk *chunk);

// ---- commit.c
// Copysets whose log waited until an operation or a chunk can be had.
void cg_commit_resume(struct cg_deferred *deferred);
// The chunk's metadata cannot be had now: what is committed waits.
void cg_commit_unloadable(struct cg_chunk *chunk);
// The disk is retired, or the copyset gone: lets go of what waits for its range.
void cg_commit_give_up(struct cg_chunk *chunk);

// ---- apply.c
// The range of an operation with effect is locked: it is applied after the answers went, and after
// the write ahead.
void cg_op_apply(struct cg_op *op);
// It is applied, or has no effect.
void cg_op_applied(struct cg_op *op);
// Those that waited for blocks on their way home look again.
void cg_apply_pump(struct cg_chunk *chunk);
void cg_apply_work(struct cg_deferred *deferred);
void cg_stall_timer(struct cg_timer *timer);
void cg_stall_arm(struct cg_store *store);
// What is refused is told this while something is stalled.
cg_status cg_stall_status(const struct cg_store *store);

// ---- apply_steps.c, apply_free.c: each ends in op->stepped
void cg_step_write(struct cg_op *op); // the piece of the present step
void cg_step_punch(struct cg_op *op);
void cg_step_prune(struct cg_op *op);
void cg_step_delete(struct cg_op *op);

// ---- apply_notes.c
// The chunk's volume has snapshots, or had some.
bool cg_step_has_versions(const struct cg_op *op);
// Whether there is room to note what versions the entry makes, until it is applied.
bool cg_step_can_note(struct cg_op *op);

// What of the piece goes to one place in the file, which is looked for from its begin on.
struct cg_step_run {
    enum cg_version_place place;
    uint32_t length;
    uint64_t offset; // in the file
    uint32_t cell;   // of its first block
};
// `offset`: in the chunk, like the next. The run has `length` bytes at most.
struct cg_step_run cg_step_run_at(const struct cg_op *op, uint32_t offset, uint32_t length);

static inline bool cg_step_is_whole_write(const struct cg_op *op, const struct cg_step_run *run) {
    return op->change.type == CG_ENTRY_WRITE && run->length == op->change.length;
}

// Sets op->route of a write. Returns whether it can be applied without its chunk's file and its
// payload, by the next function, which has to follow at once: it is in the backlog then, and noted.
bool cg_step_may_stay_in_log(struct cg_op *op);
void cg_step_leave_in_log(struct cg_op *op);
// Applies a write whose payload is in the chunk's shadow. False: nothing was done.
bool cg_step_leave_in_shadow(struct cg_op *op);
// The file is about to be changed there, where cg_step_run_at says: the backlog's is older.
void cg_step_drop_backlog(struct cg_op *op, uint32_t offset, uint32_t length);

// Blocks were written, or made holes, where cg_step_run_at says.
void cg_step_note_written(struct cg_op *op, uint32_t first, uint32_t count, const uint32_t *crcs);
void cg_step_note_holes(struct cg_op *op, uint32_t first, uint32_t count);
// The cell to which the entry, which has been noted, wrote the block. False: to none.
bool cg_step_cell(const struct cg_op *op, uint32_t block, uint32_t *cell);
// All its steps are through: the chunk's metadata says so.
void cg_step_note(struct cg_op *op);

// ---- apply_route.c
// The route of a run, whose payload is at `data` unless that is NULL. Counts it as load.
enum cg_route cg_step_route(const struct cg_op *op, const uint8_t *data,
                            const struct cg_step_run *run);

#endif
