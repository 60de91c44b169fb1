// SPDX-License-Identifier: BSD-3-Clause
//
// The messages of cg_mds_call, filled as libcurve fills them: the signature is always there, empty
// for owners other than root; epochs only when they are not 0.
#include <errno.h>
#include <pb_decode.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/crc32c.h"
#include "gateway/proto/nameserver2.pb.h"
#include "gateway/proto/topology.pb.h"
#include "volume/mds/mds.h"
#include "volume/mds/mds_wire.h"
#include "volume/util/signature.h"

#include <pb_encode.h>

#define NAMESPACE_SERVICE "curve.mds.CurveFSService"
#define TOPOLOGY_SERVICE  "curve.mds.topology.TopologyService"

static const struct cg_rpc_method methods[] = {
    [CG_MDS_OPEN] = {NAMESPACE_SERVICE, "OpenFile"},
    [CG_MDS_INFO] = {NAMESPACE_SERVICE, "GetFileInfo"},
    [CG_MDS_CLOSE] = {NAMESPACE_SERVICE, "CloseFile"},
    [CG_MDS_REFRESH] = {NAMESPACE_SERVICE, "RefreshSession"},
    [CG_MDS_RAISE_EPOCH] = {NAMESPACE_SERVICE, "IncreaseFileEpoch"},
    [CG_MDS_WATCH] = {NAMESPACE_SERVICE, "WatchFile"},
    [CG_MDS_SEGMENT] = {NAMESPACE_SERVICE, "GetOrAllocateSegment"},
    [CG_MDS_DEALLOCATE] = {NAMESPACE_SERVICE, "DeAllocateSegment"},
    [CG_MDS_LIST] = {NAMESPACE_SERVICE, "ListDir"},
    [CG_MDS_SNAPSHOTS] = {NAMESPACE_SERVICE, "ListSnapShot"},
    [CG_MDS_PEERS] = {TOPOLOGY_SERVICE, "GetChunkServerListInCopySets"},
};

#define PAGE 1000U // entries of a folder in one answer

static const char client_version[] = "copygate " COPYGATE_VERSION;

// ---- Requests

static bool encode_text(pb_ostream_t *stream, const pb_field_t *field, void *const *arg) {
    const char *text = *arg;
    return pb_encode_tag_for_field(stream, field) &&
           pb_encode_string(stream, (const pb_byte_t *)text, strlen(text));
}

pb_callback_t cg_mds_text_field(const char *text) {
    // nanopb's argument is not const, but encode_text only reads.
    return (pb_callback_t){.funcs.encode = encode_text, .arg = (void *)(uintptr_t)text};
}

static bool encode_copysets(pb_ostream_t *stream, const pb_field_t *field, void *const *arg) {
    const struct cg_mds_call *call = *arg;
    for (uint32_t i = 0; i < call->copyset_count; i++) {
        if (!pb_encode_tag_for_field(stream, field) ||
            !pb_encode_varint(stream, call->copysets[i])) {
            return false;
        }
    }
    return true;
}

static int send_message(struct cg_mds_call *call, struct cg_channel *channel,
                        const pb_msgdesc_t *fields, const void *message) {
    call->rpc.method = &methods[call->op];
    call->rpc.request_fields = fields;
    call->rpc.request = message;
    cg_channel_call(channel, &call->rpc);
    return 0;
}

static int send_open(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                     const char *signature) {
    curve_mds_OpenFileRequest m = curve_mds_OpenFileRequest_init_zero;
    m.fileName = cg_mds_text_field(call->path);
    m.has_openedId = call->opened_id != 0;
    m.openedId = call->opened_id;
    m.owner = cg_mds_text_field(call->mds->owner);
    m.signature = cg_mds_text_field(signature);
    m.date = date;
    m.clientVersion = cg_mds_text_field(client_version);
    m.has_numbered = m.numbered = call->numbered;
    m.has_allowsMixed = m.allowsMixed = call->allows_mixed;
    m.has_process = true;
    cg_mds_describe_process(&m.process);
    m.has_watches = m.watches = !call->never_writes;
    m.has_clones = m.clones = true;
    m.has_links = m.links = true;
    m.has_shares = m.shares = call->shares;
    m.has_force = m.force = call->forces;
    m.has_onlyWriter = m.onlyWriter = call->only_writer;
    if (call->proposed_id != NULL && call->proposed_id[0] != '\0') {
        m.sessionID = cg_mds_text_field(call->proposed_id);
    }
    return send_message(call, channel, curve_mds_OpenFileRequest_fields, &m);
}

static int send_info(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                     const char *signature) {
    curve_mds_GetFileInfoRequest m = curve_mds_GetFileInfoRequest_init_zero;
    m.fileName = cg_mds_text_field(call->path);
    m.owner = cg_mds_text_field(call->mds->owner);
    m.signature = cg_mds_text_field(signature);
    m.date = date;
    return send_message(call, channel, curve_mds_GetFileInfoRequest_fields, &m);
}

static int send_close(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                      const char *signature) {
    curve_mds_CloseFileRequest m = curve_mds_CloseFileRequest_init_zero;
    m.fileName = cg_mds_text_field(call->path);
    m.has_openedId = call->opened_id != 0;
    m.openedId = call->opened_id;
    m.sessionID = cg_mds_text_field(call->session_id);
    m.owner = cg_mds_text_field(call->mds->owner);
    m.signature = cg_mds_text_field(signature);
    m.date = date;
    m.clientIP = cg_mds_text_field(call->mds->client_ip);
    m.has_clientPort = true;
    m.clientPort = call->mds->client_port;
    m.has_counters = cg_mds_describe_io(call->metrics, &m.counters);
    return send_message(call, channel, curve_mds_CloseFileRequest_fields, &m);
}

static int send_refresh(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                        const char *signature) {
    curve_mds_ReFreshSessionRequest m = curve_mds_ReFreshSessionRequest_init_zero;
    m.fileName = cg_mds_text_field(call->path);
    m.has_openedId = call->opened_id != 0;
    m.openedId = call->opened_id;
    m.sessionID = cg_mds_text_field(call->session_id);
    m.owner = cg_mds_text_field(call->mds->owner);
    m.date = date;
    m.signature = cg_mds_text_field(signature);
    m.clientVersion = cg_mds_text_field(client_version);
    m.clientIP = cg_mds_text_field(call->mds->client_ip);
    m.has_clientPort = true;
    m.clientPort = call->mds->client_port;
    m.has_numbered = m.numbered = call->numbered;
    m.has_allowsMixed = true; // see ReFreshSessionRequest
    m.allowsMixed = call->allows_mixed;
    m.has_wantsTicket = m.wantsTicket = call->wants_ticket && call->mds->identity != NULL;
    m.has_process = call->inherits;
    if (call->inherits) {
        cg_mds_describe_process(&m.process);
        m.has_watches = m.watches = !call->never_writes;
    }
    m.has_counters = cg_mds_describe_io(call->metrics, &m.counters);
    return send_message(call, channel, curve_mds_ReFreshSessionRequest_fields, &m);
}

static int send_raise_epoch(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                            const char *signature) {
    curve_mds_IncreaseFileEpochRequest m = curve_mds_IncreaseFileEpochRequest_init_zero;
    m.fileName = cg_mds_text_field(call->path);
    m.has_openedId = call->opened_id != 0;
    m.openedId = call->opened_id;
    m.owner = cg_mds_text_field(call->mds->owner);
    m.signature = cg_mds_text_field(signature);
    m.date = date;
    if (call->session_id[0] != '\0') { // CurveBS has none
        m.sessionID = cg_mds_text_field(call->session_id);
    }
    m.has_numbered = m.numbered = call->numbered;
    m.has_allowsMixed = m.allowsMixed = call->allows_mixed;
    m.has_opening = call->opening != 0;
    m.opening = call->opening;
    m.has_since = call->has_since;
    m.since = call->since;
    m.has_orClosed = m.orClosed = call->or_closed;
    m.has_orExpired = m.orExpired = call->or_expired;
    m.has_force = m.force = call->forces;
    m.has_canProbe = m.canProbe = call->can_probe;
    return send_message(call, channel, curve_mds_IncreaseFileEpochRequest_fields, &m);
}

static int send_watch(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                      const char *signature) {
    curve_mds_WatchFileRequest m = curve_mds_WatchFileRequest_init_zero;
    m.fileName = cg_mds_text_field(call->path);
    m.has_openedId = call->opened_id != 0;
    m.openedId = call->opened_id;
    m.sessionID = cg_mds_text_field(call->session_id);
    m.owner = cg_mds_text_field(call->mds->owner);
    m.signature = cg_mds_text_field(signature);
    m.date = date;
    m.seqNum = call->seq;
    m.has_held = call->held != 0;
    m.held = call->held;
    m.has_holding = m.holding = call->holding;
    m.has_epoch = true;
    m.epoch = call->epoch;
    m.has_readEpoch = call->reads;
    m.readEpoch = call->read_epoch;
    m.has_counters = cg_mds_describe_io(call->metrics, &m.counters);
    return send_message(call, channel, curve_mds_WatchFileRequest_fields, &m);
}

static int send_segment(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                        const char *signature) {
    curve_mds_GetOrAllocateSegmentRequest m = curve_mds_GetOrAllocateSegmentRequest_init_zero;
    m.fileName = cg_mds_text_field(call->path);
    m.has_openedId = call->opened_id != 0;
    m.openedId = call->opened_id;
    m.owner = cg_mds_text_field(call->mds->owner);
    m.offset = call->offset;
    m.allocateIfNotExist = call->allocate;
    m.signature = cg_mds_text_field(signature);
    m.date = date;
    m.has_epoch = call->epoch != 0;
    m.epoch = call->epoch;
    if (call->session_id[0] != '\0') {
        m.sessionID = cg_mds_text_field(call->session_id);
    }
    return send_message(call, channel, curve_mds_GetOrAllocateSegmentRequest_fields, &m);
}

static int send_deallocate(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                           const char *signature) {
    curve_mds_DeAllocateSegmentRequest m = curve_mds_DeAllocateSegmentRequest_init_zero;
    m.fileName = cg_mds_text_field(call->path);
    m.has_openedId = call->opened_id != 0;
    m.openedId = call->opened_id;
    m.owner = cg_mds_text_field(call->mds->owner);
    m.offset = call->offset;
    m.signature = cg_mds_text_field(signature);
    m.date = date;
    m.has_epoch = call->epoch != 0;
    m.epoch = call->epoch;
    if (call->session_id[0] != '\0') {
        m.sessionID = cg_mds_text_field(call->session_id);
    }
    return send_message(call, channel, curve_mds_DeAllocateSegmentRequest_fields, &m);
}

static int send_list(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                     const char *signature) {
    curve_mds_ListDirRequest m = curve_mds_ListDirRequest_init_zero;
    m.fileName = cg_mds_text_field(call->path);
    m.owner = cg_mds_text_field(call->mds->owner);
    m.signature = cg_mds_text_field(signature);
    m.date = date;
    if (call->after != NULL) {
        m.after = cg_mds_text_field(call->after);
    }
    m.has_limit = true;
    m.limit = PAGE;
    m.has_usableOnly = true;
    m.usableOnly = true;
    return send_message(call, channel, curve_mds_ListDirRequest_fields, &m);
}

static int send_snapshots(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                          const char *signature) {
    curve_mds_ListSnapShotFileInfoRequest m = curve_mds_ListSnapShotFileInfoRequest_init_zero;
    m.fileName = cg_mds_text_field(call->path);
    m.owner = cg_mds_text_field(call->mds->owner);
    m.signature = cg_mds_text_field(signature);
    m.date = date;
    return send_message(call, channel, curve_mds_ListSnapShotFileInfoRequest_fields, &m);
}

static int send_peers(struct cg_mds_call *call, struct cg_channel *channel) {
    curve_mds_topology_GetChunkServerListInCopySetsRequest m =
        curve_mds_topology_GetChunkServerListInCopySetsRequest_init_zero;
    m.logicalPoolId = call->pool;
    m.copysetId = (pb_callback_t){.funcs.encode = encode_copysets, .arg = call};
    return send_message(call, channel,
                        curve_mds_topology_GetChunkServerListInCopySetsRequest_fields, &m);
}

int cg_mds_send(struct cg_mds_call *call, struct cg_channel *channel) {
    char signature[CG_SIGNATURE_SIZE] = "";
    uint64_t date = cg_wall_us();
    if (call->mds->root_password != NULL && strcmp(call->mds->owner, "root") == 0) {
        cg_signature(call->mds->root_password, date, call->mds->owner, signature);
    }
    switch (call->op) {
    case CG_MDS_OPEN:
        return send_open(call, channel, date, signature);
    case CG_MDS_INFO:
        return send_info(call, channel, date, signature);
    case CG_MDS_CLOSE:
        return send_close(call, channel, date, signature);
    case CG_MDS_REFRESH:
        return send_refresh(call, channel, date, signature);
    case CG_MDS_RAISE_EPOCH:
        return send_raise_epoch(call, channel, date, signature);
    case CG_MDS_WATCH:
        return send_watch(call, channel, date, signature);
    case CG_MDS_SEGMENT:
        return send_segment(call, channel, date, signature);
    case CG_MDS_MAP:
        return cg_mds_send_map(call, channel, date, signature);
    case CG_MDS_DEALLOCATE:
        return send_deallocate(call, channel, date, signature);
    case CG_MDS_PEERS:
        return send_peers(call, channel);
    case CG_MDS_LIST:
        return send_list(call, channel, date, signature);
    case CG_MDS_SNAPSHOTS:
        return send_snapshots(call, channel, date, signature);
    case CG_MDS_UPDATE_LINK:
        return cg_mds_send_link(call, channel, date, signature);
    case CG_MDS_STATE_GET:
    case CG_MDS_STATE_SET:
    case CG_MDS_STATE_AWAIT:
        return cg_mds_send_state(call, channel, date, signature);
    }
    return -EINVAL;
}

// ---- Replies

struct bytes_target {
    uint8_t *out;
    size_t capacity;
    size_t length;
};

static bool decode_bytes(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct bytes_target *target = *arg;
    size_t length = stream->bytes_left;
    if (length > target->capacity) {
        return false;
    }
    target->length = length;
    return pb_read(stream, target->out, length);
}

static pb_callback_t bytes_field(struct bytes_target *target) {
    return (pb_callback_t){.funcs.decode = decode_bytes, .arg = target};
}

void *cg_mds_append(void *array, uint32_t count, uint32_t limit, size_t size) {
    if (count == limit) {
        return NULL;
    }
    if ((count & (count - 1)) == 0) {
        size_t capacity = count == 0 ? 1 : (size_t)count * 2;
        array = realloc(array, capacity * size);
    }
    return array;
}

struct chunk_list {
    struct cg_mds_chunk **chunks;
    uint32_t *count;
};

static bool decode_chunk(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct chunk_list *list = *arg;
    curve_mds_PageFileChunkInfo m = curve_mds_PageFileChunkInfo_init_zero;
    if (!pb_decode(stream, curve_mds_PageFileChunkInfo_fields, &m)) {
        return false;
    }
    struct cg_mds_chunk *grown =
        cg_mds_append(*list->chunks, *list->count, CG_MDS_CHUNKS_MAX, sizeof(*grown));
    if (grown == NULL) {
        return false;
    }
    *list->chunks = grown;
    grown[(*list->count)++] =
        (struct cg_mds_chunk){.chunk_id = m.chunkID, .copyset_id = m.copysetID};
    return true;
}

static bool decode_parent(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct cg_mds_call *call = *arg;
    void *grown = cg_mds_append(call->parents, call->parent_count, CG_MDS_PARENTS_MAX,
                                sizeof(*call->parents));
    if (grown == NULL) {
        return false;
    }
    call->parents = grown;
    struct cg_mds_parent *parent = &call->parents[call->parent_count++];
    *parent = (struct cg_mds_parent){0};
    struct chunk_list list = {&parent->chunks, &parent->chunk_count};
    curve_mds_ParentSegment m = curve_mds_ParentSegment_init_zero;
    m.segment.chunks = (pb_callback_t){.funcs.decode = decode_chunk, .arg = &list};
    if (!pb_decode_ex(stream, curve_mds_ParentSegment_fields, &m, PB_DECODE_NOINIT)) {
        return false;
    }
    parent->file_id = m.fileId;
    parent->snapshot = m.snapshot;
    parent->pool = m.segment.logicalPoolID;
    return true;
}

static void format_address(char out[CG_MDS_ADDRESS_MAX], const char *ip, uint32_t port) {
    if (strncmp(ip, "unix:", 5) == 0) {
        snprintf(out, CG_MDS_ADDRESS_MAX, "%s", ip);
    } else {
        snprintf(out, CG_MDS_ADDRESS_MAX, strchr(ip, ':') != NULL ? "[%s]:%u" : "%s:%u", ip, port);
    }
}

struct server_list {
    struct cg_mds_call *call;
    uint32_t first; // of this copyset
};

static bool decode_server(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct server_list *list = *arg;
    struct cg_mds_call *call = list->call;
    curve_mds_topology_ChunkServerLocation m = curve_mds_topology_ChunkServerLocation_init_zero;
    if (!pb_decode(stream, curve_mds_topology_ChunkServerLocation_fields, &m)) {
        return false;
    }
    void *grown = cg_mds_append(call->servers, call->server_count, CG_MDS_SERVERS_TOLD,
                                sizeof(*call->servers));
    if (grown == NULL) {
        return false;
    }
    call->servers = grown;
    struct cg_mds_server *server = &call->servers[call->server_count++];
    server->copyset_id = 0;
    bool has_external = m.has_externalIp && m.externalIp[0] != '\0';
    format_address(server->internal, m.hostIp, m.port);
    format_address(server->external, has_external ? m.externalIp : m.hostIp, m.port);
    return true;
}

static bool decode_copyset(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct server_list list = {.call = *arg, .first = ((struct cg_mds_call *)*arg)->server_count};
    curve_mds_topology_CopySetServerInfo m = curve_mds_topology_CopySetServerInfo_init_zero;
    m.csLocs = (pb_callback_t){.funcs.decode = decode_server, .arg = &list};
    if (!pb_decode(stream, curve_mds_topology_CopySetServerInfo_fields, &m)) {
        return false;
    }
    for (uint32_t i = list.first; i < list.call->server_count; i++) {
        list.call->servers[i].copyset_id = m.copysetId;
    }
    return true;
}

static void copy_limits(struct cg_mds_file *out, const curve_mds_FileInfo *m) {
    memset(out->limits, 0, sizeof(out->limits));
    out->limits_resolved = m->has_inheritedLimits;
    for (pb_size_t i = 0; m->has_throttleParams && i < m->throttleParams.throttleParams_count;
         i++) {
        const curve_mds_ThrottleParams *limit = &m->throttleParams.throttleParams[i];
        unsigned kind = (unsigned)limit->type - curve_mds_ThrottleType_IOPS_TOTAL;
        if (kind < CG_LIMIT_KINDS) {
            out->limits[kind] = (struct cg_rate_limit){
                .rate = limit->limit,
                .burst = limit->has_burst ? limit->burst : 0,
                .burst_s = limit->has_burstLength ? limit->burstLength : 0,
            };
        }
    }
}

static void copy_file(struct cg_mds_file *out, const curve_mds_FileInfo *m, bool has_uuid) {
    out->present = true;
    out->id = m->id;
    out->length = m->length;
    out->seq = m->has_seqNum ? m->seqNum : 0;
    out->newest_snapshot = m->has_newestSnapshot ? m->newestSnapshot : 0;
    out->epoch = m->has_epoch ? m->epoch : 0;
    out->last_opening = m->has_lastOpening ? m->lastOpening : 0;
    out->stripe_unit = m->has_stripeUnit ? m->stripeUnit : 0;
    out->stripe_count = m->has_stripeCount ? m->stripeCount : 0;
    out->type = m->fileType;
    out->chunk_size = m->chunkSize;
    out->segment_size = m->segmentSize;
    out->block_size = m->has_blocksize ? m->blocksize : 0;
    out->features = m->has_features ? m->features : 0;
    out->status = m->has_fileStatus ? (int32_t)m->fileStatus : -1;
    out->clone_length = m->has_cloneLength ? m->cloneLength : 0;
    out->clone = m->has_clone && m->clone;
    out->complete = m->has_complete && m->complete;
    out->suspect = m->has_suspect && m->suspect;
    out->rewriter = (m->has_rewriterEpoch && m->rewriterEpoch == out->epoch) ||
                    (m->has_link && !m->link.has_snapshotId);
    _Static_assert(sizeof(out->writers) == sizeof(m->writers), "nameserver2.options");
    out->writer_count = m->writers_count;
    memcpy(out->writers, m->writers, sizeof(out->writers));
    out->has_uuid = has_uuid;
    out->linked = m->has_link;
    out->link_generation = m->link.generation;
    out->link_name_crc = m->has_link ? cg_crc32c(0, m->link.name, strlen(m->link.name)) : 0;
    copy_limits(out, m);
}

static void copy_session(struct cg_mds_call *call, const curve_mds_ProtoSession *m) {
    call->lease_us = m->leaseTime;
}

// Called once per value, packed or not.
static bool decode_source_segment(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct cg_mds_call *call = *arg;
    uint64_t offset;
    if (!pb_decode_varint(stream, &offset)) {
        return false;
    }
    void *grown = cg_mds_append(call->source_segments, call->source_segment_count,
                                CG_MDS_SOURCE_MAX, sizeof(*call->source_segments));
    if (grown == NULL) {
        return false;
    }
    call->source_segments = grown;
    call->source_segments[call->source_segment_count++] = offset;
    return true;
}

static bool decode_ticket(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct cg_mds_call *call = *arg;
    size_t length = stream->bytes_left;
    if (length == 0 || length > CG_MDS_TICKET_MAX) {
        return length == 0;
    }
    free(call->ticket);
    call->ticket = malloc(length);
    call->ticket_length = (uint32_t)length;
    return call->ticket != NULL && pb_read(stream, call->ticket, length);
}

static int decode_open(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_OpenFileResponse m = curve_mds_OpenFileResponse_init_zero;
    struct bytes_target uuid = {.out = call->file.uuid, .capacity = sizeof(call->file.uuid)};
    struct bytes_target session = {.out = (uint8_t *)call->session,
                                   .capacity = sizeof(call->session) - 1};
    m.fileInfo.uuid = bytes_field(&uuid);
    m.protoSession.sessionID = bytes_field(&session);
    char path[CG_MDS_PATH_MAX + 1];
    struct bytes_target source = {.out = (uint8_t *)path, .capacity = CG_MDS_PATH_MAX};
    m.fileInfo.cloneSource = bytes_field(&source);
    m.cloneSourceSegment.allocatedSegmentOffset =
        (pb_callback_t){.funcs.decode = decode_source_segment, .arg = call};
    m.ticket = (pb_callback_t){.funcs.decode = decode_ticket, .arg = call};
    if (!pb_decode_ex(stream, curve_mds_OpenFileResponse_fields, &m, PB_DECODE_NOINIT)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    if (m.has_fileInfo) {
        copy_file(&call->file, &m.fileInfo, uuid.length == sizeof(call->file.uuid));
    }
    if (m.fileInfo.has_link) {
        call->link = malloc(sizeof(*call->link));
        if (call->link == NULL) {
            return -ENOMEM;
        }
        *call->link = m.fileInfo.link;
    }
    call->has_source_segments = m.has_cloneSourceSegment;
    call->source_segment_size = m.cloneSourceSegment.segmentSize;
    if (source.length > 0) {
        call->clone_source = strndup(path, source.length);
        if (call->clone_source == NULL) {
            return -ENOMEM;
        }
    }
    if (m.has_protoSession) {
        call->session[session.length] = '\0';
        copy_session(call, &m.protoSession);
    }
    return 0;
}

static int decode_info(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_GetFileInfoResponse m = curve_mds_GetFileInfoResponse_init_zero;
    if (!pb_decode_ex(stream, curve_mds_GetFileInfoResponse_fields, &m, PB_DECODE_NOINIT)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    if (m.has_fileInfo) {
        copy_file(&call->file, &m.fileInfo, false);
    }
    return 0;
}

static int decode_refresh(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_ReFreshSessionResponse m = curve_mds_ReFreshSessionResponse_init_zero;
    m.ticket = (pb_callback_t){.funcs.decode = decode_ticket, .arg = call};
    if (!pb_decode_ex(stream, curve_mds_ReFreshSessionResponse_fields, &m, PB_DECODE_NOINIT)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    if (m.has_fileInfo) {
        copy_file(&call->file, &m.fileInfo, false);
    }
    if (m.has_protoSession) {
        copy_session(call, &m.protoSession);
    }
    return 0;
}

static int decode_watch(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_WatchFileResponse m = curve_mds_WatchFileResponse_init_zero;
    if (!pb_decode_ex(stream, curve_mds_WatchFileResponse_fields, &m, PB_DECODE_NOINIT)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    call->hold = m.has_hold ? m.hold : 0;
    if (m.has_fileInfo) {
        copy_file(&call->file, &m.fileInfo, false);
    }
    if (m.has_leaseTime) {
        call->lease_us = m.leaseTime;
        call->sent_boot_ns += (m.has_waitedMs ? m.waitedMs : 0) * CG_NS_PER_MS;
    }
    return 0;
}

static bool decode_range(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct cg_mds_call *call = *arg;
    curve_mds_CopysetRange m = curve_mds_CopysetRange_init_zero;
    if (!pb_decode(stream, curve_mds_CopysetRange_fields, &m)) {
        return false;
    }
    void *grown =
        cg_mds_append(call->ranges, call->range_count, CG_MDS_RANGES_MAX, sizeof(*call->ranges));
    if (grown == NULL) {
        return false;
    }
    call->ranges = grown;
    call->ranges[call->range_count++] = (struct cg_mds_range){.first = m.first, .count = m.count};
    return true;
}

static int decode_raise_epoch(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_IncreaseFileEpochResponse m = curve_mds_IncreaseFileEpochResponse_init_zero;
    struct server_list list = {.call = call};
    m.csLocs = (pb_callback_t){.funcs.decode = decode_server, .arg = &list};
    m.copysets = (pb_callback_t){.funcs.decode = decode_range, .arg = call};
    if (!pb_decode_ex(stream, curve_mds_IncreaseFileEpochResponse_fields, &m, PB_DECODE_NOINIT)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    call->replicas = m.has_replicas ? m.replicas : 0;
    call->segment_pool = m.logicalPoolId;
    call->must_probe = m.mustProbe;
    if (m.has_fileInfo) {
        copy_file(&call->file, &m.fileInfo, false);
    }
    return 0;
}

static int decode_segment(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_GetOrAllocateSegmentResponse m = curve_mds_GetOrAllocateSegmentResponse_init_zero;
    struct chunk_list list = {&call->chunks, &call->chunk_count};
    m.pageFileSegment.chunks = (pb_callback_t){.funcs.decode = decode_chunk, .arg = &list};
    m.parents = (pb_callback_t){.funcs.decode = decode_parent, .arg = call};
    if (!pb_decode_ex(stream, curve_mds_GetOrAllocateSegmentResponse_fields, &m,
                      PB_DECODE_NOINIT)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    call->segment_pool = m.pageFileSegment.logicalPoolID;
    call->segment_offset = m.pageFileSegment.startOffset;
    call->segment_chunk_size = m.pageFileSegment.chunkSize;
    call->unallocated_until = m.has_unallocatedUntil ? m.unallocatedUntil : 0;
    call->unallocated_for_ms = m.has_unallocatedForMs ? m.unallocatedForMs : 0;
    return 0;
}

static int decode_peers(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_topology_GetChunkServerListInCopySetsResponse m =
        curve_mds_topology_GetChunkServerListInCopySetsResponse_init_zero;
    m.csInfo = (pb_callback_t){.funcs.decode = decode_copyset, .arg = call};
    if (!pb_decode_ex(stream, curve_mds_topology_GetChunkServerListInCopySetsResponse_fields, &m,
                      PB_DECODE_NOINIT)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    return 0;
}

static bool decode_entry(pb_istream_t *stream, const pb_field_t *field, void **arg) {
    (void)field;
    struct cg_mds_call *call = *arg;
    struct cg_mds_entry entry = {0};
    char text[2 * CG_MDS_NAME_MAX + 2] = ""; // VOLUME@NAME
    struct bytes_target name = {.out = (uint8_t *)text, .capacity = sizeof(text) - 1};
    curve_mds_FileInfo m = curve_mds_FileInfo_init_zero;
    m.fileName = bytes_field(&name);
    if (!pb_decode_ex(stream, curve_mds_FileInfo_fields, &m, PB_DECODE_NOINIT)) {
        return false;
    }
    if (call->entry_count == CG_MDS_ENTRIES_MAX) {
        return true;
    }
    const char *kept = call->op == CG_MDS_SNAPSHOTS ? strrchr(text, '@') : text;
    if (kept != NULL && strlen(kept) > CG_MDS_NAME_MAX) {
        return false;
    }
    strcpy(entry.name, kept != NULL ? kept : "");
    entry.type = m.fileType;
    entry.deleting = m.has_fileStatus && m.fileStatus == curve_mds_FileStatus_kFileDeleting;
    entry.suspect = m.has_suspect && m.suspect;
    void *grown =
        cg_mds_append(call->entries, call->entry_count, CG_MDS_ENTRIES_MAX, sizeof(*call->entries));
    if (grown == NULL) {
        return false;
    }
    call->entries = grown;
    call->entries[call->entry_count++] = entry;
    return true;
}

static int decode_list(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_ListDirResponse m = curve_mds_ListDirResponse_init_zero;
    struct bytes_target next = {.out = (uint8_t *)call->next, .capacity = CG_MDS_NAME_MAX};
    memset(call->next, 0, sizeof(call->next));
    m.fileInfo = (pb_callback_t){.funcs.decode = decode_entry, .arg = call};
    m.next = bytes_field(&next);
    if (!pb_decode_ex(stream, curve_mds_ListDirResponse_fields, &m, PB_DECODE_NOINIT)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    return 0;
}

static int decode_snapshots(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_ListSnapShotFileInfoResponse m = curve_mds_ListSnapShotFileInfoResponse_init_zero;
    m.fileInfo = (pb_callback_t){.funcs.decode = decode_entry, .arg = call};
    if (!pb_decode_ex(stream, curve_mds_ListSnapShotFileInfoResponse_fields, &m,
                      PB_DECODE_NOINIT)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    return 0;
}

static int decode_close(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_CloseFileResponse m = curve_mds_CloseFileResponse_init_zero;
    if (!pb_decode(stream, curve_mds_CloseFileResponse_fields, &m)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    return 0;
}

static int decode_deallocate(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_DeAllocateSegmentResponse m = curve_mds_DeAllocateSegmentResponse_init_zero;
    if (!pb_decode(stream, curve_mds_DeAllocateSegmentResponse_fields, &m)) {
        return -EPROTO;
    }
    call->status = m.statusCode;
    return 0;
}

int cg_mds_decode(struct cg_mds_call *call, const uint8_t *bytes, size_t length) {
    pb_istream_t stream = pb_istream_from_buffer(bytes, length);
    switch (call->op) {
    case CG_MDS_OPEN:
        return decode_open(call, &stream);
    case CG_MDS_INFO:
        return decode_info(call, &stream);
    case CG_MDS_CLOSE:
        return decode_close(call, &stream);
    case CG_MDS_REFRESH:
        return decode_refresh(call, &stream);
    case CG_MDS_RAISE_EPOCH:
        return decode_raise_epoch(call, &stream);
    case CG_MDS_WATCH:
        return decode_watch(call, &stream);
    case CG_MDS_SEGMENT:
        return decode_segment(call, &stream);
    case CG_MDS_MAP:
        return cg_mds_decode_map(call, &stream);
    case CG_MDS_DEALLOCATE:
        return decode_deallocate(call, &stream);
    case CG_MDS_PEERS:
        return decode_peers(call, &stream);
    case CG_MDS_LIST:
        return decode_list(call, &stream);
    case CG_MDS_SNAPSHOTS:
        return decode_snapshots(call, &stream);
    case CG_MDS_UPDATE_LINK:
        return cg_mds_decode_link(call, &stream);
    case CG_MDS_STATE_GET:
    case CG_MDS_STATE_SET:
    case CG_MDS_STATE_AWAIT:
        return cg_mds_decode_state(call, &stream);
    }
    return -EPROTO;
}
