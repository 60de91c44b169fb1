// SPDX-License-Identifier: BSD-3-Clause
//
// The record of the clients that can write to each volume. It outlasts a lost connection and a
// restart, so that a client that reconnects by itself cannot take its volume back from a newer
// writer. See docs/internals/decisions/0088-nbd-client-record.md. The reactor's thread.
#ifndef CG_FRONTENDS_NBD_CLIENTS_H
#define CG_FRONTENDS_NBD_CLIENTS_H

#include <stdbool.h>
#include <stdint.h>

#include "base/list.h"
#include "base/reactor.h"
#include "volume/seen.h"

#define NBD_PEER_SIZE   64U
#define NBD_CLIENTS_MAX 4096U // beyond it, the oldest ones without a connection are dropped

struct nbd_connection;
struct nbd_server;

// All connections of one peer to one volume.
struct nbd_client {
    struct cg_list node;
    char peer[NBD_PEER_SIZE]; // "process:PID:BOOT_ID", "address:IP", "tls" or "local"
    struct cg_volume_seen seen;
    uint64_t version; // of the record that first had `seen`
    unsigned connections;
    bool expected;   // it has lost a connection, and is not known to have returned
    bool unverified; // it has lost a connection, so its next change needs a check
    bool fenced;     // it has failed that check
    bool yielded;    // the MDS decides that check
    bool refused;    // the MDS has refused an earlier connection
    char volume[];
};

struct nbd_clients {
    struct cg_list all; // oldest first
    unsigned count;
    char boot_id[40];

    // client_file.c
    uint64_t version;   // raised by each change of what the file holds
    uint64_t attempted; // the version of the last save that has ended
    bool failing;       // that save has failed
    bool saving;
    struct nbd_save {
        struct cg_file_op op;
        const char *path;
        char *text;
        size_t length;
        uint64_t version;
    } save;
};

// ---- clients.c

// Reads the record that the previous server has left. A damaged file is logged, and is no error.
void nbd_clients_start(struct nbd_server *server);
void nbd_clients_free(struct nbd_clients *clients);

// Appends a client without a connection. NULL: out of memory.
struct nbd_client *nbd_clients_add(struct nbd_clients *clients, const char *peer,
                                   const char *volume);

// Records a connection whose visit is admitted, unless it cannot write. Harmless when repeated.
// False: it must wait for nbd_connection_recorded before it gets the export.
bool nbd_client_enter(struct nbd_connection *connection);

// The same for a connection of a live upgrade, which has not been interrupted.
void nbd_client_inherit(struct nbd_connection *connection);

// Whether a request of the connection may run. `changes`: it is a write, a trim or a write-zeroes.
bool nbd_client_admit(struct nbd_connection *connection, bool changes);

enum nbd_departure {
    NBD_DISCONNECTED, // NBD_CMD_DISC
    NBD_CLOSED,       // the end of the stream
    NBD_RESET,        // EPIPE or ECONNRESET
    NBD_DROPPED,      // any other failure, or the server's decision
};

// The connection sends no more requests. Harmless when repeated.
void nbd_client_leave(struct nbd_connection *connection, enum nbd_departure how);

// ---- client_file.c

void nbd_clients_load(struct nbd_server *server);

// Writes the record in the background, if it has changed or the last save has failed.
void nbd_clients_save(struct nbd_server *server);

#endif
