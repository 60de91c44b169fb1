// SPDX-License-Identifier: BSD-3-Clause
//
// What only the files of this folder see: recovery.c (life, the timer) - snapshot_send.c (a leader
// and the members that need its state) - snapshot_receive.c, snapshot_chunks.c (the state of a
// replica comes here) - repair.c, repair_fetch.c (damage) - log_entry.c (entries that the log on
// disk has lost) - serve.c, serve_blocks.c (answering
// other replicas) - chunk_pull.c (one chunk) - call.c (asking another replica). Decisions are in
// plan.h, bytes in wire.h.
#ifndef CG_CHUNKSERVER_RECOVERY_STATE_H
#define CG_CHUNKSERVER_RECOVERY_STATE_H

#include "base/clock.h"
#include "chunkserver/checkpoint/checkpoint.h"
#include "chunkserver/chunks/new_file.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/ops/op.h"
#include "chunkserver/recovery/plan.h"
#include "chunkserver/recovery/recovery.h"
#include "chunkserver/recovery/wire.h"
#include "chunkserver/store/copyset_install.h"
#include "gateway/proto/recovery.pb.h"
#include "rpc/channel.h"

// Received at once. One after the other: what the log has to keep for each, and what is to be sent
// again after it, is as short as can be.
#define CG_SNAPSHOT_RECEIVES_MAX 1U
#define CG_SNAPSHOT_SENDS_MAX    8U // sent at once
#define CG_PULL_PIECES           4U // requests under way for one chunk
#define CG_SNAPSHOT_RETRY_NS     CG_NS_PER_S
#define CG_PULL_DAMAGED_MAX      3U // retries of a damaged block, for its owner to repair it

#define CG_REPLY(name) copygate_CopyStatus_COPY_##name

// ---- call.c

enum cg_replica_method {
    CG_REPLICA_STATE,
    CG_REPLICA_BEGIN,
    CG_REPLICA_BYTES,
    CG_REPLICA_CHUNKS,
    CG_REPLICA_BLOCKS,
    CG_REPLICA_END,
    CG_REPLICA_ENTRY,
};

// A question to another replica. Zero it before the first use.
struct cg_replica_call {
    // The caller's: the request's fields but for group, from and to; where the attachment goes.
    copygate_CopyRequest request;
    struct iovec iov[2];
    int iovcnt;
    void (*done)(struct cg_replica_call *call);
    // The result: 0 and a reply, or -errno and none.
    int status;
    copygate_CopyReply reply;
    uint32_t received; // bytes of attachment
    // call.c's
    struct cg_recovery *recovery;
    bool active;
    struct cg_channel *channel; // NULL: there is none
    struct cg_rpc_call rpc;
    struct cg_deferred unreachable;
};

// The other members of a copyset, voters first.
void cg_replica_others(struct cg_copyset *copyset, struct cg_raft_config *out);
// Asks member `to` of the copyset; `done` is called later.
void cg_replica_ask(struct cg_recovery *recovery, const struct cg_copyset *copyset, uint64_t to,
                    enum cg_replica_method method, struct cg_replica_call *call);
// `done` is called inside, unless it was before.
void cg_replica_cancel(struct cg_replica_call *call);

// Answers one that has asked, with a status alone.
void cg_replica_answer(struct cg_server_request *request, copygate_CopyStatus status);

// ---- chunk_pull.c

struct cg_chunk_pull;

struct cg_pull_piece {
    struct cg_chunk_pull *pull;
    bool busy;
    uint32_t begin; // of its window
    uint32_t first; // what it asks for next
    uint32_t count;
    uint32_t end;      // behind what it is to fetch
    bool versioned;    // blocks of the chunk have versions
    bool versions;     // it asks which
    bool table_known;  // it did
    uint64_t snapshot; // it asks for the older versions of this number; 0: for the present ones
    uint8_t region[CG_ANSWER_BLOCKS_MAX]; // where blocks go; CG_REGIONS_MAX: they are not wanted
    unsigned damaged;
    bool accept_damaged;
    struct cg_timer timer;
    struct cg_replica_call call;
    uint8_t head[CG_BLOCKS_HEAD_MAX];
    struct cg_blocks_head got;
    struct cg_buffer *buffer;
    struct cg_file_op op;
};

// Makes a chunk file anew from another replica's, and puts it in place.
struct cg_chunk_pull {
    // The caller's. The chunk must not be in memory, nor come there until `done`.
    struct cg_recovery *recovery;
    struct cg_copyset *copyset;
    uint64_t source;    // member
    uint64_t copying;   // its number for the copying that the chunk is a part of; 0: none
    uint64_t min_index; // the source must have applied this much
    struct cg_chunk_complete complete; // of the new file; at most min_index
    enum cg_urgency urgency;
    struct cg_chunk_info info; // as the source tells it, before any block is read
    uint64_t sequence;         // for the new file's metadata: above what the chunk table has
    // 0; -EAGAIN: the source cannot now; -ENOENT: it has no such chunk (any more); -ENOSPC;
    // -ECANCELED; or why it could not be reached. The file is as it was then.
    void (*done)(struct cg_chunk_pull *pull, int status);
    void *user;
    // chunk_pull.c's
    bool active;
    bool stopping;
    int status;
    uint32_t next;
    unsigned busy;
    uint32_t damaged; // blocks that the source's copy has damaged, too
    struct cg_versions versions;
    struct cg_new_file file;
    struct cg_file_op op;
    struct cg_pull_piece piece[CG_PULL_PIECES];
    uint8_t allocated[CG_BLOCKMAP_BYTES];
    uint8_t bad[CG_BLOCKMAP_BYTES];
    uint32_t crc[CG_BLOCKMAP_BLOCKS];
};

int cg_chunk_pull_init(struct cg_chunk_pull *pull, struct cg_recovery *recovery);
void cg_chunk_pull_free(struct cg_chunk_pull *pull);
void cg_chunk_pull_start(struct cg_chunk_pull *pull);
// Ends with -ECANCELED soon, unless it is as good as done.
void cg_chunk_pull_cancel(struct cg_chunk_pull *pull);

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

// A chunk that was copied by an attempt that failed later.
struct cg_snapshot_known {
    uint64_t id;
    uint64_t applied_index;
    uint64_t sequence; // of its metadata here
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
    uint64_t bytes_before; // recovery->stats.received_bytes when it began
    bool told;             // why it fails
    uint64_t source;
    uint64_t copying; // the leader's number for it
    struct cg_snapshot state;
    uint32_t state_length;
    uint32_t state_got;
    uint32_t total;    // positions in the leader's list
    uint32_t position; // of the next page
    struct cg_chunk_walk walk;
    uint64_t *ours;
    uint32_t our_count;
    uint32_t our_capacity;
    struct cg_chunk_info *page;      // CG_ANSWER_CHUNKS_MAX
    uint8_t *records;                // as they arrive
    uint8_t *slots;                  // of a chunk here, CG_CHUNK_SLOTS_SIZE
    uint64_t target;                 // the chunk being looked at
    bool full;                       // a chunk found no space
    struct cg_snapshot_known *known; // ascending
    uint32_t known_count;
    uint32_t known_at;
    struct cg_snapshot_known *fresh; // of this attempt
    uint32_t fresh_count;
    struct cg_chunk_pull *pull;
    struct cg_replica_call call;
    struct cg_file_op op;
    // All chunks are here (0), or the try ends: because of `what`.
    void (*walked)(struct cg_snapshot_receive *receive, int status, const char *what);
    int64_t own_applied; // of the chunk being compared; negative: none
    uint64_t own_sequence;
    struct cg_chunk_table table; // of what is here and belongs to the new state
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

// ---- snapshot_chunks.c
// Takes all chunks; then calls receive->walked.
void cg_snapshot_chunks(struct cg_snapshot_receive *receive);
// What this try has copied, and what earlier ones had behind the point where it ended, need not be
// copied by the next one.
void cg_snapshot_keep_known(struct cg_snapshot_receive *receive);
// On a pool thread.
void cg_snapshot_submit(struct cg_snapshot_receive *receive, void (*call)(struct cg_file_op *op),
                        void (*done)(struct cg_file_op *op));
void cg_snapshot_ask(struct cg_snapshot_receive *receive, enum cg_replica_method method,
                     void (*done)(struct cg_replica_call *call));
// 0, or why the answer is none.
int cg_replica_status(const struct cg_replica_call *call);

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
    uint64_t number;
    uint64_t heard_ns;
    struct cg_snapshot state;
    uint64_t *ids; // all chunks, ascending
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
};

// ---- repair_fetch.c
// The block is locked, or the chunk held: gets it from another member and puts it in place; then
// calls repair->fetched.
void cg_repair_fetch(struct cg_repair *repair);

// ---- repair.c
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
};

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
