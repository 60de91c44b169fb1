// SPDX-License-Identifier: BSD-3-Clause
//
// An NBD server on the IO core's reactor: no thread and no lock per request. docs/nbd.md is the
// manual. Its parts:
//
//   handshake.c   option haggling, without IO
//   message.c     requests and replies as bytes, without IO
//   volumes.c     the volumes that are open, shared by connections
//   clients.c     the clients that may reconnect, which client_file.c stores
//   recording.c   connections in that record
//   bitmaps.c     the dirty bitmaps that a client lists or selects
//   receive.c     the bytes of a client, into the memory that the store takes
//   request.c     one request, from its head to its reply
//   waiting.c     requests that wait for their volume's IO limits
//   connection.c  a client's socket
//   coalesce.c    not being woken for each request of a client that is behind
//   server.c      listening, bounds, stopping
//   legacy.c      what is passed on to a successor, which reads it in legacy_read.c
//   host.c        the thread around it
//
// Bounds: connections, the time that a handshake takes, requests and bytes in flight (per
// connection and of all). Where memory is short connections wait, and those that hold some without
// moving are closed.
#ifndef CG_FRONTENDS_NBD_SERVER_H
#define CG_FRONTENDS_NBD_SERVER_H

#include <stddef.h>
#include <stdint.h>

#include "copygate.h"
#include "volume/home.h"

#define NBD_LISTENERS_MAX 16U

struct nbd_server;

struct nbd_server_options {
    const char *mds; // as cg_client_options
    const char *owner;
    const char *root_password;
    const char *identity;
    const char *volume;   // the only one that is served; NULL: what the client's export name says
    const char *fallback; // without `volume`: for clients that give no name; NULL: they are refused
    bool read_only;
    bool shared;          // as CG_OPEN_SHARED
    uint64_t timeout_ms;  // of an IO; CG_TIMEOUT_FOREVER_MS
    const int *listeners; // sockets that listen; they stay the caller's
    unsigned listener_count;
    unsigned connections_max; // 0: 1024
    const char *clients_file; // keeps the record of clients.h across restarts; NULL: nothing does
    bool relayed;             // all connections come from the TLS relay
    bool allow_remote;        // admit every peer, and not only those of frontends/access.h
    char *error;              // as cg_client_options; used only during the start
    size_t error_size;
};

// ---- Passing everything on to a successor, a newer version of the program

// Connections between two requests each, and the sessions of their volumes.
#define NBD_LEGACY_FORMAT 2U // of `state`; a successor must know it

struct nbd_legacy {
    uint8_t *state;
    size_t length;
    int *fds; // a connection each; they stay the caller's
    unsigned count;
};

// Reads nothing more, waits until what was asked is answered, and then calls `done`, possibly
// inside this call, with 0 and the legacy, which is the callee's to free (nbd_legacy_free). Clients
// wait from now on, until nbd_server_resume or until the successor goes on; those that hold it up
// are closed. -EBUSY: the store does not answer; -ENOTSUP: a volume on a CurveBS cluster is open;
// -ENOMEM. The server goes on then. The reactor's thread.
void nbd_server_pass_on(struct nbd_server *server,
                        void (*done)(void *user, int result, struct nbd_legacy *legacy),
                        void *user);
void nbd_legacy_free(struct nbd_legacy *legacy);

// Goes on with what a predecessor has passed on; right after nbd_server_create. 0, -EPROTO (it is
// of a version that this one does not know), -ENOMEM, -EMFILE: then the server can only leave.
int nbd_server_inherit(struct nbd_server *server, const struct nbd_legacy *legacy);

// There is no successor, or this is it: goes on.
void nbd_server_resume(struct nbd_server *server);

// The successor has everything: as nbd_server_stop, but connections and sessions live on.
void nbd_server_leave(struct nbd_server *server, void (*done)(void *user), void *user);

// Serves from now on. The strings are copied. 0, -EINVAL (mds), -ENOMEM, -EMFILE. The reactor's
// thread.
int nbd_server_create(const struct nbd_server_options *options, const struct cg_home *home,
                      struct nbd_server **out);

// Lets nobody in any more, answers what was asked, for a few seconds at most, closes the
// connections and the volumes, frees the server, and then calls `done`, later. The reactor's
// thread.
void nbd_server_stop(struct nbd_server *server, void (*done)(void *user), void *user);

#endif
