// SPDX-License-Identifier: BSD-3-Clause
//
// Admission to a server that has an identity: telling TLS from plain traffic, the handshake, the
// rules for plain connections, and the limits on connections that are not admitted.
//
// An unauthenticated peer must not harm admitted ones. Its connection is on a list of its own, can
// displace only others on that list, and gets a limited share of the reactor's time.
#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/un.h>

#include "base/peer.h"
#include "rpc/server_internal.h"
#include "rpc/tls_stream.h"

#define PENDING_MAX     1024U
#define PENDING_RESERVE 16U // that may exceed connections_max, so that a full server can be reached
#define REFUSED_MESSAGE_MAX (16U << 10)

// Handshakes run for one slice, and then pause for as long.
#define SLICE_NS    CG_NS_PER_MS
#define SLICE_STEPS 16U

#define REVIEW_NS CG_NS_PER_S

#define NEEDS_IDENTITY                                                                             \
    "this server requires TLS, and the caller has no identity: run `copygate join`, or set "       \
    "COPYGATE_IDENTITY"

static struct cg_connection *connection_at(struct cg_list *node) {
    return CG_CONTAINER_OF(node, struct cg_connection, node);
}

void cg_admit_report(struct cg_connection *connection, const char *reason) {
    struct cg_server *server = connection->server;
    server->stats.refused++;
    if (server->options.refused != NULL) {
        server->options.refused(server->options.admit_context, &connection->caller, reason);
    }
}

// ---- Connections that are not admitted

static void drop_pending(struct cg_connection *connection, const char *reason) {
    if (connection->stage == CG_STAGE_HANDSHAKE) {
        cg_admit_report(connection, reason);
    }
    cg_connection_close(connection);
}

static void expire_pending(struct cg_timer *timer) {
    struct cg_server *server = CG_CONTAINER_OF(timer, struct cg_server, pending_timer);
    while (!cg_list_empty(&server->pending)) {
        struct cg_connection *oldest = connection_at(server->pending.next);
        uint64_t deadline = oldest->heard_ns + CG_TLS_HANDSHAKE_NS;
        if (deadline > cg_reactor_now(server->reactor) &&
            cg_timer_arm(server->reactor, timer, deadline) == 0) {
            return;
        }
        drop_pending(oldest, "the caller did not complete the TLS handshake in time");
    }
}

bool cg_admit_shed(struct cg_server *server) {
    if (cg_list_empty(&server->pending)) {
        return false;
    }
    drop_pending(connection_at(server->pending.next), "too many TLS handshakes are in progress");
    return true;
}

void cg_admit_make_room(struct cg_server *server) {
    const struct cg_server_stats *stats = &server->stats;
    if (stats->pending >= PENDING_MAX || (stats->pending >= PENDING_RESERVE &&
                                          stats->connections >= server->options.connections_max)) {
        cg_admit_shed(server);
    }
}

bool cg_admit_required(const struct cg_listener *listener, int fd) {
    const struct sockaddr_un *address = (const void *)&listener->endpoint.address;
    return listener->server->options.identity != NULL &&
           (address->sun_family != AF_UNIX ||
            (address->sun_path[0] == '\0' && !cg_peer_trusted(fd)));
}

int cg_admit_begin(struct cg_connection *connection) {
    struct cg_server *server = connection->server;
    connection->stage = CG_STAGE_NEW;
    connection->caller.kind = CG_CALLER_PLAIN;
    connection->caller.principal.roles = 0;
    connection->heard_ns = cg_reactor_now(server->reactor);
    cg_list_push_back(&server->pending, &connection->node);
    server->stats.pending++;
    return cg_timer_armed(&server->pending_timer)
               ? 0
               : cg_timer_arm(server->reactor, &server->pending_timer,
                              connection->heard_ns + CG_TLS_HANDSHAKE_NS);
}

// ---- The decision

// Frames are read from here on, also from a refused caller, which is told the reason.
static void start_reading(struct cg_connection *connection, const char *refusal) {
    struct cg_server *server = connection->server;
    if (cg_receiver_init(&connection->receiver, &cg_server_receiver_ops,
                         refusal != NULL ? REFUSED_MESSAGE_MAX : CG_SERVER_MESSAGE_MAX) < 0 ||
        (refusal == NULL && cg_server_is_full(server) && !cg_idle_make_room(server))) {
        cg_connection_close(connection);
        return;
    }
    connection->refusal = refusal;
    connection->stage = refusal != NULL ? CG_STAGE_REFUSED : CG_STAGE_ADMITTED;
    if (refusal == NULL) {
        server->stats.pending--;
        cg_list_remove(&connection->node);
        cg_idle_add(connection);
    }
    connection->read_more = true;
    cg_reactor_defer(server->reactor, &connection->work);
}

static const char *ask_owner(struct cg_connection *connection) {
    const struct cg_server_options *options = &connection->server->options;
    return options->admit != NULL ? options->admit(options->admit_context, &connection->caller)
                                  : NULL;
}

// ---- Plain connections

static uint32_t plain_roles(const struct cg_connection *connection) {
    if (connection->stream.rdma != NULL) {
        return 0; // the address is that of the caller who got the offer, and proves nothing
    }
    switch (cg_identity_plain_rule(connection->server->options.identity, &connection->address)) {
    case CG_PLAIN_ANY:
        return CG_ROLES_ALL;
    case CG_PLAIN_NETWORK:
        return CG_ROLE_GATEWAY;
    default:
        return 0;
    }
}

static bool lost_its_roles(void *count, const struct cg_caller *caller) {
    if (caller->kind != CG_CALLER_PLAIN) {
        return false;
    }
    ++*(unsigned *)count;
    const struct cg_connection *connection =
        (const void *)((const char *)caller - offsetof(struct cg_connection, caller));
    return (caller->principal.roles & ~plain_roles(connection)) != 0;
}

static int review_later(struct cg_server *server) {
    return cg_timer_armed(&server->review_timer)
               ? 0
               : cg_timer_arm(server->reactor, &server->review_timer,
                              cg_reactor_now(server->reactor) + REVIEW_NS);
}

static void review_plain(struct cg_timer *timer) {
    struct cg_server *server = CG_CONTAINER_OF(timer, struct cg_server, review_timer);
    unsigned plain = 0;
    cg_server_close_if(server, lost_its_roles, &plain);
    if (plain > 0) {
        (void)review_later(server); // cannot fail: this timer has just left its place in the heap
    }
}

static void decide_on_plain(struct cg_connection *connection) {
    connection->caller.principal.roles = plain_roles(connection);
    if (connection->caller.principal.roles == 0) {
        start_reading(connection, NEEDS_IDENTITY);
    } else if (review_later(connection->server) < 0) {
        cg_connection_close(connection);
    } else {
        start_reading(connection, ask_owner(connection));
    }
}

// ---- Handshakes

static void step_handshake(struct cg_connection *connection) {
    struct cg_identity *identity = connection->server->options.identity;
    if (connection->sender.tls == NULL &&
        cg_tls_create(identity, &connection->stream, 0, &connection->sender.tls) < 0) {
        cg_connection_close(connection);
        return;
    }
    struct cg_tls *tls = connection->sender.tls;
    int rc = cg_tls_handshake(tls);
    if (rc != 0) {
        connection->caller.principal = tls->peer;
    }
    if (rc < 0) {
        connection->caller.principal.roles = 0;
        drop_pending(connection, tls->reason);
        return;
    }
    uint32_t events = EPOLLIN | EPOLLRDHUP | (rc == 0 && tls->out.end > 0 ? EPOLLOUT : 0U);
    if (events != connection->stream.watch.events &&
        cg_stream_rewatch(&connection->stream, events) < 0) {
        cg_connection_close(connection);
    } else if (rc == 1) {
        start_reading(connection, ask_owner(connection));
    }
}

static void run_handshakes(struct cg_timer *timer) {
    struct cg_server *server = CG_CONTAINER_OF(timer, struct cg_server, handshake_timer);
    uint64_t start = cg_reactor_clock(server->reactor);
    uint64_t now = start;
    for (unsigned steps = 0;
         steps < SLICE_STEPS && now - start < SLICE_NS && !cg_list_empty(&server->handshakes);
         steps++) {
        struct cg_list *node = cg_list_pop_front(&server->handshakes);
        step_handshake(CG_CONTAINER_OF(node, struct cg_connection, handshake_node));
        now = cg_reactor_clock(server->reactor);
    }
    server->handshakes_resume_ns = now + (now - start < SLICE_NS ? now - start : SLICE_NS);
    if (!cg_list_empty(&server->handshakes)) {
        // Without memory for the timer, these connections expire.
        (void)cg_timer_arm(server->reactor, timer, server->handshakes_resume_ns);
    }
}

static void queue_handshake(struct cg_connection *connection) {
    struct cg_server *server = connection->server;
    if (!cg_list_linked(&connection->handshake_node)) {
        cg_list_push_back(&server->handshakes, &connection->handshake_node);
    }
    if (cg_timer_arm(server->reactor, &server->handshake_timer, server->handshakes_resume_ns) < 0) {
        cg_connection_close(connection);
    }
}

void cg_admit_ready(struct cg_connection *connection) {
    if (connection->stage == CG_STAGE_NEW) {
        uint8_t first;
        ssize_t got = connection->stream.ops->peek(&connection->stream, &first);
        if (got <= 0) {
            if (got < 0) {
                cg_connection_close(connection);
            }
            return;
        }
        if (first != CG_TLS_FIRST_BYTE) {
            decide_on_plain(connection);
            return;
        }
        connection->stage = CG_STAGE_HANDSHAKE;
        connection->caller.kind = CG_CALLER_TLS;
    }
    assert(connection->stage == CG_STAGE_HANDSHAKE);
    queue_handshake(connection);
}

// ---- The server

void cg_admit_init(struct cg_server *server) {
    cg_list_init(&server->pending);
    cg_list_init(&server->handshakes);
    server->pending_timer.fire = expire_pending;
    server->handshake_timer.fire = run_handshakes;
    server->handshakes_resume_ns = cg_reactor_now(server->reactor);
    server->review_timer.fire = review_plain;
}

void cg_admit_stop(struct cg_server *server) {
    while (!cg_list_empty(&server->pending)) {
        cg_connection_close(connection_at(server->pending.next));
    }
    cg_timer_disarm(&server->pending_timer);
    cg_timer_disarm(&server->handshake_timer);
    cg_timer_disarm(&server->review_timer);
}

struct cg_caller *cg_server_caller(const struct cg_server_request *request) {
    return &((struct cg_connection *)request->connection)->caller;
}

unsigned cg_server_close_if(struct cg_server *server,
                            bool (*matches)(void *context, const struct cg_caller *caller),
                            void *context) {
    struct cg_list *lists[] = {&server->strangers, &server->connections};
    unsigned count = 0;
    for (unsigned i = 0; i < 2; i++) {
        CG_LIST_FOREACH (node, lists[i]) {
            struct cg_connection *connection = connection_at(node);
            if (connection->error == 0 && matches(context, &connection->caller)) {
                cg_connection_stop_reading(connection);
                connection->error = -EACCES;
                cg_reactor_defer(server->reactor, &connection->work);
                count++;
            }
        }
    }
    return count;
}
