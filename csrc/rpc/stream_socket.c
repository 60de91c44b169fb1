// SPDX-License-Identifier: BSD-3-Clause
//
// The stream of a TCP or Unix socket.
#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

#include "rpc/stream.h"

static inline ssize_t socket_receive(struct cg_stream *stream, struct iovec *iov, int count,
                                     int flags) {
    struct msghdr message = {.msg_iov = iov, .msg_iovlen = (size_t)count};
    ssize_t got;
    do {
        got = recvmsg(stream->watch.fd, &message, flags | MSG_DONTWAIT);
    } while (got < 0 && errno == EINTR);
    if (got > 0) {
        return got;
    }
    return got == 0 ? -ENODATA : errno == EAGAIN ? 0 : -errno;
}

static ssize_t socket_read(struct cg_stream *stream, struct iovec *iov, int count) {
    return socket_receive(stream, iov, count, 0);
}

static ssize_t socket_peek(struct cg_stream *stream, uint8_t *byte) {
    return socket_receive(stream, &(struct iovec){byte, 1}, 1, MSG_PEEK);
}

static ssize_t socket_write(struct cg_stream *stream, struct iovec *iov, int count) {
    struct msghdr message = {.msg_iov = iov, .msg_iovlen = (size_t)count};
    ssize_t sent;
    do {
        sent = sendmsg(stream->watch.fd, &message, MSG_NOSIGNAL | MSG_DONTWAIT);
    } while (sent < 0 && errno == EINTR);
    if (sent >= 0) {
        return sent;
    }
    return errno == EAGAIN || errno == ENOBUFS ? 0 : -errno;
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
