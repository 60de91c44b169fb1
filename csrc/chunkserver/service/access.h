// SPDX-License-Identifier: BSD-3-Clause
//
// Who may connect to a chunkserver that has an identity, and what each caller may do
// (docs/internals/security.md). A request passes up to four checks:
//   access.c         the credential of its connection is in the access list
//   access_rules.c   one of the caller's roles may call the method
//   ticket.c         for a client, a ticket covers the volume that the request names
//   ops/owner.c      and the chunk belongs to that volume
// The reactor's thread.
#ifndef CG_CHUNKSERVER_SERVICE_ACCESS_H
#define CG_CHUNKSERVER_SERVICE_ACCESS_H

#include <stdbool.h>
#include <stdint.h>

#include "chunkserver/service/ticket.h"
#include "rpc/server.h"

#define CG_REFUSALS_MAX    128U // kept until they are taken
#define CG_PLAIN_PEERS_MAX 16U

struct cg_credential {
    uint64_t id;
    uint32_t scope_version;
};

struct cg_access_list {
    // The cluster is being secured and still accepts plain connections from anywhere, and the MDS
    // has not sent a list yet. Every valid certificate is admitted; the other fields are unused.
    bool provisional;
    const struct cg_credential *credentials; // the enabled ones, in any order
    uint32_t count;
    uint8_t ticket_key[CG_TICKET_KEY_SIZE];
};

struct cg_refusal {
    struct cg_principal principal;
    char address[CG_ENDPOINT_TEXT_MAX];
    const char *method; // static; NULL: the connection was refused
    uint64_t volume;    // 0: none was named
    char reason[160];
};

// What the host collects for the audit log and the next heartbeat.
struct cg_access_report {
    struct cg_refusal refusal[CG_REFUSALS_MAX];
    uint32_t refusal_count;
    uint64_t refusals_dropped; // beyond those
    // The addresses of open plain TCP connections that have sent a request, without the ports.
    char plain_peer[CG_PLAIN_PEERS_MAX][CG_ENDPOINT_TEXT_MAX];
    uint32_t plain_peer_count;
};

struct cg_access;

// `outdated` is called when a caller may know more than the MDS has told this chunkserver. No
// certificate is admitted before cg_access_set_list. Returns 0 or -ENOMEM.
int cg_access_create(void (*outdated)(void *context), void *context, struct cg_access **out);
// After the server is destroyed and its requests are answered. Accepts NULL.
void cg_access_destroy(struct cg_access *access);

// Sets the hooks of `options`, whose methods are set. Returns 0, -ENOMEM, or -ENOENT for a method
// that has no rule.
int cg_access_guard(struct cg_access *access, struct cg_server_options *options);

// Copies the list, and closes the connections of `server` whose credential or tickets it no longer
// covers. Returns 0 or -ENOMEM.
int cg_access_set_list(struct cg_access *access, struct cg_server *server,
                       const struct cg_access_list *list);

// If the credential is not listed, the MDS is asked whether it is new.
bool cg_access_is_enabled(const struct cg_access *access, uint64_t credential_id);

// The MDS has allocated only chunks with numbers below `next_chunk`.
void cg_access_set_next_chunk(struct cg_access *access, uint64_t next_chunk);

// Forgets the refusals that it reports.
void cg_access_report(struct cg_access *access, struct cg_server *server,
                      struct cg_access_report *out);

// ---- For handlers. These work on a server without an identity too.

// The grants that limit the request's caller, or NULL if the caller may use every volume.
const struct cg_grants *cg_access_grants(const struct cg_server_request *request);

// For a caller that has grants: whether the MDS is known to have allocated the chunk's number. If
// not, the MDS is asked. A chunk with a higher number would make the MDS conclude that its own data
// is outdated, and stop serving.
bool cg_access_is_allocated(const struct cg_server_request *request, uint64_t chunk_id);

// For a caller that has grants: records the refusal and answers with CG_RPC_EAUTH.
void cg_access_refuse(struct cg_server_request *request, uint64_t volume, const char *reason);

// The handler of TicketService.Present.
void cg_access_present(struct cg_server_request *request);

#endif
