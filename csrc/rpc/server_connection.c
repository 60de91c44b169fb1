// SPDX-License-Identifier: BSD-3-Clause
//
// One connection of the server: reads until a bound is reached, sends what is queued at the end of
// the iteration, and lives until the last request that came by it is answered.
#include <errno.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#include "base/log.h"
#include "rpc/server_internal.h"
#include "rpc/tls_stream.h"

// Receives at once before other descriptors get their turn.
#define READS_AT_ONCE 8
// After so many bytes, too, so that a large write reaches the disk while the next is received.
#define BYTES_AT_ONCE (256U << 10)

// So much waiting to be sent goes out at once, so that the peer has work while we go on.
#define SEND_EARLY_BYTES (512U << 10)

static bool over_bounds(const struct cg_connection *connection) {
    const struct cg_server_options *options = &connection->server->options;
    return connection->reading_stopped || connection->inflight >= options->inflight_max ||
           connection->sender.queued_bytes > options->send_queue_max;
}

void cg_connection_stop_reading(struct cg_connection *connection) {
    connection->reading_stopped = true;
    connection->receiver.paused = true;
}

// Errors are not acted on here, under callers that still use the connection, but noted for
// run_work.
static void send_queued(struct cg_connection *connection) {
    if (connection->channel != NULL) {
        cg_direct_give_replies(connection);
        return;
    }
    int rc = cg_sender_flush(&connection->sender, &connection->stream);
    if (rc < 0) {
        connection->error = rc;
    } else if (!connection->sender.blocked && connection->close_when_sent) {
        connection->error = -ENODATA;
    }
}

static void note_read_error(struct cg_connection *connection, int rc) {
    connection->error = rc;
    if (rc == -EPROTO || rc == -EMSGSIZE) {
        connection->server->stats.bad_frames++;
    } else if (rc == -EILSEQ) {
        cg_server_count_damage(connection);
    }
}

static void read_direct(struct cg_connection *connection) {
    connection->read_more = false;
    int result = 1;
    while (result == 1 && connection->channel != NULL) {
        if (over_bounds(connection) || connection->sender.queued_bytes > SEND_EARLY_BYTES) {
            connection->read_more = true; // when the replies have gone
            return;
        }
        result = cg_direct_take_request(connection);
    }
    if (result < 0) {
        note_read_error(connection, result);
        cg_reactor_defer(connection->server->reactor, &connection->work);
    }
}

void cg_connection_read(struct cg_connection *connection) {
    connection->busy++;
    read_direct(connection);
    connection->busy--;
    cg_connection_put(connection);
}

static void read_requests(struct cg_connection *connection) {
    if (connection->channel != NULL) {
        read_direct(connection);
        return;
    }
    connection->read_more = false;
    uint64_t enough = connection->receiver.bytes + BYTES_AT_ONCE;
    for (int i = 0; i < READS_AT_ONCE; i++) {
        if (connection->receiver.bytes >= enough) {
            connection->read_more = true;
            cg_reactor_defer_last(connection->server->reactor, &connection->work);
            return;
        }
        connection->receiver.paused = over_bounds(connection);
        if (connection->receiver.paused) {
            connection->read_more = true;
            return;
        }
        int rc = cg_receiver_resume(&connection->receiver);
        if (rc == 0 && !connection->receiver.paused && connection->open) {
            uint64_t before = connection->receiver.bytes;
            struct cg_tls *tls = connection->sender.tls;
            rc = tls != NULL ? cg_receiver_read_from(&connection->receiver, cg_tls_read, tls)
                             : cg_receiver_read(&connection->receiver, &connection->stream);
            if (connection->receiver.bytes != before && connection->open) {
                connection->server->stats.bytes_in += connection->receiver.bytes - before;
                cg_idle_heard(connection);
            }
        }
        if (!connection->open) {
            return;
        }
        if (rc < 0) {
            note_read_error(connection, rc);
            return;
        }
        if (rc == 0 && !connection->hung_up && !connection->receiver.paused) {
            return;
        }
    }
    connection->read_more = true;
    cg_reactor_defer(connection->server->reactor, &connection->work);
}

static void run_work(struct cg_deferred *deferred) {
    struct cg_connection *connection = CG_CONTAINER_OF(deferred, struct cg_connection, work);
    connection->busy++;
    if (connection->open && connection->error == 0 && connection->read_more &&
        !over_bounds(connection)) {
        read_requests(connection);
    }
    if (connection->open && connection->error == 0 && !connection->sender.blocked) {
        send_queued(connection);
        // What waited for the replies to go may be in our memory already: no event would tell.
        if (connection->error == 0 && connection->read_more && !over_bounds(connection)) {
            cg_reactor_defer(connection->server->reactor, &connection->work);
        }
    }
    if (connection->open && connection->error != 0) {
        cg_connection_close(connection);
    }
    connection->busy--;
    cg_connection_put(connection);
}

static void transfer(struct cg_connection *connection, uint32_t events) {
    if ((events & EPOLLOUT) != 0) {
        send_queued(connection);
    }
    if (connection->open && connection->error == 0 &&
        ((events & ~(uint32_t)EPOLLOUT) != 0 || connection->read_more)) {
        read_requests(connection);
    }
    if (connection->error != 0) {
        cg_reactor_defer(connection->server->reactor, &connection->work);
    }
}

static void on_ready(struct cg_watch *watch, uint32_t events) {
    struct cg_connection *connection = CG_CONTAINER_OF(watch, struct cg_connection, stream.watch);
    connection->busy++;
    if ((events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR)) != 0) {
        connection->hung_up = true;
    }
    if (connection->stage == CG_STAGE_NEW || connection->stage == CG_STAGE_HANDSHAKE) {
        cg_admit_ready(connection);
    } else {
        transfer(connection, events);
    }
    connection->busy--;
    cg_connection_put(connection);
}

static void reply_sent(struct cg_sender *sender, struct cg_send_item *item) {
    struct cg_connection *connection = CG_CONTAINER_OF(sender, struct cg_connection, sender);
    connection->server->stats.bytes_out += item->length;
    cg_server_end_exchange(CG_CONTAINER_OF(item, struct cg_server_exchange, item));
}

void cg_connection_queue(struct cg_connection *connection, struct cg_server_exchange *exchange) {
    cg_sender_push(&connection->sender, &exchange->item);
    bool socket = connection->channel == NULL; // else whoever asked would be told inside his call
    if (socket && connection->sender.queued_bytes > SEND_EARLY_BYTES &&
        !connection->sender.blocked && connection->error == 0) {
        send_queued(connection);
    }
    cg_reactor_defer(connection->server->reactor, &connection->work);
}

static struct cg_connection *make(struct cg_server *server) {
    struct cg_connection *connection = calloc(1, sizeof(*connection));
    if (connection == NULL) {
        return NULL;
    }
    connection->server = server;
    connection->open = true;
    cg_stream_from_socket(&connection->stream, -1);
    connection->work.run = run_work;
    cg_list_init(&connection->work.node);
    cg_list_init(&connection->node);
    cg_list_init(&connection->handshake_node);
    cg_sender_init(&connection->sender, reply_sent);
    connection->caller = (struct cg_caller){.principal.roles = CG_ROLES_ALL, .address = "local"};
    return connection;
}

int cg_connection_create_direct(struct cg_server *server, struct cg_channel *channel,
                                struct cg_connection **out) {
    struct cg_connection *connection = make(server);
    if (connection == NULL) {
        return -ENOMEM;
    }
    connection->channel = channel;
    connection->receiver.ops = &cg_server_receiver_ops;
    cg_list_push_back(&server->directs, &connection->node);
    server->stats.connections++;
    *out = connection;
    return 0;
}

int cg_connection_create(struct cg_server *server, struct cg_stream *stream,
                         const struct cg_endpoint *from, bool pending) {
    struct cg_connection *connection = make(server);
    if (connection == NULL) {
        stream->ops->close(stream);
        return -ENOMEM;
    }
    connection->address = from->address;
    if (from->address.ss_family != AF_UNIX) {
        connection->caller.kind = CG_CALLER_PLAIN;
        cg_endpoint_format(from, connection->caller.address, sizeof(connection->caller.address));
    }
    connection->stream = *stream;
    stream = &connection->stream;
    stream->watch.ready = on_ready;
    int rc = pending ? 0
                     : cg_receiver_init(&connection->receiver, &cg_server_receiver_ops,
                                        CG_SERVER_MESSAGE_MAX);
    if (rc == 0) {
        rc = stream->ops->watch(stream, server->reactor, EPOLLIN | EPOLLRDHUP);
    }
    if (rc < 0) {
        cg_receiver_free(&connection->receiver);
        stream->ops->close(stream);
        free(connection);
        return rc;
    }
    server->stats.connections++;
    if (!pending) {
        cg_idle_add(connection);
    } else if ((rc = cg_admit_begin(connection)) < 0) {
        cg_connection_close(connection);
    }
    return rc;
}

void cg_connection_close(struct cg_connection *connection) {
    if (!connection->open) {
        return;
    }
    connection->busy++;
    cg_reactor_undefer(&connection->work);
    connection->stream.ops->close(&connection->stream);
    connection->open = false;
    connection->receiver.closed = true;
    cg_direct_closed(connection);
    cg_list_remove(&connection->node);
    cg_list_remove(&connection->handshake_node);
    connection->server->stats.pending -= connection->stage != CG_STAGE_ADMITTED;
    if (connection->current != NULL) {
        struct cg_server_exchange *exchange = connection->current;
        connection->current = NULL;
        cg_server_end_exchange(exchange);
    }
    while (!cg_list_empty(&connection->sender.queue)) {
        struct cg_send_item *item =
            CG_CONTAINER_OF(connection->sender.queue.next, struct cg_send_item, node);
        cg_sender_remove(&connection->sender, item);
        cg_server_end_exchange(CG_CONTAINER_OF(item, struct cg_server_exchange, item));
    }
    connection->busy--;
    cg_connection_put(connection);
}

void cg_connection_put(struct cg_connection *connection) {
    if (connection->open || connection->busy > 0 || connection->inflight > 0) {
        return;
    }
    struct cg_server *server = connection->server;
    cg_reactor_undefer(&connection->work);
    cg_receiver_free(&connection->receiver);
    cg_tls_destroy(connection->sender.tls);
    if (connection->caller.state != NULL && server->options.free_state != NULL) {
        server->options.free_state(connection->caller.state);
    }
    free(connection);
    server->stats.connections--;
    cg_idle_room(server);
    cg_server_free_if_done(server);
}
