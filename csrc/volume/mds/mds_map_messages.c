// SPDX-License-Identifier: BSD-3-Clause
//
// ListSegments, which only a Copygate MDS has.
#include <errno.h>
#include <pb_decode.h>
#include <stdlib.h>

#include "volume/mds/mds_wire.h"

static const struct cg_rpc_method list_segments = {"curve.mds.CurveFSService", "ListSegments"};

int cg_mds_send_map(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                    const char *signature) {
    curve_mds_ListSegmentsRequest m = curve_mds_ListSegmentsRequest_init_zero;
    m.fileName = cg_mds_text_field(call->path);
    m.owner = cg_mds_text_field(call->mds->owner);
    m.signature = cg_mds_text_field(signature);
    m.date = date;
    m.has_openedId = call->opened_id != 0;
    m.openedId = call->opened_id;
    m.has_epoch = call->epoch != 0;
    m.epoch = call->epoch;
    m.first = call->page.first;
    m.limit = call->page.limit;
    call->rpc.method = &list_segments;
    call->rpc.request_fields = curve_mds_ListSegmentsRequest_fields;
    call->rpc.request = &m;
    cg_channel_call(channel, &call->rpc);
    return 0;
}

// nanopb calls this and the next function once for each value, packed or not.
static bool decode_copyset(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct cg_mds_listed *listed = *arg;
    uint32_t *grown =
        cg_mds_append(listed->copysets, listed->copyset_count, CG_MDS_CHUNKS_MAX, sizeof(*grown));
    if (grown == NULL) {
        return false;
    }
    listed->copysets = grown;
    return pb_decode_varint32(stream, &grown[listed->copyset_count++]);
}

static bool decode_chunk(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct cg_mds_listed *listed = *arg;
    uint64_t *grown =
        cg_mds_append(listed->chunks, listed->chunk_count, CG_MDS_CHUNKS_MAX, sizeof(*grown));
    if (grown == NULL) {
        return false;
    }
    listed->chunks = grown;
    return pb_decode_varint(stream, &grown[listed->chunk_count++]);
}

static bool decode_listed(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct cg_mds_page *page = *arg;
    struct cg_mds_listed *grown =
        cg_mds_append(page->segments, page->count, CG_MDS_PAGE_MAX, sizeof(*grown));
    if (grown == NULL) {
        return false;
    }
    page->segments = grown;
    struct cg_mds_listed *listed = &grown[page->count++];
    *listed = (struct cg_mds_listed){0};
    curve_mds_ListedSegment m = curve_mds_ListedSegment_init_zero;
    m.copysets = (pb_callback_t){.funcs.decode = decode_copyset, .arg = listed};
    m.chunks = (pb_callback_t){.funcs.decode = decode_chunk, .arg = listed};
    if (!pb_decode_ex(stream, curve_mds_ListedSegment_fields, &m, PB_DECODE_NOINIT)) {
        return false;
    }
    listed->index = m.index;
    listed->pool = m.logicalPoolID;
    listed->first_chunk = m.firstChunk;
    listed->first_copyset = m.firstCopyset;
    listed->spread = m.spread;
    listed->file_id = m.fileId;
    listed->snapshot = m.snapshot;
    return true;
}

int cg_mds_decode_map(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_ListSegmentsResponse m = curve_mds_ListSegmentsResponse_init_zero;
    m.segments = (pb_callback_t){.funcs.decode = decode_listed, .arg = &call->page};
    if (!pb_decode_ex(stream, curve_mds_ListSegmentsResponse_fields, &m, PB_DECODE_NOINIT)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    call->page.end = m.end;
    call->page.last = m.last;
    call->page.witness_pool = m.witnessPool;
    call->page.witness_copyset = m.witnessCopyset;
    return 0;
}

void cg_mds_listed_free(struct cg_mds_listed *segments, uint32_t count) {
    for (uint32_t i = 0; i < count; i++) {
        free(segments[i].copysets);
        free(segments[i].chunks);
    }
    free(segments);
}
