// SPDX-License-Identifier: BSD-3-Clause
//
// A non-blocking byte stream beneath TLS and the frames: a socket (stream_socket.c) or an RDMA
// connection (rdma_stream.c). Neither keeps a pointer to the caller's data after a call has
// returned.
#ifndef CG_RPC_STREAM_H
#define CG_RPC_STREAM_H

#include <stdint.h>
#include <sys/types.h>
#include <sys/uio.h>

#include "base/reactor.h"
#include "rpc/socket.h"

struct cg_stream;
struct cg_rdma_stream;

struct cg_stream_ops {
    // Returns the number of bytes, 0 if there are none now, -ENODATA at the end, or -errno. After
    // fewer bytes than were asked for, an event reports the next ones.
    ssize_t (*read)(struct cg_stream *stream, struct iovec *iov, int count);
    // As `read`, for one byte that stays in the stream.
    ssize_t (*peek)(struct cg_stream *stream, uint8_t *byte);
    // Returns the number of bytes taken, or -errno. After fewer than all, EPOLLOUT reports room.
    ssize_t (*write)(struct cg_stream *stream, struct iovec *iov, int count);
    // Starts or changes the calls of watch.ready, as cg_reactor_watch does. Returns 0 or -errno.
    int (*watch)(struct cg_stream *stream, struct cg_reactor *reactor, uint32_t events);
    // What was written is still delivered. Harmless on a closed stream, whose other calls fail.
    void (*close)(struct cg_stream *stream);
};

struct cg_stream {
    const struct cg_stream_ops *ops;
    struct cg_watch watch;       // the owner sets `ready`; `fd` is -1 unless it is a socket
    struct cg_rdma_stream *rdma; // NULL: a socket
};

// Makes `stream` the owner of the socket `fd`, or a closed stream if that is -1.
void cg_stream_from_socket(struct cg_stream *stream, int fd);

// As ops->read and ops->write. The indirect call would add 1% to the instructions of a call on TCP.
static inline ssize_t cg_stream_read(struct cg_stream *stream, struct iovec *iov, int count) {
    return stream->rdma == NULL ? cg_socket_receive(stream->watch.fd, iov, count, 0)
                                : stream->ops->read(stream, iov, count);
}

static inline ssize_t cg_stream_write(struct cg_stream *stream, struct iovec *iov, int count) {
    return stream->rdma == NULL ? cg_socket_send(stream->watch.fd, iov, count)
                                : stream->ops->write(stream, iov, count);
}

// As ops->watch, for a stream that is already watched.
static inline int cg_stream_rewatch(struct cg_stream *stream, uint32_t events) {
    return stream->ops->watch(stream, stream->watch.reactor, events);
}

#endif
