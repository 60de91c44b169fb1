// SPDX-License-Identifier: BSD-3-Clause
//
// What the client's identity may do with a volume (docs/internals/security.md): the ticket, its
// presentation to chunkservers, and refusals. The reactor's thread.
//
// The metadata server has the last word. While it refuses the identity, all IO of the volume fails
// with -EACCES. A chunkserver learns of users and scopes with a delay, so its refusal is final only
// if it has accepted a current ticket, or has persisted for VOL_REFUSAL_NS.
#ifndef CG_VOLUME_ACCESS_H
#define CG_VOLUME_ACCESS_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/clock.h"
#include "volume/mds.h"

#define VOL_REFUSAL_NS       (15 * CG_NS_PER_S)
#define VOL_REFUSED_RETRY_NS (1 * CG_NS_PER_S) // between calls that the metadata server refuses

struct cg_volume;
struct vol_server;
struct vol_presentation;

// Part of a volume. Zeroed at first.
struct vol_access {
    uint8_t *ticket; // NULL: the identity needs none
    uint32_t ticket_length;
    uint32_t issue;     // counts the replies that were asked for a ticket
    bool wants_ticket;  // the next refresh asks for one
    atomic_bool denied; // the metadata server refuses the identity
    uint64_t logged_ns; // the last refusal by a chunkserver

    struct vol_presentation **presentations; // by vol_server.index; NULL: not used yet
    uint32_t slots;
};

// The refusals that one request has met. Zeroed at first.
struct vol_refusal {
    uint64_t since_ns; // 0: none
    uint32_t issue;    // the volume's at the first refusal
};

// Takes the ticket from a successful OPEN or REFRESH, and lets IO continue if it was denied.
void vol_access_granted(struct cg_volume *volume, struct cg_mds_call *call);

// The metadata server refuses the identity: IO fails until vol_access_granted.
void vol_access_denied(struct cg_volume *volume, const char *reason);

// Call it before each request to `server`. Queues the ticket unless the connection has it.
void vol_access_present(struct cg_volume *volume, struct vol_server *server);

// The `connected` callback of a vol_server's channel.
void vol_access_connected(void *context);

// `server` has refused a request. Returns true, and logs the reason, if the request must fail with
// -EACCES. Otherwise asks for a new ticket, and the caller retries after a pause.
bool vol_access_refused(struct cg_volume *volume, const struct vol_server *server,
                        struct vol_refusal *refusal, const char *reason);

// Logs a final refusal, at most once a second.
void vol_access_log(struct cg_volume *volume, const struct vol_server *server, const char *reason);

// Cancels the presentations and frees the ticket.
void vol_access_stop(struct cg_volume *volume);

#endif
