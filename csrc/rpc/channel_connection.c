// SPDX-License-Identifier: BSD-3-Clause
//
// A channel's connection: made when there is something to send, watched, taken down.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/peer.h"
#include "rpc/channel_internal.h"
#include "rpc/server_internal.h"
#include "rpc/socket.h"
#include "rpc/tls_stream.h"

// A unix listener whose backlog is full refuses with EAGAIN: try again this much later.
#define BACKLOG_RETRY_NS (2 * CG_NS_PER_MS)

// Receives at once before other descriptors get their turn.
#define READS_AT_ONCE 16
// After so many decrypted bytes, the loop's turn ends. Its caller then sends the next requests, so
// the server works on them while the remaining replies are decrypted.
#define DECRYPTED_AT_ONCE (512U << 10)

static void on_ready(struct cg_watch *watch, uint32_t events);

static void close_socket(struct cg_channel *channel) {
    cg_timer_disarm(&channel->connect_timer);
    cg_reactor_undefer(&channel->read_more);
    cg_direct_disconnect(channel);
    cg_tls_destroy(channel->sender.tls);
    channel->sender.tls = NULL;
    channel->stream.ops->close(&channel->stream);
    channel->state = CHANNEL_IDLE;
    channel->sender.blocked = false;
    channel->hung_up = false;
    channel->checksums = false;
    channel->silent_ns = 0;
    if (channel->upgrade != NULL) {
        cg_upgrade_disconnected(channel->upgrade);
    }
}

static void end_all_queued(struct cg_channel *channel, int status) {
    while (!cg_list_empty(&channel->sender.queue)) {
        struct cg_send_item *item =
            CG_CONTAINER_OF(channel->sender.queue.next, struct cg_send_item, node);
        cg_channel_end_later(channel, CG_CONTAINER_OF(item, struct cg_rpc_call, item), status);
    }
    cg_reactor_defer(channel->reactor, &channel->flush);
}

void cg_channel_break(struct cg_channel *channel, int status) {
    if (channel->state == CHANNEL_IDLE) {
        return;
    }
    close_socket(channel);
    channel->generation++;
    channel->receiver.closed = true;
    while (!cg_list_empty(&channel->waiting)) {
        struct cg_list *node = channel->waiting.next;
        cg_channel_end_later(channel, CG_CONTAINER_OF(node, struct cg_rpc_call, node), status);
    }
    if (!cg_list_empty(&channel->sender.queue)) {
        struct cg_send_item *item =
            CG_CONTAINER_OF(channel->sender.queue.next, struct cg_send_item, node);
        if (item->sent > 0) {
            cg_channel_end_later(channel, CG_CONTAINER_OF(item, struct cg_rpc_call, item), status);
        }
    }
    cg_reactor_defer(channel->reactor, &channel->flush);
}

void cg_channel_disconnect(struct cg_channel *channel, int status) {
    cg_channel_break(channel, status);
    end_all_queued(channel, status);
}

// ---- Silence

uint64_t cg_channel_heard_ns(const struct cg_channel *channel) {
    return channel->heard_ns;
}

uint64_t cg_channel_silence_ns(struct cg_channel *channel, uint64_t due_ns) {
    uint64_t now = cg_reactor_now(channel->reactor);
    uint64_t since = due_ns > channel->heard_ns ? due_ns : channel->heard_ns;
    if (since >= now || channel->state == CHANNEL_IDLE) {
        return 0;
    }
    if (channel->silent_ns == 0 || since < channel->silent_ns) {
        channel->silent_ns = since;
    }
    return now - channel->silent_ns;
}

bool cg_channel_is_stuck(const struct cg_channel *channel, uint64_t silence_ns) {
    if (channel->state == CHANNEL_IDLE || channel->state == CHANNEL_CONNECTING) {
        return false; // connecting has its own timeout
    }
    return silence_ns >= CG_CHANNEL_SILENCE_MAX_NS || channel->stream.rdma != NULL ||
           cg_socket_is_retransmitting(channel->stream.watch.fd);
}

// ---- Connecting

static bool take_next_address(struct cg_channel *channel) {
    return channel->host_name != NULL &&
           cg_host_name_next(channel->host_name, cg_reactor_now(channel->reactor), &channel->peer);
}

bool cg_channel_try_next_address(struct cg_channel *channel) {
    // After a failed attempt, cg_channel_connect moves on by itself.
    bool moves = !channel->peer_failed && take_next_address(channel);
    if (moves) {
        cg_channel_disconnect(channel, -ECONNRESET);
    }
    return moves;
}

// Nothing was sent, and the status must say so: -ETIMEDOUT would mean "it may have taken effect".
static int connect_status(int error) {
    switch (error) {
    case ETIMEDOUT:
        return -EHOSTUNREACH;
    case ENOENT:
    case EAGAIN:
    case ECONNRESET:
        return -ECONNREFUSED;
    default:
        return -error;
    }
}

static void connect_failed(struct cg_channel *channel, int error) {
    close_socket(channel);
    channel->generation++;
    end_all_queued(channel, connect_status(error));
}

static int watch_for(struct cg_channel *channel, uint32_t events) {
    channel->stream.watch.ready = on_ready;
    return channel->stream.ops->watch(&channel->stream, channel->reactor, events);
}

// The calls that the owner makes in its `connected` hook are sent first.
static void start_sending(struct cg_channel *channel, bool is_remote) {
    channel->state = CHANNEL_CONNECTED;
    cg_channel_set_checksums(channel, is_remote && channel->sender.tls == NULL);
    cg_receiver_reset(&channel->receiver);
    if (channel->connected != NULL) {
        struct cg_list earlier;
        cg_list_init(&earlier);
        cg_list_splice_back(&earlier, &channel->sender.queue);
        channel->connected(channel->connected_context);
        assert(channel->state == CHANNEL_CONNECTED);
        cg_list_splice_back(&channel->sender.queue, &earlier);
    }
    cg_channel_flush(channel);
}

// `is_remote`: the stream is not a Unix socket.
static void establish(struct cg_channel *channel, bool is_remote) {
    cg_timer_disarm(&channel->connect_timer);
    int rc = watch_for(channel, EPOLLIN | EPOLLRDHUP);
    if (rc < 0) {
        connect_failed(channel, -rc);
        return;
    }
    channel->peer_failed = false;
    if (channel->sender.tls != NULL) {
        cg_reactor_defer(channel->reactor, &channel->read_more);
    }
    if (channel->upgrade != NULL && is_remote) {
        cg_upgrade_connected(channel->upgrade);
    }
    start_sending(channel, is_remote);
}

void cg_channel_established(struct cg_channel *channel) {
    establish(channel, channel->peer.address.ss_family != AF_UNIX);
}

void cg_channel_replace_stream(struct cg_channel *channel, const struct cg_stream *stream,
                               struct cg_tls *tls) {
    assert(channel->state == CHANNEL_CONNECTED && cg_list_empty(&channel->waiting));
    close_socket(channel);
    channel->generation++;
    channel->stream = *stream;
    channel->sender.tls = tls;
    if (tls != NULL) {
        tls->stream = &channel->stream;
    }
    establish(channel, true);
}

static void connected(struct cg_channel *channel) {
    if (!channel->wants_tls) {
        cg_channel_established(channel);
        return;
    }
    int rc = cg_tls_create(channel->identity, &channel->stream, channel->server_roles,
                           &channel->sender.tls);
    if (rc == 0) {
        rc = watch_for(channel, EPOLLIN | EPOLLOUT | EPOLLRDHUP);
    }
    if (rc == 0) {
        rc = cg_timer_arm(channel->reactor, &channel->connect_timer,
                          cg_reactor_now(channel->reactor) + CG_TLS_HANDSHAKE_NS);
    }
    if (rc < 0) {
        connect_failed(channel, -rc);
        return;
    }
    channel->state = CHANNEL_HANDSHAKE;
    channel->peer_failed = false;
    cg_channel_continue_handshake(channel);
}

// A server with an identity admits only root and its own user on the socket beside.
static bool may_use_beside(const struct cg_channel *channel, int fd) {
    struct ucred server;
    socklen_t length = sizeof(server);
    if (channel->identity == NULL) {
        return cg_peer_trusted(fd);
    }
    return getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &server, &length) == 0 &&
           server.uid == geteuid();
}

// The server's socket on this machine, if there is one: a connection is made or refused at once.
static bool connect_beside(struct cg_channel *channel) {
    if (channel->beside.length == 0) {
        return false;
    }
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0) {
        return false;
    }
    const struct sockaddr *address = (const struct sockaddr *)&channel->beside.address;
    if (connect(fd, address, channel->beside.length) < 0 || !may_use_beside(channel, fd)) {
        close(fd);
        return false;
    }
    cg_socket_tune(fd, AF_UNIX);
    cg_stream_from_socket(&channel->stream, fd);
    establish(channel, false);
    return true;
}

static int open_socket(struct cg_channel *channel) {
    int family = channel->peer.address.ss_family;
    int fd = socket(family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0) {
        return -errno;
    }
    cg_socket_tune(fd, family);
    cg_stream_from_socket(&channel->stream, fd);
    return 0;
}

static void try_to_connect(struct cg_channel *channel) {
    const struct sockaddr *address = (const struct sockaddr *)&channel->peer.address;
    if (connect(channel->stream.watch.fd, address, channel->peer.length) == 0) {
        connected(channel);
        return;
    }
    int rc = -errno;
    uint64_t retry = channel->connect_deadline_ns;
    if (rc == -EINPROGRESS || rc == -EINTR) {
        rc = watch_for(channel, EPOLLOUT);
    } else if (rc == -EAGAIN) {
        uint64_t soon = cg_reactor_now(channel->reactor) + BACKLOG_RETRY_NS;
        if (soon < retry) {
            retry = soon;
            rc = 0;
        }
    }
    if (rc == 0) {
        rc = cg_timer_arm(channel->reactor, &channel->connect_timer, retry);
    }
    if (rc < 0) {
        connect_failed(channel, -rc);
    }
}

static void connect_timer_fired(struct cg_timer *timer) {
    struct cg_channel *channel = CG_CONTAINER_OF(timer, struct cg_channel, connect_timer);
    if (channel->state == CHANNEL_HANDSHAKE) {
        cg_channel_handshake_expired(channel);
    } else if (cg_reactor_now(channel->reactor) >= channel->connect_deadline_ns) {
        connect_failed(channel, ETIMEDOUT);
    } else {
        try_to_connect(channel);
    }
}

static void connect_direct(struct cg_channel *channel) {
    int rc = cg_direct_connect(channel);
    if (rc < 0) {
        connect_failed(channel, -rc);
        return;
    }
    start_sending(channel, false);
}

static void connect_to_peer(struct cg_channel *channel, bool wants_tls) {
    channel->wants_tls = wants_tls;
    channel->peer_failed = true;
    channel->connect_timer.fire = connect_timer_fired;
    channel->connect_deadline_ns = cg_reactor_now(channel->reactor) + channel->connect_timeout_ns;
    int rc = channel->peer.length == 0 ? -EHOSTUNREACH : open_socket(channel);
    if (rc < 0) {
        connect_failed(channel, -rc);
        return;
    }
    try_to_connect(channel);
}

void cg_channel_connect(struct cg_channel *channel) {
    channel->state = CHANNEL_CONNECTING;
    if (channel->server != NULL) {
        connect_direct(channel);
        return;
    }
    if (connect_beside(channel)) {
        return;
    }
    if (channel->peer_failed || channel->peer.length == 0) {
        take_next_address(channel);
    }
    connect_to_peer(channel,
                    channel->identity != NULL && channel->peer.address.ss_family != AF_UNIX);
}

void cg_channel_connect_plain(struct cg_channel *channel) {
    close_socket(channel);
    channel->state = CHANNEL_CONNECTING;
    connect_to_peer(channel, false);
}

static void connect_ready(struct cg_channel *channel) {
    int error = 0;
    socklen_t size = sizeof(error);
    if (getsockopt(channel->stream.watch.fd, SOL_SOCKET, SO_ERROR, &error, &size) < 0) {
        error = errno;
    }
    if (error != 0) {
        connect_failed(channel, error);
        return;
    }
    struct sockaddr_storage peer;
    socklen_t length = sizeof(peer);
    if (getpeername(channel->stream.watch.fd, (struct sockaddr *)&peer, &length) == 0) {
        connected(channel);
    }
    // Else a report that came too early: the next one decides, or the timer.
}

// ---- Connected

void cg_channel_flush(struct cg_channel *channel) {
    if (channel->state == CHANNEL_IDLE && !cg_list_empty(&channel->sender.queue)) {
        cg_channel_connect(channel);
        return;
    }
    if (channel->state != CHANNEL_CONNECTED) {
        return;
    }
    if (channel->direct != NULL) {
        cg_connection_read(channel->direct);
        return;
    }
    if (cg_sender_flush(&channel->sender, &channel->stream) < 0) {
        cg_channel_lost(channel, -ECONNRESET);
    }
}

static void read_replies(struct cg_channel *channel) {
    uint64_t enough = channel->receiver.bytes + DECRYPTED_AT_ONCE;
    for (int i = 0; i < READS_AT_ONCE; i++) {
        if (channel->sender.tls != NULL && channel->receiver.bytes >= enough) {
            cg_reactor_defer_last(channel->reactor, &channel->read_more);
            return;
        }
        int rc = channel->sender.tls != NULL
                     ? cg_receiver_read_from(&channel->receiver, cg_tls_read, channel->sender.tls)
                     : cg_receiver_read(&channel->receiver, &channel->stream);
        if (channel->receiver.closed) {
            return;
        }
        if (rc == -EILSEQ) {
            cg_channel_count_damage(channel, "a reply from");
        }
        if (rc < 0) {
            // A reply that made no sense says so; everything else is a lost connection.
            bool nonsense = rc == -EPROTO || rc == -EMSGSIZE || rc == -EILSEQ;
            cg_channel_lost(channel, nonsense ? -EPROTO : -ECONNRESET);
            return;
        }
        if (rc == 0 && !channel->hung_up) {
            return;
        }
    }
    // More is there: after the others had their turn.
    if (channel->sender.tls != NULL) {
        cg_reactor_defer(channel->reactor, &channel->read_more);
    } else if (cg_stream_rewatch(&channel->stream, channel->stream.watch.events) < 0) {
        cg_channel_break(channel, -ECONNRESET);
    }
}

void cg_channel_read_more(struct cg_deferred *deferred) {
    struct cg_channel *channel = CG_CONTAINER_OF(deferred, struct cg_channel, read_more);
    cg_channel_enter(channel);
    read_replies(channel);
    cg_channel_leave(channel);
}

static void on_ready(struct cg_watch *watch, uint32_t events) {
    struct cg_channel *channel = CG_CONTAINER_OF(watch, struct cg_channel, stream.watch);
    cg_channel_enter(channel);
    if (channel->state == CHANNEL_CONNECTING) {
        connect_ready(channel);
    } else if (channel->state == CHANNEL_HANDSHAKE) {
        cg_channel_continue_handshake(channel);
    } else {
        if ((events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR)) != 0) {
            channel->hung_up = true;
        }
        if ((events & EPOLLOUT) != 0) {
            cg_channel_flush(channel);
        }
        if (channel->state == CHANNEL_CONNECTED && (events & ~(uint32_t)EPOLLOUT) != 0) {
            read_replies(channel);
        }
    }
    cg_channel_leave(channel);
}
