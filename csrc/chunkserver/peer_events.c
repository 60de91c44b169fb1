// SPDX-License-Identifier: BSD-3-Clause
//
// Sets up the connections to other chunkservers, and passes their events to the store.
#include <stdio.h>
#include <string.h>

#include "chunkserver/state.h"

// The MDS knows it, too, and tells it in the answer to the next report.
static void superseded(void *context) {
    cg_wake_host(context);
}

static bool peer_is_enabled(void *context, uint64_t credential_id) {
    const struct cg_chunkserver *server = context;
    return cg_access_is_enabled(server->access, credential_id);
}

static bool received(void *context, uint64_t group, const struct cg_raft_message *message,
                     struct cg_log_entry *const *entries) {
    struct cg_chunkserver *server = context;
    return cg_store_receive(server->store, group, message, entries);
}

static void connection(void *context, uint32_t chunkserver, bool up) {
    struct cg_chunkserver *server = context;
    if (server->server != NULL) { // else the store is being opened or closed
        cg_store_peer(server->store, chunkserver, up);
    }
}

static bool takes_part(void *context) {
    const struct cg_chunkserver *server = context;
    return server->store == NULL || cg_store_disk_error(server->store) == 0;
}

static bool is_full(void *context) {
    const struct cg_chunkserver *server = context;
    return server->store != NULL && cg_store_shortage(server->store) != CG_SHORT_OF_NOTHING;
}

static void peer_full(void *context, uint32_t chunkserver, bool full) {
    struct cg_chunkserver *server = context;
    if (server->store != NULL) {
        cg_store_peer_full(server->store, chunkserver, full);
    }
}

int cg_open_peers(struct cg_chunkserver *server) {
    struct cg_peers_events events = {
        .received = received,
        .connection = connection,
        .takes_part = takes_part,
        .superseded = superseded,
        .is_full = is_full,
        .full = peer_full,
        .is_enabled = peer_is_enabled,
        .context = server,
    };
    int result = cg_rdma_create(server->reactor, &server->rdma_counts, &server->rdma, server->error,
                                server->error_size);
    if (result != 0) {
        return result;
    }
    result = cg_peers_create(server->reactor, server->peers_pool, &events, &server->peers);
    if (result != 0) {
        snprintf(server->error, server->error_size, "cannot set up peer connections: %s",
                 strerror(-result));
        return result;
    }
    cg_peers_secure(server->peers, server->identity);
    cg_peers_use_rdma(server->peers, server->rdma);
    return 0;
}
