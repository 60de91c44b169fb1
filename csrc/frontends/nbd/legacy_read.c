// SPDX-License-Identifier: BSD-3-Clause
//
// Restores the volumes and connections of a predecessor. legacy.c describes the state.
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "frontends/nbd/legacy.h"
#include "frontends/nbd/server_internal.h"

struct reader {
    const uint8_t *at;
    const uint8_t *end;
};

static uint64_t get_number(struct reader *reader) {
    if (reader->end - reader->at < 8) {
        reader->at = reader->end = NULL;
        return 0;
    }
    reader->at += 8;
    return nbd_get_u64(reader->at - 8);
}

static const uint8_t *get_bytes(struct reader *reader, uint64_t length) {
    if ((uint64_t)(reader->end - reader->at) < length) {
        reader->at = reader->end = NULL;
        return NULL;
    }
    reader->at += length;
    return reader->at - length;
}

// A string of less than `size` bytes; false: it is none.
static bool get_text(struct reader *reader, char *out, size_t size) {
    uint64_t length = get_number(reader);
    const uint8_t *text = length < size ? get_bytes(reader, length) : NULL;
    if (text == NULL || reader->at == NULL) {
        return false;
    }
    memcpy(out, text, length);
    out[length] = '\0';
    return true;
}

static int read_volume(struct nbd_server *server, struct reader *reader) {
    char name[NBD_NAME_MAX + 1];
    struct cg_volume_session session = {0};
    if (!get_text(reader, name, sizeof(name))) {
        return -EPROTO;
    }
    uint64_t flags = get_number(reader);
    if (!get_text(reader, session.id, sizeof(session.id))) {
        return -EPROTO;
    }
    session.epoch = get_number(reader);
    session.number = get_number(reader);
    session.writes = (flags & VOLUME_WRITES) != 0;
    session.goes_on = (flags & VOLUME_GOES_ON) != 0;
    session.renumbered = (flags & VOLUME_RENUMBERED) != 0;
    return nbd_volume_inherit(&server->volumes, name, (flags & VOLUME_LOST) ? NULL : &session);
}

static int restore(struct nbd_connection *connection, uint64_t flags, const char *name,
                   unsigned bitmaps) {
    if (bitmaps > 0 && !nbd_bitmaps_create(connection, bitmaps)) {
        return -ENOMEM;
    }
    struct nbd_terms terms = {
        .structured = (flags & CONNECTION_STRUCTURED) != 0,
        .extended = (flags & CONNECTION_EXTENDED) != 0,
        .allocation = (flags & CONNECTION_ALLOCATION) != 0,
        .read_only = (flags & CONNECTION_READ_ONLY) != 0,
        .bitmaps = bitmaps,
    };
    if ((flags & CONNECTION_HANDSHAKE) == 0) {
        connection->terms = terms;
        connection->inherits_client = !terms.read_only && (flags & CONNECTION_UNRECORDED) == 0;
        connection->inherits_unverified = (flags & CONNECTION_UNVERIFIED) != 0;
        return 0;
    }
    connection->handshake = calloc(1, sizeof(*connection->handshake));
    if (connection->handshake == NULL) {
        return -ENOMEM;
    }
    cg_list_remove(&connection->node);
    cg_list_push_back(&connection->server->strangers, &connection->node);
    connection->handshake->terms = terms;
    connection->handshake->bitmaps = bitmaps;
    connection->handshake->greeted = (flags & CONNECTION_GREETED) != 0;
    connection->handshake->no_zeroes = (flags & CONNECTION_NO_ZEROES) != 0;
    connection->handshake->allocation = (flags & CONNECTION_CHOSE) != 0;
    strcpy(connection->handshake->chosen, name);
    return 0;
}

static bool is_open(const struct nbd_visit *visit) {
    return visit->volume == NULL || visit->admitted;
}

static void answered(struct nbd_connection *connection, int result) {
    connection->asked = !is_open(&connection->visit);
    for (unsigned i = 0; i < connection->bitmaps.count; i++) {
        connection->asked |= !is_open(&connection->bitmaps.all[i].visit);
    }
    if (connection->fd < 0) {
        return; // the other visit was refused
    }
    if (result != 0) {
        nbd_connection_close(connection);
    } else if (!connection->asked) {
        nbd_connection_work_later(connection);
    }
}

static void on_visit(struct nbd_visit *visit, int result, const char *reason) {
    (void)reason;
    struct nbd_connection *connection = CG_CONTAINER_OF(visit, struct nbd_connection, visit);
    if (result == 0 && connection->fd >= 0) {
        nbd_client_inherit(connection);
    }
    answered(connection, result);
}

static void on_base(struct nbd_visit *visit, int result, const char *reason) {
    (void)reason;
    answered(CG_CONTAINER_OF(visit, struct nbd_bitmap, visit)->connection, result);
}

static void come_back(struct nbd_connection *connection, struct nbd_visit *visit, const char *name,
                      void (*answer)(struct nbd_visit *visit, int result, const char *reason)) {
    connection->asked = true;
    visit->inherited = true;
    visit->answer = answer;
    nbd_visit_begin(&connection->server->volumes, name, visit);
}

// Skips the names of a connection's bitmaps. False: they are invalid.
static bool skip_bitmaps(struct reader *reader, uint64_t count) {
    char name[NBD_NAME_MAX + 1];
    bool valid = count <= NBD_BITMAPS_MAX;
    for (uint64_t i = 0; valid && i < count; i++) {
        valid = get_text(reader, name, sizeof(name));
    }
    return valid;
}

// `names` is at the names that skip_bitmaps has accepted.
static void resume_bitmaps(struct nbd_connection *connection, struct reader names) {
    char name[NBD_NAME_MAX + 1];
    for (unsigned i = 0; i < connection->bitmaps.count && connection->fd >= 0; i++) {
        (void)get_text(&names, name, sizeof(name));
        come_back(connection, &connection->bitmaps.all[i].visit, name, on_base);
    }
}

static int read_connection(struct nbd_server *server, struct reader *reader, int fd) {
    char name[NBD_NAME_MAX + 1];
    uint64_t flags = get_number(reader);
    if (!get_text(reader, name, sizeof(name))) {
        return -EPROTO;
    }
    uint64_t position = get_number(reader);
    uint64_t bitmaps = get_number(reader);
    struct reader bitmap_names = *reader;
    if (!skip_bitmaps(reader, bitmaps)) {
        return -EPROTO;
    }
    uint64_t received = get_number(reader);
    const uint8_t *rest = get_bytes(reader, received);
    uint64_t unsent = get_number(reader);
    const uint8_t *words = get_bytes(reader, unsent);
    struct nbd_connection *connection;
    if (reader->at == NULL || unsent > UINT32_MAX) {
        return -EPROTO;
    }
    int result = nbd_connection_inherit(server, fd, &connection);
    if (result != 0) {
        return result;
    }
    if (restore(connection, flags, name, (unsigned)bitmaps) != 0 ||
        !nbd_connection_keep(connection, rest, received) ||
        !nbd_connection_owe(connection, words, (uint32_t)unsent)) {
        nbd_connection_close(connection);
        return -ENOMEM;
    }
    connection->busy++; // a visit may be answered at once, and the connection be closed
    if (connection->handshake == NULL) {
        connection->visit.position = position;
        come_back(connection, &connection->visit, name, on_visit);
    }
    resume_bitmaps(connection, bitmap_names);
    connection->busy--;
    nbd_connection_put(connection);
    return 0;
}

int nbd_server_inherit(struct nbd_server *server, const struct nbd_legacy *legacy) {
    struct reader reader = {.at = legacy->state, .end = legacy->state + legacy->length};
    if (get_number(&reader) != NBD_LEGACY_FORMAT) {
        return -EPROTO;
    }
    uint64_t volumes = get_number(&reader);
    int result = 0;
    for (uint64_t i = 0; i < volumes && result == 0; i++) {
        result = read_volume(server, &reader);
    }
    for (unsigned i = 0; i < legacy->count && result == 0; i++) {
        result = read_connection(server, &reader, legacy->fds[i]);
    }
    nbd_volumes_inherited(&server->volumes);
    nbd_server_resume(server);
    bool complete = reader.at != NULL && reader.at == reader.end;
    return result != 0 || complete ? result : -EPROTO;
}
