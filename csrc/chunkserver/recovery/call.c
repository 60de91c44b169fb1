// SPDX-License-Identifier: BSD-3-Clause
//
// Asking another replica, and answering one.
#include <errno.h>
#include <pb_decode.h>

#include "chunkserver/peers/peers.h"
#include "chunkserver/recovery/state.h"

#define TIMEOUT_NS (10 * CG_NS_PER_S)

// The pause doubles after each attempt. A failed copy would begin with the list of chunks again.
#define ATTEMPTS_MAX 6U
#define AGAIN_NS     (20 * CG_NS_PER_MS)

static const struct cg_rpc_method methods[] = {
    [CG_REPLICA_STATE] = {"copygate.RaftService", "CopyState"},
    [CG_REPLICA_BEGIN] = {"copygate.RaftService", "CopyBegin"},
    [CG_REPLICA_BYTES] = {"copygate.RaftService", "CopyBytes"},
    [CG_REPLICA_CHUNKS] = {"copygate.RaftService", "CopyChunks"},
    [CG_REPLICA_BLOCKS] = {"copygate.RaftService", "CopyBlocks"},
    [CG_REPLICA_END] = {"copygate.RaftService", "CopyEnd"},
    [CG_REPLICA_ENTRY] = {"copygate.RaftService", "LogEntry"},
    [CG_REPLICA_CHANGES] = {"copygate.RaftService", "CopyChanges"},
    [CG_REPLICA_DIGESTS] = {"copygate.RaftService", "ChunkDigests"},
};

void cg_replica_others(struct cg_copyset *copyset, struct cg_raft_config *out) {
    struct cg_copyset_log_status status;
    out->count = 0;
    cg_copyset_log_status(cg_copyset_raft(copyset), &status);
    for (unsigned learners = 0; learners < 2; learners++) {
        for (uint32_t i = 0; i < status.config.count; i++) {
            const struct cg_raft_member *member = &status.config.member[i];
            if (member->learner == (learners == 1) && member->id != cg_copyset_member(copyset)) {
                out->member[out->count++] = *member;
            }
        }
    }
}

static void finish(struct cg_replica_call *call, int status) {
    struct cg_recovery *recovery = call->recovery;
    call->active = false;
    call->status = status;
    call->done(call); // the call may be gone then
    cg_recovery_ended(recovery);
}

static bool is_repeated(const struct cg_replica_call *call, int status) {
    bool passes = status == 0 ? call->reply.status == CG_REPLY(LATER) : status != -ECANCELED;
    bool wanted = call->method == CG_REPLICA_DIGESTS
                      ? status == 0
                      : call->request.has_copying && call->method != CG_REPLICA_END;
    return passes && wanted && call->attempts < ATTEMPTS_MAX;
}

static void answered(struct cg_rpc_call *rpc) {
    struct cg_replica_call *call = CG_CONTAINER_OF(rpc, struct cg_replica_call, rpc);
    int status = rpc->status;
    if (status == 0) {
        pb_istream_t stream = pb_istream_from_buffer(rpc->reply, rpc->reply_length);
        call->reply = (copygate_CopyReply)copygate_CopyReply_init_zero;
        status = pb_decode(&stream, copygate_CopyReply_fields, &call->reply) ? 0 : -EBADMSG;
    }
    call->received = rpc->received_length;
    struct cg_reactor *reactor = call->recovery->store->reactor;
    uint64_t again_ns = cg_reactor_now(reactor) + (AGAIN_NS << (call->attempts - 1));
    if (!is_repeated(call, status) || cg_timer_arm(reactor, &call->again, again_ns) != 0) {
        finish(call, status);
    }
}

static void unreachable(struct cg_deferred *deferred) {
    finish(CG_CONTAINER_OF(deferred, struct cg_replica_call, unreachable), -EHOSTUNREACH);
}

static void attempt(struct cg_timer *timer) {
    struct cg_replica_call *call = CG_CONTAINER_OF(timer, struct cg_replica_call, again);
    struct cg_recovery *recovery = call->recovery;
    uint64_t to = call->request.to;
    call->attempts++;
    if (recovery->options.peers != NULL) {
        struct cg_raft_speaker self = cg_peers_self(recovery->options.peers);
        call->request.has_cluster = call->request.has_incarnation = self.cluster != 0;
        call->request.cluster = self.cluster;
        call->request.incarnation = self.incarnation;
        call->request.receiver = cg_peers_incarnation(recovery->options.peers, (uint32_t)to);
        call->request.has_receiver = call->request.receiver != 0;
    }
    call->channel = NULL;
    if (recovery->options.peers != NULL && to != 0) {
        call->channel = cg_peers_channel(recovery->options.peers, (uint32_t)to);
    }
    if (call->channel == NULL) {
        cg_list_init(&call->unreachable.node);
        call->unreachable.run = unreachable;
        cg_reactor_defer(recovery->store->reactor, &call->unreachable);
        return;
    }
    uint32_t capacity = 0;
    for (int i = 0; i < call->iovcnt; i++) {
        capacity += (uint32_t)call->iov[i].iov_len;
    }
    call->rpc.method = &methods[call->method];
    call->rpc.request_fields = copygate_CopyRequest_fields;
    call->rpc.request = &call->request;
    call->rpc.receive_iov = call->iov;
    call->rpc.receive_iovcnt = call->iovcnt;
    call->rpc.receive_capacity = capacity;
    call->rpc.timeout_ns = TIMEOUT_NS;
    call->rpc.done = answered;
    cg_channel_call(call->channel, &call->rpc);
}

void cg_replica_ask(struct cg_recovery *recovery, const struct cg_copyset *copyset, uint64_t to,
                    enum cg_replica_method method, struct cg_replica_call *call) {
    call->recovery = recovery;
    call->active = true;
    call->method = method;
    call->attempts = 0;
    call->again.fire = attempt;
    call->request.group = copyset->group;
    call->request.from = cg_copyset_member(copyset);
    call->request.to = to;
    attempt(&call->again);
}

void cg_replica_cancel(struct cg_replica_call *call) {
    if (!call->active) {
        return;
    }
    if (cg_timer_armed(&call->again)) {
        cg_timer_disarm(&call->again);
        finish(call, -ECANCELED);
    } else if (call->channel == NULL) {
        cg_reactor_undefer(&call->unreachable);
        finish(call, -ECANCELED);
    } else {
        cg_channel_cancel(call->channel, &call->rpc);
    }
}

int cg_replica_status(const struct cg_replica_call *call) {
    if (call->status != 0) {
        return call->status;
    }
    switch (call->reply.status) {
    case CG_REPLY(OK):
        return 0;
    case CG_REPLY(UNKNOWN):
        return -ESTALE;
    case CG_REPLY(NOT_LEADER):
        return -EPERM;
    default:
        return -EAGAIN;
    }
}

void cg_replica_answer(struct cg_server_request *request, copygate_CopyStatus status) {
    copygate_CopyReply reply = {.status = status};
    cg_server_reply(request, copygate_CopyReply_fields, &reply, NULL, 0, NULL, NULL);
}
