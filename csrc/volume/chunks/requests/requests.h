// SPDX-License-Identifier: BSD-3-Clause
// Requests to chunkservers, each with all its attempts.
//
//   message.c       encodes requests and decodes replies
//   watch.c         detects a server that leaves its requests unanswered
//   local_hints.c   tells the local reader what the requests have shown
//   replica_read.c  begins a long read at a replica on this machine
//   inherit.c       the additional work of a clone's requests
//   request.c       sends one request, and has it wait
//   line.c          the retry queue for changes that an overloaded chunkserver refused
//   reply.c         interprets the reply, and decides on a retry
//   piece.c         makes the request for one piece of a transfer
#ifndef CG_VOLUME_CHUNKS_REQUESTS_REQUESTS_H
#define CG_VOLUME_CHUNKS_REQUESTS_REQUESTS_H

#include "base/buffer.h"
#include "base/held.h"
#include "volume/chunks/map/ancestry.h"

#define VOL_REQUEST_IOV 4

struct vol_scan_ask;

// Called once when a request has completed. The request is already on the free list.
typedef void vol_request_done(struct vol_transfer *transfer, const struct vol_request *request,
                              int result);

enum vol_request_state {
    VOL_REQUEST_IDLE,      // free, being handled, or pausing before a retry
    VOL_REQUEST_IN_FLIGHT, // on its server's `outstanding`
    VOL_REQUEST_MOVING,    // being cancelled at its server, to be sent to another
    // In these states the request is on a list, and fails at its IO's deadline.
    VOL_REQUEST_AWAITS_LEADER,
    VOL_REQUEST_AWAITS_LEASE,
    VOL_REQUEST_IN_LINE, // in its copyset's retry queue (line.c)
};

struct vol_request {
    struct cg_rpc_call call;
    struct cg_list node;      // on the free list, a waiting list, or its server's `outstanding`
    struct cg_list unsettled; // changes: on sending.unsettled, in order of `sequence`
    struct cg_timer timer;    // backoff, or the deadline while waiting
    struct cg_volume *volume;
    struct vol_transfer *transfer;
    vol_request_done *done;
    struct vol_segment *segment;
    struct vol_copyset *copyset;
    const struct vol_parent *parent; // the chunk's owner; NULL: the volume itself
    struct vol_server *sent_to;      // the server of the last attempt
    uint64_t chunk_id;
    uint64_t sequence;
    uint64_t sn;              // changes: the volume's `seq` when the request began
    uint64_t newest_snapshot; // changes: snapshots.newest at that time; 0: none
    uint64_t segment_offset;  // bytes, in the order of the segment's chunks
    uint64_t volume_offset;   // bytes
    uint64_t retry_delay_ns;  // pause before a retry if the leader is unchanged
    uint64_t sent_ns;         // time of the last attempt
    struct vol_refusal refusal;
    uint32_t chunk_offset;
    uint32_t length;
    uint32_t timeouts; // attempts that timed out or lost their connection
    uint32_t overloads;
    uint32_t redirects;
    uint32_t failures; // failed attempts, for the backoff
    uint32_t doubts;   // attempts that a chunkserver may have executed, or may still execute
    uint8_t kind;      // enum vol_kind
    uint8_t state;     // enum vol_request_state
    bool overdue;      // the last attempt has been counted as a timeout
    bool as_writer;    // the last attempt carried the writer's epoch
    bool inherits;     // when it began, parents could have what the chunk lacks
    bool lacks;        // READ: the reply reports which blocks the chunk has
    bool called;       // released from the retry queue, so it does not join it again
    uint32_t mismatch; // COMPARE_AND_WRITE
    struct cg_local_door *door;  // READ: the server's local-read socket, or NULL
    uint64_t generation;         // of the door's map when the request was sent
    struct cg_buffer *held_data; // READ: what a replica on this machine has, or NULL
    struct cg_held held;         // describes it
    int iovcnt;
    struct iovec *iov_heap; // when iov is too small
    struct iovec iov[VOL_REQUEST_IOV];
    struct vol_scan_ask *ask; // BLOCK_STATUS
    // BLOCK_STATUS: the request is a ScanChunks. Its attachment is iov[0], and the reply's is
    // iov[1].
    bool bulk;
    const uint8_t *runs; // the reply's block runs; valid only while the reply is handled
    uint32_t runs_length;
    bool hole; // READ, BLOCK_STATUS: the chunk does not exist
};

// Sends an attempt to the leader. The request may instead wait for the lease, the retry queue or a
// leader, or complete inside this call.
void vol_request_send(struct vol_request *request);
// The request waits for the lease, or for its copyset's leader, or fails with -ENOMEM. `suspect` as
// for vol_copyset_find_leader.
void vol_request_await_lease(struct vol_request *request);
void vol_request_await_leader(struct vol_request *request, const struct vol_server *suspect);
// Takes a waiting request off its list, and stops its timer.
void vol_request_end_wait(struct vol_request *request);
// Sends another attempt after a pause, but not later than the IO's deadline.
void vol_request_retry_after(struct vol_request *request, uint64_t delay_ns);
// Completes a request that is not in flight, with 0 or -errno.
void vol_request_finish(struct vol_request *request, int result);
// Gives a change the volume's present snapshot numbers.
void vol_request_number(struct vol_request *request);

// True for a change of the volume's writer that a chunkserver may still execute. Only a reply or a
// new epoch decides its outcome. It is therefore retried even while the shared state is unknown,
// because a gateway that fences the change's initiator waits for it.
bool vol_request_must_settle(const struct vol_request *request);

// Completes a request that concerns a clone's parent, and returns true, if the clone no longer
// needs that parent. The parent may have been deleted, so a read is repeated on the clone itself. A
// write of missing blocks is dropped, because they may have been written and trimmed since they
// were read.
bool vol_request_is_over(struct vol_request *request);

// cg_rpc_call.done and cg_rpc_call.overdue of every request (reply.c).
void vol_request_on_reply(struct cg_rpc_call *call);
uint64_t vol_request_on_overdue(struct cg_rpc_call *call);

// vol_sending.search_ended: moves or resumes the copyset's requests, or fails those that wait.
void vol_requests_search_ended(struct vol_copyset *copyset, int error);

// ---- A copyset's retry queue (line.c), for changes on Copygate's chunkservers

static inline bool vol_line_applies(const struct vol_request *request) {
    return request->volume->native && vol_kind_changes(request->kind);
}
// Puts the request into the queue, in the order of sequence numbers, or fails it.
void vol_line_stand(struct vol_request *request);
// Handles an overload reply. Returns true if the request has joined the queue (or has failed), and
// false if the queue does not apply to it.
bool vol_line_refused(struct vol_request *request);
// Reports that the chunkserver has accepted a change, and releases two queued requests.
void vol_line_advance(struct vol_copyset *copyset);

// Allocates the volume's inflight_max requests. Returns 0 or -ENOMEM.
int vol_requests_create(struct cg_volume *volume);

// Takes a free request. Returns NULL if all are in use.
struct vol_request *vol_request_get(struct cg_volume *volume);

// Points the request's iovecs at `length` bytes of its transfer's memory, from byte `skip` on.
// Returns 0 or -ENOMEM.
int vol_request_slice(struct vol_request *request, uint64_t skip, uint32_t length);

// Sends the request, and retries as needed until its IO's deadline. Calls `done` once, possibly
// inside this call.
void vol_request_start(struct vol_request *request);

// Resumes the requests that wait for the lease. Each is sent, waits again, or fails if the volume
// is fenced.
void vol_requests_resume(struct cg_volume *volume);

// Fails the requests that wait for a leader or in a retry queue. With -EAGAIN, it keeps a writer's
// changes that a chunkserver may still execute.
void vol_requests_fail_waiting(struct cg_volume *volume, int error);

// Fails the requests in flight with vol_io_error, which must not be 0.
void vol_requests_cancel(struct cg_volume *volume);

// Returns the byte offset of the request's chunk in the volume, in the order of the segments'
// chunks. Striping is ignored.
uint64_t vol_request_chunk_start(const struct vol_request *request);

// vol_request_encode writes the ChunkRequest to `out`, and returns its length (at most this).
#define VOL_MESSAGE_MAX (188U + CG_MDS_PATH_MAX + 16U)
uint32_t vol_request_encode(const struct vol_request *request, uint8_t *out);

struct vol_reply {
    uint32_t status;
    uint32_t mismatch;
    uint64_t volume_sn;       // BACKWARD: a lower bound of the volume's `seq`; 0: not reported
    uint64_t served_requests; // by the server, on all volumes; 0: not reported
    const uint8_t *runs;
    uint32_t runs_length;
    const uint8_t *redirect; // text
    uint32_t redirect_length;
    bool unchanged;
};
// Decodes a ChunkResponse. The pointers in *out refer to `bytes`. Returns 0 or -EPROTO.
int vol_reply_decode(const uint8_t *bytes, uint32_t length, struct vol_reply *out);

// Whether the request names the source.
static inline bool vol_clone_names_source(const struct vol_request *request) {
    return request->volume->clone != NULL &&
           (request->kind == VOL_READ || request->kind == VOL_WRITE ||
            request->kind == VOL_WRITE_ZERO_DATA) &&
           vol_clone_has(request->volume, request->segment->index);
}

// Records that `request` is being sent to the server, and watches for its reply.
void vol_server_sent(struct vol_server *server, struct vol_request *request);

// Report that an attempt is being sent, has succeeded, or has got no reply. A successful read
// enables local reads of its chunk, and a missing reply suspends those from its server.
void vol_local_sending(struct vol_request *request);
void vol_local_answered(struct vol_request *request);
void vol_local_failed(struct vol_request *request);

// ---- Long reads at a replica on this machine (replica_read.c)

// Returns true if the read has begun there. `send` is then called within a quarter of a second,
// but not inside this call.
bool vol_replica_read(struct vol_request *request, void (*send)(struct vol_request *request));
// Handles the leader's successful reply. Returns true if it confirms the held data, which is
// then copied to the caller.
bool vol_replica_read_ended(struct vol_request *request, const struct vol_reply *reply);

// ---- Clones (inherit.c)

// Records in the cached map that a change of the clone's own chunk begins.
void vol_parents_changing(const struct vol_request *request);

// Handles the reply to a read of a clone's chunk: reads the blocks that the chunk lacks from
// parents, as part of the same transfer. Call it before the request completes. Returns 0, -ENOMEM,
// or -EPROTO if the reply has no valid block runs.
int vol_parents_read_missing(struct vol_request *request);

// Merges the reply to a VOL_ORIGIN request into the cached map. Returns 0 or -EIO.
int vol_origin_take(struct vol_transfer *transfer, const struct vol_request *request);

// ---- Transfers (piece.c)

// Starts a request for the transfer's next piece, and advances the cursor. The request goes to the
// chunk of `parent`, or to the volume's own chunk if that is NULL. Returns false if the transfer
// waits for a free request, or has failed.
bool vol_transfer_request(struct vol_transfer *transfer, const struct cg_piece *piece,
                          struct vol_segment *segment, const struct vol_parent *parent);

// Advances the transfer over a hole of `length` bytes. A read gets zeros and a block status reports
// the hole. Zeroing and trimming have nothing to do.
void vol_transfer_pass_hole(struct vol_transfer *transfer, uint64_t length);

#endif
