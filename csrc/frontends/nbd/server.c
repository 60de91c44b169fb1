// SPDX-License-Identifier: BSD-3-Clause
//
// The NBD server's life cycle: it accepts connections, closes those that stall, and stops. A
// connection is on the list `strangers` during its handshake, and on `clients` afterwards. The
// requests themselves pass through receive.c, request.c and volumes.c.
#include "frontends/nbd/server.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/limit.h"
#include "base/log.h"
#include "frontends/nbd/server_internal.h"
#include "volume/mds/gateway_name.h"

#define CONNECTIONS_MAX 1024U
#define INFLIGHT_MAX    512U // requests of a connection
#define ACCEPT_RETRY_NS (100 * CG_NS_PER_MS)
#define SWEEP_NS        (1 * CG_NS_PER_S)
#define DRAIN_NS        (500 * CG_NS_PER_MS)
#define HANDSHAKE_NS    (60 * CG_NS_PER_S)
// A connection is closed if it holds memory that others wait for, and transfers nothing this long.
#define STALL_NS (5 * CG_NS_PER_S)
#define STOP_NS  (3 * CG_NS_PER_S) // after this, a stop abandons the IO in flight

static struct nbd_connection *connection_at(struct cg_list *node) {
    return CG_CONTAINER_OF(node, struct nbd_connection, node);
}

// ---- Bounds

static uint64_t silence_of(const struct nbd_connection *connection) {
    return cg_reactor_now(connection->server->reactor) - connection->progress_ns;
}

// True if the connection holds memory because its client is slow, and not because the cluster is.
static bool is_stalled(const struct nbd_connection *connection) {
    bool waits_for_client = connection->incoming != NULL || connection->sender.blocked;
    return waits_for_client && connection->held > 0 && silence_of(connection) > STALL_NS;
}

#define DESERTED_S 15U // counted in sweeps

// IO can wait forever, for example for an interrupted restore. Such IO must not keep a volume open
// after all its clients have left, so it is abandoned. It is kept if a new client is waiting for
// the volume, because that client needs the IO to complete first.
static void close_deserted(struct nbd_server *server) {
    CG_LIST_FOREACH (node, &server->clients) {
        if (connection_at(node)->hung_up) { // a paused connection does not read up to its end
            nbd_visit_leave(&connection_at(node)->visit);
        }
    }
    CG_LIST_FOREACH (entry, &server->volumes.all) {
        struct nbd_volume *volume = CG_CONTAINER_OF(entry, struct nbd_volume, node);
        bool deserted = volume->inflight > 0 && volume->leaving == volume->visitors;
        volume->deserted_s = deserted && !volume->busy ? volume->deserted_s + 1 : 0;
        if (volume->deserted_s <= DESERTED_S || !cg_list_empty(&volume->waiting)) {
            continue;
        }
        cg_log(CG_LOG_WARNING, "closing volume %s: its clients have left, and their IO is blocked",
               volume->name);
        CG_LIST_FOREACH_SAFE (node, next, &server->clients) {
            if (connection_at(node)->visit.volume == volume) {
                nbd_connection_close(connection_at(node));
            }
        }
        nbd_volume_abandon(volume);
    }
}

static void sweep(struct cg_timer *timer) {
    struct nbd_server *server = CG_CONTAINER_OF(timer, struct nbd_server, sweep);
    uint64_t now = cg_reactor_now(server->reactor);
    if (server->passing) {
        return; // connections are paused for a live upgrade, so their silence means nothing
    }
    CG_LIST_FOREACH_SAFE (node, next, &server->strangers) {
        uint64_t due_ns = connection_at(node)->first_option_due_ns;
        if (silence_of(connection_at(node)) > HANDSHAKE_NS || (due_ns != 0 && now > due_ns)) {
            nbd_connection_close(connection_at(node));
        }
    }
    if (!cg_list_empty(&server->starving)) {
        CG_LIST_FOREACH_SAFE (node, next, &server->clients) {
            if (is_stalled(connection_at(node))) {
                nbd_server_complain(server, "closed a connection: the client is stalled and holds "
                                            "memory that other clients need");
                nbd_connection_close(connection_at(node));
            }
        }
    }
    nbd_clients_save(server); // repeats a save that has failed
    close_deserted(server);
    nbd_server_feed(server); // the connection that was woken last may have got no memory
    if (server->connections > 0) {
        // Without memory for the timer the next connection tries again.
        (void)cg_timer_arm(server->reactor, timer, now + SWEEP_NS);
    }
}

void nbd_server_starve(struct nbd_connection *connection) {
    if (!cg_list_linked(&connection->starving)) {
        cg_list_push_back(&connection->server->starving, &connection->starving);
    }
}

void nbd_server_feed(struct nbd_server *server) {
    struct cg_list *node = cg_list_pop_front(&server->starving);
    if (node != NULL) {
        nbd_connection_work_later(CG_CONTAINER_OF(node, struct nbd_connection, starving));
    }
}

void nbd_server_complain(struct nbd_server *server, const char *what) {
    uint64_t now = cg_reactor_now(server->reactor);
    if (server->logged_ns == 0 || now - server->logged_ns >= CG_NS_PER_S) {
        server->logged_ns = now;
        cg_log(CG_LOG_ERROR, "%s", what);
    }
}

bool nbd_server_make_room(struct nbd_server *server) {
    if (cg_list_empty(&server->strangers)) {
        return false;
    }
    nbd_connection_close(connection_at(server->strangers.next));
    return true;
}

// ---- Listening

static void sweep_later(struct nbd_server *server) {
    // Without memory for the timer the next connection tries again.
    if (!cg_timer_armed(&server->sweep)) {
        (void)cg_timer_arm(server->reactor, &server->sweep,
                           cg_reactor_now(server->reactor) + SWEEP_NS);
    }
}

static bool server_admits(struct nbd_server *server, int fd) {
    char refusal[NBD_REFUSAL_SIZE], line[2 * NBD_REFUSAL_SIZE];
    if (server->options.allow_remote || nbd_access_admits(&server->access, fd, refusal)) {
        return true;
    }
    if (refusal[0] != '\0') {
        snprintf(line, sizeof(line), "%s; use TLS, or admit every client with --allow-remote",
                 refusal);
        nbd_server_complain(server, line);
    }
    return false;
}

static void accept_all(struct nbd_listener *listener) {
    struct nbd_server *server = listener->server;
    while (!server->passing) { // during a live upgrade, new clients wait in the backlog
        int fd = accept4(listener->fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
        if (fd < 0 && (errno == EINTR || errno == ECONNABORTED)) {
            continue;
        }
        if (fd < 0 && errno == EAGAIN) {
            return;
        }
        if (fd < 0 && errno == EMFILE && nbd_server_make_room(server)) {
            continue;
        }
        if (fd < 0) {
            // Out of descriptors or memory. No event signals the end of that, so a timer retries.
            nbd_server_complain(
                server, "cannot accept a client: out of file descriptors or memory; retrying");
            (void)cg_timer_arm(server->reactor, &listener->retry,
                               cg_reactor_now(server->reactor) + ACCEPT_RETRY_NS);
            return;
        }
        if (!server_admits(server, fd)) {
            close(fd);
            continue;
        }
        if (server->connections >= server->options.connections_max &&
            !nbd_server_make_room(server)) {
            nbd_server_complain(server, "refused a connection: too many clients are connected");
            close(fd);
            continue;
        }
        int rc = nbd_connection_create(server, fd);
        if (rc < 0) {
            cg_log(CG_LOG_WARNING, "a client was dropped: %s", strerrorname_np(-rc));
        } else {
            sweep_later(server);
        }
    }
}

static void on_listener(struct cg_watch *watch, uint32_t events) {
    (void)events;
    accept_all(CG_CONTAINER_OF(watch, struct nbd_listener, watch));
}

static void on_retry(struct cg_timer *timer) {
    accept_all(CG_CONTAINER_OF(timer, struct nbd_listener, retry));
}

static int listen_at(struct nbd_server *server, int fd) {
    struct nbd_listener *listener = &server->listeners[server->listener_count];
    listener->fd = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (listener->fd < 0 || fcntl(listener->fd, F_SETFL, O_NONBLOCK) < 0) {
        return -errno;
    }
    server->listener_count++;
    listener->server = server;
    listener->retry.fire = on_retry;
    listener->watch =
        (struct cg_watch){.fd = listener->fd, .events = EPOLLIN, .ready = on_listener};
    return cg_reactor_watch(server->reactor, &listener->watch);
}

static void close_listeners(struct nbd_server *server) {
    for (unsigned i = 0; i < server->listener_count; i++) {
        struct nbd_listener *listener = &server->listeners[i];
        cg_timer_disarm(&listener->retry);
        cg_reactor_unwatch(&listener->watch);
        close(listener->fd);
    }
    server->listener_count = 0;
}

// ---- Starting

static char *copy_of(const char *text, bool *failed) {
    char *copy = text != NULL ? strdup(text) : NULL;
    *failed |= text != NULL && copy == NULL;
    return copy;
}

static int copy_options(struct nbd_server *server, const struct nbd_server_options *options) {
    bool failed = false;
    server->options = *options;
    server->options.mds = copy_of(options->mds, &failed);
    server->options.owner = copy_of(options->owner, &failed);
    server->options.root_password = NULL; // the client keeps these two
    server->options.identity = NULL;
    server->options.volume = copy_of(options->volume, &failed);
    server->options.fallback = copy_of(options->fallback, &failed);
    server->options.clients_file = copy_of(options->clients_file, &failed);
    if (options->connections_max == 0) {
        server->options.connections_max = CONNECTIONS_MAX;
    }
    return failed ? -ENOMEM : 0;
}

static void free_server(struct nbd_server *server) {
    cg_client_destroy(server->client);
    cg_buffer_pool_destroy(server->pool);
    cg_buffer_pool_destroy(server->parked_pool);
    while (server->spare != NULL) {
        struct nbd_request *request = server->spare;
        server->spare = (struct nbd_request *)(void *)request->connection;
        free(request);
    }
    free((void *)(uintptr_t)server->options.mds);
    free((void *)(uintptr_t)server->options.owner);
    free((void *)(uintptr_t)server->options.volume);
    free((void *)(uintptr_t)server->options.fallback);
    free((void *)(uintptr_t)server->options.clients_file);
    nbd_clients_free(&server->record);
    free(server);
}

static int create_client(struct nbd_server *server, const struct nbd_server_options *options,
                         const struct cg_home *home) {
    struct cg_client_options client_options = {
        .struct_size = sizeof(client_options),
        .mode = CG_CLIENT_FOREIGN_LOOP,
        .mds = options->mds,
        .owner = options->owner,
        .root_password = options->root_password,
        .identity = options->identity,
        .error = options->error,
        .error_size = options->error_size,
    };
    cg_mds_name_nbd_server();
    return cg_client_create_at(&client_options, home, &server->client);
}

static uint32_t open_flags(const struct nbd_server_options *options) {
    return options->read_only ? CG_OPEN_READ_ONLY
           : options->shared  ? CG_OPEN_SHARED
                              : CG_OPEN_ON_WRITE;
}

static int start(struct nbd_server *server, const struct nbd_server_options *options,
                 const struct cg_home *home) {
    int result = copy_options(server, options);
    if (result == 0) {
        result = cg_buffer_pool_create(NBD_MEMORY_MAX, &server->pool);
    }
    if (result == 0) {
        result = cg_buffer_pool_create(NBD_PARKED_MAX, &server->parked_pool);
    }
    if (result == 0) {
        result = create_client(server, options, home);
    }
    server->volumes = (struct nbd_volumes){
        .client = server->client,
        .reactor = home->reactor,
        .mds = server->options.mds,
        .flags = open_flags(options),
        .timeout_ms = options->timeout_ms,
    };
    cg_list_init(&server->volumes.all);
    nbd_clients_start(&server->record, server->options.clients_file);
    nbd_access_init(&server->access, server->options.mds);
    for (unsigned i = 0; result == 0 && i < options->listener_count; i++) {
        result = listen_at(server, options->listeners[i]);
    }
    return result;
}

int nbd_server_create(const struct nbd_server_options *options, const struct cg_home *home,
                      struct nbd_server **out) {
    assert(options->listener_count <= NBD_LISTENERS_MAX);
    struct nbd_server *server = calloc(1, sizeof(*server));
    if (server == NULL) {
        return -ENOMEM;
    }
    server->reactor = home->reactor;
    server->home_pool = home->server != NULL ? home->pool : NULL;
    server->inflight_max = cg_limit(0, INFLIGHT_MAX, 1);
    server->drain_limit_ns = cg_deadline_ns(DRAIN_NS);
    server->sweep.fire = sweep;
    cg_list_init(&server->strangers);
    cg_list_init(&server->clients);
    cg_list_init(&server->starving);
    cg_list_init(&server->record.all);
    int result = start(server, options, home);
    if (result != 0) {
        close_listeners(server);
        free_server(server);
        return result;
    }
    *out = server;
    return 0;
}

// ---- Stopping

static void end(struct cg_task *task) {
    struct nbd_server *server = CG_CONTAINER_OF(task, struct nbd_server, stop_task);
    void (*stopped)(void *user) = server->stopped;
    void *user = server->stopped_user;
    cg_timer_disarm(&server->sweep);
    cg_timer_disarm(&server->pass_timer);
    cg_timer_disarm(&server->stop_timer);
    free_server(server);
    stopped(user);
}

// Frees a stopping server after its last connection and volume are closed. The caller may be one of
// those, so this happens in a task.
static void end_if_empty(struct nbd_server *server) {
    if (server->stopping && server->connections == 0 && server->volumes.count == 0 &&
        !server->record.saving) {
        server->stopping = false;
        server->stop_task.run = end;
        cg_reactor_post(server->reactor, &server->stop_task);
    }
}

static void on_emptied(struct nbd_volumes *volumes) {
    end_if_empty(CG_CONTAINER_OF(volumes, struct nbd_server, volumes));
}

void nbd_server_left(struct nbd_server *server) {
    server->connections--;
    end_if_empty(server);
}

void nbd_server_recorded(struct nbd_server *server) {
    CG_LIST_FOREACH_SAFE (node, next, &server->strangers) {
        if (connection_at(node)->awaits_record) {
            nbd_connection_recorded(connection_at(node));
        }
    }
    end_if_empty(server);
}

static void close_all(struct cg_list *connections) {
    while (!cg_list_empty(connections)) {
        nbd_connection_close(connection_at(connections->next));
    }
}

void nbd_server_resume(struct nbd_server *server) {
    server->passing = false;
    server->passed = false;
    nbd_volumes_stay(&server->volumes);
    nbd_clients_save(server);
    const struct cg_list *lists[] = {&server->clients, &server->strangers};
    for (int i = 0; i < 2; i++) {
        CG_LIST_FOREACH (node, lists[i]) {
            struct nbd_connection *connection = connection_at(node);
            if (connection->sender.blocked) { // the socket may have become writable meanwhile
                int result =
                    cg_stream_rewatch(&connection->stream, connection->stream.watch.events);
                connection->error = result < 0 ? result : connection->error;
            }
            nbd_connection_work_later(connection);
        }
    }
    for (unsigned i = 0; i < server->listener_count; i++) {
        accept_all(&server->listeners[i]);
    }
    sweep_later(server);
}

void nbd_server_leave(struct nbd_server *server, void (*done)(void *user), void *user) {
    server->volumes.leaving = true;
    nbd_server_stop(server, done, user);
    close_all(&server->clients);
}

static void stop_waiting(struct cg_timer *timer) {
    struct nbd_server *server = CG_CONTAINER_OF(timer, struct nbd_server, stop_timer);
    close_all(&server->clients);
    nbd_volumes_abandon(&server->volumes);
}

void nbd_server_stop(struct nbd_server *server, void (*done)(void *user), void *user) {
    server->stopping = true;
    server->stopped = done;
    server->stopped_user = user;
    server->volumes.emptied = on_emptied;
    server->stop_timer.fire = stop_waiting;
    nbd_volumes_lift_limits(&server->volumes);
    close_listeners(server);
    close_all(&server->strangers);
    CG_LIST_FOREACH (node, &server->clients) {
        nbd_connection_finish(connection_at(node));
    }
    if (cg_timer_arm(server->reactor, &server->stop_timer,
                     cg_reactor_now(server->reactor) + STOP_NS) != 0) {
        stop_waiting(&server->stop_timer);
    }
    end_if_empty(server);
}
