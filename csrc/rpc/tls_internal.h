// SPDX-License-Identifier: BSD-3-Clause
//
// What identities (tls_identity.c), certificates (tls_certificate.c) and streams (tls_stream.c)
// share.
#ifndef CG_RPC_TLS_INTERNAL_H
#define CG_RPC_TLS_INTERNAL_H

#include <gnutls/gnutls.h>
#include <stdatomic.h>
#include <time.h>

#include "rpc/allow_plain.h"
#include "rpc/tls.h"

#define CG_TLS_REASON_SIZE 160U

// One version of an identity's files. It is immutable, and each session holds a reference.
struct cg_credentials {
    atomic_uint references;
    gnutls_certificate_credentials_t certificates;
    gnutls_priority_t priority;
    struct cg_principal principal;
    time_t not_before;
    time_t not_after;
};

// ---- tls_identity.c. Both reread changed files if that is due.

// Returns a new reference.
struct cg_credentials *cg_identity_credentials(struct cg_identity *identity);
enum cg_plain_rule cg_identity_plain_rule(struct cg_identity *identity,
                                          const struct sockaddr_storage *address);

// ---- tls_certificate.c

// Returns 0, -ENOMEM or -EINVAL, with a reason.
int cg_credentials_create(const gnutls_datum_t *identity_pem, const gnutls_datum_t *authority_pem,
                          struct cg_credentials **out, char reason[CG_TLS_REASON_SIZE]);
void cg_credentials_unref(struct cg_credentials *credentials);

// False, with a reason, if our own certificate has expired or is not valid yet.
bool cg_credentials_current(const struct cg_credentials *credentials,
                            char reason[CG_TLS_REASON_SIZE]);

// Verifies the peer's certificate: as a server's with one of `server_roles`, or as a caller's if
// that is 0. Returns true, or false with a reason and the alert to send. `peer` is filled in only
// if our authority signed the certificate.
bool cg_certificate_verify(gnutls_session_t session, uint32_t server_roles,
                           struct cg_principal *peer, gnutls_alert_description_t *alert,
                           char reason[CG_TLS_REASON_SIZE]);

#endif
