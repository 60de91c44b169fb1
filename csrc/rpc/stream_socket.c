// SPDX-License-Identifier: BSD-3-Clause
//
// The stream of a TCP or Unix socket.
#include <unistd.h>

#include "rpc/stream.h"

static ssize_t socket_read(struct cg_stream *stream, struct iovec *iov, int count) {
    return cg_socket_receive(stream->watch.fd, iov, count, 0);
}

static ssize_t socket_peek(struct cg_stream *stream, uint8_t *byte) {
    return cg_socket_receive(stream->watch.fd, &(struct iovec){byte, 1}, 1, MSG_PEEK);
}

static ssize_t socket_write(struct cg_stream *stream, struct iovec *iov, int count) {
    return cg_socket_send(stream->watch.fd, iov, count);
}

static int socket_watch(struct cg_stream *stream, struct cg_reactor *reactor, uint32_t events) {
    if (stream->watch.reactor != NULL) {
        return cg_reactor_rewatch(&stream->watch, events);
    }
    stream->watch.events = events;
    return cg_reactor_watch(reactor, &stream->watch);
}

static void socket_close(struct cg_stream *stream) {
    cg_reactor_unwatch(&stream->watch);
    if (stream->watch.fd >= 0) {
        close(stream->watch.fd);
    }
    cg_stream_from_socket(stream, -1);
}

void cg_stream_from_socket(struct cg_stream *stream, int fd) {
    static const struct cg_stream_ops ops = {
        .read = socket_read,
        .peek = socket_peek,
        .write = socket_write,
        .watch = socket_watch,
        .close = socket_close,
    };
    *stream = (struct cg_stream){.ops = &ops, .watch.fd = fd};
}
