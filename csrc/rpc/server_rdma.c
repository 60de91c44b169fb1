// SPDX-License-Identifier: BSD-3-Clause
//
// The methods by which a caller moves its connection to RDMA. Any admitted caller may use them, so
// nobody else can make the server pin memory. The new connection inherits only the caller's
// address: it is admitted on its own, and its tickets are presented again.
#include <errno.h>
#include <string.h>
#include <sys/random.h>

#include "base/bytes.h"
#include "base/log.h"
#include "rpc/rdma_internal.h"
#include "rpc/server_internal.h"

static enum cg_rdma_reason offer_check(const struct cg_server_request *request) {
    const struct cg_connection *connection = request->connection;
    uint8_t format[CG_RDMA_FORMAT_SIZE];
    cg_rdma_format(format);
    if (request->message_length != sizeof(format) ||
        memcmp(request->message, format, sizeof(format)) != 0 ||
        connection->address.ss_family == AF_UNIX || connection->stream.watch.fd < 0) {
        return CG_RDMA_OFF;
    }
    if (request->server->options.identity != NULL && connection->caller.kind != CG_CALLER_TLS) {
        return CG_RDMA_PLAIN;
    }
    return cg_server_is_full(request->server) ? CG_RDMA_LIMIT : 0;
}

// Listens at the address that the caller has reached. Fills in the port and the token.
static enum cg_rdma_reason offer_open(const struct cg_connection *connection,
                                      uint8_t offer[CG_RDMA_OFFER_SIZE]) {
    struct cg_server *server = connection->server;
    struct cg_endpoint local = {.length = sizeof(local.address)};
    uint8_t *token = offer + 8;
    if (getsockname(connection->stream.watch.fd, (struct sockaddr *)&local.address, &local.length) <
            0 ||
        getrandom(token, CG_RDMA_TOKEN_SIZE, GRND_NONBLOCK) != CG_RDMA_TOKEN_SIZE) {
        cg_log(CG_LOG_WARNING, "RDMA: cannot make an offer: %s", strerror(errno));
        return CG_RDMA_FAILED;
    }
    cg_endpoint_unmap(&local);
    struct cg_stream stream;
    enum cg_rdma_reason reason = cg_rdma_accept(server->options.rdma, &local, token, &stream);
    if (reason != 0) {
        return reason;
    }
    cg_put_u32(offer + 4, cg_endpoint_port(&local));
    struct cg_endpoint from = {.address = connection->address, .length = sizeof(from.address)};
    bool pending = server->options.identity != NULL;
    return cg_connection_create(server, &stream, &from, pending) == 0 ? 0 : CG_RDMA_LIMIT;
}

static void handle_offer(struct cg_server_request *request) {
    struct cg_rdma *rdma = request->server->options.rdma;
    const struct cg_connection *connection = request->connection;
    uint8_t offer[CG_RDMA_OFFER_SIZE] = {0};
    enum cg_rdma_reason reason = offer_check(request);
    if (reason == 0) {
        reason = offer_open(connection, offer);
    }
    if (reason != 0 && reason != rdma->logged_refusal) {
        char text[128];
        cg_rdma_describe(reason, text, sizeof(text));
        cg_log(CG_LOG_WARNING, "cannot offer RDMA to %s: %s", connection->caller.address, text);
        rdma->logged_refusal = reason;
    }
    cg_put_u32(offer, reason);
    cg_server_reply_encoded(request, offer, reason == 0 ? sizeof(offer) : 4, NULL, 0, NULL, NULL);
}

// Requests begin in order, so this reply shows that all earlier ones have reached their handlers.
static void handle_barrier(struct cg_server_request *request) {
    cg_server_reply_encoded(request, NULL, 0, NULL, 0, NULL, NULL);
}

static bool is_text(const char *wanted, const char *text, uint32_t length) {
    return strlen(wanted) == length && memcmp(wanted, text, length) == 0;
}

const struct cg_server_method *cg_server_rdma_method(const struct cg_server *server,
                                                     const struct cg_frame_view *meta) {
    static const struct cg_server_method methods[] = {
        {CG_RDMA_SERVICE, "Offer", .handle = handle_offer},
        {CG_RDMA_SERVICE, "Barrier", .handle = handle_barrier},
    };
    for (unsigned i = 0; i < 2 && server->options.rdma != NULL; i++) {
        if (is_text(methods[i].service, meta->service, meta->service_length) &&
            is_text(methods[i].name, meta->method, meta->method_length)) {
            return &methods[i];
        }
    }
    return NULL;
}
