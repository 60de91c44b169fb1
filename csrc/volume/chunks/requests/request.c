// SPDX-License-Identifier: BSD-3-Clause
//
// One request to a chunkserver. vol_request_start prepares it, and vol_request_send sends an
// attempt to the copyset's leader. reply.c then either schedules another attempt or completes it.
// Attempts continue until the deadline of the IO. All attempts of a change carry the same sequence
// number, so the copyset executes it only once.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "volume/chunks/requests/requests.h"
#include "volume/home.h"

// A reply is overdue after 1 s, doubling up to 8 s, but is still awaited (reply.c).
#define RPC_TIMEOUT_NS  (1 * CG_NS_PER_S)
#define RPC_TIMEOUT_MAX 3U // doublings: 8 s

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

static const struct cg_rpc_method read_snapshot = {CHUNK_SERVICE, "ReadChunkSnapshot"};
static const struct cg_rpc_method scan_chunks = {CHUNK_SERVICE, "ScanChunks"};

static void on_timer(struct cg_timer *timer);

static bool is_waiting(const struct vol_request *request) {
    return request->state >= VOL_REQUEST_AWAITS_LEADER;
}

bool vol_request_must_settle(const struct vol_request *request) {
    return request->doubts > 0 && vol_kind_changes(request->kind) && request->volume->native &&
           request->volume->exclusive;
}

void vol_request_finish(struct vol_request *request, int result) {
    struct cg_volume *volume = request->volume;
    struct vol_transfer *transfer = request->transfer;
    struct vol_segment *segment = request->segment;
    if (request->state != VOL_REQUEST_IDLE) {
        vol_request_end_wait(request);
    }
    cg_timer_disarm(&request->timer);
    cg_list_remove(&request->unsettled);
    if (request->iov_heap != NULL) {
        free(request->iov_heap);
        request->iov_heap = NULL;
    }
    if (request->held_data != NULL) {
        cg_buffer_unref(request->held_data);
        request->held_data = NULL;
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
            volume->passed_on |= volume->shared.follows && vol_request_must_settle(request);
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
    request->done(transfer, request, result);
    if (!cg_list_empty(&volume->sending.queue)) {
        vol_queue_run(volume);
    }
}

void vol_request_number(struct vol_request *request) {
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
        vol_request_number(request);
        vol_parents_changing(request);
        cg_list_push_back(&volume->sending.unsettled, &request->unsettled);
        if (request->segment->trim != NULL && request->kind != VOL_TRIM &&
            !request->transfer->trims) {
            vol_trim_clear(request->segment, request->segment_offset, request->length);
        }
    }
    if (request->kind != VOL_READ || !vol_replica_read(request, vol_request_send)) {
        vol_request_send(request);
    }
}

static bool arm(struct vol_request *request, uint64_t at) {
    request->timer.fire = on_timer;
    return cg_timer_arm(request->volume->reactor, &request->timer, at) == 0;
}

// Puts the request before `next` on a list, until it is resumed or its IO's deadline passes.
// Returns false if the request has failed instead.
static bool begin_wait(struct vol_request *request, enum vol_request_state state,
                       struct cg_list *next) {
    if (!arm(request, request->transfer->deadline_ns)) {
        vol_request_finish(request, -ENOMEM);
        return false;
    }
    cg_list_insert_before(&request->node, next);
    request->state = (uint8_t)state;
    return true;
}

void vol_request_end_wait(struct vol_request *request) {
    assert(is_waiting(request));
    cg_list_remove(&request->node);
    cg_timer_disarm(&request->timer);
    request->state = VOL_REQUEST_IDLE;
}

void vol_request_await_lease(struct vol_request *request) {
    (void)begin_wait(request, VOL_REQUEST_AWAITS_LEASE, &request->volume->sending.paused);
}

void vol_request_await_leader(struct vol_request *request, const struct vol_server *suspect) {
    if (begin_wait(request, VOL_REQUEST_AWAITS_LEADER, &request->copyset->waiting)) {
        vol_copyset_find_leader(request->copyset, suspect);
    }
}

bool vol_request_is_over(struct vol_request *request) {
    bool of_parent = request->parent != NULL || request->transfer->only_missing;
    if (!of_parent || request->volume->ancestry.needed) {
        return false;
    }
    request->transfer->again = request->kind == VOL_READ;
    request->hole = true;
    vol_request_finish(request, 0);
    return true;
}

static struct vol_request *request_at(struct cg_list *node) {
    return CG_CONTAINER_OF(node, struct vol_request, node);
}

void vol_line_stand(struct vol_request *request) {
    struct vol_copyset *copyset = request->copyset;
    struct cg_list *behind = &copyset->line;
    while (behind->prev != &copyset->line &&
           request_at(behind->prev)->sequence > request->sequence) {
        behind = behind->prev;
    }
    request->called = false;
    (void)begin_wait(request, VOL_REQUEST_IN_LINE, behind);
}

// True if other changes are queued, so that the request has joined the queue, or has failed.
static bool join_line(struct vol_request *request) {
    if (cg_list_empty(&request->copyset->line) || request->called || !vol_line_applies(request)) {
        return false;
    }
    vol_line_stand(request);
    return true;
}

void vol_request_send(struct vol_request *request) {
    struct cg_volume *volume = request->volume;
    uint64_t now = cg_reactor_now(volume->reactor);
    uint64_t deadline = request->transfer->deadline_ns;
    if (vol_io_error(volume) != 0) {
        vol_request_finish(request, vol_io_error(volume));
        return;
    }
    if (now >= deadline) {
        vol_request_finish(request, -ETIMEDOUT);
        return;
    }
    if (request->transfer->withdrawn && request->doubts == 0) {
        vol_request_finish(request, -ECANCELED);
        return;
    }
    if (request->transfer->view != volume->shared.view && !vol_request_must_settle(request)) {
        vol_request_finish(request, -EAGAIN);
        return;
    }
    if (vol_request_is_over(request)) {
        return;
    }
    if (request->sent_to != NULL && !vol_may_go_on(volume) && !vol_request_must_settle(request) &&
        !request->transfer->witness) {
        vol_request_await_lease(request);
        return;
    }
    if (join_line(request)) {
        return;
    }
    struct vol_server *server = vol_copyset_leader(request->copyset);
    if (server == NULL) {
        vol_request_await_leader(request, NULL);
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
    request->state = VOL_REQUEST_IN_FLIGHT;
    request->overdue = false;
    request->copyset->outstanding++;
    vol_server_sent(server, request);
    vol_local_sending(request);
    vol_access_present(volume, server);
    cg_channel_call(server->channel, call);
}

void vol_request_retry_after(struct vol_request *request, uint64_t delay_ns) {
    uint64_t at = cg_reactor_now(request->volume->reactor) + delay_ns;
    uint64_t deadline = request->transfer->deadline_ns;
    if (!arm(request, at < deadline ? at : deadline)) {
        vol_request_finish(request, -ENOMEM);
    }
}

static void on_timer(struct cg_timer *timer) {
    struct vol_request *request = CG_CONTAINER_OF(timer, struct vol_request, timer);
    if (is_waiting(request)) {
        vol_request_finish(request, -ETIMEDOUT);
    } else {
        vol_request_send(request);
    }
}

// Resumes a request that waited for its copyset's leader, which is now known.
static void routed(struct vol_request *request) {
    vol_request_end_wait(request);
    if (vol_copyset_leader(request->copyset) == request->sent_to && request->sent_to != NULL) {
        vol_request_retry_after(request, request->retry_delay_ns);
    } else {
        vol_request_send(request);
    }
}

// Cancels the attempt in flight and sends it to the copyset's new leader.
static void move(struct vol_request *request) {
    assert(request->state == VOL_REQUEST_IN_FLIGHT);
    request->state = VOL_REQUEST_MOVING;
    cg_channel_cancel(request->sent_to->channel, &request->call);
    assert(request->state == VOL_REQUEST_IDLE);
    vol_local_failed(request);
    vol_request_send(request);
}

void vol_requests_resume(struct cg_volume *volume) {
    struct cg_list ready;
    cg_list_init(&ready);
    cg_list_splice_back(&ready, &volume->sending.paused);
    while (!cg_list_empty(&ready)) {
        struct vol_request *request = CG_CONTAINER_OF(ready.next, struct vol_request, node);
        vol_request_end_wait(request);
        vol_request_send(request);
    }
}

void vol_requests_fail_waiting(struct cg_volume *volume, int error) {
    for (uint32_t i = 0; i < volume->sending.prepared; i++) {
        struct vol_request *request = &volume->sending.requests[i];
        if ((request->state == VOL_REQUEST_AWAITS_LEADER ||
             request->state == VOL_REQUEST_IN_LINE) &&
            (error != -EAGAIN || !vol_request_must_settle(request))) {
            vol_request_finish(request, error);
        }
    }
}

static void fail_leaderless(struct vol_copyset *copyset, int error) {
    struct cg_list failing; // completions may add new requests
    cg_list_init(&failing);
    cg_list_splice_back(&failing, &copyset->waiting);
    while (!cg_list_empty(&failing)) {
        vol_request_finish(CG_CONTAINER_OF(failing.next, struct vol_request, node), error);
    }
}

void vol_requests_cancel(struct cg_volume *volume) {
    assert(vol_io_error(volume) != 0);
    for (uint32_t i = 0; i < volume->sending.prepared; i++) {
        struct vol_request *request = &volume->sending.requests[i];
        if (request->state == VOL_REQUEST_IN_FLIGHT) {
            cg_channel_cancel(request->sent_to->channel, &request->call);
        }
    }
}

void vol_requests_search_ended(struct vol_copyset *copyset, int error) {
    if (error != 0) {
        fail_leaderless(copyset, error);
        return;
    }
    const struct vol_server *leader = vol_copyset_leader(copyset);
    struct cg_volume *volume = copyset->volume;
    // What another server, which does not answer, was asked to do: the new leader knows by client
    // and sequence whether it has been done. CurveBS does not, so there only overdue requests move.
    for (uint32_t i = 0; i < volume->sending.prepared; i++) {
        struct vol_request *request = &volume->sending.requests[i];
        if (request->state == VOL_REQUEST_IN_FLIGHT && request->copyset == copyset &&
            request->sent_to != leader &&
            ((volume->native && request->sent_to->away) ||
             cg_reactor_now(volume->reactor) - request->sent_ns >= vol_doubt_ns(volume))) {
            move(request);
        }
    }
    struct cg_list ready;
    cg_list_init(&ready);
    cg_list_splice_back(&ready, &copyset->waiting);
    while (!cg_list_empty(&ready)) {
        routed(CG_CONTAINER_OF(ready.next, struct vol_request, node));
    }
}
