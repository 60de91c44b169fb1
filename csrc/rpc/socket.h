// SPDX-License-Identifier: BSD-3-Clause
//
// The options that all our stream sockets have, and their calls with the results of a cg_stream.
#ifndef CG_RPC_SOCKET_H
#define CG_RPC_SOCKET_H

#include <errno.h>
#include <stdbool.h>
#include <sys/socket.h>

// TCP: no delay, keep-alive, an end for sends that nobody acknowledges. Unix: large buffers.
// Failure to set one is not an error: the connection works without.
void cg_socket_tune(int fd, int family);

// Whether TCP is waiting for an acknowledgement that is overdue. False for other descriptors.
bool cg_socket_is_retransmitting(int fd);

static inline ssize_t cg_socket_receive(int fd, struct iovec *iov, int count, int flags) {
    struct msghdr message = {.msg_iov = iov, .msg_iovlen = (size_t)count};
    ssize_t got;
    do {
        got = recvmsg(fd, &message, flags | MSG_DONTWAIT);
    } while (got < 0 && errno == EINTR);
    if (got > 0) {
        return got;
    }
    return got == 0 ? -ENODATA : errno == EAGAIN ? 0 : -errno;
}

static inline ssize_t cg_socket_send(int fd, struct iovec *iov, int count) {
    struct msghdr message = {.msg_iov = iov, .msg_iovlen = (size_t)count};
    ssize_t sent;
    do {
        sent = sendmsg(fd, &message, MSG_NOSIGNAL | MSG_DONTWAIT);
    } while (sent < 0 && errno == EINTR);
    if (sent >= 0) {
        return sent;
    }
    return errno == EAGAIN || errno == ENOBUFS ? 0 : -errno;
}

#endif
