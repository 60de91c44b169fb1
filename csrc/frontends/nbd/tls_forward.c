// SPDX-License-Identifier: BSD-3-Clause
//
// Copies between a TLS session and a plain socket. Each direction has one buffer, which is filled
// only when it is empty, so a slow reader slows its writer and never blocks the other direction.
#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/socket.h>

#include "frontends/nbd/tls.h"

#define BUFFER_SIZE (128U << 10)
#define LINGER_MS   5000 // for the peer to take the last data after the plain socket has closed

struct direction {
    size_t start;
    size_t end;
    bool ended; // its source has no more data
    char bytes[BUFFER_SIZE];
};

struct forwarder {
    struct nbd_tls *tls;
    int tls_fd;
    int plain_fd;
    bool tls_hung_up;
    bool plain_hung_up;
    bool failed;
    struct direction in; // from the session to the plain socket
    struct direction out;
};

static bool is_empty(const struct direction *direction) {
    return direction->start == direction->end;
}

static bool wants_data(const struct direction *direction) {
    return is_empty(direction) && !direction->ended;
}

static void read_tls(struct forwarder *forwarder) {
    struct direction *in = &forwarder->in;
    in->start = in->end = 0;
    while (in->end < BUFFER_SIZE) {
        ssize_t count = nbd_tls_receive(forwarder->tls, in->bytes + in->end, BUFFER_SIZE - in->end);
        if (count <= 0) {
            in->ended = count == 0;
            forwarder->failed |= count == NBD_TLS_FAILED;
            return;
        }
        in->end += (size_t)count;
    }
}

static void write_plain(struct forwarder *forwarder) {
    struct direction *in = &forwarder->in;
    ssize_t count = send(forwarder->plain_fd, in->bytes + in->start, in->end - in->start,
                         MSG_DONTWAIT | MSG_NOSIGNAL);
    if (count >= 0) {
        in->start += (size_t)count;
    } else if (errno != EAGAIN && errno != EINTR) {
        in->start = in->end;
        in->ended = true;
    }
}

static void read_plain(struct forwarder *forwarder) {
    struct direction *out = &forwarder->out;
    ssize_t count = recv(forwarder->plain_fd, out->bytes, BUFFER_SIZE, MSG_DONTWAIT);
    out->start = 0;
    out->end = count > 0 ? (size_t)count : 0;
    out->ended = count == 0 || (count < 0 && errno != EAGAIN && errno != EINTR);
}

static void write_tls(struct forwarder *forwarder) {
    struct direction *out = &forwarder->out;
    while (!is_empty(out)) {
        ssize_t count =
            nbd_tls_send(forwarder->tls, out->bytes + out->start, out->end - out->start);
        if (count < 0) {
            forwarder->failed |= count == NBD_TLS_FAILED;
            return;
        }
        out->start += (size_t)count;
    }
}

// A socket that has hung up is always reported, so it is polled only when it can be served.
static struct pollfd interest(int fd, bool reads, bool writes, bool hung_up) {
    short events = (short)((reads ? POLLIN : 0) | (writes ? POLLOUT : 0));
    return (struct pollfd){.fd = hung_up && events == 0 ? -1 : fd, .events = events};
}

// Waits for the sockets and moves what they allow. Returns false when the connection has ended.
static bool step(struct forwarder *forwarder) {
    struct direction *in = &forwarder->in;
    struct direction *out = &forwarder->out;
    struct pollfd fds[] = {
        interest(forwarder->tls_fd, wants_data(in), !is_empty(out), forwarder->tls_hung_up),
        interest(forwarder->plain_fd, wants_data(out), !is_empty(in), forwarder->plain_hung_up),
    };
    bool pending = wants_data(in) && nbd_tls_pending(forwarder->tls);
    int ready = poll(fds, 2, pending ? 0 : forwarder->plain_hung_up ? LINGER_MS : -1);
    if (ready < 0 || (ready == 0 && !pending)) {
        return ready < 0 && errno == EINTR;
    }
    forwarder->tls_hung_up |= (fds[0].revents & (POLLHUP | POLLERR)) != 0;
    forwarder->plain_hung_up |= (fds[1].revents & (POLLHUP | POLLERR)) != 0;
    bool was_open = !is_empty(in) || !in->ended;
    if (wants_data(in) && (pending || (fds[0].revents & ~POLLOUT) != 0)) {
        read_tls(forwarder);
    }
    if (!is_empty(in)) {
        write_plain(forwarder);
    }
    bool drained = is_empty(in) && in->ended;
    if (drained && was_open) {
        (void)shutdown(forwarder->plain_fd, SHUT_WR); // replies may still follow
    }
    if (wants_data(out) && (fds[1].revents & ~POLLOUT) != 0) {
        read_plain(forwarder);
    }
    if (!forwarder->failed) {
        write_tls(forwarder);
    }
    // After a reset, the peer may resend its requests on a new connection. Late copies are dropped.
    bool reset = (fds[0].revents & POLLERR) != 0;
    return !forwarder->failed && !reset && !(drained && forwarder->tls_hung_up) &&
           !(out->ended && is_empty(out));
}

void nbd_tls_forward(struct nbd_tls *tls, int tls_fd, int plain_fd) {
    struct forwarder *forwarder = calloc(1, sizeof(*forwarder));
    if (forwarder == NULL) {
        return;
    }
    forwarder->tls = tls;
    forwarder->tls_fd = tls_fd;
    forwarder->plain_fd = plain_fd;
    while (step(forwarder)) {
    }
    if (forwarder->failed) {
        // A peer that refuses a certificate sends an alert and closes. The alert has the reason.
        (void)nbd_tls_receive(tls, forwarder->in.bytes, BUFFER_SIZE);
    } else if (is_empty(&forwarder->out)) {
        nbd_tls_finish(tls);
    }
    free(forwarder);
}
