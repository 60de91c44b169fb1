// SPDX-License-Identifier: BSD-3-Clause
//
// The access list, and the connections that it admits.
#include "chunkserver/service/access.h"

#include <assert.h>
#include <errno.h>
#include <pb_decode.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "chunkserver/chunks/chunk.h"
#include "chunkserver/service/access_internal.h"
#include "gateway/proto/ticket.pb.h"

#define TICKET(name) copygate_PresentTicketResponse_Result_##name

int cg_access_create(void (*outdated)(void *context), void *context, struct cg_access **out) {
    struct cg_access *access = calloc(1, sizeof(*access));
    if (access == NULL) {
        return -ENOMEM;
    }
    access->outdated = outdated;
    access->context = context;
    *out = access;
    return 0;
}

void cg_access_destroy(struct cg_access *access) {
    if (access == NULL) {
        return;
    }
    explicit_bzero(access->ticket_key, sizeof(access->ticket_key));
    free(access->credentials);
    free(access->roles);
    free(access);
}

// ---- Reports

void cg_access_record(struct cg_access *access, const struct cg_caller *caller, const char *method,
                      uint64_t volume, const char *reason) {
    struct cg_access_report *report = &access->report;
    if (report->refusal_count == CG_REFUSALS_MAX) {
        report->refusals_dropped++;
        return;
    }
    struct cg_refusal *refusal = &report->refusal[report->refusal_count++];
    *refusal =
        (struct cg_refusal){.principal = caller->principal, .method = method, .volume = volume};
    memcpy(refusal->address, caller->address, sizeof(refusal->address));
    snprintf(refusal->reason, sizeof(refusal->reason), "%s", reason);
}

// For cg_server_close_if, but it matches no connection.
static bool note_plain_peer(void *context, const struct cg_caller *caller) {
    struct cg_access_report *report = context;
    const struct cg_access_connection *connection = caller->state;
    const char *port = strrchr(caller->address, ':');
    if (caller->kind != CG_CALLER_PLAIN || connection == NULL || !connection->has_called ||
        port == NULL || report->plain_peer_count == CG_PLAIN_PEERS_MAX) {
        return false;
    }
    char *host = report->plain_peer[report->plain_peer_count];
    snprintf(host, CG_ENDPOINT_TEXT_MAX, "%.*s", (int)(port - caller->address), caller->address);
    uint32_t first = 0;
    while (strcmp(report->plain_peer[first], host) != 0) {
        first++;
    }
    report->plain_peer_count += first == report->plain_peer_count;
    return false;
}

void cg_access_report(struct cg_access *access, struct cg_server *server,
                      struct cg_access_report *out) {
    *out = access->report;
    access->report.refusal_count = 0;
    access->report.refusals_dropped = 0;
    cg_server_close_if(server, note_plain_peer, out);
}

// ---- Connections

static int compare_credentials(const void *one, const void *other) {
    uint64_t a = ((const struct cg_credential *)one)->id;
    uint64_t b = ((const struct cg_credential *)other)->id;
    return (a > b) - (a < b);
}

static const struct cg_credential *find_credential(const struct cg_access *access, uint64_t id) {
    const struct cg_credential key = {.id = id};
    if (access->count == 0) {
        return NULL;
    }
    return bsearch(&key, access->credentials, access->count, sizeof(key), compare_credentials);
}

bool cg_access_is_enabled(const struct cg_access *access, uint64_t credential_id) {
    if (access->provisional || find_credential(access, credential_id) != NULL) {
        return true;
    }
    access->outdated(access->context);
    return false;
}

static bool needs_tickets(const struct cg_access *access, const struct cg_caller *caller) {
    return (caller->principal.roles & CG_ROLES_EVERY_VOLUME) == 0 && !access->provisional;
}

static const char *admit(void *context, struct cg_caller *caller) {
    struct cg_access *access = context;
    const struct cg_credential *listed = find_credential(access, caller->principal.credential_id);
    if (caller->kind == CG_CALLER_TLS &&
        !cg_access_is_enabled(access, caller->principal.credential_id)) {
        return "the identity is disabled, deleted or not yet known to this chunkserver";
    }
    struct cg_access_connection *connection = calloc(1, sizeof(*connection));
    if (connection == NULL) {
        return "the chunkserver is out of memory";
    }
    connection->access = access;
    connection->needs_tickets = needs_tickets(access, caller);
    connection->scope_version = listed != NULL ? listed->scope_version : 0;
    connection->key_generation = access->key_generation;
    caller->state = connection;
    return NULL;
}

static void refused(void *context, const struct cg_caller *caller, const char *reason) {
    cg_access_record(context, caller, NULL, 0, reason);
}

static void free_connection(void *state) {
    struct cg_access_connection *connection = state;
    cg_grants_clear(&connection->grants);
    free(connection);
}

void cg_access_hook(struct cg_access *access, struct cg_server_options *options) {
    options->admit = admit;
    options->refused = refused;
    options->admit_context = access;
    options->free_state = free_connection;
}

static bool is_revoked(void *context, const struct cg_caller *caller) {
    struct cg_access *access = context;
    const struct cg_access_connection *connection = caller->state;
    if (caller->kind != CG_CALLER_TLS || access->provisional) {
        return false;
    }
    const struct cg_credential *listed = find_credential(access, caller->principal.credential_id);
    if (listed == NULL) {
        cg_access_record(access, caller, NULL, 0, "the identity was disabled, deleted or rotated");
        return true;
    }
    return (caller->principal.roles & CG_ROLE_CLIENT) != 0 && needs_tickets(access, caller) &&
           (!connection->needs_tickets || connection->scope_version != listed->scope_version ||
            connection->key_generation != access->key_generation);
}

int cg_access_set_list(struct cg_access *access, struct cg_server *server,
                       const struct cg_access_list *list) {
    struct cg_credential *credentials = NULL;
    if (list->count > 0) {
        credentials = calloc(list->count, sizeof(*credentials));
        if (credentials == NULL) {
            return -ENOMEM;
        }
        memcpy(credentials, list->credentials, list->count * sizeof(*credentials));
        qsort(credentials, list->count, sizeof(*credentials), compare_credentials);
    }
    free(access->credentials);
    access->credentials = credentials;
    access->count = list->count;
    access->provisional = list->provisional;
    access->key_generation += memcmp(access->ticket_key, list->ticket_key, CG_TICKET_KEY_SIZE) != 0;
    memcpy(access->ticket_key, list->ticket_key, CG_TICKET_KEY_SIZE);
    cg_server_close_if(server, is_revoked, access);
    return 0;
}

void cg_access_set_next_chunk(struct cg_access *access, uint64_t next_chunk) {
    access->next_chunk = next_chunk;
}

// ---- Requests

// NULL: the caller may use every volume.
static struct cg_access_connection *limited(const struct cg_server_request *request) {
    const struct cg_caller *caller = cg_server_caller(request);
    struct cg_access_connection *connection = caller->state;
    assert(connection != NULL || caller->kind != CG_CALLER_TLS);
    return connection != NULL && connection->needs_tickets ? connection : NULL;
}

const struct cg_grants *cg_access_grants(const struct cg_server_request *request) {
    const struct cg_access_connection *connection = limited(request);
    return connection != NULL ? &connection->grants : NULL;
}

bool cg_access_is_allocated(const struct cg_server_request *request, uint64_t chunk_id) {
    const struct cg_access *access = limited(request)->access;
    if ((chunk_id & CG_CHUNK_NUMBER_MASK) < access->next_chunk) {
        return true;
    }
    access->outdated(access->context);
    return false;
}

static void record_request(const struct cg_server_request *request, uint64_t volume,
                           const char *reason) {
    cg_access_record(limited(request)->access, cg_server_caller(request), request->method->name,
                     volume, reason);
}

void cg_access_refuse(struct cg_server_request *request, uint64_t volume, const char *reason) {
    record_request(request, volume, reason);
    cg_server_reply_error(request, CG_RPC_EAUTH, reason);
}

static copygate_PresentTicketResponse_Result judge(const struct cg_server_request *request,
                                                   const copygate_PresentTicketRequest *message,
                                                   struct cg_ticket *ticket) {
    const struct cg_access_connection *connection = limited(request);
    const struct cg_access *access = connection->access;
    if (!cg_ticket_open(message->ticket.bytes, message->ticket.size, access->ticket_key, ticket) ||
        ticket->credential != cg_server_caller(request)->principal.credential_id) {
        record_request(request, 0, "the ticket is invalid, or was issued to another identity");
        return TICKET(INVALID);
    }
    if (ticket->scope_version < connection->scope_version) {
        record_request(request, ticket->grant[0].volume, "the ticket is for an earlier scope");
        return TICKET(OUTDATED);
    }
    if (ticket->scope_version > connection->scope_version) {
        access->outdated(access->context);
        return TICKET(TOO_EARLY);
    }
    return TICKET(ACCEPTED);
}

static bool is_caller(void *context, const struct cg_caller *caller) {
    return caller == context;
}

void cg_access_present(struct cg_server_request *request) {
    copygate_PresentTicketRequest message = copygate_PresentTicketRequest_init_zero;
    pb_istream_t stream = pb_istream_from_buffer(request->message, request->message_length);
    if (!pb_decode(&stream, copygate_PresentTicketRequest_fields, &message)) {
        cg_server_reply_error(request, CG_RPC_EREQUEST, "the request cannot be parsed");
        return;
    }
    copygate_PresentTicketResponse response = {.result = TICKET(ACCEPTED)};
    struct cg_access_connection *connection = limited(request);
    if (connection != NULL) {
        struct cg_ticket ticket;
        response.result = judge(request, &message, &ticket);
        if (response.result == TICKET(ACCEPTED) &&
            cg_grants_add(&connection->grants, &ticket) != 0) {
            // On its next connection the client presents only the tickets that it still uses.
            cg_server_close_if(request->server, is_caller, cg_server_caller(request));
            cg_server_end(request);
            return;
        }
    }
    cg_server_reply(request, copygate_PresentTicketResponse_fields, &response, NULL, 0, NULL, NULL);
}
