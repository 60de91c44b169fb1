// SPDX-License-Identifier: BSD-3-Clause
//
// The checksums of a channel's calls. A request is encoded before it is known which connection will
// carry it, so they are added afterwards.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "rpc/channel_internal.h"

void cg_channel_add_checksums(struct cg_rpc_call *call) {
    uint32_t length = call->skips_attachment_crc ? 0 : call->send_length;
    cg_checksums_add(&call->item, cg_checksum_iov(call->item.iov, length));
}

void cg_channel_set_checksums(struct cg_channel *channel, bool needs) {
    channel->checksums = needs;
    CG_LIST_FOREACH (node, &channel->sender.queue) {
        struct cg_rpc_call *call = CG_CONTAINER_OF(node, struct cg_rpc_call, item.node);
        assert(call->item.sent == 0);
        channel->sender.queued_bytes -= call->item.length;
        cg_checksums_remove(&call->item);
        if (needs) {
            cg_channel_add_checksums(call);
        }
        channel->sender.queued_bytes += call->item.length;
    }
}

void cg_channel_count_damage(struct cg_channel *channel, const char *what) {
    if (channel->checksum_errors != NULL) {
        (*channel->checksum_errors)++;
    }
    uint64_t now_ns = cg_reactor_now(channel->reactor);
    if (now_ns >= channel->checksum_log_ns) {
        char address[CG_ENDPOINT_TEXT_MAX];
        cg_endpoint_format(&channel->peer, address, sizeof(address));
        cg_log(CG_LOG_WARNING, "%s %s failed its checksum; if this recurs, check the network", what,
               address);
        channel->checksum_log_ns = now_ns + CG_NS_PER_S;
    }
}

// Copies all of `flat` to the start of `iov`, or from there.
static void copy_flat(struct iovec flat, const struct iovec *iov, bool to_iov) {
    uint8_t *at = flat.iov_base;
    for (size_t left = flat.iov_len; left > 0; iov++) {
        size_t piece = iov->iov_len < left ? iov->iov_len : left;
        if (piece > 0) {
            memcpy(to_iov ? iov->iov_base : at, to_iov ? at : iov->iov_base, piece);
        }
        at += piece;
        left -= piece;
    }
}

int cg_channel_make_copy(struct cg_rpc_call *call) {
    struct cg_rpc_copy *copy = malloc(sizeof(*copy) + call->send_length + call->receive_capacity);
    if (copy == NULL) {
        return -ENOMEM;
    }
    copy->send = (struct iovec){copy->bytes, call->send_length};
    copy->receive = (struct iovec){copy->bytes + call->send_length, call->receive_capacity};
    copy_flat(copy->send, call->send_iov, false);
    call->item.iov = &copy->send;
    call->item.iovcnt = 1;
    call->copy = copy;
    return 0;
}

int cg_channel_take_attachment(struct cg_rpc_call *call, const struct cg_receiver_frame *frame) {
    const struct iovec *received = call->copy != NULL ? &call->copy->receive : call->receive_iov;
    if (frame->has_checksums &&
        cg_checksum_iov(received, frame->attachment_length) != frame->attachment_crc) {
        cg_channel_count_damage(call->channel, "a reply from");
        return -EBADMSG;
    }
    if (call->copy != NULL) {
        struct iovec data = {received->iov_base, frame->attachment_length};
        copy_flat(data, call->receive_iov, true);
    }
    return 0;
}
