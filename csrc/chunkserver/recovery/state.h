// SPDX-License-Identifier: BSD-3-Clause
//
// What only the files of this folder see: recovery.c (life, the timer) - snapshot_send.c (a leader
// and the members that need its state) - retention.c, progress.c (what it keeps for them, and
// what they lack) - snapshot_receive.c, snapshot_chunks.c, snapshot_chunk.c (the state of a
// replica comes here) - repair.c, repair_fetch.c (damage) - log_entry.c (entries that the log on
// disk has lost) - serve.c, serve_blocks.c (answering
// other replicas) - chunk_pull.c (one chunk) - call.c (asking another replica). Decisions are in
// plan.h, bytes in wire.h.
#ifndef CG_CHUNKSERVER_RECOVERY_STATE_H
#define CG_CHUNKSERVER_RECOVERY_STATE_H

#include "base/clock.h"
#include "chunkserver/checkpoint/checkpoint.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/ops/op.h"
#include "chunkserver/recovery/chunk_pull.h"
#include "chunkserver/recovery/compare.h"
#include "chunkserver/recovery/plan.h"
#include "chunkserver/recovery/recovery.h"
#include "chunkserver/recovery/wire.h"
#include "chunkserver/store/copyset_install.h"

// Received at once. One after the other: what the log has to keep for each, and what is to be sent
// again after it, is as short as can be. A copy that continues a completed one may run besides.
#define CG_SNAPSHOT_RECEIVES_MAX 1U
#define CG_SNAPSHOT_SENDS_MAX    8U // sent at once
#define CG_CHUNK_JOBS            4U // chunks of one copy at once
#define CG_SNAPSHOT_RETRY_NS     CG_NS_PER_S
#define CG_PULL_DAMAGED_MAX      3U // retries of a damaged block, for its owner to repair it

// ---- snapshot_chunk.c

struct cg_snapshot_receive;

// The work on one chunk of a state copy.
struct cg_chunk_job {
    // The caller's. It is called later: with 0, and the receive's table has the chunk if it exists.
    void (*done)(struct cg_chunk_job *job, int status, const char *what);
    // snapshot_chunk.c's
    struct cg_snapshot_receive *receive;
    bool active;
    struct cg_list node;         // receive->waiting_jobs, until other jobs' blocks have arrived
    uint32_t weight;             // blocks, while it copies
    struct cg_chunk_entry known; // of the copyset's table, with its own copy of the patch
    struct cg_old_file file;
    struct cg_chunk_pull pull;
    struct cg_replica_call call;
    uint8_t snapshots[4 * CG_SNAPSHOTS_MAX]; // of a prune, as they arrive
    struct cg_file_op op;
};

// `job` is zeroed. It may be freed after a failure too. 0 or -ENOMEM.
int cg_chunk_job_init(struct cg_chunk_job *job, struct cg_snapshot_receive *receive);
void cg_chunk_job_free(struct cg_chunk_job *job);
// Makes the chunk what the leader describes. 0, or -ENOMEM: then `done` is not called.
int cg_chunk_job_copy(struct cg_chunk_job *job, const struct cg_chunk_info *theirs);
void cg_chunk_job_delete(struct cg_chunk_job *job, uint64_t id);
// The receive stops, or has failed: the job ends soon, but not inside.
void cg_chunk_job_cancel(struct cg_chunk_job *job);

// ---- snapshot_receive.c

enum cg_snapshot_stage {
    CG_SNAPSHOT_IDLE,    // until a place is free, or the time has come to try again
    CG_SNAPSHOT_PAUSING, // the store lets go of the copyset
    CG_SNAPSHOT_ASKING,
    CG_SNAPSHOT_MARKING,
    CG_SNAPSHOT_LISTING,
    CG_SNAPSHOT_WALKING, // pages of chunks, and the chunks
    CG_SNAPSHOT_LOADING, // the replicated state
    CG_SNAPSHOT_SYNCING,
    CG_SNAPSHOT_INSTALLING,
};

// A replica whose state is being copied here.
struct cg_snapshot_receive {
    struct cg_list node; // recovery->receives
    struct cg_recovery *recovery;
    struct cg_copyset *copyset;
    enum cg_snapshot_stage stage;
    bool working; // has one of the places
    bool paused;
    bool begun; // the log takes no entries, by our doing
    bool forgotten;
    bool done;  // it stays for a while, to see whether it was fast enough
    bool again; // it is wanted once more
    enum cg_urgency urgency;
    uint64_t due_ns;
    uint64_t began_ns;
    uint64_t replays_until_ns; // until then the next try waits for the replica's own log
    uint64_t took_ns;          // the last completed copy
    uint64_t bytes;            // of blocks that this try has received
    bool told;                 // why it fails
    uint64_t source;
    uint64_t copying;      // the leader's number for it
    uint64_t changes_from; // the leader knows the changes after this index; UINT64_MAX: none
    bool changes_only;     // its list has only the changed chunks
    struct cg_snapshot state;
    uint32_t state_length;
    uint32_t state_got;
    uint32_t total;    // positions in the leader's list
    uint32_t position; // of the next page
    struct cg_chunk_walk walk;
    uint64_t *ours;
    uint32_t our_count;
    uint32_t our_capacity;
    struct cg_chunk_info *page; // CG_ANSWER_CHUNKS_MAX
    uint8_t *records;           // as they arrive
    bool full;                  // a chunk found no space
    int status;                 // the walk's first error
    const char *what;           // failed with it
    struct cg_chunk_job *job;   // CG_CHUNK_JOBS
    struct cg_list waiting_jobs;
    struct cg_replica_call call;
    struct cg_file_op op;
    // All chunks are here (0), or the try ends: because of `what`.
    void (*walked)(struct cg_snapshot_receive *receive, int status, const char *what);
    struct cg_chunk_table table; // of what is here and belongs to the new state
    // The chunks that failed tries have updated. In place of a sequence, each has that try's index.
    struct cg_chunk_table updated;
};

// The copyset's state is to be copied, unless it is being copied already.
void cg_snapshot_receive_want(struct cg_recovery *recovery, struct cg_copyset *copyset);
// Starts what is due.
void cg_snapshot_receive_tick(struct cg_recovery *recovery);
void cg_snapshot_receive_stop(struct cg_recovery *recovery);
// Ends it soon; a half-copied state stays marked.
void cg_snapshot_receive_forget(struct cg_snapshot_receive *receive);
struct cg_snapshot_receive *cg_snapshot_receive_of(const struct cg_recovery *recovery,
                                                   const struct cg_copyset *copyset);
void cg_snapshot_receive_free(struct cg_snapshot_receive *receive);

// ---- own_log.c
// Commits the replica's entries that the answer to CopyBegin proves committed. True if there are
// any: the copy has to wait for them.
bool cg_own_log_replay(struct cg_snapshot_receive *receive, const copygate_CopyReply *reply);
bool cg_own_log_replaying(const struct cg_snapshot_receive *receive, uint64_t now_ns);

// ---- snapshot_chunks.c
// Takes all chunks; then calls receive->walked.
void cg_snapshot_chunks(struct cg_snapshot_receive *receive);

static inline void cg_snapshot_ask(struct cg_snapshot_receive *receive,
                                   enum cg_replica_method method, struct cg_replica_call *call) {
    call->request.has_copying = true;
    call->request.copying = receive->copying;
    cg_replica_ask(receive->recovery, receive->copyset, receive->source, method, call);
}

// On a pool thread.
static inline void cg_snapshot_submit(struct cg_snapshot_receive *receive,
                                      void (*call)(struct cg_file_op *op),
                                      void (*done)(struct cg_file_op *op)) {
    struct cg_disk *disk = receive->copyset->store->disk;
    receive->op = (struct cg_file_op){.opcode = CG_FILE_CALL, .call = call, .done = done};
    disk->ops->submit(disk, &receive->op);
}

// ---- chunk_ids.c

// Chunks from the names in a copyset's folder: notes the id of one, sorts them.
int cg_chunk_ids_note(const char *name, uint64_t **ids, uint32_t *count, uint32_t *capacity);
void cg_chunk_ids_sort(uint64_t *ids, uint32_t count);
// Adds to ids, which are sorted, those of the table that are missing. 0 or -ENOMEM.
int cg_chunk_ids_add_missing(const struct cg_chunk_table *table, uint64_t **ids, uint32_t *count,
                             uint32_t *capacity);

// ---- snapshot_send.c

// A member that needs this leader's state, and has not asked for it yet.
struct cg_snapshot_offer {
    struct cg_list node;
    struct cg_recovery *recovery;
    struct cg_copyset *copyset;
    uint64_t member;
    uint64_t due_ns; // when it is given up
    bool over;
    struct cg_replica_call call;
};

// A member that copies this leader's state.
struct cg_snapshot_send {
    struct cg_list node;
    struct cg_recovery *recovery;
    struct cg_copyset *copyset;
    uint64_t member;
    uint32_t incarnation; // the start of its chunkserver that asked
    uint64_t last_term;   // in its log
    uint64_t number;
    uint64_t heard_ns;
    struct cg_snapshot state;
    bool changes_only; // `ids` has only the chunks that changed after `since`
    uint64_t since;
    uint64_t estimate;   // bytes
    uint64_t sent_bytes; // of blocks and of the list
    uint64_t reached;    // the highest chunk that the member has asked for
    uint64_t *ids;       // ascending
    uint32_t id_count;
    uint32_t id_capacity;
    bool over;
    unsigned uses;                       // it is freed when it is over and nobody uses it
    struct cg_server_request *beginning; // not answered yet
    struct cg_timer timer;
    uint64_t began_ns;
    struct cg_file_op op;
};

void cg_snapshot_send_tick(struct cg_recovery *recovery);
// Ends what goes on with a copyset; NULL: with all.
void cg_snapshot_send_stop(struct cg_recovery *recovery, const struct cg_copyset *copyset);
// NULL if the member does not copy now.
struct cg_snapshot_send *cg_snapshot_send_to(const struct cg_recovery *recovery,
                                             const struct cg_copyset *copyset, uint64_t member);
// The copying with this number; NULL if it is not there or over.
struct cg_snapshot_send *cg_snapshot_send_of(const struct cg_recovery *recovery,
                                             const struct cg_copyset *copyset, uint64_t number,
                                             uint64_t member);
// Answers a CopyBegin.
void cg_snapshot_send_begin(struct cg_recovery *recovery, struct cg_copyset *copyset,
                            struct cg_server_request *request, const copygate_CopyRequest *asked);
void cg_snapshot_send_end(struct cg_snapshot_send *send, bool complete);
// Drops a use.
void cg_snapshot_send_release(struct cg_snapshot_send *send);

// ---- retention.c

void cg_retention_tick(struct cg_recovery *recovery);
// For a while, the changes after `index` are kept even if they exceed the disk's share of memory.
void cg_retention_pin(struct cg_recovery *recovery, struct cg_copyset *copyset, uint64_t index);

// ---- progress.c

// The bytes that a member has to copy if it has applied up to `since`.
uint64_t cg_progress_estimate(const struct cg_copyset *copyset, uint64_t since);

// ---- repair.c

// A bad block that is being fetched.
struct cg_repair {
    struct cg_list node; // recovery->repairs
    struct cg_recovery *recovery;
    struct cg_copyset *copyset;
    uint64_t chunk_id;
    uint32_t cell;                  // of the chunk's file, or CG_BAD_SLOT
    struct cg_cell_content content; // what the cell has to hold
    bool whole;                     // the chunk cannot be loaded: all of it is copied
    const uint8_t *outvoted;        // or a majority contradicts these blocks of it; or NULL
    bool gone;                      // and the chunk is deleted
    uint32_t absent;                // members that have no such chunk, of those asked in this round
    bool locked;                    // block
    struct cg_chunk *held;          // the chunk, while its file is replaced
    bool forgotten;
    int status;
    uint64_t began_ns;
    struct cg_chunk *chunk;
    struct cg_list waiting; // cg_repair_wait, by node
    struct cg_raft_config members;
    uint32_t member_at; // whose turn it is
    uint64_t index;     // what they must have applied
    struct cg_timer timer;
    // It is repaired (0); -EINPROGRESS: no member could help, they are to be asked again; or it
    // ends with this status.
    void (*fetched)(struct cg_repair *repair, int status);
    struct cg_replica_call call;
    uint8_t head[8 + 8];
    uint8_t record[CG_CHUNK_INFO_SIZE];
    struct cg_buffer *buffer;
    struct iovec iov;
    struct cg_chunk_file *file;
    struct cg_cached_write write;
    struct cg_file_op op;
    struct cg_chunk_pull *pull;
    struct cg_chunk_entry known; // while outvoted blocks are kept, with its own copy of the patch
};

// ---- repair_fetch.c
// The block is locked, or the chunk held: gets it from another member and puts it in place; then
// calls repair->fetched.
void cg_repair_fetch(struct cg_repair *repair);

// ---- repair.c
// Keeps `blocks` of the held chunk, and replaces it by that of `source`. Then releases it, and
// calls wait->done, possibly inside. `blocks` must stay valid until then.
void cg_repair_outvoted(struct cg_recovery *recovery, struct cg_chunk *held, uint64_t source,
                        const uint8_t *blocks, struct cg_repair_wait *wait);
void cg_repair_tick(struct cg_recovery *recovery);
void cg_repair_stop(struct cg_recovery *recovery, const struct cg_copyset *copyset);

// ---- log_entry.c

// A copyset of which the log on disk has lost what is to be applied.
struct cg_entry_fetch {
    struct cg_list node; // recovery->entry_fetches
    struct cg_recovery *recovery;
    struct cg_copyset *copyset;
    bool forgotten;
    struct cg_log_missing missing; // what is asked for
    uint64_t helped_ns;            // when an entry came last, or it began
    uint32_t member_at;            // whose turn it is
    uint32_t delays;
    uint32_t refusals; // in a row: members that do not have it
    struct cg_timer timer;
    struct cg_replica_call call;
    struct cg_buffer *buffer;
    uint8_t head[CG_ENTRY_HEAD_SIZE];
};

// Looks for such copysets.
void cg_entry_fetch_tick(struct cg_recovery *recovery);
// Ends it for a copyset; NULL: for all.
void cg_entry_fetch_stop(struct cg_recovery *recovery, const struct cg_copyset *copyset);
// Answers a LogEntry.
void cg_serve_entry(struct cg_copyset *copyset, struct cg_server_request *request,
                    const copygate_CopyRequest *asked);

// ---- recovery.c

struct cg_recovery {
    struct cg_recovery_options options;
    struct cg_store *store; // NULL: not started
    struct cg_pace pace;
    bool stopped;
    bool clearing; // what unfinished copies have left is being removed
    struct cg_file_op clear_op;
    char (*clear_folders)[CG_CHUNK_PATH_MAX];
    uint32_t clear_count;
    struct cg_timer tick;
    struct cg_list receives;
    uint32_t working;
    struct cg_list offers;
    struct cg_list sends;
    uint32_t send_count;
    uint64_t next_number;
    struct cg_list repairs;
    uint32_t repair_count;
    uint32_t repair_at; // position in the table of bad blocks
    struct cg_list entry_fetches;
    struct cg_list serving; // requests for blocks that wait for the pace
    uint32_t serving_count;
    uint32_t reads; // for others, under way
    struct cg_timer serve_timer;
    struct cg_list forgets;
    struct cg_deferred ended; // something has: perhaps nothing of a copyset is left
    struct cg_recovery_stats stats;
    struct cg_compare compare;
};

// It is being removed: nothing of it may begin here any more.
bool cg_recovery_leaving(const struct cg_recovery *recovery, const struct cg_copyset *copyset);

// It has been told to stop.
static inline bool cg_snapshot_stops(const struct cg_snapshot_receive *receive) {
    return receive->forgotten || receive->recovery->stopped;
}

#define CG_REPAIR_LIMIT_NS (3 * CG_NS_PER_S) // from the beginning; then it is left to the next try

static inline bool cg_repair_late(const struct cg_repair *repair) {
    const struct cg_store *store = repair->recovery->store;
    return repair->forgotten || repair->recovery->stopped || store->disk_error != 0 ||
           cg_reactor_now(store->reactor) - repair->began_ns > CG_REPAIR_LIMIT_NS;
}

// So many bytes are copied now; they count more while clients want the disk, too.
static inline void cg_recovery_charge(struct cg_recovery *recovery, uint64_t bytes,
                                      enum cg_urgency urgency) {
    const struct cg_store *store = recovery->store;
    cg_pace_charge(&recovery->pace, bytes, urgency, cg_ops_busy(store, recovery->reads),
                   cg_reactor_now(store->reactor));
}

// Something has ended: who waits for the end of all that goes on with a copyset may be told, later.
static inline void cg_recovery_ended(struct cg_recovery *recovery) {
    cg_reactor_defer(recovery->store->reactor, &recovery->ended);
}

// ---- serve_blocks.c

static inline struct cg_recovery *cg_recovery_of(const struct cg_server_request *request) {
    return request->method->context;
}

// What a reply's attachment stands in until it is sent.
struct cg_parcel {
    struct cg_buffer *buffer; // may be NULL
    uint8_t bytes[];
};
// NULL: out of memory.
struct cg_parcel *cg_parcel_make(size_t length, struct cg_buffer *buffer);
// Frees the parcel once it is sent.
void cg_serve_answer_bytes(struct cg_server_request *request, const copygate_CopyReply *reply,
                           const struct iovec *iov, int iovcnt, struct cg_parcel *parcel);

void cg_serve_describe(const struct cg_chunk *chunk, uint64_t sn, struct cg_chunk_info *out);
void cg_serve_blocks(struct cg_recovery *recovery, struct cg_copyset *copyset,
                     struct cg_server_request *request, const copygate_CopyRequest *asked);
// Looks at requests for blocks that wait for their turn.
void cg_serve_pump(struct cg_recovery *recovery);
void cg_serve_timer(struct cg_timer *timer);

#endif
