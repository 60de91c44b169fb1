// SPDX-License-Identifier: BSD-3-Clause
//
// The dirty bitmaps of a connection. Each snapshot that the export can be compared with is one
// bitmap. Listing them opens nothing. Selecting one opens its snapshot, which prevents its deletion
// until the connection closes.
#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "frontends/nbd/server_internal.h"
#include "volume/bases.h"

bool nbd_bitmaps_create(struct nbd_connection *connection, unsigned count) {
    struct nbd_bitmaps *bitmaps = &connection->bitmaps;
    assert(bitmaps->count == 0 && count > 0 && count <= NBD_BITMAPS_MAX);
    bitmaps->all = calloc(count, sizeof(*bitmaps->all));
    if (bitmaps->all == NULL) {
        return false;
    }
    bitmaps->count = count;
    for (unsigned i = 0; i < count; i++) {
        bitmaps->all[i].connection = connection;
    }
    return true;
}

void nbd_bitmaps_release(struct nbd_connection *connection) {
    struct nbd_bitmaps *bitmaps = &connection->bitmaps;
    for (unsigned i = 0; i < bitmaps->count; i++) {
        nbd_visit_end(&bitmaps->all[i].visit);
    }
    free(bitmaps->all);
    *bitmaps = (struct nbd_bitmaps){0};
}

// ---- Selecting

static void bitmaps_resume_handshake(struct nbd_connection *connection) {
    connection->asked = false;
    nbd_connection_speak(connection);
}

static void bitmaps_refuse(struct nbd_connection *connection, int error) {
    char reason[256];
    snprintf(reason, sizeof(reason), "cannot list the dirty bitmaps (mds=%s): %s",
             connection->server->options.mds, strerror(-error));
    nbd_server_complain(connection->server, reason);
    nbd_handshake_refuse(connection->handshake, NBD_REP_ERR_UNAVAILABLE, reason);
}

// Grants the bitmaps whose snapshots could be opened, and moves them to the front. The other visits
// end with the connection: a visit must not end while its volume is answering visitors.
static void bitmaps_grant(struct nbd_connection *connection) {
    struct nbd_bitmaps *bitmaps = &connection->bitmaps;
    const char *names[NBD_BITMAPS_MAX];
    unsigned granted = 0;
    for (unsigned i = 0; i < bitmaps->count; i++) {
        struct nbd_bitmap bitmap = bitmaps->all[i];
        if (bitmap.visit.volume != NULL && nbd_volume_snapshot(bitmap.visit.volume) != 0) {
            names[granted] = cg_volume_path_end(bitmap.visit.volume->name) + 1;
            bitmaps->all[i] = bitmaps->all[granted];
            bitmaps->all[granted++] = bitmap;
        }
    }
    nbd_handshake_bitmaps(connection->handshake, names, granted);
}

static void bitmaps_count_answer(struct nbd_connection *connection) {
    assert(connection->bitmaps.opening > 0);
    if (--connection->bitmaps.opening == 0 && connection->fd >= 0) {
        bitmaps_grant(connection);
        bitmaps_resume_handshake(connection);
    }
}

static void bitmaps_on_opened(struct nbd_visit *visit, int result, const char *reason) {
    (void)result; // after a failure the visit has no volume
    (void)reason;
    bitmaps_count_answer(CG_CONTAINER_OF(visit, struct nbd_bitmap, visit)->connection);
}

static void bitmaps_open(struct nbd_connection *connection, const char *const *names,
                         unsigned count) {
    const char *export = nbd_connection_export(connection);
    int length = (int)(cg_volume_path_end(export) - export);
    // The extra count covers this loop, in which visits may already be answered.
    connection->bitmaps.opening = count + 1;
    for (unsigned i = 0; i < count; i++) {
        char path[2 * NBD_NAME_MAX + 2];
        struct nbd_visit *visit = &connection->bitmaps.all[i].visit;
        snprintf(path, sizeof(path), "%.*s@%s", length, export, names[i]);
        visit->answer = bitmaps_on_opened;
        nbd_visit_begin(&connection->server->volumes, path, visit);
    }
    bitmaps_count_answer(connection);
}

// ---- Listing

static void bitmaps_match(struct nbd_connection *connection, char *const *bases, unsigned total) {
    struct nbd_handshake *handshake = connection->handshake;
    const char *names[NBD_BITMAPS_MAX];
    unsigned count = 0;
    for (unsigned i = 0; i < total && count < NBD_BITMAPS_MAX; i++) {
        if (nbd_handshake_wants_bitmap(handshake, bases[i])) {
            names[count++] = bases[i];
        }
    }
    if (handshake->option == NBD_OPT_LIST_META_CONTEXT || count == 0) {
        nbd_handshake_bitmaps(handshake, names, count);
    } else if (!nbd_bitmaps_create(connection, count)) {
        bitmaps_refuse(connection, -ENOMEM);
    } else {
        bitmaps_open(connection, names, count);
        return;
    }
    bitmaps_resume_handshake(connection);
}

static void bitmaps_on_listed(void *user, int result, char **bases, unsigned count) {
    struct nbd_connection *connection = user;
    connection->inflight--;
    if (connection->fd < 0) {
        nbd_connection_put(connection);
    } else if (result != 0) {
        bitmaps_refuse(connection, result);
        bitmaps_resume_handshake(connection);
    } else {
        bitmaps_match(connection, bases, count);
    }
    cg_volume_names_free(bases, count);
}

void nbd_bitmaps_negotiate(struct nbd_connection *connection) {
    const char *export = nbd_connection_export(connection);
    if (connection->handshake->option == NBD_OPT_SET_META_CONTEXT) {
        nbd_bitmaps_release(connection);
    }
    if (export == NULL) {
        nbd_handshake_bitmaps(connection->handshake, NULL, 0);
        return;
    }
    int result =
        cg_volume_bases_start(connection->server->client, export, bitmaps_on_listed, connection);
    if (result != 0) {
        bitmaps_refuse(connection, result);
        return;
    }
    connection->asked = true;
    connection->inflight++; // keeps the connection allocated
}
