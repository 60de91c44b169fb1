// SPDX-License-Identifier: BSD-3-Clause
//
// ChunkRequest and ChunkResponse by hand: the two messages of the hot path, whose encoding by
// description would cost more than everything else that the core does for a request. The tests hold
// them against nanopb and against captured bytes.
#include <errno.h>
#include <string.h>

#include "base/varint.h"
#include "gateway/proto/chunk.pb.h"
#include "volume/chunks/requests/requests.h"

#define WIRE_VARINT  0U
#define WIRE_FIXED64 1U
#define WIRE_LENGTH  2U
#define WIRE_FIXED32 5U

static uint8_t *put(uint8_t *at, uint32_t field, uint64_t value) {
    at = cg_varint_put(at, field << 3 | WIRE_VARINT);
    return cg_varint_put(at, value);
}

uint64_t vol_request_chunk_start(const struct vol_request *request) {
    return request->segment->index * request->volume->segment_size + request->segment_offset -
           request->chunk_offset;
}

// Where the chunk's missing data comes from: the chunk of the same index in the clone's source.
static uint8_t *put_source(uint8_t *at, const struct vol_request *request) {
    const struct vol_clone *clone = request->volume->clone;
    at = cg_varint_put(at, curve_chunkserver_ChunkRequest_cloneFileSource_tag << 3 | WIRE_LENGTH);
    at = cg_varint_put(at, clone->path_length);
    memcpy(at, clone->source->path, clone->path_length);
    at += clone->path_length;
    return put(at, curve_chunkserver_ChunkRequest_cloneFileOffset_tag,
               vol_request_chunk_start(request));
}

static uint32_t operation(const struct vol_request *request) {
    switch ((enum vol_kind)request->kind) {
    case VOL_READ:
        return request->parent != NULL || request->volume->snapshots.shown != 0
                   ? curve_chunkserver_CHUNK_OP_TYPE_CHUNK_OP_READ_SNAP
                   : curve_chunkserver_CHUNK_OP_TYPE_CHUNK_OP_READ;
    case VOL_WRITE:
    case VOL_WRITE_ZERO_DATA:
        return curve_chunkserver_CHUNK_OP_TYPE_CHUNK_OP_WRITE;
    case VOL_WRITE_ZEROES:
        return curve_chunkserver_CHUNK_OP_TYPE_CHUNK_OP_WRITE_ZEROES;
    case VOL_TRIM:
        return curve_chunkserver_CHUNK_OP_TYPE_CHUNK_OP_TRIM;
    case VOL_COMPARE_AND_WRITE:
        return curve_chunkserver_CHUNK_OP_TYPE_CHUNK_OP_COMPARE_AND_WRITE;
    case VOL_BLOCK_STATUS:
    case VOL_ORIGIN:
        return curve_chunkserver_CHUNK_OP_TYPE_CHUNK_OP_BLOCK_STATUS;
    }
    return curve_chunkserver_CHUNK_OP_TYPE_CHUNK_OP_UNKNOWN;
}

// A read of a clone is told what the chunk lacks. What is written into one makes no holes, and
// whole blocks.
static uint8_t *put_clone(uint8_t *at, const struct vol_request *request) {
    bool changes = vol_kind_changes(request->kind);
    if (changes ? request->volume->ancestry.clone : request->lacks) {
        at = put(at, curve_chunkserver_ChunkRequest_clone_tag, 1);
    }
    if (changes && request->transfer->only_missing) {
        at = put(at, curve_chunkserver_ChunkRequest_onlyMissing_tag, 1);
    }
    if (request->parent != NULL && request->volume->snapshots.shown == 0) {
        at = put(at, curve_chunkserver_ChunkRequest_epochFileId_tag, request->volume->file_id);
    }
    return at;
}

uint32_t vol_request_encode(const struct vol_request *request, uint8_t *out) {
    const struct cg_volume *volume = request->volume;
    bool changes = vol_kind_changes(request->kind);
    uint64_t epoch = volume->send_epoch ? atomic_load_explicit(&volume->epoch, memory_order_relaxed)
                                        : volume->writers.epoch;
    bool strict = volume->native && volume->snapshots.shown == 0;
    bool sends_epoch = strict || (volume->send_epoch && changes);
    uint8_t *at = out;
    at = put(at, curve_chunkserver_ChunkRequest_opType_tag, operation(request));
    at = put(at, curve_chunkserver_ChunkRequest_logicPoolId_tag, request->copyset->pool);
    at = put(at, curve_chunkserver_ChunkRequest_copysetId_tag, request->copyset->id);
    at = put(at, curve_chunkserver_ChunkRequest_chunkId_tag, request->chunk_id);
    at = put(at, curve_chunkserver_ChunkRequest_offset_tag, request->chunk_offset);
    at = put(at, curve_chunkserver_ChunkRequest_size_tag, request->length);
    const struct vol_parent *parent = request->parent;
    uint64_t shown = parent != NULL ? parent->snapshot : volume->snapshots.shown;
    if (changes || shown != 0) {
        at = put(at, curve_chunkserver_ChunkRequest_sn_tag, changes ? request->sn : shown);
    }
    if (vol_clone_names_source(request)) {
        at = put_source(at, request);
    }
    if (changes || volume->native) {
        at = put(at, curve_chunkserver_ChunkRequest_fileId_tag,
                 parent != NULL ? parent->file_id : volume->file_id);
    }
    if (sends_epoch && epoch != 0) {
        at = put(at, curve_chunkserver_ChunkRequest_epoch_tag, epoch);
    }
    if (volume->native && changes) {
        const struct vol_request *oldest =
            CG_CONTAINER_OF(volume->sending.unsettled.next, const struct vol_request, unsettled);
        at = put(at, curve_chunkserver_ChunkRequest_clientId_tag, volume->sending.client_id);
        at = put(at, curve_chunkserver_ChunkRequest_sequence_tag, request->sequence);
        at = put(at, curve_chunkserver_ChunkRequest_settledBelow_tag, oldest->sequence);
    }
    if (strict) {
        at = put(at, curve_chunkserver_ChunkRequest_strictEpoch_tag, 1);
    }
    if (request->kind == VOL_WRITE_ZEROES && request->transfer->no_hole) {
        at = put(at, curve_chunkserver_ChunkRequest_noHole_tag, 1);
    }
    if (volume->native) {
        at = put(at, curve_chunkserver_ChunkRequest_volumeOffset_tag,
                 vol_request_chunk_start(request));
    }
    if (volume->native && changes && request->sn > 1) { // the first number has none below it
        at = put(at, curve_chunkserver_ChunkRequest_newestSnapshot_tag, request->newest_snapshot);
    }
    if (request->transfer->changes) {
        struct vol_io *io = CG_CONTAINER_OF(request->transfer, struct vol_io, transfer);
        at = put(at, curve_chunkserver_ChunkRequest_changedSince_tag, vol_io_public(io)->since);
    }
    if (request->held_data != NULL) {
        at = put(at, curve_chunkserver_ChunkRequest_heldIndex_tag, request->held.index);
        at = put(at, curve_chunkserver_ChunkRequest_heldLeader_tag, request->held.leader);
        at = put(at, curve_chunkserver_ChunkRequest_heldDigest_tag, request->held.digest);
    }
    at = put_clone(at, request);
    return (uint32_t)(at - out);
}

// Passes over one value of the wire type; for WIRE_LENGTH `bytes` and `value` get its extent.
static const uint8_t *pass(const uint8_t *at, const uint8_t *end, uint32_t wire, uint64_t *value,
                           const uint8_t **bytes) {
    switch (wire) {
    case WIRE_VARINT:
        return cg_varint_get(at, end, value);
    case WIRE_FIXED64:
        return end - at < 8 ? NULL : at + 8;
    case WIRE_FIXED32:
        return end - at < 4 ? NULL : at + 4;
    case WIRE_LENGTH:
        at = cg_varint_get(at, end, value);
        if (at == NULL || *value > (uint64_t)(end - at)) {
            return NULL;
        }
        *bytes = at;
        return at + *value;
    default:
        return NULL;
    }
}

int vol_reply_decode(const uint8_t *bytes, uint32_t length, struct vol_reply *out) {
    *out = (struct vol_reply){0};
    bool has_status = false;
    const uint8_t *at = bytes;
    const uint8_t *end = bytes + length;
    while (at < end) {
        uint64_t tag;
        uint64_t value = 0;
        const uint8_t *extent = NULL;
        at = cg_varint_get(at, end, &tag);
        if (at == NULL || tag > UINT32_MAX) {
            return -EPROTO;
        }
        at = pass(at, end, (uint32_t)tag & 7, &value, &extent);
        if (at == NULL) {
            return -EPROTO;
        }
        switch (tag) {
        case curve_chunkserver_ChunkResponse_status_tag << 3 | WIRE_VARINT:
            out->status = (uint32_t)value;
            has_status = true;
            break;
        case curve_chunkserver_ChunkResponse_redirect_tag << 3 | WIRE_LENGTH:
            out->redirect = extent;
            out->redirect_length = (uint32_t)value;
            break;
        case curve_chunkserver_ChunkResponse_mismatchOffset_tag << 3 | WIRE_VARINT:
            out->mismatch = (uint32_t)value;
            break;
        case curve_chunkserver_ChunkResponse_blockRuns_tag << 3 | WIRE_LENGTH:
            out->runs = extent;
            out->runs_length = (uint32_t)value;
            break;
        case curve_chunkserver_ChunkResponse_volumeSn_tag << 3 | WIRE_VARINT:
            out->volume_sn = value;
            break;
        case curve_chunkserver_ChunkResponse_servedRequests_tag << 3 | WIRE_VARINT:
            out->served_requests = value;
            break;
        case curve_chunkserver_ChunkResponse_unchanged_tag << 3 | WIRE_VARINT:
            out->unchanged = value != 0;
            break;
        default:
            break;
        }
    }
    return has_status ? 0 : -EPROTO;
}
