// SPDX-License-Identifier: BSD-3-Clause
//
// Tickets (docs/internals/security.md), and what those of one connection allow. Pure.
#ifndef CG_CHUNKSERVER_SERVICE_TICKET_H
#define CG_CHUNKSERVER_SERVICE_TICKET_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "chunkserver/service/chunk_request.h"

#define CG_TICKET_KEY_SIZE    32U
#define CG_TICKET_VOLUMES_MAX 128U
#define CG_GRANTS_MAX         4096U // of a connection

enum cg_grant_kind {
    CG_GRANT_WRITE,    // the volume and all its snapshots
    CG_GRANT_READ,     // the volume, and its snapshots below `number`
    CG_GRANT_SNAPSHOT, // only the snapshot `number`: the parent of a clone
};

struct cg_grant {
    uint64_t volume;
    uint32_t number;
    enum cg_grant_kind kind;
};

struct cg_ticket {
    uint64_t credential;
    uint32_t scope_version;
    uint32_t count;
    struct cg_grant grant[CG_TICKET_VOLUMES_MAX];
};

// Returns false unless the bytes are a well-formed ticket that was signed with `key`.
bool cg_ticket_open(const uint8_t *bytes, size_t length, const uint8_t key[CG_TICKET_KEY_SIZE],
                    struct cg_ticket *out);

// Starts as all zeros.
struct cg_grants {
    struct cg_grant *grant; // ascending by volume
    uint32_t count;
};

// Adds what the ticket allows. Returns 0, or with nothing changed -ENOMEM, or -ENOSPC beyond
// CG_GRANTS_MAX.
int cg_grants_add(struct cg_grants *grants, const struct cg_ticket *ticket);
void cg_grants_clear(struct cg_grants *grants);

bool cg_grants_may_write(const struct cg_grants *grants, uint64_t volume);

// Returns NULL if the grants allow the request, otherwise the reason (static). The caller still has
// to check that the chunk belongs to request->file_id.
const char *cg_grants_check(const struct cg_grants *grants, const struct cg_chunk_request *request);

// Whether the request only reads.
bool cg_request_reads(const struct cg_chunk_request *request);

#endif
