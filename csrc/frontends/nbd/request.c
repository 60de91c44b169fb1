// SPDX-License-Identifier: BSD-3-Clause
//
// One request: memory for it, the IO, the reply.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "frontends/nbd/server_internal.h"

#define REQUESTS_MAX  16384U // not counting parked ones
#define SPARE_MAX     1024U
#define HOME_MAX      ((size_t)16 << 20) // bytes of the chunkserver's buffers
#define EXTENTS_MAX   1024U              // told at once; the client asks again from their end
#define EXTENTS_TOTAL 8192U              // of all contexts of one reply
#define CACHE_AT_ONCE (1U << 20)

// ---- Memory

static unsigned context_count(const struct nbd_terms *terms) {
    return terms->allocation + terms->bitmaps;
}

static uint32_t extents_per_context(const struct nbd_terms *terms) {
    assert(context_count(terms) > 0);
    uint32_t share = EXTENTS_TOTAL / context_count(terms);
    return share < EXTENTS_MAX ? share : EXTENTS_MAX;
}

// Each context has a slot in the buffer of a BLOCK_STATUS request: space for a chunk's head, then
// the extents that the IO core returns. Encoded chunks are shorter, and are packed at the front.
static uint32_t status_slot_size(const struct nbd_terms *terms) {
    _Static_assert(NBD_REPLY_HEAD_MAX % _Alignof(struct cg_extent) == 0, "extents are aligned");
    return NBD_REPLY_HEAD_MAX + extents_per_context(terms) * (uint32_t)sizeof(struct cg_extent);
}

static uint32_t memory_for(const struct nbd_terms *terms, const struct nbd_request_head *head) {
    switch (head->type) {
    case NBD_CMD_READ:
        return (uint32_t)head->length;
    case NBD_CMD_CACHE:
        return head->length < CACHE_AT_ONCE ? (uint32_t)head->length : CACHE_AT_ONCE;
    case NBD_CMD_BLOCK_STATUS:
        return context_count(terms) * status_slot_size(terms);
    default:
        return head->payload;
    }
}

bool nbd_request_allowed(const struct nbd_connection *connection) {
    // Admitted requests get memory before newer ones.
    return connection->inflight < connection->server->inflight_max &&
           cg_list_empty(&connection->admitted);
}

// Nobody holds more than is left for the others: a few that take or send nothing leave enough for
// everybody else's ordinary requests.
static bool is_fair(const struct nbd_connection *connection, size_t length) {
    size_t left = NBD_MEMORY_MAX - cg_buffer_pool_in_use(connection->server->pool);
    return connection->held + 2 * length <= left;
}

static struct nbd_request *take(struct nbd_server *server) {
    if (server->requests - server->parked_requests >= REQUESTS_MAX) {
        return NULL;
    }
    struct nbd_request *request = server->spare;
    if (request != NULL) {
        server->spare = (struct nbd_request *)(void *)request->connection;
        server->spare_count--;
    } else {
        request = calloc(1, sizeof(*request));
    }
    server->requests += request != NULL;
    return request;
}

static void give(struct nbd_server *server, struct nbd_request *request) {
    server->requests--;
    if (server->spare_count < SPARE_MAX) {
        request->connection = (struct nbd_connection *)(void *)server->spare;
        server->spare = request;
        server->spare_count++;
    } else {
        free(request);
    }
}

// Data to write goes where the chunkserver at home can keep it. It has other clients, too.
static struct cg_buffer *alloc_at_home(struct nbd_server *server, uint32_t length) {
    if (server->home_pool == NULL || length > CG_HOME_BUFFER_MAX || server->home_held > HOME_MAX) {
        return NULL;
    }
    struct cg_buffer *buffer = cg_buffer_alloc(server->home_pool, length);
    server->home_held += buffer != NULL ? buffer->capacity : 0;
    return buffer;
}

static struct cg_buffer *alloc(const struct nbd_connection *connection,
                               const struct nbd_request_head *head, uint32_t length) {
    struct nbd_server *server = connection->server;
    struct cg_buffer *buffer = head->type == NBD_CMD_WRITE ? alloc_at_home(server, length) : NULL;
    if (buffer == NULL && is_fair(connection, length)) {
        buffer = cg_buffer_alloc(server->pool, length);
    }
    return buffer;
}

bool nbd_request_allocate(struct nbd_request *request) {
    struct nbd_connection *connection = request->connection;
    assert(request->buffer == NULL && !request->delayed);
    uint32_t length = request->error == 0 ? memory_for(&connection->terms, &request->head) : 0;
    if (length == 0) {
        return true;
    }
    request->buffer = alloc(connection, &request->head, length);
    if (request->buffer == NULL) {
        nbd_server_starve(connection);
        return false;
    }
    connection->held += request->buffer->capacity;
    return true;
}

static void describe_io(struct nbd_request *request);

static struct nbd_request *arrive(struct nbd_connection *connection,
                                  const struct nbd_request_head *head) {
    struct nbd_request *request = take(connection->server);
    if (request == NULL) {
        nbd_server_starve(connection);
        return NULL;
    }
    request->head = *head;
    request->connection = connection;
    request->buffer = NULL;
    cg_list_init(&request->node);
    // As it is now: it may have grown.
    struct nbd_export_info export = nbd_volume_info(connection->visit.volume, &connection->terms);
    request->error = nbd_request_check(&connection->terms, &export, head);
    if (request->error == 0) {
        describe_io(request);
        if (!nbd_client_admit(connection, nbd_io_changes(&request->io))) {
            request->error = NBD_ESHUTDOWN;
        } else if (nbd_volume_is_limited(connection->visit.volume)) {
            nbd_waiting_arrive(request);
        }
    }
    return request;
}

struct nbd_request *nbd_request_create(struct nbd_connection *connection,
                                       const struct nbd_request_head *head) {
    struct nbd_request *request =
        connection->next != NULL ? connection->next : arrive(connection, head);
    if (request == NULL) {
        return NULL;
    }
    assert(request->head.cookie == head->cookie);
    bool ready = request->delayed ? nbd_waiting_park(request) : nbd_request_allocate(request);
    connection->next = ready ? NULL : request;
    return ready ? request : NULL;
}

void nbd_request_free(struct nbd_request *request) {
    struct nbd_connection *connection = request->connection;
    struct nbd_server *server = connection->server;
    nbd_waiting_release(request);
    if (request->buffer != NULL) {
        connection->held -= request->buffer->capacity;
        if (request->buffer->pool == server->home_pool) {
            server->home_held -= request->buffer->capacity;
        }
        cg_buffer_unref(request->buffer);
    }
    give(server, request);
    nbd_server_feed(server);
}

// ---- The reply

// Sends the head, followed by the first `length` bytes of the request's buffer.
static void reply(struct nbd_request *request, uint32_t head_length, uint32_t length) {
    struct nbd_connection *connection = request->connection;
    connection->inflight--;
    nbd_waiting_release(request); // its volume may be closed before the client takes the reply
    if (connection->fd < 0) {
        nbd_request_free(request);
        nbd_connection_put(connection);
        return;
    }
    request->reply_iov = (struct iovec){length > 0 ? request->buffer->data : NULL, length};
    request->item = (struct cg_send_item){
        .head = request->reply,
        .head_length = head_length,
        .length = head_length + length,
        .iov = &request->reply_iov,
        .iovcnt = length > 0,
    };
    cg_sender_push(&connection->sender, &request->item);
    nbd_connection_work_later(connection);
}

static void reply_plain(struct nbd_request *request, uint32_t error) {
    bool has_data = error == 0 && request->head.type == NBD_CMD_READ;
    uint32_t length = has_data ? (uint32_t)request->head.length : 0;
    uint32_t head = nbd_reply_encode(&request->connection->terms, &request->head, error, length,
                                     request->reply);
    reply(request, head, length);
}

static void ask_status(struct nbd_request *request);

// The id of the context that is being looked up. base:allocation comes first.
static uint32_t current_context(const struct nbd_request *request) {
    bool allocation = request->connection->terms.allocation;
    return (allocation ? NBD_CONTEXT_ALLOCATION : NBD_CONTEXT_BITMAP) + request->contexts_done;
}

static void append_status(struct nbd_request *request, const void *bytes, uint32_t length) {
    assert(request->status_length + length <= request->buffer->capacity);
    memmove(request->buffer->data + request->status_length, bytes, length);
    request->status_length += length;
}

// The reply has one chunk for each selected context.
static void take_status(struct nbd_request *request) {
    const struct cg_io *io = &request->io.io;
    const struct nbd_terms *terms = &request->connection->terms;
    bool first = request->contexts_done == 0;
    const struct nbd_block_status status = {
        .context = current_context(request),
        .last = request->contexts_done + 1 == context_count(terms),
        .extents = io->extents,
        .count = io->extent_count,
    };
    uint8_t head[NBD_REPLY_HEAD_MAX];
    uint32_t length;
    uint32_t head_length =
        nbd_status_encode(terms, &request->head, &status, &length, first ? request->reply : head);
    if (first) {
        request->head_length = head_length;
    } else {
        append_status(request, head, head_length);
    }
    append_status(request, io->extents, length);
    request->contexts_done++;
    if (!status.last && request->connection->fd >= 0) {
        ask_status(request);
    } else {
        reply(request, request->head_length, request->status_length);
    }
}

static void on_done(struct nbd_io *io) {
    struct nbd_request *request = CG_CONTAINER_OF(io, struct nbd_request, io);
    if (io->io.result != 0 || request->head.type != NBD_CMD_BLOCK_STATUS) {
        reply_plain(request, nbd_error_of(io->io.result));
    } else {
        take_status(request);
    }
}

// ---- The IO

static enum cg_op op_of(uint16_t type) {
    switch (type) {
    case NBD_CMD_READ:
    case NBD_CMD_CACHE: // read ahead, and told to nobody
        return CG_OP_READ;
    case NBD_CMD_WRITE:
        return CG_OP_WRITE;
    case NBD_CMD_TRIM:
        return CG_OP_TRIM;
    case NBD_CMD_WRITE_ZEROES:
        return CG_OP_WRITE_ZEROES;
    case NBD_CMD_BLOCK_STATUS:
        return CG_OP_BLOCK_STATUS;
    default:
        assert(type == NBD_CMD_FLUSH);
        return CG_OP_FLUSH;
    }
}

static uint32_t flags_of(const struct nbd_request_head *head) {
    if (head->type == NBD_CMD_WRITE) {
        return CG_IO_BUFFERED;
    }
    return ((head->flags & NBD_CMD_FLAG_NO_HOLE) ? CG_IO_NO_HOLE : 0U) |
           ((head->flags & NBD_CMD_FLAG_FAST_ZERO) ? CG_IO_FAST_ZERO : 0U);
}

static void ask_status(struct nbd_request *request) {
    struct nbd_connection *connection = request->connection;
    struct cg_io *io = &request->io.io;
    const struct nbd_terms *terms = &connection->terms;
    uint32_t context = current_context(request);
    uint8_t *slot = request->buffer->data + request->contexts_done * status_slot_size(terms);
    io->extents = (struct cg_extent *)(void *)(slot + NBD_REPLY_HEAD_MAX);
    io->extent_capacity =
        (request->head.flags & NBD_CMD_FLAG_REQ_ONE) ? 1 : extents_per_context(terms);
    if (context >= NBD_CONTEXT_BITMAP) {
        const struct nbd_bitmap *bitmap = &connection->bitmaps.all[context - NBD_CONTEXT_BITMAP];
        io->op = CG_OP_CHANGES;
        io->since = nbd_volume_snapshot(bitmap->visit.volume);
        if (io->since == 0) { // a predecessor had it open, and we could not
            reply_plain(request, NBD_EIO);
            return;
        }
    }
    nbd_visit_submit(&connection->visit, &request->io);
}

static void describe_io(struct nbd_request *request) {
    const struct nbd_request_head *head = &request->head;
    struct cg_io *io = &request->io.io;
    io->op = op_of(head->type);
    // Waiting in the core would hold shared memory. A request that arrived before its volume had a
    // limit is therefore exempt.
    io->flags = flags_of(head) | CG_IO_ADMITTED;
    io->offset = head->offset;
    io->length =
        head->type == NBD_CMD_CACHE ? memory_for(&request->connection->terms, head) : head->length;
    io->iov = &request->memory.iov;
    io->iovcnt = 1;
    io->timeout_ms = 0;
    io->since = 0;
}

void nbd_request_start(struct nbd_request *request) {
    assert(request->error == 0 && !request->delayed);
    struct cg_buffer *buffer = request->buffer;
    request->memory = (struct cg_buffered){
        .iov = {.iov_base = buffer != NULL ? buffer->data : NULL, .iov_len = request->io.io.length},
        .buffer = buffer,
    };
    request->io.done = on_done;
    if (request->head.type == NBD_CMD_BLOCK_STATUS) {
        request->contexts_done = 0;
        request->status_length = 0;
        ask_status(request);
        return;
    }
    nbd_visit_submit(&request->connection->visit, &request->io);
}

void nbd_request_begin(struct nbd_request *request) {
    request->connection->inflight++;
    if (request->error != 0) {
        reply_plain(request, request->error);
    } else if (request->parked_bytes > 0) {
        nbd_waiting_add(request);
    } else {
        nbd_request_start(request);
    }
}
