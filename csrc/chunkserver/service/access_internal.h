// SPDX-License-Identifier: BSD-3-Clause
#ifndef CG_CHUNKSERVER_SERVICE_ACCESS_INTERNAL_H
#define CG_CHUNKSERVER_SERVICE_ACCESS_INTERNAL_H

#include "chunkserver/service/access.h"

#define CG_ROLES_EVERY_VOLUME ((uint32_t)(CG_ROLE_ADMIN | CG_ROLE_GATEWAY))

struct cg_access {
    void (*outdated)(void *context);
    void *context;
    bool provisional;
    struct cg_credential *credentials; // ascending by ID
    uint32_t count;
    uint8_t ticket_key[CG_TICKET_KEY_SIZE];
    uint64_t key_generation; // rises when the key changes
    uint64_t next_chunk;
    const struct cg_server_method *methods; // the server's
    uint32_t *roles;                        // for each method: those that may call it
    struct cg_access_report report;
};

// The cg_caller.state of an admitted TCP connection.
struct cg_access_connection {
    struct cg_access *access;
    bool needs_tickets;
    bool has_called;
    // As they were at its admission. The grants are void when either changes.
    uint32_t scope_version;
    uint64_t key_generation;
    struct cg_grants grants;
};

// ---- access.c

// Sets the options' connection hooks.
void cg_access_hook(struct cg_access *access, struct cg_server_options *options);

void cg_access_record(struct cg_access *access, const struct cg_caller *caller, const char *method,
                      uint64_t volume, const char *reason);

#endif
