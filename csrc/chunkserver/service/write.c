// SPDX-License-Identifier: BSD-3-Clause
//
// The methods that change a chunk.
#include "base/bytes.h"
#include "base/crc32c.h"
#include "chunkserver/service/state.h"

static bool is_numbered(const struct cg_chunk_request *r) {
    return (r->has & CG_REQUEST_CLIENT_ID) && (r->has & CG_REQUEST_SEQUENCE);
}

// Tells the volume's number as far as it is known: a client that cannot ask the metadata server
// goes on with that.
static void answer_backward(struct cg_server_request *request, uint64_t chunk_sn) {
    const struct cg_chunk_call *call = cg_call_of(request);
    uint64_t number = cg_copyset_epoch(call->copyset, call->request.file_id | CG_NUMBER_BIT);
    number = number > chunk_sn ? number : chunk_sn;
    cg_service_end(request, CG_STATUS(BACKWARD));
    curve_chunkserver_ChunkResponse response = {
        .status = CG_STATUS(BACKWARD),
        .has_volumeSn = number > call->request.sn,
        .volumeSn = number,
    };
    cg_server_reply(request, curve_chunkserver_ChunkResponse_fields, &response, NULL, 0, NULL,
                    NULL);
}

static void mutated(void *user, const struct cg_mutation_result *result) {
    struct cg_server_request *request = user;
    struct cg_service *service = cg_service_of(request);
    const struct cg_chunk_request *r = &cg_call_of(request)->request;
    if (is_numbered(r) && result->status == CG_STATUS(OVERLOAD)) {
        cg_turns_refused(&service->turns, r->client_id, r->sequence,
                         cg_reactor_now(service->reactor));
    } else if (is_numbered(r) && service->turns.count > 0) {
        cg_turns_over(&service->turns, r->client_id, r->sequence);
    }
    if (result->status == CG_STATUS(REDIRECTED)) {
        cg_service_redirect(request, result->leader);
        return;
    }
    if (result->status == CG_STATUS(MISCOMPARE)) {
        cg_service_end(request, result->status);
        curve_chunkserver_ChunkResponse response = {
            .status = result->status,
            .has_appliedIndex = true,
            .appliedIndex = result->index,
            .has_mismatchOffset = true,
            .mismatchOffset = result->mismatch_offset,
        };
        cg_server_reply(request, curve_chunkserver_ChunkResponse_fields, &response, NULL, 0, NULL,
                        NULL);
        return;
    }
    if (result->status == CG_STATUS(BACKWARD)) {
        answer_backward(request, result->volume_sn);
        return;
    }
    cg_service_answer(request, result->status, result->index);
}

// CurveBS's clients, and ours of earlier versions, do not say which snapshots there are. The volume
// may have any that its number leaves room for.
static uint64_t newest_snapshot(const struct cg_chunk_request *r) {
    bool says = (r->has & CG_REQUEST_SNAPSHOT) != 0;
    return says || r->sn <= 1 ? r->newest_snapshot : r->sn - 1;
}

// Who writes a clone has merged it with what only the parent has.
static bool whole_blocks(const struct cg_chunk_request *r) {
    return (r->offset | r->size) % CG_BLOCK_SIZE == 0;
}

static void mutate(struct cg_server_request *request, enum cg_op_kind kind) {
    struct cg_service *service = cg_service_of(request);
    const struct cg_chunk_call *call = cg_call_of(request);
    const struct cg_chunk_request *r = &call->request;
    if (is_numbered(r) && !cg_turns_may_try(&service->turns, r->client_id, r->sequence,
                                            cg_reactor_now(service->reactor))) {
        cg_service_answer(request, CG_STATUS(OVERLOAD), cg_copyset_applied(call->copyset));
        return;
    }
    struct cg_mutation mutation = {
        .kind = kind,
        .no_hole = r->no_hole,
        .clone = r->clone,
        .only_missing = r->only_missing,
        .has_epoch =
            r->strict_epoch || (kind == CG_MUTATE_WRITE && (r->has & CG_REQUEST_EPOCH) != 0),
        .has_client = is_numbered(r),
        .own_only = cg_access_grants(request) != NULL,
        .copyset = call->copyset,
        .chunk_id = r->chunk_id,
        .file_id = r->file_id,
        .place = cg_service_place(r),
        .epoch = r->epoch,
        .sn = kind == CG_MUTATE_PRUNE ? r->corrected_sn : r->sn,
        .snapshot = newest_snapshot(r),
        .snapshots = r->snapshots,
        .snapshot_count = r->snapshot_count,
        .client_id = r->client_id,
        .sequence = r->sequence,
        .settled_below = r->settled_below,
        .offset = r->offset,
        .size = r->size,
        .block_crcs = request->block_crcs,
        .buffer = request->buffer,
        .data_offset = call->data_offset,
        .done = mutated,
        .user = request,
    };
    cg_store_mutate(service->store, &mutation);
}

// The numbers of snapshots are the volume's: below its own, and in their order.
static bool snapshots_are_good(const struct cg_chunk_request *r) {
    uint64_t before = r->corrected_sn;
    for (uint32_t i = 0; i < r->snapshot_count; i++) {
        uint32_t below = cg_get_u32(r->snapshots + (size_t)i * 4);
        if (below == 0 || below >= before) {
            return false;
        }
        before = below;
    }
    return r->snapshot_count <= CG_SNAPSHOTS_MAX &&
           (r->newest_snapshot == 0 ||
            (r->newest_snapshot < r->sn && r->sn - r->newest_snapshot <= UINT32_MAX));
}

// SUCCESS, or why the data that came with the request cannot be taken.
static cg_status check_data(struct cg_server_request *request, uint32_t parts) {
    const struct cg_chunk_call *call = cg_call_of(request);
    const struct cg_chunk_request *r = &call->request;
    // A short or long attachment in the log would be poison to every replica that applies it.
    if ((uint64_t)r->size * parts != request->attachment_length ||
        (uint64_t)r->offset % CG_BLOCK_SIZE + r->size > CG_WAL_PAYLOAD_MAX ||
        !snapshots_are_good(r) || ((r->clone || r->only_missing) && !whole_blocks(r))) {
        return CG_STATUS(INVALID_REQUEST);
    }
    // As CurveBS does; a client that numbers its requests need not know about snapshots.
    if (r->sn == 0 && !(r->has & CG_REQUEST_CLIENT_ID)) {
        return CG_STATUS(FAILURE_UNKNOWN);
    }
    if (request->attachment_length > 0 && (r->has & CG_REQUEST_CRC)) {
        const uint8_t *data = request->buffer->data + request->buffer_offset;
        if (cg_crc32c(0, data, request->attachment_length) != r->attachment_crc) {
            return CG_STATUS(CRC_FAIL);
        }
    }
    return CG_STATUS(SUCCESS);
}

static void take_data(struct cg_server_request *request, enum cg_op_kind kind, uint32_t parts) {
    struct cg_service *service = cg_service_of(request);
    const struct cg_chunk_call *call = cg_call_of(request);
    cg_status status = check_data(request, parts);
    if (status != CG_STATUS(SUCCESS) || call->request.size == 0) {
        cg_service_answer(request, status, cg_copyset_applied(call->copyset));
        return;
    }
    service->stats.writes++;
    service->stats.written_bytes += call->request.size;
    mutate(request, kind);
}

void cg_service_write(struct cg_server_request *request) {
    if (cg_service_begin(request, CG_OP_TYPE(WRITE), true)) {
        take_data(request, CG_MUTATE_WRITE, 1);
    }
}

void cg_service_compare_and_write(struct cg_server_request *request) {
    if (cg_service_begin(request, CG_OP_TYPE(COMPARE_AND_WRITE), false)) {
        take_data(request, CG_MUTATE_COMPARE_AND_WRITE, 2);
    }
}

// The methods without data.
static void change(struct cg_server_request *request, enum cg_op_kind kind) {
    const struct cg_chunk_call *call = cg_call_of(request);
    if (request->attachment_length != 0 || !snapshots_are_good(&call->request) ||
        (call->request.clone && !whole_blocks(&call->request))) {
        cg_service_answer(request, CG_STATUS(INVALID_REQUEST), UINT64_MAX);
        return;
    }
    cg_service_of(request)->stats.others++;
    if (call->request.size == 0 && kind != CG_MUTATE_DELETE && kind != CG_MUTATE_PRUNE) {
        cg_service_answer(request, CG_STATUS(SUCCESS), cg_copyset_applied(call->copyset));
        return;
    }
    mutate(request, kind);
}

// A hole in a clone would be its parent's data: whole blocks become zeros.
static bool trim_clone(struct cg_chunk_request *r) {
    uint32_t end = (r->offset + r->size) / CG_BLOCK_SIZE * CG_BLOCK_SIZE;
    r->offset = (r->offset + CG_BLOCK_SIZE - 1) / CG_BLOCK_SIZE * CG_BLOCK_SIZE;
    r->size = end > r->offset ? end - r->offset : 0;
    return r->size > 0;
}

void cg_service_write_zeroes(struct cg_server_request *request) {
    if (cg_service_begin(request, CG_OP_TYPE(WRITE_ZEROES), false)) {
        change(request, CG_MUTATE_ZERO);
    }
}

void cg_service_trim(struct cg_server_request *request) {
    if (cg_service_begin(request, CG_OP_TYPE(TRIM), false)) {
        struct cg_chunk_request *r = &cg_call_of(request)->request;
        change(request, r->clone && trim_clone(r) ? CG_MUTATE_ZERO : CG_MUTATE_TRIM);
    }
}

void cg_service_delete(struct cg_server_request *request) {
    if (cg_service_begin(request, CG_OP_TYPE(DELETE), false)) {
        change(request, CG_MUTATE_DELETE);
    }
}

void cg_service_prune(struct cg_server_request *request) {
    if (cg_service_begin(request, CG_OP_TYPE(DELETE_SNAP), false)) {
        change(request, CG_MUTATE_PRUNE);
    }
}
