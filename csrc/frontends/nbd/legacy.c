// SPDX-License-Identifier: BSD-3-Clause
//
// Passing everything on to a successor. The state is a list of volumes and a list of connections,
// in the order of the descriptors; the successor may be of another version: a state that it does
// not know is refused, and the old server goes on.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "frontends/nbd/legacy.h"
#include "frontends/nbd/server_internal.h"

#define POLL_NS        (CG_NS_PER_MS / 2)
#define CLIENT_WAIT_NS (100 * CG_NS_PER_MS)

// No request may have it.
#define REFUSED_FLAG (1U << 15)

// ---- Writing

struct writer {
    uint8_t *bytes;
    size_t length;
    size_t capacity;
    bool failed;
};

static uint8_t *reserve(struct writer *writer, size_t length) {
    if (writer->capacity - writer->length < length && !writer->failed) {
        size_t capacity = 2 * (writer->length + length);
        uint8_t *bytes = realloc(writer->bytes, capacity);
        writer->failed = bytes == NULL;
        if (bytes != NULL) {
            writer->bytes = bytes;
            writer->capacity = capacity;
        }
    }
    if (writer->failed) {
        return NULL;
    }
    writer->length += length;
    return writer->bytes + writer->length - length;
}

static void put_number(struct writer *writer, uint64_t value) {
    uint8_t *at = reserve(writer, 8);
    if (at != NULL) {
        nbd_put_u64(at, value);
    }
}

static void put_bytes(struct writer *writer, const void *bytes, size_t length) {
    uint8_t *at = reserve(writer, length);
    if (at != NULL && length > 0) {
        memcpy(at, bytes, length);
    }
}

static void put_text(struct writer *writer, const char *text) {
    put_number(writer, strlen(text));
    put_bytes(writer, text, strlen(text));
}

static int put_volume(struct writer *writer, struct nbd_volume *volume) {
    struct cg_volume_session session = {0};
    int result = volume->fenced ? -ESTALE : cg_volume_session(volume->handle, &session);
    if (result != 0 && result != -ESTALE && result != -ENOENT) {
        return result;
    }
    put_text(writer, volume->name);
    put_number(writer, (result != 0 ? VOLUME_LOST : 0U) | (session.writes ? VOLUME_WRITES : 0U) |
                           (session.goes_on ? VOLUME_GOES_ON : 0U) |
                           (session.renumbered ? VOLUME_RENUMBERED : 0U));
    put_text(writer, session.id);
    put_number(writer, session.epoch);
    put_number(writer, session.number);
    return 0;
}

// A request as the client has sent it, with the first `length` bytes of its payload.
static void put_request(struct writer *writer, const struct nbd_request *request, uint32_t length) {
    const struct nbd_terms *terms = &request->connection->terms;
    uint32_t head = nbd_request_head_size(terms);
    uint8_t *at = reserve(writer, head + length);
    if (at == NULL) {
        return;
    }
    struct nbd_request_head again = request->head;
    if (request->error != 0) {
        // It is to be refused, and its data was not kept: it must not be allowed now, say because
        // the volume has grown.
        again.flags |= REFUSED_FLAG;
        memset(at + head, 0, length);
    } else if (length > 0) {
        memcpy(at + head, request->buffer->data, length);
    }
    nbd_request_encode(terms, &again, at);
}

// What was received and has not started, for the successor to receive again: the requests that wait
// for a limit, and then an incomplete one or the bytes that were not parsed.
static void put_received(struct writer *writer, const struct nbd_connection *connection) {
    put_number(writer, 0); // the length, once it is known
    size_t start = writer->length;
    const struct cg_list *lists[] = {&connection->admitted, &connection->delayed};
    for (int i = 0; i < 2; i++) {
        CG_LIST_FOREACH (node, lists[i]) {
            const struct nbd_request *request = CG_CONTAINER_OF(node, struct nbd_request, node);
            put_request(writer, request, request->head.payload);
        }
    }
    if (connection->incoming != NULL) {
        assert(connection->rest_length == 0);
        put_request(writer, connection->incoming, connection->received);
    }
    put_bytes(writer, connection->rest, connection->rest_length);
    if (!writer->failed) {
        nbd_put_u64(writer->bytes + start - 8, writer->length - start);
    }
}

// Replies that the client has not taken yet.
static void put_unsent(struct writer *writer, const struct nbd_connection *connection) {
    put_number(writer, connection->sender.queued_bytes);
    CG_LIST_FOREACH (node, &connection->sender.queue) {
        const struct cg_send_item *item = CG_CONTAINER_OF(node, struct cg_send_item, node);
        uint32_t skip = item->sent < item->head_length ? item->sent : item->head_length;
        put_bytes(writer, item->head + skip, item->head_length - skip);
        skip = item->sent - skip;
        for (int i = 0; i < item->iovcnt; i++) {
            uint32_t length = (uint32_t)item->iov[i].iov_len;
            uint32_t sent = skip < length ? skip : length;
            put_bytes(writer, (const uint8_t *)item->iov[i].iov_base + sent, length - sent);
            skip -= sent;
        }
    }
}

static void put_connection(struct writer *writer, const struct nbd_connection *connection) {
    const struct nbd_handshake *handshake = connection->handshake;
    const struct nbd_terms *terms = handshake != NULL ? &handshake->terms : &connection->terms;
    uint64_t flags = (terms->structured ? CONNECTION_STRUCTURED : 0U) |
                     (terms->extended ? CONNECTION_EXTENDED : 0U) |
                     (terms->allocation ? CONNECTION_ALLOCATION : 0U) |
                     (terms->read_only ? CONNECTION_READ_ONLY : 0U);
    unsigned bitmaps = handshake != NULL ? handshake->bitmaps : terms->bitmaps;
    if (handshake != NULL) {
        flags |= CONNECTION_HANDSHAKE | (handshake->greeted ? CONNECTION_GREETED : 0U) |
                 (handshake->no_zeroes ? CONNECTION_NO_ZEROES : 0U) |
                 (handshake->allocation ? CONNECTION_CHOSE : 0U);
    }
    if (connection->client == NULL) {
        flags |= CONNECTION_UNRECORDED;
    } else if (connection->client->unverified) {
        flags |= CONNECTION_UNVERIFIED;
    }
    put_number(writer, flags);
    put_text(writer, handshake != NULL ? handshake->chosen : connection->visit.volume->name);
    put_number(writer, connection->visit.position);
    put_number(writer, bitmaps);
    for (unsigned i = 0; i < bitmaps; i++) {
        put_text(writer, connection->bitmaps.all[i].visit.volume->name);
    }
    put_received(writer, connection);
    put_unsent(writer, connection);
}

static int write_volumes(struct writer *writer, const struct nbd_volumes *volumes) {
    put_number(writer, volumes->count);
    CG_LIST_FOREACH (node, &volumes->all) {
        int result = put_volume(writer, CG_CONTAINER_OF(node, struct nbd_volume, node));
        if (result != 0) {
            return result;
        }
    }
    return 0;
}

static void write_connections(struct writer *writer, const struct cg_list *connections,
                              struct nbd_legacy *legacy) {
    CG_LIST_FOREACH (node, connections) {
        const struct nbd_connection *connection =
            CG_CONTAINER_OF(node, struct nbd_connection, node);
        put_connection(writer, connection);
        legacy->fds[legacy->count++] = connection->fd;
    }
}

static int write_legacy(struct nbd_server *server, struct nbd_legacy **out) {
    struct writer writer = {0};
    struct nbd_legacy *legacy = calloc(1, sizeof(*legacy));
    int *fds = calloc(server->connections + 1, sizeof(*fds));
    int result = legacy == NULL || fds == NULL ? -ENOMEM : 0;
    if (result == 0) {
        legacy->fds = fds;
        put_number(&writer, NBD_LEGACY_FORMAT);
        result = write_volumes(&writer, &server->volumes);
    }
    if (result == 0) {
        write_connections(&writer, &server->clients, legacy);
        write_connections(&writer, &server->strangers, legacy);
        result = writer.failed ? -ENOMEM : 0;
    }
    if (result != 0) {
        free(writer.bytes);
        free(fds);
        free(legacy);
        return result;
    }
    legacy->state = writer.bytes;
    legacy->length = writer.length;
    *out = legacy;
    return 0;
}

void nbd_legacy_free(struct nbd_legacy *legacy) {
    if (legacy != NULL) {
        free(legacy->state);
        free(legacy->fds);
        free(legacy);
    }
}

// ---- Waiting for the boundary between requests

// As far as the client takes it. What is left goes out at the end of this turn of the loop.
static bool has_sent(const struct nbd_connection *connection) {
    return cg_list_empty(&connection->sender.queue) || connection->sender.blocked;
}

static bool is_between_requests(const struct nbd_connection *connection) {
    const struct nbd_handshake *handshake = connection->handshake;
    return has_sent(connection) && connection->inflight == connection->waiting &&
           !connection->asked && !connection->finished && connection->error == 0 &&
           (handshake == NULL || (handshake->question == NBD_ASKS_NOTHING && handshake->skip == 0 &&
                                  handshake->out.length == 0));
}

static bool all_between_requests(const struct nbd_server *server) {
    const struct cg_list *lists[] = {&server->clients, &server->strangers};
    unsigned found = 0;
    if (server->record.saving) {
        return false; // the successor reads the file
    }
    for (int i = 0; i < 2; i++) {
        CG_LIST_FOREACH (node, lists[i]) {
            if (!is_between_requests(CG_CONTAINER_OF(node, struct nbd_connection, node))) {
                return false;
            }
            found++;
        }
    }
    CG_LIST_FOREACH (node, &server->volumes.all) {
        if (CG_CONTAINER_OF(node, struct nbd_volume, node)->busy) {
            return false;
        }
    }
    return found == server->connections; // else some are closed, and their IO is not over
}

// Those that only their client keeps from the boundary, by taking no replies or by ending no
// option: it may do so for ever.
static void close_idlers(struct nbd_server *server) {
    const struct cg_list *lists[] = {&server->clients, &server->strangers};
    for (int i = 0; i < 2; i++) {
        CG_LIST_FOREACH_SAFE (node, next, lists[i]) {
            struct nbd_connection *connection = CG_CONTAINER_OF(node, struct nbd_connection, node);
            if (!is_between_requests(connection) && has_sent(connection) &&
                connection->inflight == 0 && !connection->asked) {
                nbd_connection_close(connection);
            }
        }
    }
}

static void look(struct cg_timer *timer) {
    struct nbd_server *server = CG_CONTAINER_OF(timer, struct nbd_server, pass_timer);
    struct nbd_legacy *legacy = NULL;
    uint64_t now = cg_reactor_now(server->reactor);
    if (now >= server->pass_began_ns + CLIENT_WAIT_NS) {
        close_idlers(server);
    }
    int result = all_between_requests(server) ? write_legacy(server, &legacy) : -EBUSY;
    if (result == -EBUSY && now < server->pass_began_ns + server->drain_limit_ns &&
        cg_timer_arm(server->reactor, timer, now + POLL_NS) == 0) {
        return;
    }
    server->passed = result == 0;
    if (result != 0) {
        nbd_server_resume(server);
    }
    server->pass_done(server->pass_user, result, legacy);
}

void nbd_server_pass_on(struct nbd_server *server,
                        void (*done)(void *user, int result, struct nbd_legacy *legacy),
                        void *user) {
    assert(!server->passing && !server->stopping);
    server->passing = true;
    server->pass_done = done;
    server->pass_user = user;
    server->pass_timer.fire = look;
    server->pass_began_ns = cg_reactor_now(server->reactor);
    look(&server->pass_timer);
}
