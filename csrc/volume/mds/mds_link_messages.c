// SPDX-License-Identifier: BSD-3-Clause
//
// The messages about linked volumes.
#include <errno.h>
#include <pb_decode.h>
#include <string.h>

#include "volume/mds/mds_wire.h"

static const struct cg_rpc_method update_link = {"curve.mds.CurveFSService", "UpdateLink"};

int cg_mds_send_link(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                     const char *signature) {
    const struct cg_mds_link_update *update = &call->update;
    curve_mds_UpdateLinkRequest m = {
        .fileName = cg_mds_text_field(call->path),
        .owner = cg_mds_text_field(call->mds->owner),
        .signature = cg_mds_text_field(signature),
        .date = date,
        .fileId = update->file_id,
        .has_length = update->length != 0,
        .length = update->length,
        .has_epoch = update->writer != NULL,
        .epoch = call->epoch,
        .has_full = update->has_full,
        .full = update->full,
    };
    if (update->name != NULL) {
        m.name = cg_mds_text_field(update->name);
        m.has_generation = true;
        m.generation = update->generation;
    }
    if (update->released != NULL) {
        m.released = cg_mds_text_field(update->released);
    }
    if (update->writer != NULL) {
        m.writer = cg_mds_text_field(update->writer);
    }
    call->rpc.method = &update_link;
    call->rpc.request_fields = curve_mds_UpdateLinkRequest_fields;
    call->rpc.request = &m;
    cg_channel_call(channel, &call->rpc);
    return 0;
}

int cg_mds_decode_link(struct cg_mds_call *call, pb_istream_t *stream) {
    curve_mds_UpdateLinkResponse m = curve_mds_UpdateLinkResponse_init_zero;
    if (!pb_decode(stream, curve_mds_UpdateLinkResponse_fields, &m)) {
        return -EPROTO;
    }
    _Static_assert(sizeof(m.writer) == sizeof(call->update.recorded), "nameserver2.options");
    memcpy(call->update.recorded, m.writer, sizeof(m.writer));
    call->status = m.statusCode;
    return 0;
}
