// SPDX-License-Identifier: BSD-3-Clause
//
// The record of the clients that can write to each volume. It outlasts a lost connection and a
// restart, so that a client that reconnects by itself cannot take its volume back from a newer
// writer. See docs/internals/decisions/0088-nbd-client-record.md. The built-in server
// (recording.c) and the plugins (nbdkit_clients.c) share it. A function that takes a `handle` needs
// the IO core's thread; the handle is NULL if the volume was lost in a live upgrade.
#ifndef CG_FRONTENDS_NBD_CLIENTS_H
#define CG_FRONTENDS_NBD_CLIENTS_H

#include <limits.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

#include "base/list.h"
#include "base/reactor.h"
#include "copygate.h"
#include "volume/seen.h"

#define NBD_PEER_SIZE   64U
#define NBD_CLIENTS_MAX 4096U // beyond it, the oldest ones without a connection are dropped
#define NBD_PEER_TLS    "tls"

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
    bool refused;    // the MDS has refused an earlier connection, which its client has ended
    char volume[];
};

struct nbd_clients {
    struct cg_list all; // oldest first
    unsigned count;
    char boot_id[40];

    // client_file.c
    const char *path;   // NULL: the record is not stored
    uint64_t version;   // raised by each change of what the file holds
    uint64_t attempted; // the version of the last save that has ended
    bool failing;       // that save has failed
    bool saving;
    struct nbd_save {
        struct cg_file_op op;
        char *text;
        size_t length;
        uint64_t version;
    } save;
};

// ---- clients.c

// Reads the record that the previous server has left at `path`, which may be NULL and stays in use.
// A damaged file is logged, and is no error.
void nbd_clients_start(struct nbd_clients *clients, const char *path);
void nbd_clients_free(struct nbd_clients *clients);

// Appends a client without a connection. NULL: out of memory.
struct nbd_client *nbd_clients_add(struct nbd_clients *clients, const char *peer,
                                   const char *volume);

// Names the peer of the IP socket `fd`, or else the process `pid`, which is 0 if it is unknown.
void nbd_clients_name_peer(const struct nbd_clients *clients, int fd, pid_t pid,
                           char peer[NBD_PEER_SIZE]);

// Whether the clients of a handle that is not shared can write, and can be checked.
bool nbd_clients_can_record(const struct cg_volume *handle);

// Counts a connection of the peer. NULL: out of memory.
struct nbd_client *nbd_clients_attach(struct nbd_clients *clients, const char *peer,
                                      const char *volume, const struct cg_volume *handle);

// Call it after nbd_clients_attach. Save the record before the client can write.
void nbd_client_return(struct nbd_clients *clients, struct nbd_client *client,
                       const struct cg_volume *handle);

// The same for a connection of a live upgrade, which has not been interrupted.
void nbd_client_continue(struct nbd_clients *clients, struct nbd_client *client,
                         const struct cg_volume *handle, bool unverified);

// Whether a request of the client may run. `changes`: it is a write, a trim or a write-zeroes.
bool nbd_client_check(struct nbd_client *client, struct cg_volume *handle, bool changes);

enum nbd_departure {
    NBD_DISCONNECTED, // NBD_CMD_DISC
    NBD_CLOSED,       // the end of the stream
    NBD_RESET,        // EPIPE or ECONNRESET
    NBD_DROPPED,      // any other failure, or the server's decision
};

// A connection sends no more requests. `was_served`: it had completed the handshake. True: the
// client was freed, and the record must be saved.
bool nbd_client_detach(struct nbd_clients *clients, struct nbd_client *client,
                       const struct cg_volume *handle, bool was_served, enum nbd_departure how);

// ---- client_file.c

// The default file of the server that listens at `listener`. Creates its directory.
void nbd_clients_default_path(int listener, char path[PATH_MAX]);

void nbd_clients_load(struct nbd_clients *clients);

// A save has three steps. The first returns false if the file is up to date or a save is running.
// The second blocks, needs no other state than `save`, and returns 0 or a negative errno for the
// third. A failure is logged and stops no client; the next save repeats it.
bool nbd_clients_begin_save(struct nbd_clients *clients);
int nbd_clients_write(const struct nbd_clients *clients);
void nbd_clients_end_save(struct nbd_clients *clients, int result);

#endif
