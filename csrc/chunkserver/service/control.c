// SPDX-License-Identifier: BSD-3-Clause
//
// Epochs, leaders, and what this store does not have.
#include <errno.h>
#include <pb_decode.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/service/epoch_raise.h"
#include "chunkserver/service/state.h"
#include "gateway/proto/cli2.pb.h"

// CurveBS's RPC errors.
#define CURVEBS_ENOENT 2  // an unknown group
#define CURVEBS_EAGAIN 11 // no leader is known, or not now

static void answer_epoch(void *user, cg_status status) {
    struct cg_server_request *request = user;
    cg_service_end(request, status);
    if (status != CG_STATUS(SUCCESS) && status != CG_STATUS(EPOCH_TOO_OLD)) {
        // CurveBS's client takes every other status for a refusal; an error it asks again.
        cg_server_reply_error(request, CURVEBS_EAGAIN,
                              "not all copysets have the epoch yet: try again");
        return;
    }
    curve_chunkserver_UpdateEpochResponse response = {.status = status};
    cg_server_reply(request, curve_chunkserver_UpdateEpochResponse_fields, &response, NULL, 0, NULL,
                    NULL);
}

void cg_service_update_epoch(struct cg_server_request *request) {
    struct cg_service *service = cg_service_of(request);
    curve_chunkserver_UpdateEpochRequest message = curve_chunkserver_UpdateEpochRequest_init_zero;
    pb_istream_t stream = pb_istream_from_buffer(request->message, request->message_length);
    if (!pb_decode(&stream, curve_chunkserver_UpdateEpochRequest_fields, &message)) {
        cg_server_reply_error(request, CG_RPC_EREQUEST, "the request cannot be parsed");
        return;
    }
    const struct cg_grants *grants = cg_access_grants(request);
    if (grants != NULL && !cg_grants_may_write(grants, message.fileId)) {
        cg_access_refuse(request, message.fileId, "no ticket for writing the volume was presented");
        return;
    }
    if (message.epoch == CG_EPOCH_PURGED) { // the metadata server alone says that
        cg_server_reply_error(request, CG_RPC_EREQUEST, "the epoch is reserved for purged volumes");
        return;
    }
    service->stats.others++;
    if (++service->inflight > service->inflight_max || service->stopping) {
        answer_epoch(request, CG_STATUS(OVERLOAD));
        return;
    }
    // The metadata server sends clients to those that hold copysets. Without any this may be one
    // whose disk was replaced, which that does not know yet: it can answer for none of them.
    if (!cg_epoch_any(service->store)) {
        answer_epoch(request, CG_STATUS(FAILURE_UNKNOWN));
        return;
    }
    const struct cg_epoch epoch = {.file_id = message.fileId, .epoch = message.epoch};
    cg_epoch_raise_all(service->store, service->reactor, &epoch, 1, answer_epoch, request);
}

void cg_service_get_leader(struct cg_server_request *request) {
    struct cg_service *service = cg_service_of(request);
    curve_chunkserver_GetLeaderRequest2 message = curve_chunkserver_GetLeaderRequest2_init_zero;
    pb_istream_t stream = pb_istream_from_buffer(request->message, request->message_length);
    if (!pb_decode(&stream, curve_chunkserver_GetLeaderRequest2_fields, &message)) {
        cg_server_reply_error(request, CG_RPC_EREQUEST, "the request cannot be parsed");
        return;
    }
    const struct cg_copyset *copyset =
        cg_store_copyset(service->store, message.logicPoolId, message.copysetId);
    if (copyset == NULL) {
        cg_server_reply_error(request, CURVEBS_ENOENT, "this chunkserver has no such copyset");
        return;
    }
    curve_chunkserver_GetLeaderResponse2 response = curve_chunkserver_GetLeaderResponse2_init_zero;
    _Static_assert(sizeof(response.leader.address) >= sizeof(service->address),
                   "a leader's address fits");
    // A retired disk leads nothing any more, and hears of nobody.
    uint64_t leader = cg_store_disk_error(service->store) == 0 ? cg_copyset_leader(copyset) : 0;
    if (leader != 0 && leader == cg_copyset_member(copyset)) {
        memcpy(response.leader.address, service->address, sizeof(service->address));
    } else {
        cg_service_leader(service, leader, response.leader.address);
    }
    if (response.leader.address[0] == '\0') {
        cg_server_reply_error(request, CURVEBS_EAGAIN, "no leader is known");
        return;
    }
    response.leader.has_address = true;
    cg_server_reply(request, curve_chunkserver_GetLeaderResponse2_fields, &response, NULL, 0, NULL,
                    NULL);
}

void cg_service_clone_chunk(struct cg_server_request *request) {
    struct cg_service *service = cg_service_of(request);
    uint64_t now = cg_reactor_now(service->reactor);
    if (now - service->clone_log_ns > CG_NS_PER_S) {
        service->clone_log_ns = now;
        cg_log(CG_LOG_WARNING,
               "%s is not supported: chunks cannot fetch their data from an external source; use "
               "`copygate clone`",
               request->method->name);
    }
    service->inflight++;
    service->stats.others++;
    cg_service_answer(request, CG_STATUS(INVALID_REQUEST), UINT64_MAX);
}
