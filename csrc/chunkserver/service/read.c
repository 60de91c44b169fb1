// SPDX-License-Identifier: BSD-3-Clause
//
// The methods that only look.
#include <assert.h>
#include <inttypes.h>
#include <pb_decode.h>
#include <pb_encode.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/blockmap.h"
#include "base/crc32c.h"
#include "base/varint.h"
#include "chunkserver/service/state.h"

static void release_buffer(void *argument) {
    cg_buffer_unref(argument);
}

bool cg_service_refused(struct cg_server_request *request, const struct cg_read_result *result) {
    if (result->status == CG_STATUS(REDIRECTED)) {
        cg_service_redirect(request, result->leader);
        return true;
    }
    if (cg_service_fenced(request)) {
        cg_service_answer(request, CG_STATUS(EPOCH_TOO_OLD), result->index);
        return true;
    }
    return false;
}

// ---- Which blocks there are

struct runs {
    const uint8_t *blocks;
    uint32_t first;
    uint32_t count;
};

// A run takes at most a byte for each of its blocks.
static size_t put_runs(const struct runs *runs, uint8_t out[CG_BLOCKMAP_BLOCKS]) {
    assert(runs->first + runs->count <= CG_BLOCKMAP_BLOCKS);
    uint8_t *end = out;
    for (uint32_t at = 0; at < runs->count;) {
        uint32_t length = cg_blockmap_run(runs->blocks, runs->first + at, runs->count - at);
        bool set = cg_blockmap_test(runs->blocks, runs->first + at);
        end = cg_varint_put(end, (uint64_t)length << 1 | (set ? 1U : 0U));
        at += length;
    }
    return (size_t)(end - out);
}

static bool encode_bytes(pb_ostream_t *stream, const pb_field_t *field, void *const *arg) {
    const struct iovec *bytes = *arg;
    return pb_encode_tag(stream, PB_WT_STRING, field->tag) &&
           pb_encode_string(stream, bytes->iov_base, bytes->iov_len);
}

static struct runs runs_of(const struct cg_chunk_request *r, const uint8_t *blocks) {
    struct runs runs = {.blocks = blocks, .first = r->offset / CG_BLOCK_SIZE};
    if (r->size > 0) {
        runs.count = (r->offset + r->size - 1) / CG_BLOCK_SIZE - runs.first + 1;
    }
    return runs;
}

// With the runs, unless there are none, and perhaps data. Counts the request out.
static void answer_runs(struct cg_server_request *request, const struct cg_read_result *result,
                        struct runs *runs, const struct iovec *data, struct cg_buffer *buffer) {
    cg_service_end(request, CG_STATUS(SUCCESS));
    const struct cg_service_stats *stats = &cg_service_of(request)->stats;
    curve_chunkserver_ChunkResponse response = {
        .status = CG_STATUS(SUCCESS),
        .has_appliedIndex = true,
        .appliedIndex = result->index,
        .has_unchanged = result->unchanged,
        .unchanged = result->unchanged,
        .has_servedRequests = data == NULL,
        .servedRequests =
            cg_latency_count(&stats->read_latency) + cg_latency_count(&stats->write_latency),
    };
    uint8_t buffered[CG_BLOCKMAP_BLOCKS];
    struct iovec encoded = {buffered, put_runs(runs, buffered)};
    if (runs->count > 0) {
        response.blockRuns.funcs.encode = encode_bytes;
        response.blockRuns.arg = &encoded;
    }
    cg_server_reply(request, curve_chunkserver_ChunkResponse_fields, &response, data, data != NULL,
                    buffer != NULL ? release_buffer : NULL, buffer);
}

// ---- ReadChunk, ReadChunkSnapshot

// Whether the reply needs a checksum that the stored checksums of its blocks can give.
static bool reuses_crcs(struct cg_server_request *request) {
    const struct cg_chunk_request *r = &cg_call_of(request)->request;
    return request->checksums && (r->offset | r->size) % CG_BLOCK_SIZE == 0;
}

static void read_done(void *user, const struct cg_read_result *result) {
    struct cg_server_request *request = user;
    const struct cg_chunk_call *call = cg_call_of(request);
    if (cg_service_refused(request, result)) {
        return;
    }
    if (result->status != CG_STATUS(SUCCESS) || call->request.size == 0) {
        cg_service_answer(request, result->status, result->index);
        return;
    }
    if (result->unchanged) {
        struct runs runs =
            call->request.clone ? runs_of(&call->request, result->blocks) : (struct runs){0};
        answer_runs(request, result, &runs, NULL, NULL);
        return;
    }
    request->has_reply_crc = reuses_crcs(request);
    request->reply_crc = result->crc;
    // The bytes are only read from here on.
    struct iovec iov = {(void *)(uintptr_t)result->data, call->request.size};
    if (call->request.clone) {
        struct runs runs = runs_of(&call->request, result->blocks);
        answer_runs(request, result, &runs, &iov, cg_buffer_ref(result->buffer));
        return;
    }
    cg_service_end(request, CG_STATUS(SUCCESS));
    cg_service_reply(request, CG_STATUS(SUCCESS), result->index, &iov, release_buffer,
                     cg_buffer_ref(result->buffer));
}

// Who reads the volume itself may say its number, which means nothing.
static bool shows_snapshot(const struct cg_chunk_request *r) {
    return r->op_type == CG_OP_TYPE(READ_SNAP) || r->op_type == CG_OP_TYPE(BLOCK_STATUS);
}

// Not sealed again: of a volume that is gone for good no number is kept.
static void sealed(void *user, const struct cg_mutation_result *result) {
    struct cg_server_request *request = user;
    if (result->status == CG_STATUS(REDIRECTED)) {
        cg_service_redirect(request, result->leader);
    } else if (result->status != CG_STATUS(SUCCESS)) {
        cg_service_answer(request, result->status, result->index);
    } else {
        cg_call_of(request)->sealed(request);
    }
}

void cg_service_seal(struct cg_server_request *request,
                     void (*then)(struct cg_server_request *request)) {
    struct cg_chunk_call *call = cg_call_of(request);
    const struct cg_chunk_request *r = &call->request;
    uint64_t shown = shows_snapshot(r) && r->sn > r->changed_since ? r->sn : r->changed_since;
    uint64_t id = r->file_id | CG_NUMBER_BIT;
    if (r->file_id == 0 || shown == 0 || cg_copyset_epoch(call->copyset, id) > shown) {
        then(request);
        return;
    }
    call->sealed = then;
    struct cg_mutation mutation = {
        .kind = CG_MUTATE_EPOCH,
        .copyset = call->copyset,
        .file_id = id,
        .epoch = shown + 1,
        .done = sealed,
        .user = request,
    };
    cg_store_mutate(cg_service_of(request)->store, &mutation);
}

struct cg_query cg_service_query(struct cg_server_request *request, enum cg_read_kind kind) {
    const struct cg_chunk_call *call = cg_call_of(request);
    return (struct cg_query){
        .kind = kind,
        .copyset = call->copyset,
        .chunk_id = call->request.chunk_id,
        .file_id = call->request.file_id,
        .place = cg_service_place(&call->request),
        .snapshot = shows_snapshot(&call->request) ? call->request.sn : 0,
        .since = call->request.changed_since,
        .offset = call->request.offset,
        .size = call->request.size,
        .own_only = cg_access_grants(request) != NULL,
        .tells_holes = call->request.clone,
        .tells_crc = reuses_crcs(request),
        .held = call->request.held,
        .user = request,
    };
}

// `local`: as it is here, whoever leads.
static void ask(struct cg_server_request *request, enum cg_read_kind kind, bool local,
                void (*done)(void *user, const struct cg_read_result *result)) {
    struct cg_query query = cg_service_query(request, kind);
    query.local = local;
    query.done = done;
    cg_store_read(cg_service_of(request)->store, &query);
}

static void ask_data(struct cg_server_request *request) {
    ask(request, CG_READ_DATA, false, read_done);
}

void cg_service_read(struct cg_server_request *request) {
    if (cg_service_begin(request, CG_OP_TYPE(READ), false)) {
        struct cg_service *service = cg_service_of(request);
        service->stats.reads++;
        service->stats.read_bytes += cg_call_of(request)->request.size;
        cg_service_seal(request, ask_data);
    }
}

void cg_service_read_snapshot(struct cg_server_request *request) {
    if (!cg_service_begin(request, CG_OP_TYPE(READ_SNAP), false)) {
        return;
    }
    if (cg_call_of(request)->request.sn == 0) {
        cg_service_answer(request, CG_STATUS(INVALID_REQUEST), UINT64_MAX);
        return;
    }
    cg_service_of(request)->stats.reads++;
    cg_service_of(request)->stats.read_bytes += cg_call_of(request)->request.size;
    cg_service_seal(request, ask_data);
}

// ---- GetBlockStatus

static void status_done(void *user, const struct cg_read_result *result) {
    static const uint8_t nothing[CG_BLOCKMAP_BYTES];
    struct cg_server_request *request = user;
    const struct cg_chunk_request *r = &cg_call_of(request)->request;
    if (cg_service_refused(request, result)) {
        return;
    }
    bool hole = result->status == CG_STATUS(CHUNK_NOTEXIST);
    if (!hole && result->status != CG_STATUS(SUCCESS)) {
        cg_service_answer(request, result->status, result->index);
        return;
    }
    struct runs runs = runs_of(r, hole ? nothing : result->blocks);
    answer_runs(request, result, &runs, NULL, NULL);
}

static void ask_status(struct cg_server_request *request) {
    ask(request, CG_READ_STATUS, false, status_done);
}

void cg_service_block_status(struct cg_server_request *request) {
    if (cg_service_begin(request, CG_OP_TYPE(BLOCK_STATUS), false)) {
        cg_service_of(request)->stats.others++;
        cg_service_seal(request, ask_status);
    }
}

// ---- GetChunkInfo, GetChunkHash: requests of their own shape

static bool decode(struct cg_server_request *request, const pb_msgdesc_t *fields, void *message) {
    pb_istream_t stream = pb_istream_from_buffer(request->message, request->message_length);
    if (pb_decode(&stream, fields, message)) {
        return true;
    }
    cg_server_reply_error(request, CG_RPC_EREQUEST, "the request cannot be parsed");
    return false;
}

// Counts the request in; false if it has to be refused with *status.
static bool enter(struct cg_server_request *request, uint32_t pool, uint32_t copyset,
                  cg_status *status) {
    struct cg_service *service = cg_service_of(request);
    struct cg_chunk_call *call = cg_call_of(request);
    service->inflight++;
    service->stats.others++;
    *status = CG_STATUS(SUCCESS);
    if (service->inflight > service->inflight_max || service->stopping) {
        *status = CG_STATUS(OVERLOAD);
        return false;
    }
    call->copyset = cg_store_copyset(service->store, pool, copyset);
    if (call->copyset == NULL) {
        *status = CG_STATUS(COPYSET_NOTEXIST);
        return false;
    }
    return true;
}

static void answer_info(struct cg_server_request *request, const struct cg_read_result *result) {
    cg_service_end(request, result->status);
    curve_chunkserver_GetChunkInfoResponse response = {.status = result->status};
    if (result->status == CG_STATUS(REDIRECTED)) {
        cg_service_leader(cg_service_of(request), result->leader, response.redirect);
        response.has_redirect = response.redirect[0] != '\0';
    }
    if (result->status == CG_STATUS(SUCCESS)) {
        response.chunkSn_count = (pb_size_t)(1 + result->older_count);
        response.chunkSn[0] = result->sn;
        memcpy(&response.chunkSn[1], result->older, result->older_count * sizeof(result->older[0]));
    }
    cg_server_reply(request, curve_chunkserver_GetChunkInfoResponse_fields, &response, NULL, 0,
                    NULL, NULL);
}

static void info_done(void *user, const struct cg_read_result *result) {
    answer_info(user, result);
}

void cg_service_chunk_info(struct cg_server_request *request) {
    curve_chunkserver_GetChunkInfoRequest message = curve_chunkserver_GetChunkInfoRequest_init_zero;
    if (!decode(request, curve_chunkserver_GetChunkInfoRequest_fields, &message)) {
        return;
    }
    cg_status status;
    if (!enter(request, message.logicPoolId, message.copysetId, &status)) {
        answer_info(request, &(struct cg_read_result){.status = status});
        return;
    }
    struct cg_chunk_call *call = cg_call_of(request);
    call->request = (struct cg_chunk_request){.chunk_id = message.chunkId};
    ask(request, CG_READ_INFO, false, info_done);
}

static void answer_hash(struct cg_server_request *request, cg_status status, uint32_t crc) {
    cg_service_end(request, status);
    curve_chunkserver_GetChunkHashResponse response = {.status = status};
    if (status == CG_STATUS(SUCCESS)) {
        response.has_hash = true;
        snprintf(response.hash, sizeof(response.hash), "%" PRIu32, crc);
    }
    cg_server_reply(request, curve_chunkserver_GetChunkHashResponse_fields, &response, NULL, 0,
                    NULL, NULL);
}

static void hash_done(void *user, const struct cg_read_result *result) {
    struct cg_server_request *request = user;
    const struct cg_chunk_call *call = cg_call_of(request);
    uint32_t crc = 0;
    if (result->status == CG_STATUS(SUCCESS) && call->request.size > 0) {
        crc = cg_crc32c(0, result->data, call->request.size);
    }
    answer_hash(request, result->status, crc);
}

// The hash of what this replica has: it is there to compare replicas.
void cg_service_chunk_hash(struct cg_server_request *request) {
    curve_chunkserver_GetChunkHashRequest message = curve_chunkserver_GetChunkHashRequest_init_zero;
    if (!decode(request, curve_chunkserver_GetChunkHashRequest_fields, &message)) {
        return;
    }
    cg_status status;
    bool entered = enter(request, message.logicPoolId, message.copysetId, &status);
    if (entered && (uint64_t)message.offset + message.length >
                       cg_store_chunk_size(cg_service_of(request)->store)) {
        status = CG_STATUS(INVALID_REQUEST);
        entered = false;
    }
    if (!entered) {
        answer_hash(request, status, 0);
        return;
    }
    struct cg_chunk_call *call = cg_call_of(request);
    call->request = (struct cg_chunk_request){
        .chunk_id = message.chunkId, .offset = message.offset, .size = message.length};
    ask(request, CG_READ_DATA, true, hash_done);
}
