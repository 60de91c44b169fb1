// SPDX-License-Identifier: BSD-3-Clause
//
// One request to a chunkserver. vol_request_start prepares it, and vol_request_send sends an
// attempt to the copyset's leader. on_reply then either schedules another attempt or calls finish.
// Attempts continue until the deadline of the IO. All attempts of a change carry the same sequence
// number, so the copyset executes it only once.
#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/log.h"
#include "base/varint.h"
#include "gateway/proto/chunk.pb.h"
#include "rpc/chunk_scan.h"
#include "rpc/chunk_status.h"
#include "rpc/server.h"
#include "volume/chunks/chunks.h"
#include "volume/chunks/clone.h"
#include "volume/chunks/parents.h"
#include "volume/home.h"

// A reply is overdue after 1 s, doubling up to 8 s, but is still awaited (on_overdue). A failed
// attempt is repeated after 100 ms, and a redirected one after 10 ms. After an overload reply, the
// pause doubles from 100 ms up to 8 s.
#define RPC_TIMEOUT_NS  (1 * CG_NS_PER_S)
#define RPC_TIMEOUT_MAX 3U // doublings: 8 s
// An attempt is repeated after this time even if its server lives. Ours ignore the repetition of a
// change, but CurveBS applies it again.
#define ATTEMPT_NS         (8 * CG_NS_PER_S)
#define ATTEMPT_MAX_NS     (32 * CG_NS_PER_S)
#define RETRY_DELAY_NS     (100 * CG_NS_PER_MS)
#define REDIRECT_DELAY_NS  (10 * CG_NS_PER_MS)
#define REDIRECTS_AT_ONCE  3U // of one request; later redirects are followed after a pause
#define DELAY_DOUBLINGS    3U
#define OVERLOAD_DELAY_NS  (100 * CG_NS_PER_MS)
#define OVERLOAD_MAX_NS    (8 * CG_NS_PER_S)
#define OVERLOAD_DOUBLINGS 7U
// The longest pause of a read that an overloaded Copygate chunkserver has refused. A read is cheap
// to repeat, because it carries no data. Refused changes wait in a queue instead (line.c).
#define OVERLOAD_OURS_MAX_NS (400 * CG_NS_PER_MS)

#define CHUNK_SERVICE "curve.chunkserver.ChunkService"

static const struct cg_rpc_method methods[] = {
    [VOL_READ] = {CHUNK_SERVICE, "ReadChunk"},
    [VOL_WRITE] = {CHUNK_SERVICE, "WriteChunk"},
    [VOL_WRITE_ZERO_DATA] = {CHUNK_SERVICE, "WriteChunk"},
    [VOL_WRITE_ZEROES] = {CHUNK_SERVICE, "WriteZeroesChunk"},
    [VOL_TRIM] = {CHUNK_SERVICE, "TrimChunk"},
    [VOL_COMPARE_AND_WRITE] = {CHUNK_SERVICE, "CompareAndWriteChunk"},
    [VOL_BLOCK_STATUS] = {CHUNK_SERVICE, "GetBlockStatus"},
    [VOL_ORIGIN] = {CHUNK_SERVICE, "GetBlockStatus"},
};

// The data of VOL_WRITE_ZERO_DATA, whatever its length.
static const uint8_t zeros[VOL_REQUEST_CURVEBS];

static const struct cg_rpc_method read_snapshot = {CHUNK_SERVICE, "ReadChunkSnapshot"};
static const struct cg_rpc_method scan_chunks = {CHUNK_SERVICE, "ScanChunks"};

static void on_reply(struct cg_rpc_call *call);
static uint64_t on_overdue(struct cg_rpc_call *call);
static void on_timer(struct cg_timer *timer);

// Requests are initialized one ahead of their use, so an idle volume touches little memory, and the
// free list is empty only when all are in use.
static void prepare_request(struct cg_volume *volume) {
    struct vol_sending *sending = &volume->sending;
    if (!cg_list_empty(&sending->free) || sending->prepared == sending->inflight_max) {
        return;
    }
    struct vol_request *request = &sending->requests[sending->prepared++];
    memset(request, 0, sizeof(*request));
    request->volume = volume;
    request->call.overdue = on_overdue;
    request->call.done = on_reply;
    cg_list_init(&request->unsettled);
    cg_list_init(&request->call.node);
    cg_list_init(&request->node);
    cg_list_push_back(&sending->free, &request->node);
}

struct vol_request *vol_request_get(struct cg_volume *volume) {
    struct cg_list *node = cg_list_pop_front(&volume->sending.free);
    prepare_request(volume);
    return node == NULL ? NULL : CG_CONTAINER_OF(node, struct vol_request, node);
}

// Appends `length` bytes of the transfer's memory, from byte `skip` on, to the request's iovecs, of
// which `before` are in use.
static int slice_into(struct vol_request *request, uint64_t skip, uint64_t length, int before) {
    const struct vol_transfer *transfer = request->transfer;
    int count = vol_iov_slice(transfer->iov, transfer->iovcnt, skip, length, NULL);
    struct iovec *out = request->iov_heap != NULL ? request->iov_heap : request->iov;
    if (before + count > VOL_REQUEST_IOV) {
        struct iovec *heap = malloc((size_t)(before + count) * sizeof(*heap));
        if (heap == NULL) {
            return -ENOMEM;
        }
        memcpy(heap, out, (size_t)before * sizeof(*heap));
        free(request->iov_heap);
        request->iov_heap = heap;
        out = heap;
    }
    vol_iov_slice(transfer->iov, transfer->iovcnt, skip, length, out + before);
    request->iovcnt = before + count;
    return 0;
}

int vol_request_slice(struct vol_request *request, uint64_t skip, uint32_t length) {
    const struct vol_transfer *transfer = request->transfer;
    request->iovcnt = 0;
    request->iov_heap = NULL;
    switch (transfer->kind) {
    case VOL_READ:
    case VOL_WRITE:
        // The common case: one piece of memory.
        if (transfer->iovcnt == 1) {
            request->iov[0] = (struct iovec){(uint8_t *)transfer->iov->iov_base + skip, length};
            request->iovcnt = 1;
            return 0;
        }
        return slice_into(request, skip, length, 0);
    case VOL_COMPARE_AND_WRITE: {
        int error = slice_into(request, skip, length, 0);
        return error != 0 ? error
                          : slice_into(request, transfer->length + skip, length, request->iovcnt);
    }
    case VOL_WRITE_ZERO_DATA:
        assert(length <= sizeof(zeros));
        request->iov[0] = (struct iovec){(void *)(uintptr_t)zeros, length};
        request->iovcnt = 1;
        return 0;
    default:
        return 0;
    }
}

// True for a change of the volume's writer that a chunkserver may still execute. Only a reply or a
// new epoch decides its outcome. It is therefore retried even while the shared state is unknown,
// because a gateway that fences the change's initiator waits for it.
static bool must_settle(const struct vol_request *request) {
    return request->doubts > 0 && vol_kind_changes(request->kind) && request->volume->native &&
           request->volume->exclusive;
}

static void finish(struct vol_request *request, int result) {
    struct cg_volume *volume = request->volume;
    struct vol_transfer *transfer = request->transfer;
    struct vol_segment *segment = request->segment;
    assert(!request->in_flight);
    if (request->waiting || request->paused || request->in_line) {
        request->waiting = false;
        request->paused = false;
        request->in_line = false;
        cg_list_remove(&request->node);
    }
    cg_timer_disarm(&request->timer);
    cg_list_remove(&request->unsettled);
    if (request->iov_heap != NULL) {
        free(request->iov_heap);
        request->iov_heap = NULL;
    }
    segment->requests--;
    if (vol_kind_changes(request->kind)) {
        vol_snapshots_ended(volume, request->sn);
        if (result != 0 && segment->parents != NULL) {
            segment->parents->unsure = true; // the change may still take effect
        }
        // An abandoned change may still be executed. The session is then left open, like that of a
        // crashed writer, so that a change of the shared state needs a takeover. This also holds if
        // this client was fenced, because that takeover may never finish.
        if (result != 0 && (result == -ETIMEDOUT || result == vol_io_error(volume))) {
            volume->passed_on |= volume->shared.follows && must_settle(request);
        }
    }
    if (result == 0 && (request->kind == VOL_TRIM || transfer->trims)) {
        vol_trim_mark(segment, request->segment_offset, request->length);
    }
    if (result == 0 && request->hole && request->kind == VOL_READ) {
        for (int i = 0; i < request->call.receive_iovcnt; i++) {
            memset(request->call.receive_iov[i].iov_base, 0, request->call.receive_iov[i].iov_len);
        }
    }
    if (result == -EILSEQ) {
        struct vol_io *io = CG_CONTAINER_OF(transfer, struct vol_io, transfer);
        vol_io_public(io)->mismatch_offset = request->mismatch;
    }
    // The free list is a stack, because the request just used is still in the CPU cache.
    cg_list_push_front(&volume->sending.free, &request->node);
    vol_transfer_request_done(transfer, request, result);
    if (!cg_list_empty(&volume->sending.queue)) {
        vol_queue_run(volume);
    }
}

static void vol_snapshots_number(struct vol_request *request) {
    struct cg_volume *volume = request->volume;
    request->sn = volume->seq;
    request->newest_snapshot = volume->snapshots.newest;
}

void vol_request_start(struct vol_request *request) {
    struct cg_volume *volume = request->volume;
    request->timeouts = 0;
    request->overloads = 0;
    request->called = false;
    request->redirects = 0;
    request->failures = 0;
    request->doubts = 0;
    request->retry_delay_ns = 0;
    request->sent_to = NULL;
    request->refusal.since_ns = 0;
    request->hole = false;
    request->runs_length = 0;
    struct cg_rpc_call *call = &request->call;
    bool of_snapshot =
        request->kind == VOL_READ && (request->parent != NULL || volume->snapshots.shown != 0);
    request->inherits = request->parent == NULL && vol_inherits(request->segment);
    request->lacks = request->kind == VOL_READ && request->inherits;
    call->method = of_snapshot ? &read_snapshot : &methods[request->kind];
    call->copies = false;
    call->send_buffer = NULL;
    if (request->transfer->buffered && request->kind == VOL_WRITE) {
        call->send_buffer = ((const struct cg_buffered *)request->transfer->iov)->buffer;
    }
    if (request->bulk) {
        call->method = &scan_chunks;
        call->send_iov = &request->iov[0];
        call->send_iovcnt = 1;
        call->send_length = (uint32_t)request->iov[0].iov_len;
        call->receive_iov = &request->iov[1];
        call->receive_iovcnt = 1;
        call->receive_capacity = (uint32_t)request->iov[1].iov_len;
    } else if (request->kind == VOL_READ) {
        call->receive_iov = request->iov;
        if (request->iov_heap != NULL) {
            call->receive_iov = request->iov_heap;
        }
        call->receive_iovcnt = request->iovcnt;
        call->receive_capacity = request->length;
        call->send_iovcnt = 0;
        call->send_length = 0;
    } else {
        call->receive_iovcnt = 0;
        call->receive_capacity = 0;
        call->send_iov = request->iov_heap != NULL ? request->iov_heap : request->iov;
        call->send_iovcnt = request->iovcnt;
        call->send_length = request->iovcnt == 0                     ? 0
                            : request->kind == VOL_COMPARE_AND_WRITE ? 2 * request->length
                                                                     : request->length;
    }
    if (vol_kind_changes(request->kind)) {
        request->sequence = volume->sending.next_sequence++;
        vol_snapshots_number(request);
        vol_parents_changing(request);
        cg_list_push_back(&volume->sending.unsettled, &request->unsettled);
        if (request->segment->trim != NULL && request->kind != VOL_TRIM &&
            !request->transfer->trims) {
            vol_trim_clear(request->segment, request->segment_offset, request->length);
        }
    }
    vol_request_send(request);
}

static bool arm(struct vol_request *request, uint64_t at) {
    request->timer.fire = on_timer;
    return cg_timer_arm(request->volume->reactor, &request->timer, at) == 0;
}

bool vol_request_wait(struct vol_request *request) {
    if (!arm(request, request->transfer->deadline_ns)) {
        finish(request, -ENOMEM);
        return false;
    }
    return true;
}

// Puts the request on a list until it is resumed or its IO's deadline passes. Returns false if the
// request has failed instead.
static bool wait_on(struct vol_request *request, struct cg_list *list) {
    if (!vol_request_wait(request)) {
        return false;
    }
    cg_list_push_back(list, &request->node);
    return true;
}

// Completes a request that concerns a clone's parent, and returns true, if the clone no longer
// needs that parent. The parent may have been deleted, so a read is repeated on the clone itself. A
// write of missing blocks is dropped, because they may have been written and trimmed since they
// were read.
static bool is_over(struct vol_request *request) {
    bool of_parent = request->parent != NULL || request->transfer->only_missing;
    if (!of_parent || request->volume->ancestry.needed) {
        return false;
    }
    request->transfer->again = request->kind == VOL_READ;
    request->hole = true;
    finish(request, 0);
    return true;
}

void vol_request_send(struct vol_request *request) {
    struct cg_volume *volume = request->volume;
    uint64_t now = cg_reactor_now(volume->reactor);
    uint64_t deadline = request->transfer->deadline_ns;
    if (vol_io_error(volume) != 0) {
        finish(request, vol_io_error(volume));
        return;
    }
    if (now >= deadline) {
        finish(request, -ETIMEDOUT);
        return;
    }
    if (request->transfer->withdrawn && request->doubts == 0) {
        finish(request, -ECANCELED);
        return;
    }
    if (request->transfer->view != volume->shared.view && !must_settle(request)) {
        finish(request, -EAGAIN);
        return;
    }
    if (is_over(request)) {
        return;
    }
    if (request->sent_to != NULL && !vol_may_go_on(volume) && !must_settle(request) &&
        !request->transfer->witness) {
        request->paused = wait_on(request, &volume->sending.paused);
        return;
    }
    if (vol_line_join(request)) {
        return;
    }
    struct vol_server *server = vol_copyset_leader(request->copyset);
    if (server == NULL) {
        request->waiting = wait_on(request, &request->copyset->waiting);
        if (request->waiting) {
            vol_copyset_find_leader(request->copyset, NULL);
        }
        return;
    }
    uint8_t message[VOL_MESSAGE_MAX];
    struct cg_rpc_call *call = &request->call;
    // A lazy restore has one server, which may be slow. Early retries only lengthen its queue.
    bool longest = server->source || request->timeouts >= RPC_TIMEOUT_MAX;
    uint64_t timeout = RPC_TIMEOUT_NS << (longest ? RPC_TIMEOUT_MAX : request->timeouts);
    call->request = message;
    call->request_length = vol_request_encode(request, message);
    call->timeout_ns = timeout < deadline - now ? timeout : deadline - now;
    cg_count(&volume->metrics.requests, 1);
    if (request->sent_to != NULL) {
        cg_count(&volume->metrics.retries, 1);
    }
    request->sent_to = server;
    request->as_writer = volume->send_epoch;
    request->doubts++;
    request->in_flight = true;
    request->overdue = false;
    request->copyset->outstanding++;
    vol_server_sent(server, request);
    vol_local_sending(request);
    vol_access_present(volume, server);
    cg_channel_call(server->channel, call);
}

static void retry_after(struct vol_request *request, uint64_t delay_ns) {
    uint64_t at = cg_reactor_now(request->volume->reactor) + delay_ns;
    uint64_t deadline = request->transfer->deadline_ns;
    if (!arm(request, at < deadline ? at : deadline)) {
        finish(request, -ENOMEM);
    }
}

static void on_timer(struct cg_timer *timer) {
    struct vol_request *request = CG_CONTAINER_OF(timer, struct vol_request, timer);
    if (request->waiting || request->paused || request->in_line) {
        finish(request, -ETIMEDOUT);
    } else {
        vol_request_send(request);
    }
}

// Doubles `first` for each earlier occurrence, up to RETRY_DELAY_NS.
static uint64_t growing_delay(uint64_t first, uint32_t times) {
    uint64_t delay = first << (times < DELAY_DOUBLINGS ? times : DELAY_DOUBLINGS);
    return delay < RETRY_DELAY_NS ? delay : RETRY_DELAY_NS;
}

// The pause before another attempt at a leader that did not respond. A Copygate chunkserver may
// soon be elected again, so its pause starts short.
static uint64_t failure_delay(struct vol_request *request) {
    uint64_t first = request->volume->native ? REDIRECT_DELAY_NS : RETRY_DELAY_NS;
    uint64_t delay = first << MIN(request->failures, DELAY_DOUBLINGS);
    request->failures++;
    return vol_scatter(request->volume, delay);
}

// The attempt has failed at the presumed leader, so this looks the leader up. A different leader
// gets the request immediately, and the same one after `delay_if_same_ns`.
static void reroute(struct vol_request *request, uint64_t delay_if_same_ns) {
    struct vol_copyset *copyset = request->copyset;
    struct vol_server *leader = vol_copyset_leader(copyset);
    if (leader != NULL && leader != request->sent_to) {
        vol_request_send(request); // another request has already found the new leader
        return;
    }
    request->retry_delay_ns = delay_if_same_ns;
    request->waiting = wait_on(request, &copyset->waiting);
    if (request->waiting) {
        vol_copyset_find_leader(copyset, request->sent_to);
    }
}

void vol_request_routed(struct vol_request *request) {
    assert(request->waiting);
    request->waiting = false;
    cg_list_remove(&request->node);
    cg_timer_disarm(&request->timer);
    if (vol_copyset_leader(request->copyset) == request->sent_to && request->sent_to != NULL) {
        retry_after(request, request->retry_delay_ns);
    } else {
        vol_request_send(request);
    }
}

void vol_request_move(struct vol_request *request) {
    assert(request->in_flight && !request->moving);
    request->moving = true;
    cg_channel_cancel(request->sent_to->channel, &request->call);
    request->moving = false;
    vol_local_failed(request);
    vol_request_send(request);
}

// Handles a redirect. The new leader is the one that the reply names, or one that another request
// has found.
static void follow(struct vol_request *request, const struct vol_reply *reply) {
    struct vol_copyset *copyset = request->copyset;
    cg_count(&request->volume->metrics.redirects, 1);
    bool at_once = request->redirects < REDIRECTS_AT_ONCE;
    uint64_t delay =
        growing_delay(REDIRECT_DELAY_NS, at_once ? 0 : request->redirects - REDIRECTS_AT_ONCE);
    request->redirects++;
    const struct vol_server *leader = vol_copyset_leader(copyset);
    if ((leader == NULL || leader == request->sent_to) &&
        !vol_copyset_take_hint(copyset, request->sent_to, reply->redirect,
                               reply->redirect_length)) {
        reroute(request, delay);
    } else if (at_once) {
        vol_request_send(request);
    } else {
        retry_after(request, delay); // the replicas redirect to each other
    }
}

void vol_requests_resume(struct cg_volume *volume) {
    struct cg_list ready;
    cg_list_init(&ready);
    cg_list_splice_back(&ready, &volume->sending.paused);
    while (!cg_list_empty(&ready)) {
        struct vol_request *request = CG_CONTAINER_OF(ready.next, struct vol_request, node);
        cg_list_remove(&request->node);
        cg_timer_disarm(&request->timer);
        request->paused = false;
        vol_request_send(request);
    }
}

void vol_requests_fail_waiting(struct cg_volume *volume, int error) {
    for (uint32_t i = 0; i < volume->sending.prepared; i++) {
        struct vol_request *request = &volume->sending.requests[i];
        if ((request->waiting || request->in_line) && (error != -EAGAIN || !must_settle(request))) {
            finish(request, error);
        }
    }
}

void vol_requests_fail_leaderless(struct vol_copyset *copyset, int error) {
    struct cg_list failing; // completions may add new requests
    cg_list_init(&failing);
    cg_list_splice_back(&failing, &copyset->waiting);
    while (!cg_list_empty(&failing)) {
        finish(CG_CONTAINER_OF(failing.next, struct vol_request, node), error);
    }
}

void vol_requests_cancel(struct cg_volume *volume) {
    assert(vol_io_error(volume) != 0);
    for (uint32_t i = 0; i < volume->sending.prepared; i++) {
        struct vol_request *request = &volume->sending.requests[i];
        if (request->in_flight) {
            cg_channel_cancel(request->sent_to->channel, &request->call);
        }
    }
}

uint64_t vol_scatter(struct cg_volume *volume, uint64_t pause_ns) {
    volume->random = volume->random * 1664525U + 1013904223U;
    return pause_ns - pause_ns / 10 + (uint64_t)(volume->random >> 8) % (pause_ns / 5);
}

static void on_overload(struct vol_request *request) {
    struct cg_volume *volume = request->volume;
    cg_count(&volume->metrics.overloads, 1);
    request->doubts--; // this try was refused before it was logged
    if (request->transfer->withdrawn && request->doubts == 0) {
        finish(request, -ECANCELED);
        return;
    }
    if (vol_line_refused(request)) {
        return;
    }
    uint32_t doublings =
        request->overloads < OVERLOAD_DOUBLINGS ? request->overloads : OVERLOAD_DOUBLINGS;
    request->overloads++;
    uint64_t delay = OVERLOAD_DELAY_NS << doublings;
    uint64_t longest = volume->native ? OVERLOAD_OURS_MAX_NS : OVERLOAD_MAX_NS;
    retry_after(request, vol_scatter(volume, delay < longest ? delay : longest));
}

// The chunk that the metadata server maps to this offset belongs to another volume or offset.
static void on_other_volume(struct vol_request *request) {
    const struct cg_volume *volume = request->volume;
    cg_log(
        CG_LOG_ERROR,
        "%s (volume %" PRIu64 "): the metadata server maps chunk %" PRIu64 " to offset %" PRIu64
        ", but the chunkserver %s has it for another volume or offset; see that chunkserver's log",
        volume->path, volume->file_id, request->chunk_id, vol_request_chunk_start(request),
        request->sent_to->address);
    finish(request, -EIO);
}

static void refuse(struct vol_request *request, uint32_t status, int error) {
    cg_log(CG_LOG_ERROR,
           "%s: chunk %" PRIu64 " at offset %u, %u bytes: the chunkserver %s returned status %u",
           request->volume->path, request->chunk_id, request->chunk_offset, request->length,
           request->sent_to->address, status);
    finish(request, error);
}

// Reads the blocks that the clone lacks from its parent.
static void read_missing(struct vol_request *request) {
    int error = vol_parents_read_missing(request);
    if (error == -EPROTO) {
        cg_log(CG_LOG_ERROR,
               "%s is a clone, but the chunkserver %s does not report missing blocks: check "
               "whether it runs an old version",
               request->volume->path, request->sent_to->address);
        error = -EIO;
    }
    finish(request, error);
}

static void on_missing_chunk(struct vol_request *request) {
    if (request->lacks) {
        request->hole = true;
        read_missing(request);
        return;
    }
    if (request->kind == VOL_WRITE || request->kind == VOL_WRITE_ZERO_DATA ||
        request->kind == VOL_COMPARE_AND_WRITE || vol_clone_names_source(request)) {
        refuse(request, CG_STATUS(CHUNK_NOTEXIST), -EIO);
        return;
    }
    if ((!request->volume->send_epoch || vol_reads_need_lease(request->volume)) &&
        !vol_lease_holds(request->volume)) {
        // The chunk was never written, or the volume was deleted. Only a valid lease shows that the
        // volume still exists, so the request waits for its renewal.
        request->paused = wait_on(request, &request->volume->sending.paused);
        return;
    }
    request->hole = true; // never written: zeros
    finish(request, 0);
}

// A chunkserver describes a missing chunk as one run of absent blocks.
static bool may_be_missing(const struct vol_request *request) {
    if (request->bulk) {
        uint32_t empty;
        cg_scan_reply_count(request->iov[1].iov_base, request->call.received_length, &empty);
        return empty > 0;
    }
    const uint8_t *end = request->runs + request->runs_length;
    uint64_t run = 1;
    return request->kind == VOL_BLOCK_STATUS && request->runs_length > 0 &&
           cg_varint_get(request->runs, end, &run) == end && (run & 1) == 0;
}

static void on_success(struct vol_request *request) {
    if (may_be_missing(request)) {
        on_missing_chunk(request);
        return;
    }
    if (request->kind == VOL_READ && request->call.received_length != request->length) {
        cg_log(CG_LOG_ERROR, "%s: %s sent %u bytes of %u", request->volume->path,
               request->sent_to->address, request->call.received_length, request->length);
        finish(request, -EIO);
        return;
    }
    if (vol_reads_need_lease(request->volume) && !vol_lease_holds(request->volume) &&
        !request->transfer->witness) {
        // The data may have been replaced before it was read.
        request->paused = wait_on(request, &request->volume->sending.paused);
        return;
    }
    vol_local_answered(request);
    if (request->lacks) {
        read_missing(request);
    } else {
        finish(request, 0);
    }
}

// The request's snapshot number is outdated: the chunk was written with a higher number, or the
// snapshot was already read. The request is repeated with the new number, which comes from the
// reply or from the metadata server.
static void on_backward(struct vol_request *request, uint64_t number) {
    struct cg_volume *volume = request->volume;
    if (number > volume->seq) {
        vol_snapshots_learn(volume,
                            &(struct cg_mds_file){.seq = number, .newest_snapshot = number - 1});
    }
    if (request->sn == volume->seq) {
        vol_session_refresh_now(volume);
        retry_after(request, RETRY_DELAY_NS);
        return;
    }
    vol_snapshots_ended(volume, request->sn);
    vol_snapshots_number(request);
    vol_request_send(request);
}

static void on_old_epoch(struct vol_request *request) {
    struct cg_volume *volume = request->volume;
    if (!request->as_writer) {
        // The volume has a new writer. Only the MDS knows whether that writer rewrites it in place:
        // the renewal either brings the new epoch or ends the session.
        vol_session_refresh_now(volume);
        retry_after(request, failure_delay(request));
        return;
    }
    request->doubts = 0; // the copyset refuses earlier tries too
    vol_fence(volume, -ESTALE, "another client has taken it over");
    finish(request, volume->fenced);
}

static void on_status(struct vol_request *request, const struct vol_reply *reply) {
    struct cg_volume *volume = request->volume;
    uint32_t status = reply->status;
    if (request->parent != NULL && !vol_parents_stay(volume)) {
        // The parent may have been deleted before it was read.
        request->paused = wait_on(request, &volume->sending.paused);
        return;
    }
    if (is_over(request)) {
        return;
    }
    switch (status) {
    case CG_STATUS(SUCCESS):
        on_success(request);
        return;
    case CG_STATUS(REDIRECTED):
        follow(request, reply);
        return;
    case CG_STATUS(CHUNK_NOTEXIST):
        on_missing_chunk(request);
        return;
    case CG_STATUS(OVERLOAD):
        on_overload(request);
        return;
    case CG_STATUS(BACKWARD):
        on_backward(request, reply->volume_sn);
        return;
    case CG_STATUS(EPOCH_TOO_OLD):
        on_old_epoch(request);
        return;
    case CG_STATUS(NOSPACE):
        finish(request, -ENOSPC);
        return;
    case CG_STATUS(MISCOMPARE):
        finish(request, -EILSEQ);
        return;
    case CG_STATUS(CRC_FAIL):
        refuse(request, status, -EBADMSG);
        return;
    case CG_STATUS(OTHER_VOLUME):
        on_other_volume(request);
        return;
    case CG_STATUS(COPYSET_NOTEXIST):
        vol_copyset_fetch_peers(request->copyset); // it has moved
        reroute(request, RETRY_DELAY_NS);
        return;
    case CG_STATUS(FAILURE_UNKNOWN):
        retry_after(request, RETRY_DELAY_NS);
        return;
    case CG_STATUS(DISK_FAIL):
        if (volume->native && request->copyset->peer_count > 1) {
            reroute(request, failure_delay(request)); // the other replicas elect a leader
            return;
        }
        refuse(request, status, -EIO);
        return;
    default:
        // INVALID_REQUEST or CHUNK_EXIST. SETTLED cannot apply to a request that is still open.
        refuse(request, status, -EIO);
        return;
    }
}

static void on_refused(struct vol_request *request) {
    if (vol_access_refused(request->volume, request->sent_to, &request->refusal,
                           request->call.error_text)) {
        finish(request, -EACCES);
    } else {
        // The server refuses before it checks whether it still leads.
        reroute(request, RETRY_DELAY_NS);
    }
}

// The data failed its checksum. Either the network has damaged it, or the caller's memory has
// changed during the request. That may happen again, so the retries use a private copy.
static void on_damage(struct vol_request *request) {
    request->doubts--; // a change was refused before it was logged
    request->call.copies = true;
    retry_after(request, failure_delay(request));
}

// A second attempt would only queue behind the first, so the request waits on. If another server
// takes over, leader.c moves it there.
static uint64_t on_overdue(struct cg_rpc_call *call) {
    struct vol_request *request = CG_CONTAINER_OF(call, struct vol_request, call);
    struct cg_volume *volume = request->volume;
    if (!request->overdue) {
        request->overdue = true;
        cg_count(&volume->metrics.timeouts, 1);
        vol_local_failed(request);
    }
    bool is_void = vol_io_error(volume) != 0 ||
                   (request->transfer->view != volume->shared.view && !must_settle(request));
    bool longest = !volume->native || request->sent_to->source || request->timeouts > 0;
    uint64_t limit_ns = MIN(request->sent_ns + (longest ? ATTEMPT_MAX_NS : ATTEMPT_NS),
                            request->transfer->deadline_ns);
    return vol_server_patience(request->sent_to, request->sent_ns, is_void ? 0 : limit_ns);
}

// Handles an attempt that got no valid reply.
static void on_failure(struct vol_request *request, int status) {
    struct cg_volume *volume = request->volume;
    if (status == -ECANCELED) {
        finish(request, vol_io_error(volume) != 0 ? vol_io_error(volume) : -ESHUTDOWN);
        return;
    }
    if (status == -EREMOTEIO && request->bulk && request->call.error_code == CG_RPC_ENOMETHOD) {
        finish(request, -ENOTSUP); // an earlier release
        return;
    }
    if (status == -EMSGSIZE) {
        refuse(request, 0, -EIO); // more data than was asked for
        return;
    }
    vol_local_failed(request);
    if (status == -EBADMSG) {
        on_damage(request);
        return;
    }
    // If there are other replicas, the search for a leader shows whether they refuse TLS too.
    if (cg_is_refusal(&request->call) ||
        (cg_is_tls_failure(&request->call) && request->copyset->peer_count == 1)) {
        on_refused(request);
        return;
    }
    if (status == -ETIMEDOUT || status == -ECONNRESET) {
        request->timeouts++;
    }
    if (vol_server_is_loss(status)) {
        vol_server_lost(request->sent_to);
    }
    reroute(request, failure_delay(request));
}

// True for the statuses that only a leader returns.
static bool is_leaders(uint32_t status) {
    return status == CG_STATUS(SUCCESS) || status == CG_STATUS(CHUNK_NOTEXIST) ||
           status == CG_STATUS(MISCOMPARE);
}

static void on_reply(struct cg_rpc_call *call) {
    struct vol_request *request = CG_CONTAINER_OF(call, struct vol_request, call);
    request->in_flight = false;
    request->copyset->outstanding--;
    cg_list_remove(&request->node);
    if (request->moving) {
        return;
    }
    struct vol_reply reply;
    int status = call->status;
    if (status == 0 || status == -EREMOTEIO || status == -EBADMSG) {
        vol_server_heard(request->sent_to);
    }
    vol_server_track_refusal(request->sent_to, call, false);
    if (status == 0) {
        request->refusal.since_ns = 0;
        status = vol_reply_decode(call->reply, call->reply_length, &reply);
    }
    if (status != 0) {
        on_failure(request, status);
        return;
    }
    if (is_leaders(reply.status)) {
        vol_copyset_confirm(request->copyset, request->sent_to);
    }
    request->mismatch = reply.mismatch;
    request->runs = reply.runs;
    request->runs_length = reply.runs_length;
    if (reply.served_requests != 0) {
        atomic_store_explicit(&request->volume->metrics.served_requests, reply.served_requests,
                              memory_order_relaxed);
    }
    if (vol_kind_changes(request->kind) && is_leaders(reply.status)) {
        vol_line_advance(request->copyset);
    }
    on_status(request, &reply);
}

int vol_requests_create(struct cg_volume *volume) {
    volume->sending.requests =
        malloc(volume->sending.inflight_max * sizeof(*volume->sending.requests));
    if (volume->sending.requests == NULL) {
        return -ENOMEM;
    }
    prepare_request(volume);
    return 0;
}
