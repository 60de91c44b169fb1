// SPDX-License-Identifier: BSD-3-Clause
//
// Epochs, leaders, and what this store does not have.
#include <errno.h>
#include <pb_decode.h>
#include <pb_encode.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/service/epoch_raise.h"
#include "chunkserver/service/state.h"
#include "gateway/proto/cli2.pb.h"

// CurveBS's RPC errors.
#define CURVEBS_ENOENT 2  // an unknown group
#define CURVEBS_EAGAIN 11 // no leader is known, or not now

// ---- UpdateEpoch: see docs/internals/decisions/0022-first-write.md

struct update {
    struct cg_server_request *request;
    struct cg_store *store;
    curve_chunkserver_UpdateEpochRequest message;
};

// The size of the copyset's majority, or 0 if this replica cannot be part of one now.
static uint32_t probe_replica(struct cg_store *store, struct cg_copyset *copyset) {
    if (!cg_store_can_log(store) || cg_copyset_leader(copyset) == 0 ||
        cg_copyset_incomplete(copyset)) {
        return 0;
    }
    struct cg_copyset_log_status status;
    cg_copyset_log_status(cg_copyset_raft(copyset), &status);
    uint32_t voters = 0;
    bool votes = false;
    for (uint32_t i = 0; i < status.config.count; i++) {
        const struct cg_raft_member *member = &status.config.member[i];
        voters += !member->learner;
        votes |= !member->learner && member->id == cg_copyset_member(copyset);
    }
    // A follower that waits for its copy does not know that it is behind, but its leader does.
    uint32_t copying = 0;
    for (uint32_t i = 0; i < status.peer_count; i++) {
        copying += !status.peer[i].progress.learner && status.peer[i].progress.snapshot;
    }
    uint32_t majority = voters / 2 + 1;
    return votes && voters >= majority + copying ? majority : 0;
}

// CopysetAnswer.needed, or 0 for no answer. Only committed entries are applied, so one replica that
// has the epoch is proof for its copyset, whatever the members are by now.
static uint32_t answers_needed(const struct update *update, struct cg_copyset *copyset) {
    const curve_chunkserver_UpdateEpochRequest *message = &update->message;
    if (cg_copyset_pool(copyset) != message->logicPoolId) {
        return 0;
    }
    if (message->probe) {
        return probe_replica(update->store, copyset);
    }
    return cg_copyset_epoch(copyset, message->fileId) == message->epoch;
}

static bool encode_answers(pb_ostream_t *stream, const pb_field_t *field, void *const *arg) {
    const struct update *update = *arg;
    for (uint32_t i = 0; i < cg_store_copyset_count(update->store); i++) {
        struct cg_copyset *copyset = cg_store_copyset_at(update->store, i);
        curve_chunkserver_CopysetAnswer answer = {.copysetId = cg_copyset_id(copyset),
                                                  .needed = answers_needed(update, copyset)};
        if (answer.needed != 0 &&
            !(pb_encode_tag_for_field(stream, field) &&
              pb_encode_submessage(stream, curve_chunkserver_CopysetAnswer_fields, &answer))) {
            return false;
        }
    }
    return true;
}

static void answer_update(struct update *update, cg_status status) {
    cg_service_end(update->request, status);
    curve_chunkserver_UpdateEpochResponse response = {.status = status};
    if (update->message.has_logicPoolId) {
        response.has_listed = response.listed = true;
        response.copysets = (pb_callback_t){.funcs.encode = encode_answers, .arg = update};
    } else if (status != CG_STATUS(SUCCESS) && status != CG_STATUS(EPOCH_TOO_OLD)) {
        // CurveBS's client takes every other status for a refusal; an error it asks again.
        cg_server_reply_error(update->request, CURVEBS_EAGAIN,
                              "not all copysets have the epoch yet: try again");
        return;
    }
    cg_server_reply(update->request, curve_chunkserver_UpdateEpochResponse_fields, &response, NULL,
                    0, NULL, NULL);
}

static void on_epoch_raised(void *user, cg_status status) {
    answer_update(user, status);
    free(user);
}

static void raise_epoch(struct cg_service *service, struct update *update) {
    struct update *kept = malloc(sizeof(*kept));
    if (kept == NULL) {
        answer_update(update, CG_STATUS(OVERLOAD));
        return;
    }
    *kept = *update;
    const struct cg_epoch epoch = {.file_id = kept->message.fileId, .epoch = kept->message.epoch};
    cg_epoch_raise_all(service->store, service->reactor, &epoch, 1, on_epoch_raised, kept);
}

void cg_service_update_epoch(struct cg_server_request *request) {
    struct cg_service *service = cg_service_of(request);
    struct update update = {.request = request, .store = service->store};
    curve_chunkserver_UpdateEpochRequest *message = &update.message;
    pb_istream_t stream = pb_istream_from_buffer(request->message, request->message_length);
    if (!pb_decode(&stream, curve_chunkserver_UpdateEpochRequest_fields, message)) {
        cg_server_reply_error(request, CG_RPC_EREQUEST, "the request cannot be parsed");
        return;
    }
    const struct cg_grants *grants = cg_access_grants(request);
    if (grants != NULL && !cg_grants_may_write(grants, message->fileId)) {
        cg_access_refuse(request, message->fileId,
                         "no ticket for writing the volume was presented");
        return;
    }
    if (message->epoch == CG_EPOCH_PURGED) { // the metadata server alone says that
        cg_server_reply_error(request, CG_RPC_EREQUEST, "the epoch is reserved for purged volumes");
        return;
    }
    service->stats.others++;
    if (++service->inflight > service->inflight_max || service->stopping) {
        cg_service_end(request, CG_STATUS(OVERLOAD));
        cg_server_reply_error(request, CURVEBS_EAGAIN, "the chunkserver is busy: try again");
    } else if (!cg_epoch_any(service->store)) {
        // The metadata server sends clients to those that hold copysets. Without any this may be
        // one whose disk was replaced, which that does not know yet: it can answer for none.
        answer_update(&update, CG_STATUS(FAILURE_UNKNOWN));
    } else if (message->probe) {
        cg_store_want_leaders(service->store);
        answer_update(&update, CG_STATUS(SUCCESS));
    } else {
        raise_epoch(service, &update);
    }
}

// ---- Leaders and clones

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
        cg_store_want_leaders(service->store);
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
