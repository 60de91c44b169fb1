// SPDX-License-Identifier: BSD-3-Clause
//
// Interprets the reply to a request: completes the request, or schedules another attempt.
#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <sys/param.h>

#include "base/log.h"
#include "base/varint.h"
#include "gateway/proto/chunk.pb.h"
#include "rpc/chunk_scan.h"
#include "rpc/chunk_status.h"
#include "rpc/server.h"
#include "volume/chunks/requests/requests.h"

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
    vol_request_await_leader(request, request->sent_to);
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
        vol_request_retry_after(request, delay); // the replicas redirect to each other
    }
}

static void on_overload(struct vol_request *request) {
    struct cg_volume *volume = request->volume;
    cg_count(&volume->metrics.overloads, 1);
    request->doubts--; // this try was refused before it was logged
    if (request->transfer->withdrawn && request->doubts == 0) {
        vol_request_finish(request, -ECANCELED);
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
    vol_request_retry_after(request, vol_scatter(volume, delay < longest ? delay : longest));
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
    vol_request_finish(request, -EIO);
}

static void refuse(struct vol_request *request, uint32_t status, int error) {
    cg_log(CG_LOG_ERROR,
           "%s: chunk %" PRIu64 " at offset %u, %u bytes: the chunkserver %s returned status %u",
           request->volume->path, request->chunk_id, request->chunk_offset, request->length,
           request->sent_to->address, status);
    vol_request_finish(request, error);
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
    vol_request_finish(request, error);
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
        vol_request_await_lease(request);
        return;
    }
    request->hole = true; // never written: zeros
    vol_request_finish(request, 0);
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

static void on_success(struct vol_request *request, const struct vol_reply *reply) {
    if (may_be_missing(request)) {
        on_missing_chunk(request);
        return;
    }
    if (request->kind == VOL_READ &&
        request->call.received_length !=
            (vol_replica_read_ended(request, reply) ? 0 : request->length)) {
        cg_log(CG_LOG_ERROR, "%s: %s sent %u bytes of %u", request->volume->path,
               request->sent_to->address, request->call.received_length, request->length);
        vol_request_finish(request, -EIO);
        return;
    }
    if (vol_reads_need_lease(request->volume) && !vol_lease_holds(request->volume) &&
        !request->transfer->witness) {
        // The data may have been replaced before it was read.
        vol_request_await_lease(request);
        return;
    }
    vol_local_answered(request);
    if (request->lacks) {
        read_missing(request);
    } else {
        vol_request_finish(request, 0);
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
        vol_request_retry_after(request, RETRY_DELAY_NS);
        return;
    }
    vol_snapshots_ended(volume, request->sn);
    vol_request_number(request);
    vol_request_send(request);
}

static void on_old_epoch(struct vol_request *request) {
    struct cg_volume *volume = request->volume;
    if (!request->as_writer) {
        // The volume has a new writer. Only the MDS knows whether that writer rewrites it in place:
        // the renewal either brings the new epoch or ends the session.
        vol_session_refresh_now(volume);
        vol_request_retry_after(request, failure_delay(request));
        return;
    }
    request->doubts = 0; // the copyset refuses earlier tries too
    vol_fence(volume, -ESTALE, "another client has taken it over");
    vol_request_finish(request, volume->fenced);
}

static void on_status(struct vol_request *request, const struct vol_reply *reply) {
    struct cg_volume *volume = request->volume;
    uint32_t status = reply->status;
    if (request->parent != NULL && !vol_parents_stay(volume)) {
        // The parent may have been deleted before it was read.
        vol_request_await_lease(request);
        return;
    }
    if (vol_request_is_over(request)) {
        return;
    }
    switch (status) {
    case CG_STATUS(SUCCESS):
        on_success(request, reply);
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
        vol_request_finish(request, -ENOSPC);
        return;
    case CG_STATUS(MISCOMPARE):
        vol_request_finish(request, -EILSEQ);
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
        vol_request_retry_after(request, RETRY_DELAY_NS);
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
        vol_request_finish(request, -EACCES);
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
    vol_request_retry_after(request, failure_delay(request));
}

// A second attempt would only queue behind the first, so the request waits on. If another server
// takes over, vol_requests_search_ended moves it there.
uint64_t vol_request_on_overdue(struct cg_rpc_call *call) {
    struct vol_request *request = CG_CONTAINER_OF(call, struct vol_request, call);
    struct cg_volume *volume = request->volume;
    if (!request->overdue) {
        request->overdue = true;
        cg_count(&volume->metrics.timeouts, 1);
        vol_local_failed(request);
    }
    bool is_void = vol_io_error(volume) != 0 || (request->transfer->view != volume->shared.view &&
                                                 !vol_request_must_settle(request));
    bool longest = !volume->native || request->sent_to->source || request->timeouts > 0;
    uint64_t limit_ns = MIN(request->sent_ns + (longest ? ATTEMPT_MAX_NS : ATTEMPT_NS),
                            request->transfer->deadline_ns);
    return vol_server_patience(request->sent_to, request->sent_ns, is_void ? 0 : limit_ns);
}

// Handles an attempt that got no valid reply.
static void on_failure(struct vol_request *request, int status) {
    struct cg_volume *volume = request->volume;
    if (status == -ECANCELED) {
        vol_request_finish(request, vol_io_error(volume) != 0 ? vol_io_error(volume) : -ESHUTDOWN);
        return;
    }
    if (status == -EREMOTEIO && request->bulk && request->call.error_code == CG_RPC_ENOMETHOD) {
        vol_request_finish(request, -ENOTSUP); // an earlier release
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

void vol_request_on_reply(struct cg_rpc_call *call) {
    struct vol_request *request = CG_CONTAINER_OF(call, struct vol_request, call);
    bool moving = request->state == VOL_REQUEST_MOVING;
    request->state = VOL_REQUEST_IDLE;
    request->copyset->outstanding--;
    cg_list_remove(&request->node);
    if (moving) {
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
