// SPDX-License-Identifier: BSD-3-Clause
//
// Presents a volume's ticket to chunkservers, and judges their refusals (session/access.h).
#include <assert.h>
#include <errno.h>
#include <pb_decode.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "gateway/proto/ticket.pb.h"
#include "rpc/server.h"
#include "volume/chunks/routing/routing.h"
#include "volume/loop/client.h"

// Requests follow without waiting for the reply, and their own time-outs detect a silent server.
#define PRESENT_TIMEOUT_NS (15 * CG_NS_PER_S)

static const struct cg_rpc_method present_method = {"copygate.TicketService", "Present"};

// A volume's ticket at one chunkserver.
struct vol_presentation {
    struct cg_rpc_call call;
    struct cg_list node; // the server's presentations
    struct cg_volume *volume;
    struct vol_server *server;
    uint64_t accepted_on; // the generation of the connection; 0: none
    uint32_t issue;       // of the ticket that was sent last
    bool in_flight;
};

static void ask_for_ticket(struct cg_volume *volume) {
    if (!volume->access.wants_ticket) {
        volume->access.wants_ticket = true;
        if (volume->opening == NULL && volume->fenced == 0) {
            vol_session_refresh_now(volume);
        }
    }
}

// ---- Presenting the ticket

static void on_presented(struct cg_rpc_call *call) {
    struct vol_presentation *presentation = CG_CONTAINER_OF(call, struct vol_presentation, call);
    presentation->in_flight = false;
    copygate_PresentTicketResponse m = copygate_PresentTicketResponse_init_zero;
    pb_istream_t stream = pb_istream_from_buffer(call->reply, call->reply_length);
    bool accepted = call->status == 0 &&
                    pb_decode(&stream, copygate_PresentTicketResponse_fields, &m) &&
                    m.result == copygate_PresentTicketResponse_Result_ACCEPTED;
    // Otherwise the requests behind it are refused, and they ask for a new ticket.
    if (accepted) {
        presentation->accepted_on = cg_channel_generation(presentation->server->channel);
    }
}

static void present(struct vol_presentation *presentation) {
    const struct vol_access *access = &presentation->volume->access;
    copygate_PresentTicketRequest m = copygate_PresentTicketRequest_init_zero;
    _Static_assert(sizeof(m.ticket.bytes) >= CG_MDS_TICKET_MAX, "ticket.options");
    assert(!presentation->in_flight && access->ticket != NULL);
    m.ticket.size = (pb_size_t)access->ticket_length;
    memcpy(m.ticket.bytes, access->ticket, access->ticket_length);
    presentation->issue = access->issue;
    presentation->accepted_on = 0;
    presentation->in_flight = true;
    presentation->call.method = &present_method;
    presentation->call.request_fields = copygate_PresentTicketRequest_fields;
    presentation->call.request = &m;
    presentation->call.timeout_ns = PRESENT_TIMEOUT_NS;
    presentation->call.done = on_presented;
    cg_channel_call(presentation->server->channel, &presentation->call);
}

static struct vol_presentation *find(const struct vol_access *access,
                                     const struct vol_server *server) {
    return server->index < access->slots ? access->presentations[server->index] : NULL;
}

// NULL when memory is short.
static struct vol_presentation *add(struct cg_volume *volume, struct vol_server *server) {
    struct vol_access *access = &volume->access;
    if (server->index >= access->slots) {
        uint32_t slots = volume->client->server_count;
        assert(server->index < slots);
        struct vol_presentation **grown =
            realloc((void *)access->presentations, slots * sizeof(*grown));
        if (grown == NULL) {
            return NULL;
        }
        for (uint32_t i = access->slots; i < slots; i++) {
            grown[i] = NULL;
        }
        access->presentations = grown;
        access->slots = slots;
    }
    struct vol_presentation *presentation = calloc(1, sizeof(*presentation));
    if (presentation != NULL) {
        presentation->volume = volume;
        presentation->server = server;
        cg_list_push_back(&server->presentations, &presentation->node);
        access->presentations[server->index] = presentation;
    }
    return presentation;
}

static bool is_accepted(const struct vol_presentation *presentation) {
    return presentation->accepted_on != 0 &&
           presentation->accepted_on == cg_channel_generation(presentation->server->channel);
}

void vol_access_present(struct cg_volume *volume, struct vol_server *server) {
    const struct vol_access *access = &volume->access;
    if (access->ticket == NULL) {
        return;
    }
    struct vol_presentation *presentation = find(access, server);
    if (presentation == NULL && (presentation = add(volume, server)) == NULL) {
        return; // the request is refused and retried
    }
    bool current = is_accepted(presentation) && presentation->issue == access->issue;
    if (!current && !presentation->in_flight) {
        present(presentation);
    }
}

// Requests that were queued for the previous connection must not arrive without their tickets.
void vol_access_connected(void *context) {
    struct vol_server *server = context;
    CG_LIST_FOREACH (node, &server->presentations) {
        struct vol_presentation *presentation =
            CG_CONTAINER_OF(node, struct vol_presentation, node);
        if (!presentation->in_flight) {
            present(presentation);
        }
    }
}

void vol_access_stop(struct cg_volume *volume) {
    struct vol_access *access = &volume->access;
    for (uint32_t i = 0; i < access->slots; i++) {
        struct vol_presentation *presentation = access->presentations[i];
        if (presentation == NULL) {
            continue;
        }
        if (presentation->in_flight) {
            cg_channel_cancel(presentation->server->channel, &presentation->call);
        }
        cg_list_remove(&presentation->node);
        free(presentation);
    }
    free((void *)access->presentations);
    access->presentations = NULL;
    access->slots = 0;
}

// ---- Refusals by chunkservers

void vol_access_log(struct cg_volume *volume, const struct vol_server *server, const char *reason) {
    uint64_t now = cg_reactor_now(volume->reactor);
    if (volume->access.logged_ns == 0 || now - volume->access.logged_ns >= CG_NS_PER_S) {
        volume->access.logged_ns = now;
        cg_log(CG_LOG_ERROR, "%s: access denied at the chunkserver %s: %s", volume->path,
               server->address, reason);
    }
}

// Whether the server knows all that the metadata server has granted since the first refusal.
static bool is_informed(const struct vol_access *access, const struct vol_server *server,
                        const struct vol_refusal *refusal) {
    const struct vol_presentation *presentation = find(access, server);
    return presentation != NULL && is_accepted(presentation) &&
           presentation->issue > refusal->issue;
}

bool vol_access_refused(struct cg_volume *volume, const struct vol_server *server,
                        struct vol_refusal *refusal, const char *reason) {
    uint64_t now = cg_reactor_now(volume->reactor);
    if (refusal->since_ns == 0) {
        *refusal = (struct vol_refusal){.since_ns = now, .issue = volume->access.issue};
    } else if (is_informed(&volume->access, server, refusal) ||
               now - refusal->since_ns >= VOL_REFUSAL_NS) {
        vol_access_log(volume, server, reason);
        return true;
    }
    ask_for_ticket(volume);
    return false;
}
