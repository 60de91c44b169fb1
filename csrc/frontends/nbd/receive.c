// SPDX-License-Identifier: BSD-3-Clause
//
// What comes from a client. One call to the kernel takes what is left of a long payload, to where
// the store will take it from, and everything behind it to the server's stage: short payloads are
// copied from there, which costs less than a call for each. Between two calls a connection keeps
// only what it could not understand or begin yet.
#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <unistd.h>

#include "frontends/nbd/server_internal.h"

#define READS_AT_ONCE 8 // before others get their turn
#define REST_MIN      64U
#define REST_KEPT     4096U

// Behind a payload of this length or more only the next head is read: what follows that is received
// to its place.
#define LONG_PAYLOAD (16U << 10)

// ---- Handshake

void nbd_connection_begin(struct nbd_connection *connection) {
    struct nbd_server *server = connection->server;
    connection->paused = false;
    connection->terms = connection->handshake->terms;
    if (connection->terms.bitmaps == 0) {
        nbd_bitmaps_release(connection); // of a selection that no longer applies
    }
    nbd_handshake_free(connection->handshake);
    free(connection->handshake);
    connection->handshake = NULL;
    cg_list_remove(&connection->node);
    cg_list_push_back(&server->clients, &connection->node);
}

void nbd_connection_speak(struct nbd_connection *connection) {
    struct nbd_output *out = &connection->handshake->out;
    if (out->failed) {
        connection->error = -ENOMEM;
    } else if (out->length > 0 && connection->words.length == 0) {
        connection->words = (struct cg_send_item){
            .head = out->bytes,
            .head_length = (uint32_t)out->length,
            .length = (uint32_t)out->length,
        };
        cg_sender_push(&connection->sender, &connection->words);
    }
    connection->read_more = true;
    nbd_connection_work_later(connection);
}

const char *nbd_connection_export(const struct nbd_connection *connection) {
    const struct nbd_server_options *options = &connection->server->options;
    const char *name = connection->handshake->name;
    name += strspn(name, "/");
    const char *only = options->volume;
    if (only != NULL) {
        return name[0] == '\0' || strcmp(name, only + strspn(only, "/")) == 0 ? only : NULL;
    }
    return name[0] != '\0' ? name : options->fallback;
}

static void refuse_name(struct nbd_connection *connection) {
    struct nbd_server *server = connection->server;
    const char *name = connection->handshake->name;
    char reason[NBD_NAME_MAX + 256];
    if (server->options.volume != NULL) {
        snprintf(reason, sizeof(reason), "export %s does not exist: this server exports only %s",
                 name, server->options.volume);
    } else {
        snprintf(reason, sizeof(reason),
                 "the client gave no export name: connect to nbd://HOST/VOLUME");
    }
    nbd_server_complain(server, reason);
    nbd_handshake_refuse(connection->handshake, NBD_REP_ERR_UNKNOWN, reason);
}

static enum nbd_option_reply refusal_of(const struct nbd_handshake *handshake, int result) {
    switch (result) {
    case -ENOENT:
    case -EINVAL:
        return NBD_REP_ERR_UNKNOWN;
    case -EACCES:
        return NBD_REP_ERR_POLICY;
    case -EBUSY:
    case -ESTALE:
    case -ENOTSUP:
        // The volume's state forbids it. Our own clients take POLICY for a lack of rights.
        return handshake->option == NBD_OPT_RECONNECT ? NBD_REP_ERR_UNAVAILABLE
                                                      : NBD_REP_ERR_POLICY;
    case -ESHUTDOWN:
        return NBD_REP_ERR_SHUTDOWN;
    default:
        return NBD_REP_ERR_UNAVAILABLE;
    }
}

// The visit cannot be, or its client comes back and must not go on with what it knows.
static void refuse_visit(struct nbd_connection *connection, int result, const char *reason) {
    struct nbd_handshake *handshake = connection->handshake;
    bool overtaken = result == -ESTALE && handshake->seen.opening != 0;
    nbd_handshake_refuse(handshake,
                         overtaken ? NBD_REP_ERR_OVERTAKEN : refusal_of(handshake, result), reason);
}

// A client that sends NBD_OPT_RECONNECT keeps its own record.
static bool needs_record(const struct nbd_handshake *handshake) {
    return !handshake->terms.read_only &&
           (handshake->option == NBD_OPT_GO || handshake->option == NBD_OPT_EXPORT_NAME);
}

static void tell_export(struct nbd_connection *connection) {
    struct nbd_handshake *handshake = connection->handshake;
    struct nbd_volume *volume = connection->visit.volume;
    connection->awaits_record = needs_record(handshake) && !nbd_client_enter(connection);
    connection->asked = connection->awaits_record;
    if (connection->awaits_record) {
        nbd_visit_set_querying(&connection->visit, false);
        return;
    }
    // Reconnecting affects which writer the shared handle continues, which a reader must not do.
    int result = handshake->terms.read_only ? 0 : nbd_volume_reconnect(volume, &handshake->seen);
    if (result == 0) {
        struct nbd_export_info info = nbd_volume_info(volume, &handshake->terms);
        nbd_handshake_export(handshake, &info);
    }
    nbd_visit_set_querying(&connection->visit, handshake->question != NBD_ASKS_TRANSMISSION);
    if (result == 0) {
        return;
    }
    char reason[NBD_NAME_MAX + 128];
    snprintf(reason, sizeof(reason),
             result == -ESTALE
                 ? "another client has written to volume %s since this client was last connected"
                 : "volume %s is being taken over: try again",
             volume->name);
    nbd_server_complain(connection->server, reason);
    refuse_visit(connection, result, reason);
}

void nbd_connection_recorded(struct nbd_connection *connection) {
    tell_export(connection);
    nbd_connection_speak(connection);
}

static void on_visit(struct nbd_visit *visit, int result, const char *reason) {
    struct nbd_connection *connection = CG_CONTAINER_OF(visit, struct nbd_connection, visit);
    connection->asked = false;
    if (result == 0) {
        tell_export(connection);
    } else {
        refuse_visit(connection, result, reason);
    }
    nbd_connection_speak(connection);
}

static void ask_for_export(struct nbd_connection *connection) {
    const char *name = nbd_connection_export(connection);
    struct nbd_visit *visit = &connection->visit;
    if (name == NULL) {
        refuse_name(connection);
        return;
    }
    if (visit->volume != NULL && strcmp(visit->volume->name, name + strspn(name, "/")) == 0) {
        tell_export(connection); // as INFO did
        return;
    }
    nbd_visit_end(visit);
    connection->asked = true;
    visit->answer = on_visit;
    nbd_visit_begin(&connection->server->volumes, name, visit);
}

// ---- The list of exports

static void on_names(void *user, int result, char **names, unsigned count) {
    struct nbd_connection *connection = user;
    connection->asked = false;
    connection->inflight--;
    if (connection->fd >= 0 && result == 0) {
        nbd_handshake_list(connection->handshake, names, count);
    } else if (connection->fd >= 0) {
        char reason[256];
        snprintf(reason, sizeof(reason), "cannot list the volumes (mds=%s): %s%s",
                 connection->server->options.mds, strerror(-result),
                 result == -EACCES ? "; on CurveBS, only the owner root may list them" : "");
        nbd_server_complain(connection->server, reason);
        nbd_handshake_refuse(connection->handshake,
                             result == -EACCES ? NBD_REP_ERR_POLICY : NBD_REP_ERR_UNAVAILABLE,
                             reason);
    }
    cg_volume_names_free(names, count);
    if (connection->fd >= 0) {
        nbd_connection_speak(connection);
    } else {
        nbd_connection_put(connection);
    }
}

static void list_exports(struct nbd_connection *connection) {
    struct nbd_server *server = connection->server;
    if (server->options.volume != NULL) {
        char *only = (char *)(uintptr_t)server->options.volume;
        nbd_handshake_list(connection->handshake, &only, 1);
    } else if (cg_volume_names_start(server->client, on_names, connection) == 0) {
        connection->asked = true;
        connection->inflight++; // keeps the connection
    } else {
        nbd_handshake_refuse(connection->handshake, NBD_REP_ERR_UNAVAILABLE, "out of memory");
    }
}

// Asks what the handshake wants to know, once its words are sent. False: the client has to wait.
static bool ask(struct nbd_connection *connection) {
    struct nbd_handshake *handshake = connection->handshake;
    if (connection->asked || handshake->out.length > 0) {
        return false;
    }
    switch (handshake->question) {
    case NBD_ASKS_EXPORT:
        ask_for_export(connection);
        break;
    case NBD_ASKS_LIST:
        list_exports(connection);
        break;
    case NBD_ASKS_BITMAPS:
        nbd_bitmaps_negotiate(connection);
        break;
    case NBD_ASKS_END:
        nbd_connection_finish(connection);
        return false;
    case NBD_ASKS_TRANSMISSION:
        nbd_connection_begin(connection);
        return true;
    case NBD_ASKS_NOTHING:
        return true;
    }
    if (!connection->asked) {
        nbd_connection_speak(connection);
    }
    return false;
}

// ---- Understanding. These return how many bytes they took, 0 if they need more or have to wait.

static size_t take_words(struct nbd_connection *connection, const uint8_t *in, size_t length) {
    ssize_t taken = nbd_handshake_read(connection->handshake, in, length);
    if (taken < 0) {
        nbd_server_complain(connection->server,
                            "closed a connection: the client does not use the NBD protocol");
        connection->error = (int)taken;
        return 0;
    }
    if (taken > 0 && connection->handshake->option != 0) {
        connection->first_option_due_ns = 0;
    }
    if (taken > 0 && connection->handshake->out.length > 0) {
        nbd_connection_speak(connection);
    }
    return (size_t)taken;
}

static void payload_complete(struct nbd_connection *connection) {
    struct nbd_request *request = connection->incoming;
    connection->incoming = NULL;
    nbd_request_begin(request);
}

static size_t take_payload(struct nbd_connection *connection, const uint8_t *in, size_t length) {
    struct nbd_request *request = connection->incoming;
    size_t left = request->head.payload - connection->received;
    size_t taken = length < left ? length : left;
    if (request->buffer != NULL) {
        memcpy(request->buffer->data + connection->received, in, taken);
    }
    connection->received += (uint32_t)taken;
    if (taken == left) {
        payload_complete(connection);
    }
    return taken;
}

static size_t take_head(struct nbd_connection *connection, const uint8_t *in, size_t length) {
    struct nbd_request_head head;
    uint32_t size = nbd_request_head_size(&connection->terms);
    if (length < size) {
        return 0;
    }
    int result = nbd_request_decode(&connection->terms, in, &head);
    if (result < 0) {
        nbd_server_complain(connection->server,
                            result == -EMSGSIZE
                                ? "closed a connection: the client sent a request that is too long"
                                : "closed a connection: the client sent an invalid request");
        connection->error = result;
        return 0;
    }
    if (head.type == NBD_CMD_DISC && connection->waiting > 0) {
        // The protocol requires the earlier requests to be served. A successor may have to do that.
        nbd_visit_leave(&connection->visit);
        connection->paused = true;
        return 0;
    }
    if (head.type == NBD_CMD_DISC) {
        nbd_client_leave(connection, NBD_DISCONNECTED);
        nbd_connection_finish(connection);
        return size;
    }
    if (!nbd_request_allowed(connection)) {
        connection->paused = true; // until one is answered
        return 0;
    }
    struct nbd_request *request = nbd_request_create(connection, &head);
    if (request == NULL) {
        connection->paused = true;
        return 0;
    }
    if (head.payload > 0) {
        connection->incoming = request;
        connection->received = 0;
    } else {
        nbd_request_begin(request);
    }
    return size;
}

static size_t understand(struct nbd_connection *connection, const uint8_t *in, size_t length) {
    size_t at = 0;
    connection->paused = false;
    while (connection->error == 0 && !connection->finished) {
        size_t taken;
        if (connection->handshake != NULL && !ask(connection)) {
            connection->paused = true;
            break;
        }
        if (at == length) {
            break;
        }
        if (connection->handshake != NULL) {
            taken = take_words(connection, in + at, length - at);
        } else if (connection->incoming != NULL) {
            taken = take_payload(connection, in + at, length - at);
        } else {
            taken = take_head(connection, in + at, length - at);
        }
        if (taken == 0) {
            break;
        }
        at += taken;
    }
    return at;
}

// ---- The socket

bool nbd_connection_keep(struct nbd_connection *connection, const uint8_t *in, size_t length) {
    if (length > connection->rest_capacity) {
        size_t capacity = length > REST_MIN ? length : REST_MIN;
        uint8_t *rest = malloc(capacity);
        if (rest == NULL) {
            connection->error = -ENOMEM;
            return false;
        }
        memcpy(rest, in, length);
        free(connection->rest);
        connection->rest = rest;
        connection->rest_capacity = capacity;
    } else if (length > 0) {
        memmove(connection->rest, in, length);
    } else if (connection->rest_capacity > REST_KEPT) {
        free(connection->rest);
        connection->rest = NULL;
        connection->rest_capacity = 0;
    }
    connection->rest_length = length;
    return true;
}

// What has come before and had to wait. False: it still has to.
static bool take_rest(struct nbd_connection *connection) {
    if (connection->rest_length > 0 || connection->handshake != NULL) {
        size_t taken = understand(connection, connection->rest, connection->rest_length);
        (void)nbd_connection_keep(connection, connection->rest + taken,
                                  connection->rest_length - taken);
    }
    return !connection->paused && connection->error == 0 && !connection->finished;
}

// One call to the kernel. 1: there may be more; 0: the socket is empty; -ENODATA: its end; -errno.
static int receive(struct nbd_connection *connection) {
    uint8_t *stage = connection->server->stage;
    size_t kept = connection->rest_length;
    struct nbd_request *incoming = connection->incoming;
    struct iovec iov[2];
    int count = 0;
    size_t direct = 0;
    size_t room = NBD_STAGE_SIZE - kept;
    assert(kept < NBD_STAGE_SIZE && (kept == 0 || incoming == NULL));
    if (incoming != NULL && incoming->buffer != NULL) {
        direct = incoming->head.payload - connection->received;
        iov[count++] = (struct iovec){incoming->buffer->data + connection->received, direct};
        room = incoming->head.payload >= LONG_PAYLOAD ? nbd_request_head_size(&connection->terms)
                                                      : room;
    }
    if (kept > 0) {
        memcpy(stage, connection->rest, kept);
    }
    iov[count++] = (struct iovec){stage + kept, room};
    ssize_t n = readv(connection->fd, iov, count);
    if (n <= 0) {
        return n == 0 ? -ENODATA : errno == EAGAIN ? 0 : errno == EINTR ? 1 : -errno;
    }
    connection->progress_ns = cg_reactor_now(connection->server->reactor);
    size_t placed = (size_t)n < direct ? (size_t)n : direct;
    if (direct > 0) {
        connection->received += (uint32_t)placed;
        if (placed == direct) {
            payload_complete(connection);
        }
    }
    size_t length = kept + (size_t)n - placed;
    size_t taken = understand(connection, stage, length);
    (void)nbd_connection_keep(connection, stage + taken, length - taken);
    return (size_t)n == direct + room;
}

void nbd_connection_receive(struct nbd_connection *connection) {
    connection->read_more = false;
    if (!take_rest(connection)) {
        connection->read_more = connection->paused;
        return;
    }
    for (int i = 0; i < READS_AT_ONCE; i++) {
        int result = receive(connection);
        if (result == -ENODATA) {
            nbd_waiting_drop(connection); // the client has left without NBD_CMD_DISC
            nbd_client_leave(connection, NBD_CLOSED);
            nbd_connection_finish(connection);
        } else if (result < 0) {
            connection->error = result;
        }
        bool empty = result == 0 && !connection->hung_up;
        if (empty || result < 0 || connection->error != 0 || connection->finished ||
            connection->paused) {
            connection->read_more |= connection->paused;
            return;
        }
    }
    connection->read_more = true;
    nbd_connection_work_later(connection);
}
