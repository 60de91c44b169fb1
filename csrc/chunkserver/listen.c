// SPDX-License-Identifier: BSD-3-Clause
//
// Where clients and other chunkservers come in.
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "chunkserver/state.h"

#define LISTENERS_MAX 16U

// Fills in the address that is reported, and where GetLeader sends clients. Returns the TCP port.
static void note_address(struct cg_chunkserver *server, const struct cg_endpoint *bound,
                         bool *tcp) {
    bool is_tcp = bound->address.ss_family != AF_UNIX;
    if (server->address[0] != '\0' && (*tcp || !is_tcp)) {
        return;
    }
    *tcp = is_tcp;
    cg_endpoint_format(bound, server->address, sizeof(server->address));
}

static int listen_one(struct cg_chunkserver *server, const char *text, bool *tcp) {
    struct cg_endpoint endpoint;
    struct cg_endpoint bound;
    int result = cg_endpoint_parse(text, &endpoint);
    if (result == 0) {
        result = cg_server_listen(server->server, &endpoint, &bound);
    }
    if (result != 0) {
        snprintf(server->error, server->error_size, "cannot listen on %s: %s", text,
                 strerror(-result));
        return result;
    }
    note_address(server, &bound, tcp);
    return 0;
}

static int listen_all(struct cg_chunkserver *server) {
    char *copy = strdup(server->options.listen);
    if (copy == NULL) {
        snprintf(server->error, server->error_size, "out of memory");
        return -ENOMEM;
    }
    int result = 0;
    bool tcp = false;
    unsigned count = 0;
    char *rest = copy;
    char *text;
    while (result == 0 && (text = strsep(&rest, ",")) != NULL) {
        if (++count > LISTENERS_MAX) {
            snprintf(server->error, server->error_size, "more than %u listen addresses",
                     LISTENERS_MAX);
            result = -EINVAL;
        } else {
            result = listen_one(server, text, &tcp);
        }
    }
    free(copy);
    return result;
}

static void set_address(struct cg_chunkserver *server) {
    const char *advertise =
        server->options.advertise != NULL ? server->options.advertise : server->address;
    size_t room = sizeof(server->service.address);
    int length = snprintf(server->service.address, room, "%s:0", advertise);
    if (length < 0 || (size_t)length >= room) {
        // Only a unix path can be that long, and no client asks it for a leader.
        snprintf(server->service.address, room, "0.0.0.0:0:0");
    }
}

void cg_share_chunks(struct cg_chunkserver *server) {
    const char *address =
        server->options.advertise != NULL ? server->options.advertise : server->address;
    int result = cg_store_share(server->store, address);
    if (result != 0 && result != -ENOTSUP) {
        cg_log(CG_LOG_WARNING, "local reads are disabled: cannot open the local-read socket: %s",
               strerror(-result));
    }
}

void cg_open_door(struct cg_chunkserver *server) {
    const char *address =
        server->options.advertise != NULL ? server->options.advertise : server->address;
    struct cg_endpoint beside;
    cg_endpoint_beside(address, &beside);
    // With an identity, callers of a TCP address authenticate even if they are on this machine.
    bool wanted = beside.length != 0 && server->identity == NULL;
    int result = wanted ? cg_server_listen(server->server, &beside, NULL) : 0;
    if (result != 0) {
        cg_log(CG_LOG_WARNING, "local clients will use TCP: cannot listen on the Unix socket: %s",
               strerror(-result));
    }
    cg_share_chunks(server);
}

int cg_open_service(struct cg_chunkserver *server) {
    cg_service_init(&server->service, server->store, server->peers, server->pool, server->reactor,
                    server->options.inflight_max);
    memcpy(server->methods, server->service.methods, sizeof(server->service.methods));
    cg_peers_methods(server->peers, &server->methods[CG_SERVICE_METHODS]);
    cg_recovery_methods(server->recovery, &server->methods[CG_SERVICE_METHODS + CG_PEERS_METHODS]);
    struct cg_server_options options = {
        .methods = server->methods,
        .method_count = CG_SERVICE_METHODS + CG_PEERS_METHODS + CG_RECOVERY_METHODS,
        .pool = server->pool,
        .connections_max = server->limits.connections,
        .health = cg_service_health,
        .health_context = &server->service,
        .metrics = cg_metrics_answer,
        .metrics_context = server,
        .closed = true,
        .identity = server->identity,
        .rdma = server->rdma,
    };
    int result = server->access != NULL ? cg_access_guard(server->access, &options) : 0;
    if (result == 0) {
        result = cg_server_create(server->reactor, &options, &server->server);
    }
    if (result != 0) {
        snprintf(server->error, server->error_size, "cannot create the RPC server: %s",
                 strerror(-result));
        return result;
    }
    result = listen_all(server);
    if (result == 0) {
        set_address(server);
    }
    return result;
}
