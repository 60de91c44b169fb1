// SPDX-License-Identifier: BSD-3-Clause
//
// The engine for Copygate's and CurveBS's chunkservers.
//
//   transfer.c   cuts a transfer into requests, and waits for segments and slots
//   segment.c    which chunks a segment has; allocation on the first write
//   preload.c    loads the whole segment map in the background
//   scan.c       block status and changes, for many chunks at once
//   witness.c    confirms that a writer's holes are still holes
//   request.c    sends one request, interprets the reply, and retries
//   line.c       the order of requests when a chunkserver is overloaded
//   copyset.c    the servers of a copyset
//   leader.c     which of them leads it
//   server.c     which servers respond at present
//   ticket.c     presents the volume's ticket to chunkservers
//   fence.c      tells the chunkservers a new epoch
//   tally.c      counts their answers for each copyset
//   shortcut.c   reads without a request, on the chunkserver's own machine (local_read.c)
//   disk_read.c  the same, asynchronously
//   clone.c      CurveBS: data that is still in another volume
//   parents.c    Copygate's clones: data that is only in their parent snapshots
//   trim.c       tracks trimmed blocks, and deallocates whole segments
#ifndef CG_VOLUME_CHUNKS_CHUNKS_H
#define CG_VOLUME_CHUNKS_CHUNKS_H

#include "rpc/channel.h"
#include "rpc/endpoint.h"
#include "volume/io/io.h"

#define VOL_REQUEST_IOV 4
#define VOL_SERVERS_MAX 4096U
#define VOL_SOURCE_POOL UINT32_MAX // of lazy restores (gateway/mds/volumes/sources.py)

struct vol_parent;
struct vol_scan_ask;
struct vol_server;

extern const struct vol_engine vol_chunks_engine;

// Makes the chunk store the engine of a new volume. 0 or -ENOMEM.
int vol_chunks_init(struct cg_volume *volume);

// vol_engine.fence (fence.c).
void vol_chunks_fence(struct vol_takeover *takeover);

// ---- Transfers

// vol_engine.submit.
bool vol_chunks_submit(struct vol_transfer *transfer);

// Makes a request of the next piece, or has the transfer wait until it can. `parent`: of its chunk
// in place of the volume's; NULL: of the volume's. False: it waits, or has failed.
bool vol_transfer_request(struct vol_transfer *transfer, const struct cg_piece *piece,
                          struct vol_segment *segment, const struct vol_parent *parent);

// The next bytes are nothing: reads give zeros; zeroing and trimming nothing is done.
void vol_transfer_pass_hole(struct vol_transfer *transfer, uint64_t length);

// One of its requests has ended.
void vol_transfer_request_done(struct vol_transfer *transfer, struct vol_request *request,
                               int result);

// ---- Tickets

// The refusals that one request has met. Zeroed at first.
struct vol_refusal {
    uint64_t since_ns; // 0: none
    uint32_t issue;    // the volume's at the first refusal
};

// Call it before each request to `server`. Queues the ticket unless the connection has it.
void vol_access_present(struct cg_volume *volume, struct vol_server *server);

// The `connected` callback of a vol_server's channel.
void vol_access_connected(void *context);

// `server` has refused a request. Returns true, and logs the reason, if the request must fail with
// -EACCES. Otherwise asks for a new ticket, and the caller retries after a pause.
bool vol_access_refused(struct cg_volume *volume, const struct vol_server *server,
                        struct vol_refusal *refusal, const char *reason);

// Logs a final refusal, at most once a second.
void vol_access_log(struct cg_volume *volume, const struct vol_server *server, const char *reason);

// Cancels the presentations.
void vol_access_stop(struct cg_volume *volume);

// ---- Requests

struct vol_request {
    struct cg_rpc_call call;
    struct cg_list node;      // free list; a copyset's waiters; in flight: its server's
    struct cg_list unsettled; // in order of sequence; changing requests of native volumes
    struct cg_timer timer;    // backoff, or the deadline while waiting
    struct cg_volume *volume;
    struct vol_transfer *transfer;
    struct vol_segment *segment;
    struct vol_copyset *copyset;
    const struct vol_parent *parent; // whose chunk it is; NULL: the volume's
    struct vol_server *sent_to;      // the last try's
    uint64_t chunk_id;
    uint64_t sequence;
    uint64_t sn;              // changes: the volume's number when it began
    uint64_t newest_snapshot; // likewise; 0: there was none
    uint64_t segment_offset;  // bytes, in the order of the segment's chunks
    uint64_t volume_offset;   // bytes
    uint64_t retry_delay_ns;  // if the leader turns out to be the same
    uint64_t sent_ns;         // the last try
    struct vol_refusal refusal;
    uint32_t chunk_offset;
    uint32_t length;
    uint32_t timeouts; // tries that were sent, and then lost or given up
    uint32_t overloads;
    uint32_t redirects;
    uint32_t failures; // tries that got no answer
    uint32_t doubts;   // tries that a chunkserver may have executed, or may still execute
    uint8_t kind;      // enum vol_kind
    bool in_flight;
    bool overdue;               // the last try is counted as a timeout
    bool as_writer;             // the last try carried the epoch that the handle writes with
    bool inherits;              // when it began, parents had what the chunk lacks
    bool lacks;                 // READ: the answer says which blocks the chunk has
    bool moving;                // taken back from its server, to be sent to another one
    bool waiting;               // for a leader
    bool paused;                // for the lease
    bool in_line;               // of its copyset (line.c)
    bool called;                // out of the line: its turn has come
    uint32_t mismatch;          // COMPARE_AND_WRITE
    struct cg_local_door *door; // READ: the way around requests at this server, or NULL
    uint64_t generation;        // of its map, when the request left
    int iovcnt;
    struct iovec *iov_heap; // when iov is too small
    struct iovec iov[VOL_REQUEST_IOV];
    struct vol_scan_ask *ask; // BLOCK_STATUS
    // BLOCK_STATUS: it is ScanChunks, whose attachments are iov[0] and, of the reply, iov[1].
    bool bulk;
    const uint8_t *runs; // BLOCK_STATUS, valid while the transfer is told
    uint32_t runs_length;
    bool hole; // READ, BLOCK_STATUS: the chunk does not exist
};

// Sends it, or has it wait for what it needs first. May end it.
void vol_request_send(struct vol_request *request);
// Has it end at its IO's deadline unless its timer is disarmed before. False: it has ended.
bool vol_request_wait(struct vol_request *request);
// A pause, 10 % longer or shorter, so that the clients of a busy server do not come back together.
uint64_t vol_scatter(struct cg_volume *volume, uint64_t pause_ns);

// ---- The line of a copyset (line.c)
void vol_line_init(struct vol_copyset *copyset);
// A request that is about to be sent: true if others come first, then it stands in line.
bool vol_line_join(struct vol_request *request);
// There was no room for it: true if it stands in line now (or has ended), false if it has none.
bool vol_line_refused(struct vol_request *request);
// The chunkserver has taken a change: there is room.
void vol_line_advance(struct vol_copyset *copyset);

// Allocates the volume's inflight_max requests. 0 or -ENOMEM.
int vol_requests_create(struct cg_volume *volume);

// A free request, or NULL.
struct vol_request *vol_request_get(struct cg_volume *volume);

// Fills the request's slice of its transfer's memory: `length` bytes from `skip` on. 0 or -ENOMEM.
int vol_request_slice(struct vol_request *request, uint64_t skip, uint32_t length);

// Sends the request, again if need be, until it ends in vol_transfer_request_done.
void vol_request_start(struct vol_request *request);

// Its copyset's leader is known (again).
void vol_request_routed(struct vol_request *request);

// Its copyset is led by another server than the one that owes the answer: asks that one.
void vol_request_move(struct vol_request *request);

// Sends the paused ones on, or fails them if the volume is fenced.
void vol_requests_resume(struct cg_volume *volume);

// Fails those that wait for a leader. A writer's changes that are in doubt survive -EAGAIN.
void vol_requests_fail_waiting(struct cg_volume *volume, int error);

// Fails those that wait for the leader of this copyset.
void vol_requests_fail_leaderless(struct vol_copyset *copyset, int error);

// Ends those in flight with vol_io_error.
void vol_requests_cancel(struct cg_volume *volume);

// Where the request's chunk begins in the volume as the volume's segments have it, bytes; stripes
// play no part.
uint64_t vol_request_chunk_start(const struct vol_request *request);

// Encodes the ChunkRequest; returns its length (at most VOL_MESSAGE_MAX).
#define VOL_MESSAGE_MAX (188U + CG_MDS_PATH_MAX + 16U)
uint32_t vol_request_encode(const struct vol_request *request, uint8_t *out);

struct vol_reply {
    uint32_t status;
    uint32_t mismatch;
    uint64_t volume_sn;       // BACKWARD: the volume has this number at least; 0: it does not say
    uint64_t served_requests; // by the server, on all volumes; 0: it does not say
    const uint8_t *runs;
    uint32_t runs_length;
    const uint8_t *redirect; // text
    uint32_t redirect_length;
};
// Decodes a ChunkResponse. 0 or -EPROTO.
int vol_reply_decode(const uint8_t *bytes, uint32_t length, struct vol_reply *out);

// ---- Chunkservers and copysets

struct vol_server {
    struct cg_list node;
    struct cg_client *client;
    struct cg_channel *channel;
    struct cg_list outstanding; // requests, in the order in which they were sent
    struct cg_timer watch;      // looks after them
    uint64_t ask_at_ns;         // while away: not to be asked before
    uint64_t pause_ns;          // while away: from one question to the next
    bool away;                  // its connection was lost, or it is silent
    char address[CG_MDS_ADDRESS_MAX];

    uint32_t index;               // among the client's servers
    bool source;                  // it serves a backup during a lazy restore
    struct cg_list presentations; // of tickets (access.c)
    uint64_t refusing_ns;         // since when it refuses the identity; 0: it does not
    char refusal[160];            // the reason
};

// Without an answer for this long a server of our own store is doubted: its heartbeats would have
// told, and the others may have chosen another leader.
#define VOL_DOUBT_NS (400 * CG_NS_PER_MS)

// CurveBS may apply a write twice if it is moved to another leader, so it gets libcurve's timeout.
static inline uint64_t vol_doubt_ns(const struct cg_volume *volume) {
    return volume->native ? VOL_DOUBT_NS : CG_NS_PER_S;
}

// The client's connection to a chunkserver. NULL when the address makes no sense or memory is
// short. `source`: the server is the process that runs a lazy restore.
struct vol_server *vol_server_get(struct cg_client *client, const char *address, bool source);
void vol_servers_free(struct cg_client *client);

// A request has been sent to it.
void vol_server_sent(struct vol_server *server, struct vol_request *request);

// It has answered something.
void vol_server_heard(struct vol_server *server);

// The connection was lost or cannot be made, or it is silent. Until it is heard again it leads
// nothing: the leaders of all copysets that it led are looked for, and it is asked itself ever more
// rarely. Nothing of that happens inside. Harmless when it is known.
void vol_server_lost(struct vol_server *server);

// Tracks whether the server refuses connections of this identity, after a call that has ended.
// `any_volume`: the call needs no ticket, so that an error reply counts too.
void vol_server_track_refusal(struct vol_server *server, const struct cg_rpc_call *call,
                              bool any_volume);

// What a call to a server ended with: whether that means vol_server_lost.
bool vol_server_is_loss(int status);

// For cg_rpc_call.overdue: how much longer to wait for a call that left at `sent_ns`, at most until
// `limit_ns`. Closes the connection if it is stuck; its calls then end with -ECONNRESET, later.
uint64_t vol_server_patience(struct vol_server *server, uint64_t sent_ns, uint64_t limit_ns);

// Whether it may be asked which copysets it leads; if it is away, the asker must then call
// vol_server_heard or vol_server_unanswered when the question has ended.
bool vol_server_may_ask(struct vol_server *server);
void vol_server_unanswered(struct vol_server *server);

// Another server says that this one, which is away, leads: it is asked soon.
void vol_server_named(struct vol_server *server);

struct vol_peer {
    char internal[CG_MDS_ADDRESS_MAX]; // as replicas name it
    struct vol_server *server;
};

struct vol_leader_query;

struct vol_copyset {
    struct cg_list node;    // hash chain
    struct cg_list waiting; // requests
    struct cg_list line;    // requests that a chunkserver had no room for, and later ones
    struct cg_timer line_timer;
    unsigned line_pauses; // without success
    struct cg_volume *volume;
    uint32_t pool;
    uint32_t id;
    struct vol_peer peers[CG_MDS_PEERS_MAX];
    unsigned peer_count;
    int leader;                      // index, or -1
    const struct vol_server *denied; // it said that it does not lead, or went away; or NULL
    unsigned outstanding;            // requests in flight
    unsigned rounds;                 // of asking for the leader, without success
    unsigned suspects;               // times in a row that the leader was doubted
    bool given_up;                   // its data is lost for good, so all requests fail
    bool looking;
    bool doubting;                  // looking while the leader is still used
    uint64_t doubted_ns;            // when that last began
    uint64_t peers_asked_ns;        // when the metadata server was last asked
    uint64_t preloaded_ns;          // when preload.c last got the peers; 0: never
    struct cg_timer timer;          // the next step of looking
    struct vol_leader_query *query; // while looking
    struct cg_mds_call peers_call;
};

// The copyset, made if need be (without peers). NULL when memory is short.
struct vol_copyset *vol_copyset_get(struct cg_volume *volume, uint32_t pool, uint32_t id);
void vol_copysets_stop(struct cg_volume *volume);
void vol_copysets_free(struct cg_volume *volume);

// Takes the peers of copysets of `pool` from an answer.
int vol_copyset_take_peers(struct cg_volume *volume, uint32_t pool,
                           const struct cg_mds_server *servers, uint32_t count);

// Adds the chunkserver that a replica has named. It stays until the metadata server next lists the
// peers. Returns its index, or -1 if the name is no usable address or the list is full.
int vol_copyset_add_peer(struct vol_copyset *copyset, const char *name, size_t length);

// Asks the metadata server where the copyset lives, unless that is under way or was done just now.
void vol_copyset_fetch_peers(struct vol_copyset *copyset);

static inline struct vol_server *vol_copyset_leader(const struct vol_copyset *copyset) {
    return copyset->leader < 0 ? NULL : copyset->peers[copyset->leader].server;
}

// ---- Leaders

// Looks for the leader unless that is under way; vol_request_routed is called, later, for each
// request on copyset->waiting. `suspect` (may be NULL): the server that did not do.
void vol_copyset_find_leader(struct vol_copyset *copyset, const struct vol_server *suspect);

// The leader owes an answer for long: asks the others, while it is used on.
void vol_copyset_doubt(struct vol_copyset *copyset);

// `server` is away: it leads none of the volume's copysets any more.
void vol_leaders_forget(struct cg_volume *volume, const struct vol_server *server);

// `from` says that the server with this address leads ("ip:port", as clients or as replicas name
// it, with or without ":index"). True: another peer that is not away; it is the leader from now on.
bool vol_copyset_take_hint(struct vol_copyset *copyset, const struct vol_server *from,
                           const uint8_t *text, uint32_t length);

// Ends looking, and what waits for it stays where it is.
void vol_copyset_stop_looking(struct vol_copyset *copyset);

// The peers have become others.
void vol_copyset_ask_anew(struct vol_copyset *copyset);

// `server` has done what only a leader does.
void vol_copyset_confirm(struct vol_copyset *copyset, const struct vol_server *server);

// ---- Segments

enum vol_segment_state {
    VOL_SEGMENT_UNKNOWN,
    VOL_SEGMENT_HOLE, // cached only by the exclusive writer
    VOL_SEGMENT_READY,
    VOL_SEGMENT_RETURNING, // being deallocated: IO waits
};

struct vol_chunk {
    uint64_t id;
    struct vol_copyset *copyset;
};

struct vol_segment {
    struct cg_volume *volume;
    uint64_t index;
    enum vol_segment_state state;
    bool emptied;                // it was trimmed completely, and its deallocation has begun
    uint32_t requests;           // in flight
    struct cg_list waiters;      // transfers
    struct cg_mds_call *call;    // under way, or NULL; part of a vol_segment_call
    uint32_t *copyset_ids;       // of `call`
    struct vol_trim *trim;       // NULL: nothing trimmed
    uint64_t hole_until_boot_ns; // who does not write asks again then whether it is a hole
    uint64_t hole_asked_ns;      // it was a hole at some time after this; 0: not known
    struct vol_parents *parents; // of a clone; NULL: none has the segment
    struct vol_chunk chunks[];
};

struct vol_segment_call {
    struct cg_mds_call mds;
    struct vol_segment *segment;
    bool had_source; // when it was sent: a clone's source, or parents, may have data of it
};

enum vol_found {
    VOL_FOUND_CHUNK,
    VOL_FOUND_HOLE,
    VOL_FOUND_WAIT,  // the transfer waits
    VOL_FOUND_ERROR, // memory is short
};

// Looks the chunk up; on VOL_FOUND_CHUNK `segment` is set, on VOL_FOUND_HOLE it may be.
enum vol_found vol_segment_find(struct vol_transfer *transfer, uint64_t chunk_index,
                                struct vol_segment **segment);

// As vol_segment_find for the segment `index`. If that takes the MDS, it only returns
// VOL_FOUND_WAIT, with the segment.
enum vol_found vol_segment_look_up(const struct vol_transfer *transfer, uint64_t index,
                                   struct vol_segment **segment);

// vol_engine.needs_mds.
bool vol_segments_need_mds(struct cg_volume *volume, const struct cg_io *io);

// The index of the first segment after this one, which is a hole without parents, that is not known
// to be such a hole for the transfer.
uint64_t vol_segment_holes_end(struct vol_transfer *transfer, uint64_t index);

// Wakes those who waited for the segment.
void vol_segment_wake(struct vol_segment *segment);
void vol_segments_wake(struct cg_volume *volume);
// What is known of where the chunks are is asked for again.
void vol_segments_forget(struct cg_volume *volume);
void vol_segments_stop(struct cg_volume *volume);
void vol_segments_free(struct cg_volume *volume);

// ---- Trim

// These bytes of the segment (in the order of its chunks) were trimmed; are about to be written.
void vol_trim_mark(struct vol_segment *segment, uint64_t offset, uint64_t length);
void vol_trim_clear(struct vol_segment *segment, uint64_t offset, uint64_t length);
void vol_trim_free(struct vol_segment *segment);
// If the transfer, which trims, has come to a segment that it covers as a whole: gives it back
// rather than writing zeros. True: the transfer waits for that.
bool vol_trim_whole(struct vol_transfer *transfer, struct vol_segment *segment);

// ---- Reads without a request

void vol_local_open(struct cg_volume *volume);
void vol_local_close(struct cg_volume *volume);

// Any thread: 0, or -EAGAIN when it takes a request. `may_wait`: for the disk, for a moment.
int vol_local_read(struct cg_volume *volume, void *data, uint64_t length, uint64_t offset,
                   bool may_wait);

// The one piece that such a read has; false if it takes a request.
bool vol_local_piece(const struct cg_volume *volume, uint64_t length, uint64_t offset,
                     struct cg_piece *out);
void vol_local_count(struct cg_volume *volume);

// Begins to read from this machine's disk (disk_read.c). False: it takes a request.
bool vol_disk_read(struct vol_io *io);
void vol_disk_destroy(struct cg_client *client);

// A request leaves, has succeeded, has failed without an answer.
void vol_local_sending(struct vol_request *request);
void vol_local_answered(struct vol_request *request);
void vol_local_failed(struct vol_request *request);

// The segment's chunks are about to become others.
void vol_local_forget(const struct vol_segment *segment);

#endif
