// SPDX-License-Identifier: BSD-3-Clause
//
// What all requests on chunks have in common: they are counted in, checked, answered, counted out.
#include <assert.h>
#include <stdio.h>

#include "base/varint.h"
#include "chunkserver/service/state.h"

static struct cg_latency *latency_of(const struct cg_server_request *request) {
    struct cg_service_stats *stats = &cg_service_of(request)->stats;
    if (request->method->handle == cg_service_read) {
        return &stats->read_latency;
    }
    return request->method->handle == cg_service_write ? &stats->write_latency
                                                       : &stats->other_latency;
}

void cg_service_end(const struct cg_server_request *request, cg_status status) {
    struct cg_service *service = cg_service_of(request);
    assert(service->inflight > 0);
    service->inflight--;
    uint64_t now = cg_reactor_now(service->reactor);
    cg_latency_add(latency_of(request),
                   now > request->received_ns ? now - request->received_ns : 0);
    if (status == CG_STATUS(OVERLOAD)) {
        service->stats.overloads++;
    } else if (status != CG_STATUS(SUCCESS) && status != CG_STATUS(CHUNK_NOTEXIST) &&
               status != CG_STATUS(MISCOMPARE) && status != CG_STATUS(REDIRECTED)) {
        service->stats.errors++;
    }
}

// ChunkResponse with status (1) and appliedIndex (3), by hand: it answers every read and write, and
// the bytes are what nanopb makes of it.
void cg_service_reply(struct cg_server_request *request, cg_status status, uint64_t index,
                      const struct iovec *data, void (*release)(void *argument), void *argument) {
    uint8_t response[24];
    uint8_t *end = response;
    *end++ = 1 << 3;
    end = cg_varint_put(end, status);
    if (index != UINT64_MAX) {
        *end++ = 3 << 3;
        end = cg_varint_put(end, index);
    }
    cg_server_reply_encoded(request, response, (uint32_t)(end - response), data, data != NULL,
                            release, argument);
}

void cg_service_answer(struct cg_server_request *request, cg_status status, uint64_t index) {
    if (status == CG_STATUS(OTHER_VOLUME) && cg_access_grants(request) != NULL) {
        cg_service_end(request, status);
        cg_access_refuse(request, cg_call_of(request)->request.file_id,
                         "the chunk is not known to belong to this part of the volume");
        return;
    }
    bool knows = (cg_call_of(request)->request.has & CG_REQUEST_VOLUME_OFFSET) != 0;
    if (status == CG_STATUS(OTHER_VOLUME) && !knows) {
        status = CG_STATUS(INVALID_REQUEST); // CurveBS's clients cannot read ours
    }
    cg_service_end(request, status);
    cg_service_reply(request, status, index, NULL, NULL, NULL);
}

void cg_service_leader(const struct cg_service *service, uint64_t member, char out[64]) {
    const char *address = member != 0 ? cg_peers_address(service->peers, (uint32_t)member) : NULL;
    int length = address != NULL ? snprintf(out, 64, "%s:0", address) : 0;
    if (length <= 0 || length >= 64) {
        out[0] = '\0';
    }
}

void cg_service_redirect(struct cg_server_request *request, uint64_t member) {
    curve_chunkserver_ChunkResponse response = {.status = CG_STATUS(REDIRECTED)};
    cg_service_leader(cg_service_of(request), member, response.redirect);
    response.has_redirect = response.redirect[0] != '\0';
    cg_service_end(request, CG_STATUS(REDIRECTED));
    cg_server_reply(request, curve_chunkserver_ChunkResponse_fields, &response, NULL, 0, NULL,
                    NULL);
}

static bool epoch_is_old(const struct cg_chunk_call *call) {
    const struct cg_chunk_request *r = &call->request;
    uint64_t file_id = r->epoch_file_id != 0 ? r->epoch_file_id : r->file_id;
    return cg_copyset_fences(call->copyset, file_id, r->epoch);
}

bool cg_service_fenced(struct cg_server_request *request) {
    const struct cg_chunk_call *call = cg_call_of(request);
    return call->request.strict_epoch && epoch_is_old(call);
}

int cg_service_prepare(struct cg_server_request *request) {
    struct cg_chunk_call *call = cg_call_of(request);
    call->no_buffer = false;
    return cg_chunk_request_decode(request->message, request->message_length, &call->request) == 0
               ? 0
               : CG_RPC_EREQUEST;
}

// Places the attachment so that the data stands in the buffer as it will stand in its blocks.
int cg_service_prepare_data(struct cg_server_request *request) {
    struct cg_chunk_call *call = cg_call_of(request);
    int result = cg_service_prepare(request);
    if (result != 0 || request->attachment_length == 0) {
        return result;
    }
    const struct cg_chunk_request *r = &call->request;
    uint32_t size = r->size;
    uint32_t compare = r->op_type == CG_OP_TYPE(COMPARE_AND_WRITE) ? size : 0;
    if (size > CG_WAL_PAYLOAD_MAX || (uint64_t)size + compare != request->attachment_length) {
        return 0; // will be refused; where it goes does not matter
    }
    // The data to compare with stands in front of the data to write.
    uint32_t data_offset = compare + (r->offset - compare) % CG_BLOCK_SIZE;
    size_t length = (data_offset + size + CG_BLOCK_SIZE - 1) / CG_BLOCK_SIZE * CG_BLOCK_SIZE;
    if (data_offset == 0 && length == request->attachment_length) {
        // As the server lays it out by itself.
        call->data_offset = 0;
        return 0;
    }
    request->buffer = cg_buffer_alloc(cg_service_of(request)->pool, length);
    if (request->buffer == NULL) {
        call->no_buffer = true;
        return 0;
    }
    request->buffer_offset = data_offset - compare;
    call->data_offset = data_offset;
    return 0;
}

bool cg_service_offset_is_valid(const struct cg_service *service, uint64_t volume_offset) {
    uint32_t chunk_size = cg_store_chunk_size(service->store);
    return volume_offset % chunk_size == 0 && volume_offset / chunk_size < UINT32_MAX - 1;
}

// The operation type of a method has to be the request's: CurveBS answers 2002 otherwise.
bool cg_service_begin(struct cg_server_request *request, uint32_t op_type, bool is_write) {
    struct cg_service *service = cg_service_of(request);
    struct cg_chunk_call *call = cg_call_of(request);
    const struct cg_chunk_request *r = &call->request;
    if (r->op_type != op_type) {
        cg_server_reply_error(request, CG_RPC_ERESPONSE, "the opType does not match the method");
        return false;
    }
    const struct cg_grants *grants = cg_access_grants(request);
    const char *refusal = grants != NULL ? cg_grants_check(grants, r) : NULL;
    if (refusal != NULL) {
        cg_access_refuse(request, r->file_id, refusal);
        return false;
    }
    cg_status status = CG_STATUS(SUCCESS);
    service->inflight++;
    if (service->inflight > service->inflight_max || service->stopping || request->overloaded ||
        call->no_buffer) {
        status = CG_STATUS(OVERLOAD);
        if ((r->has & CG_REQUEST_SEQUENCE) && !service->stopping) { // a change
            cg_turns_refused(&service->turns, r->client_id, r->sequence,
                             cg_reactor_now(service->reactor));
        }
    } else if (grants != NULL && !cg_request_reads(r) &&
               !cg_access_is_allocated(request, r->chunk_id)) {
        // A heartbeat will tell of a new segment. No turn is kept, which would hold others back.
        status = CG_STATUS(OVERLOAD);
    } else if ((uint64_t)r->offset + r->size > cg_store_chunk_size(service->store) ||
               (r->has & CG_REQUEST_CLONE) ||
               !cg_service_offset_is_valid(service, r->volume_offset)) {
        status = CG_STATUS(INVALID_REQUEST);
    } else {
        call->copyset = cg_store_copyset(service->store, r->pool, r->copyset);
        if (call->copyset == NULL) {
            status = CG_STATUS(COPYSET_NOTEXIST);
        } else if ((r->strict_epoch || (is_write && (r->has & CG_REQUEST_EPOCH))) &&
                   epoch_is_old(call)) {
            status = CG_STATUS(EPOCH_TOO_OLD);
        }
    }
    if (status == CG_STATUS(SUCCESS)) {
        return true;
    }
    cg_service_answer(request, status, UINT64_MAX);
    return false;
}
