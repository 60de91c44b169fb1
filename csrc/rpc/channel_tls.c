// SPDX-License-Identifier: BSD-3-Clause
//
// A channel's TLS handshake, the fallback to a plain connection, and the reasons for a refusal.
#include <errno.h>
#include <stdio.h>

#include "base/log.h"
#include "rpc/channel_internal.h"
#include "rpc/tls_stream.h"

// Closes the connection and fails every call with `reason`. None of them took effect.
static void fail_calls(struct cg_channel *channel, int status, const char *reason) {
    struct cg_rpc_call *call;
    CG_LIST_FOREACH (node, &channel->waiting) {
        call = CG_CONTAINER_OF(node, struct cg_rpc_call, node);
        snprintf(call->error_text, sizeof(call->error_text), "%s", reason);
    }
    CG_LIST_FOREACH (node, &channel->sender.queue) {
        call = CG_CONTAINER_OF(node, struct cg_rpc_call, item.node);
        snprintf(call->error_text, sizeof(call->error_text), "%s", reason);
    }
    if (status != channel->logged_status && status != -ECONNREFUSED && status != -EHOSTUNREACH) {
        char address[CG_ENDPOINT_TEXT_MAX];
        cg_endpoint_format(&channel->peer, address, sizeof(address));
        cg_log(CG_LOG_WARNING, "cannot connect to %s: %s", address, reason);
        channel->logged_status = status;
    }
    channel->peer_failed = true;
    cg_channel_disconnect(channel, status);
}

void cg_channel_continue_handshake(struct cg_channel *channel) {
    struct cg_tls *tls = channel->sender.tls;
    int rc = cg_tls_handshake(tls);
    if (rc == 1) {
        cg_channel_established(channel);
    } else if (rc == -EPROTONOSUPPORT &&
               cg_identity_plain_rule(channel->identity, NULL) == CG_PLAIN_ANY) {
        cg_channel_connect_plain(channel);
    } else if (rc < 0) {
        bool specific = rc == -EPROTONOSUPPORT || rc == -EKEYREJECTED || rc == -EACCES;
        fail_calls(channel, specific ? rc : -ECONNREFUSED, tls->reason);
    }
}

void cg_channel_handshake_expired(struct cg_channel *channel) {
    fail_calls(channel, -EHOSTUNREACH, "the server did not complete the TLS handshake in time");
}

void cg_channel_lost(struct cg_channel *channel, int status) {
    struct cg_tls *tls = channel->sender.tls;
    if (tls != NULL && cg_tls_was_refused(tls)) {
        fail_calls(channel, -EACCES, tls->reason);
        return;
    }
    channel->logged_status = 0;
    cg_channel_break(channel, status);
}

uint64_t cg_channel_server_credential(const struct cg_channel *channel) {
    const struct cg_tls *tls = channel->sender.tls;
    return tls != NULL && tls->established ? tls->peer.credential_id : 0;
}
