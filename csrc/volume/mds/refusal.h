// SPDX-License-Identifier: BSD-3-Clause
//
// The results of an RPC that concern identities. In both cases the call had no effect, and its
// error_text has the reason.
#ifndef CG_VOLUME_REFUSAL_H
#define CG_VOLUME_REFUSAL_H

#include <errno.h>
#include <stdbool.h>

#include "rpc/channel.h"
#include "rpc/server.h"

// The server has answered that the caller's identity may not do this.
static inline bool cg_is_refusal(const struct cg_rpc_call *call) {
    return call->status == -EREMOTEIO && call->error_code == CG_RPC_EAUTH;
}

// The handshake has failed because of a certificate, or because the server does not speak TLS.
// -EACCES without a text comes from connect(), for a socket's permissions.
static inline bool cg_is_tls_failure(const struct cg_rpc_call *call) {
    return (call->status == -EACCES && call->error_text[0] != '\0') ||
           call->status == -EKEYREJECTED || call->status == -EPROTONOSUPPORT;
}

#endif
