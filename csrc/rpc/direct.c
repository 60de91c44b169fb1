// SPDX-License-Identifier: BSD-3-Clause
//
// A channel and a server on the same reactor, without a socket between them: frames go from one's
// queue to the other by a call. They are the frames that a socket would carry, and they pass the
// same checks, so that neither side can tell the difference but by the time that it takes.
#include <assert.h>
#include <errno.h>
#include <string.h>

#include "rpc/channel_internal.h"
#include "rpc/server_internal.h"

// What a socket's receiver would make of the frame's head. 0 or -EPROTO.
static int read_head(const struct cg_send_item *item, struct cg_receiver_frame *frame) {
    struct cg_frame_header header;
    *frame = (struct cg_receiver_frame){.head_length = item->head_length};
    const uint8_t *meta = item->head + CG_FRAME_HEADER_SIZE;
    if (cg_frame_header_decode(item->head, &header) != 0 ||
        cg_frame_view_decode(meta, header.meta_size, &frame->meta) != 0) {
        return -EPROTO;
    }
    frame->message = meta + header.meta_size;
    frame->message_length = item->head_length - CG_FRAME_HEADER_SIZE - header.meta_size;
    frame->attachment_length = frame->meta.attachment_size;
    assert(item->length == item->head_length + frame->attachment_length);
    return 0;
}

// Both have room for `left` bytes. Ranges that are the same memory are left alone.
static void copy(const struct iovec *to, const struct iovec *from, size_t left) {
    size_t written = 0;
    size_t read = 0;
    while (left > 0) {
        size_t run = to->iov_len - written;
        run = run < from->iov_len - read ? run : from->iov_len - read;
        run = run < left ? run : left;
        void *out = (char *)to->iov_base + written;
        const void *in = (const char *)from->iov_base + read;
        if (run > 0 && out != in) {
            memcpy(out, in, run);
        }
        left -= run;
        written += run;
        read += run;
        if (written == to->iov_len) {
            to++;
            written = 0;
        }
        if (read == from->iov_len) {
            from++;
            read = 0;
        }
    }
}

// One frame into `receiver`, which is never read from a socket. 0 or -errno.
static int pass(struct cg_receiver *receiver, const struct cg_send_item *item,
                struct cg_buffer *buffer) {
    struct cg_receiver_frame frame;
    struct cg_receiver_target target = {0};
    int result = read_head(item, &frame);
    if (result != 0) {
        return result;
    }
    frame.buffer = buffer;
    receiver->frames++;
    receiver->bytes += item->length;
    result = receiver->ops->begin(receiver, &frame, &target);
    if (result == 0 && target.iov != NULL && !receiver->closed) {
        copy(target.iov, item->iov, frame.attachment_length);
    }
    return result == 0 && !receiver->closed ? receiver->ops->end(receiver, &frame) : result;
}

int cg_direct_connect(struct cg_channel *channel) {
    assert(channel->direct == NULL);
    return cg_connection_create_direct(channel->server, channel, &channel->direct);
}

void cg_direct_disconnect(struct cg_channel *channel) {
    struct cg_connection *connection = channel->direct;
    if (connection != NULL) {
        channel->direct = NULL;
        connection->channel = NULL;
        cg_connection_close(connection);
    }
}

void cg_direct_closed(struct cg_connection *connection) {
    struct cg_channel *channel = connection->channel;
    if (channel != NULL) {
        connection->channel = NULL;
        channel->direct = NULL;
        cg_channel_break(channel, -ECONNRESET);
    }
}

int cg_direct_take_request(struct cg_connection *connection) {
    struct cg_channel *channel = connection->channel;
    struct cg_sender *sender = &channel->sender;
    if (cg_list_empty(&sender->queue)) {
        return 0;
    }
    struct cg_send_item *item = CG_CONTAINER_OF(sender->queue.next, struct cg_send_item, node);
    struct cg_rpc_call *call = CG_CONTAINER_OF(item, struct cg_rpc_call, item);
    cg_sender_remove(sender, item);
    sender->sent_bytes += item->length;
    item->sent = item->length;
    // The answer is queued, and comes with cg_direct_give_replies: the call is not over before.
    struct cg_buffer *buffer = call->send_buffer;
    bool in_place = buffer != NULL && item->iovcnt == 1 && item->iov->iov_base == buffer->data;
    int result = pass(&connection->receiver, item, in_place ? buffer : NULL);
    sender->sent(sender, item);
    return result == 0 ? 1 : result;
}

void cg_direct_give_replies(struct cg_connection *connection) {
    struct cg_channel *channel = connection->channel;
    struct cg_sender *sender = &connection->sender;
    cg_channel_enter(channel);
    while (connection->channel != NULL && !cg_list_empty(&sender->queue)) {
        struct cg_send_item *item = CG_CONTAINER_OF(sender->queue.next, struct cg_send_item, node);
        cg_sender_remove(sender, item);
        sender->sent_bytes += item->length;
        if (pass(&channel->receiver, item, NULL) != 0) {
            cg_channel_break(channel, -EPROTO);
        }
        sender->sent(sender, item);
    }
    cg_channel_leave(channel);
}
