// SPDX-License-Identifier: BSD-3-Clause
//
// One client's socket. What is ready to be said leaves at the end of the iteration, in one call.
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "frontends/nbd/server_internal.h"
#include "rpc/socket.h"

// So much that waits to be read by the client keeps it from asking for more.
#define SEND_QUEUE_MAX (32U << 20)

// With the interval of the server's sweep, a connection that sends no option lasts at most 10 s.
#define FIRST_OPTION_NS (8 * CG_NS_PER_S)

static void on_sent(struct cg_sender *sender, struct cg_send_item *item) {
    struct nbd_connection *connection = CG_CONTAINER_OF(sender, struct nbd_connection, sender);
    if (item == &connection->words) {
        item->length = 0;
        if (connection->debt == NULL) {
            connection->handshake->out.length = 0;
        }
        free(connection->debt);
        connection->debt = NULL;
    } else {
        nbd_request_free(CG_CONTAINER_OF(item, struct nbd_request, item));
    }
}

static void send_queued(struct nbd_connection *connection) {
    if (connection->server->passed) {
        return;
    }
    uint64_t before = connection->sender.sent_bytes;
    int rc = cg_sender_flush(&connection->sender, &connection->stream);
    if (connection->sender.sent_bytes != before) {
        connection->progress_ns = cg_reactor_now(connection->server->reactor);
    }
    if (rc < 0) {
        connection->error = rc;
    }
}

// Requests that wait for the disk are not coalesced: the next ones should be on their way soon.
static void coalesce(struct nbd_connection *connection) {
    struct cg_list *replies = &connection->sender.queue;
    if (connection->inflight == 0 && !cg_list_empty(replies)) {
        const struct cg_send_item *last = CG_CONTAINER_OF(replies->prev, struct cg_send_item, node);
        nbd_coalescer_sending(&connection->coalescer, last->length);
    }
}

static bool may_receive(const struct nbd_connection *connection) {
    bool has_volume = connection->handshake != NULL || !connection->asked;
    return has_volume && connection->read_more && connection->error == 0 && !connection->finished &&
           !connection->server->passing && connection->sender.queued_bytes < SEND_QUEUE_MAX;
}

static bool all_answered(const struct nbd_connection *connection) {
    return connection->inflight == 0 && cg_list_empty(&connection->sender.queue);
}

// It was told so, and nothing else was asked.
static bool was_let_in(const struct nbd_connection *connection) {
    const struct nbd_handshake *handshake = connection->handshake;
    return connection->error == 0 && handshake != NULL &&
           handshake->question == NBD_ASKS_TRANSMISSION && handshake->out.length == 0;
}

// A limit can delay a request for minutes. The client may resend it on a new connection meanwhile,
// and write newer data.
static void check_hang_up(struct nbd_connection *connection) {
    if (!connection->hung_up || !nbd_waiting_any(connection)) {
        return;
    }
    if (connection->gone) {
        connection->error = -EPIPE;
    } else {
        nbd_visit_leave(&connection->visit); // the unread bytes may end with NBD_CMD_DISC
    }
}

static void run_work(struct cg_deferred *deferred) {
    struct nbd_connection *connection = CG_CONTAINER_OF(deferred, struct nbd_connection, work);
    connection->busy++;
    if (connection->error == 0 && !connection->sender.blocked) {
        coalesce(connection);
        send_queued(connection);
    }
    if (connection->server->passing && was_let_in(connection)) {
        nbd_connection_begin(connection); // its requests are for the successor
    }
    if (connection->error == 0 && !connection->server->passing) {
        nbd_waiting_start(connection);
    }
    if (may_receive(connection)) {
        nbd_connection_receive(connection);
    }
    check_hang_up(connection);
    if (connection->finished && connection->inflight == 0) {
        // It may never take its answers; who connects to the volume waits for its IO alone.
        nbd_visit_end(&connection->visit);
    }
    if (connection->error != 0 || (connection->finished && all_answered(connection))) {
        nbd_connection_close(connection);
    }
    connection->busy--;
    nbd_connection_put(connection);
}

void nbd_connection_work_later(struct nbd_connection *connection) {
    assert(connection->fd >= 0);
    cg_reactor_defer(connection->server->reactor, &connection->work);
}

// Frees the requests that will not be received completely.
static void drop_incomplete(struct nbd_connection *connection) {
    if (connection->incoming != NULL) {
        nbd_request_free(connection->incoming);
        connection->incoming = NULL;
    }
    if (connection->next != NULL) {
        nbd_request_free(connection->next);
        connection->next = NULL;
    }
}

void nbd_connection_finish(struct nbd_connection *connection) {
    connection->finished = true;
    drop_incomplete(connection);
    nbd_visit_leave(&connection->visit);
    nbd_connection_work_later(connection);
}

static void on_ready(struct cg_watch *watch, uint32_t events) {
    struct nbd_connection *connection = CG_CONTAINER_OF(watch, struct nbd_connection, stream.watch);
    connection->busy++;
    if ((events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR)) != 0) {
        connection->hung_up = true;
        connection->gone |= (events & (EPOLLHUP | EPOLLERR)) != 0;
    }
    if ((events & EPOLLOUT) != 0) {
        send_queued(connection);
    }
    connection->read_more |= (events & ~(uint32_t)EPOLLOUT) != 0;
    if (may_receive(connection)) {
        nbd_connection_receive(connection);
    }
    check_hang_up(connection);
    if (connection->error != 0 || connection->finished) {
        nbd_connection_work_later(connection);
    }
    connection->busy--;
    nbd_connection_put(connection);
}

static void on_watch_lost(struct nbd_coalescer *coalescer, int error) {
    struct nbd_connection *connection =
        CG_CONTAINER_OF(coalescer, struct nbd_connection, coalescer);
    connection->error = error;
    nbd_connection_work_later(connection);
}

static void init(struct nbd_connection *connection, struct nbd_server *server, int fd) {
    connection->server = server;
    connection->fd = fd;
    connection->progress_ns = cg_reactor_now(server->reactor);
    connection->work.run = run_work;
    cg_list_init(&connection->work.node);
    cg_list_init(&connection->starving);
    cg_list_init(&connection->node);
    cg_list_init(&connection->delayed);
    cg_list_init(&connection->admitted);
    cg_sender_init(&connection->sender, on_sent);
}

static int start_watching(struct nbd_connection *connection) {
    struct cg_stream *stream = &connection->stream;
    cg_stream_from_socket(stream, connection->fd);
    stream->watch.ready = on_ready;
    nbd_coalescer_init(&connection->coalescer, &stream->watch, on_watch_lost);
    return stream->ops->watch(stream, connection->server->reactor, EPOLLIN | EPOLLRDHUP);
}

int nbd_connection_inherit(struct nbd_server *server, int fd, struct nbd_connection **out) {
    struct nbd_connection *connection = calloc(1, sizeof(*connection));
    int own = connection != NULL ? fcntl(fd, F_DUPFD_CLOEXEC, 0) : -1;
    if (own < 0) {
        free(connection);
        return connection == NULL ? -ENOMEM : -errno;
    }
    init(connection, server, own);
    connection->read_more = true;
    int result = start_watching(connection);
    if (result != 0) {
        close(own);
        free(connection);
        return result;
    }
    server->connections++;
    cg_list_push_back(&server->clients, &connection->node);
    *out = connection;
    return 0;
}

bool nbd_connection_owe(struct nbd_connection *connection, const uint8_t *words, uint32_t length) {
    if (length == 0) {
        return true;
    }
    connection->debt = malloc(length);
    if (connection->debt == NULL) {
        return false;
    }
    memcpy(connection->debt, words, length);
    connection->words =
        (struct cg_send_item){.head = connection->debt, .head_length = length, .length = length};
    cg_sender_push(&connection->sender, &connection->words);
    return true;
}

int nbd_connection_create(struct nbd_server *server, int fd) {
    struct sockaddr_storage address;
    socklen_t length = sizeof(address);
    struct nbd_connection *connection = calloc(1, sizeof(*connection));
    struct nbd_handshake *handshake = calloc(1, sizeof(*handshake));
    if (connection == NULL || handshake == NULL ||
        getsockname(fd, (struct sockaddr *)&address, &length) < 0) {
        free(connection);
        free(handshake);
        close(fd);
        return -ENOMEM;
    }
    init(connection, server, fd);
    connection->handshake = handshake;
    connection->first_option_due_ns = connection->progress_ns + FIRST_OPTION_NS;
    cg_socket_tune(fd, address.ss_family);
    int rc = start_watching(connection);
    if (rc < 0) {
        free(connection);
        free(handshake);
        close(fd);
        return rc;
    }
    server->connections++;
    cg_list_push_back(&server->strangers, &connection->node);
    nbd_handshake_begin(handshake);
    nbd_connection_speak(connection);
    return 0;
}

void nbd_connection_close(struct nbd_connection *connection) {
    if (connection->fd < 0) {
        return;
    }
    connection->busy++;
    bool is_reset = connection->error == -EPIPE || connection->error == -ECONNRESET;
    nbd_client_leave(connection, is_reset ? NBD_RESET : NBD_DROPPED);
    nbd_coalescer_stop(&connection->coalescer);
    cg_reactor_undefer(&connection->work);
    connection->stream.ops->close(&connection->stream);
    connection->fd = -1;
    cg_list_remove(&connection->node);
    cg_list_remove(&connection->starving);
    drop_incomplete(connection);
    nbd_waiting_drop(connection);
    while (!cg_list_empty(&connection->sender.queue)) {
        struct cg_send_item *item =
            CG_CONTAINER_OF(connection->sender.queue.next, struct cg_send_item, node);
        cg_sender_remove(&connection->sender, item);
        on_sent(&connection->sender, item);
    }
    nbd_visit_leave(&connection->visit);
    connection->busy--;
    nbd_connection_put(connection);
}

void nbd_connection_put(struct nbd_connection *connection) {
    if (connection->fd >= 0 || connection->busy > 0 || connection->inflight > 0) {
        return;
    }
    struct nbd_server *server = connection->server;
    assert(connection->held == 0);
    nbd_visit_end(&connection->visit);
    nbd_bitmaps_release(connection);
    if (connection->handshake != NULL) {
        nbd_handshake_free(connection->handshake);
        free(connection->handshake);
    }
    free(connection->rest);
    free(connection);
    nbd_server_left(server);
}
