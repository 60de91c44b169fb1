// SPDX-License-Identifier: BSD-3-Clause
//
// The chunkservers that a client knows, and which of them answer. One that owes an answer for long
// and says nothing at all, or whose connection is lost, is away: it is not waited for. CurveBS's
// client counts ten timeouts in a row and then probes /health; here the question for the leader,
// which goes to the same port, is the probe.
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/log.h"
#include "volume/chunks/routing/routing.h"
#include "volume/loop/client.h"

#define PAUSE_NAMED_NS (100 * CG_NS_PER_MS)
#define QUESTION_NS    (1 * CG_NS_PER_S)    // longer than one takes
#define OVERDUE_NS     (500 * CG_NS_PER_MS) // how often an overdue call checks its connection
#define CONNECT_NS     (500 * CG_NS_PER_MS)

struct vol_server *vol_server_get(struct cg_client *client, const char *address, bool source) {
    CG_LIST_FOREACH (node, &client->servers) {
        struct vol_server *server = CG_CONTAINER_OF(node, struct vol_server, node);
        if (strcmp(server->address, address) == 0 && server->source == source) {
            return server;
        }
    }
    struct cg_endpoint endpoint;
    int error = cg_endpoint_parse_literal(address, &endpoint);
    bool is_name = error == -EHOSTUNREACH; // as lazy restores of earlier releases may register
    if (client->server_count == VOL_SERVERS_MAX || (error != 0 && !is_name)) {
        return NULL;
    }
    struct vol_server *server = calloc(1, sizeof(*server));
    if (server == NULL) {
        return NULL;
    }
    struct cg_endpoint beside;
    cg_endpoint_beside(address, &beside);
    struct cg_channel_options options = {
        .connect_timeout_ns = CONNECT_NS,
        .beside = client->scoped ? NULL : &beside, // Unix sockets do not check tickets
        .host_name = is_name ? address : NULL,
        .identity = client->identity,
        .server_roles = source ? CG_ROLE_ADMIN | CG_ROLE_GATEWAY : CG_ROLE_CHUNKSERVER,
        .connected = vol_access_connected,
        .connected_context = server,
        .rdma = source ? NULL : client->rdma,
        .checksum_errors = &vol_checksum_errors,
    };
    if (client->server != NULL && cg_endpoint_equal(&endpoint, &client->server_at)) {
        options.server = client->server;
    }
    if (cg_channel_create(client->reactor, &endpoint, &options, &server->channel) != 0) {
        free(server);
        return NULL;
    }
    server->client = client;
    server->index = client->server_count;
    server->source = source;
    cg_list_init(&server->presentations);
    cg_list_init(&server->outstanding);
    snprintf(server->address, sizeof(server->address), "%s", address);
    cg_list_push_back(&client->servers, &server->node);
    client->server_count++;
    return server;
}

void vol_servers_free(struct cg_client *client) {
    struct cg_list *node;
    while ((node = cg_list_pop_front(&client->servers)) != NULL) {
        struct vol_server *server = CG_CONTAINER_OF(node, struct vol_server, node);
        cg_timer_disarm(&server->watch);
        cg_channel_destroy(server->channel);
        free(server);
    }
}

static uint64_t now_of(const struct vol_server *server) {
    return cg_reactor_now(server->client->reactor);
}

void vol_server_heard(struct vol_server *server) {
    if (server->away) {
        server->away = false;
        cg_log(CG_LOG_WARNING, "the chunkserver at %s responds again", server->address);
    }
}

void vol_server_track_refusal(struct vol_server *server, const struct cg_rpc_call *call,
                              bool any_volume) {
    int status = call->status;
    if (status == 0 || status == -ECONNREFUSED || status == -EHOSTUNREACH) {
        server->refusing_ns = 0;
        return;
    }
    bool refused = cg_is_tls_failure(call) || (any_volume && cg_is_refusal(call));
    if (!refused) {
        return;
    }
    snprintf(server->refusal, sizeof(server->refusal), "%s", call->error_text);
    if (server->refusing_ns == 0) {
        server->refusing_ns = now_of(server);
        cg_log(CG_LOG_WARNING, "cannot use the chunkserver at %s: %s", server->address,
               server->refusal);
    }
}

bool vol_server_is_loss(int status) {
    switch (status) {
    case 0:
    case -EREMOTEIO: // an answer
    case -ECANCELED:
    case -EPROTO: // an answer that makes no sense
    case -EMSGSIZE:
    case -ETIMEDOUT: // one answer is missing: others may have come
    case -ENOBUFS:   // ours
    case -ENOMEM:
    case -EINVAL:
        return false;
    default:
        return true;
    }
}

uint64_t vol_server_patience(struct vol_server *server, uint64_t sent_ns, uint64_t limit_ns) {
    uint64_t silence_ns = cg_channel_silence_ns(server->channel, sent_ns);
    if (silence_ns >= OVERDUE_NS && cg_channel_is_stuck(server->channel, silence_ns)) {
        cg_channel_disconnect(server->channel, -ECONNRESET);
    }
    uint64_t now = now_of(server);
    return now < limit_ns ? MIN(limit_ns - now, OVERDUE_NS) : 0;
}

bool vol_server_may_ask(struct vol_server *server) {
    if (!server->away) {
        return true;
    }
    uint64_t now = now_of(server);
    if (now < server->ask_at_ns) {
        return false;
    }
    server->ask_at_ns = now + QUESTION_NS; // one at a time is enough
    return true;
}

void vol_server_named(struct vol_server *server) {
    uint64_t soon = now_of(server) + PAUSE_NAMED_NS;
    if (server->away && server->ask_at_ns > soon) {
        server->ask_at_ns = soon;
    }
}
