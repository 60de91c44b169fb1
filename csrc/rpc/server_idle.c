// SPDX-License-Identifier: BSD-3-Clause
//
// Which connections have to go: those that never ask for anything (port scanners, monitoring),
// those that stop in the middle of a request, and when there are too many, the one that is missed
// least. Whoever has asked once may be idle for as long as it likes; TCP's keep-alive finds the
// dead.
#include "base/clock.h"
#include "base/log.h"
#include "rpc/server_internal.h"

#define SWEEP_NS   (10 * CG_NS_PER_S)
#define SILENCE_NS (60 * CG_NS_PER_S)
#define LOOKED_AT  256U // connections in use that one search passes over

static struct cg_connection *connection_at(struct cg_list *node) {
    return CG_CONTAINER_OF(node, struct cg_connection, node);
}

static bool is_within_request(const struct cg_connection *connection) {
    return connection->current != NULL || connection->receiver.begin != connection->receiver.end;
}

static bool is_idle(const struct cg_connection *connection) {
    return connection->inflight == 0 && connection->busy == 0 && !is_within_request(connection) &&
           cg_list_empty(&connection->sender.queue);
}

// ---- Time

static void sweep_later(struct cg_server *server) {
    // Without memory for the timer the next connection tries again.
    if (!cg_timer_armed(&server->sweep)) {
        (void)cg_timer_arm(server->reactor, &server->sweep,
                           cg_reactor_now(server->reactor) + SWEEP_NS);
    }
}

static void sweep(struct cg_timer *timer) {
    struct cg_server *server = CG_CONTAINER_OF(timer, struct cg_server, sweep);
    uint64_t now = cg_reactor_now(server->reactor);
    while (!cg_list_empty(&server->strangers) &&
           now - connection_at(server->strangers.next)->heard_ns > SILENCE_NS) {
        cg_connection_close(connection_at(server->strangers.next));
    }
    // The one that was silent longest is in front. Of what we do not read now it is not to blame.
    CG_LIST_FOREACH_SAFE (node, next, &server->connections) {
        struct cg_connection *connection = connection_at(node);
        if (now - connection->heard_ns <= SILENCE_NS) {
            break;
        }
        if (is_within_request(connection) && !connection->receiver.paused) {
            cg_connection_close(connection);
        }
    }
    if (server->stats.connections > 0) {
        sweep_later(server);
    }
}

void cg_idle_init(struct cg_server *server) {
    cg_list_init(&server->strangers);
    cg_list_init(&server->connections);
    server->sweep.fire = sweep;
}

void cg_idle_add(struct cg_connection *connection) {
    struct cg_server *server = connection->server;
    connection->heard_ns = cg_reactor_now(server->reactor);
    connection->asked = connection->stream.rdma != NULL; // on the TCP connection that it replaces
    cg_list_push_back(connection->asked ? &server->connections : &server->strangers,
                      &connection->node);
    sweep_later(server);
}

void cg_idle_heard(struct cg_connection *connection) {
    struct cg_server *server = connection->server;
    if (connection->asked) {
        connection->heard_ns = cg_reactor_now(server->reactor);
        if (server->connections.prev != &connection->node) {
            cg_list_remove(&connection->node);
            cg_list_push_back(&server->connections, &connection->node);
        }
    }
}

// ---- Room

static struct cg_connection *least_missed(const struct cg_server *server) {
    if (!cg_list_empty(&server->strangers)) {
        return connection_at(server->strangers.next);
    }
    unsigned looked_at = 0;
    CG_LIST_FOREACH (node, &server->connections) {
        struct cg_connection *connection = connection_at(node);
        if (is_idle(connection)) {
            return connection;
        }
        if (++looked_at == LOOKED_AT) {
            break;
        }
    }
    return NULL;
}

bool cg_idle_make_room(struct cg_server *server) {
    if (!server->full_told) {
        server->full_told = true;
        cg_log(CG_LOG_WARNING,
               "connection limit reached with %u open connections: closing idle connections",
               server->stats.connections);
    }
    struct cg_connection *connection = least_missed(server);
    if (connection == NULL) {
        return false;
    }
    cg_connection_close(connection);
    return true;
}

void cg_idle_room(struct cg_server *server) {
    if (server->full_told && server->stats.connections < server->options.connections_max / 4 * 3) {
        server->full_told = false;
    }
}
