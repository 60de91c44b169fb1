// SPDX-License-Identifier: BSD-3-Clause
//
// Enters nbdkit's connections in the record of nbd/clients.h, so that a client that reconnects,
// also to a new nbdkit process, cannot take its volume back from a newer writer. A stopping nbdkit
// does not close its connections' handles, so their entries stay. Any thread.
#ifndef CG_FRONTENDS_NBDKIT_CLIENTS_H
#define CG_FRONTENDS_NBDKIT_CLIENTS_H

#include <stdatomic.h>
#include <stdbool.h>

#include "frontends/nbdkit_volumes.h"

enum nbd_unchecked { NBD_UNCHECKED_NONE, NBD_UNCHECKED_READS, NBD_UNCHECKED_ALL };

// One connection. Initially zero.
struct nbd_recorded {
    struct nbd_client *client; // NULL: it needs no record
    struct cg_volume *volume;
    _Atomic enum nbd_unchecked unchecked; // the requests that need no further check
    bool has_requested;
    bool was_reset; // set it before nbd_record_leave
};

// Loads the record of the server at the socket `listener`. With -1, it is kept only in memory.
// Without this call, no connection is recorded.
void nbd_record_start(int listener);

// Call it before the volumes are closed. nbd_record_leave does nothing afterwards.
void nbd_record_stop(void);

// Records the current connection durably. Returns 0, or -1 after nbdkit_error.
int nbd_record_enter(struct nbd_recorded *recorded, const struct nbd_volume *volume);

// nbd_record_save makes it durable.
void nbd_record_leave(struct nbd_recorded *recorded);
void nbd_record_save(void);

int nbd_record_check(struct nbd_recorded *recorded, bool changes);

// Returns 0 if a request may run, and otherwise -ECONNABORTED.
static inline int nbd_record_admit(struct nbd_recorded *recorded, bool changes) {
    enum nbd_unchecked needed = changes ? NBD_UNCHECKED_ALL : NBD_UNCHECKED_READS;
    return atomic_load(&recorded->unchecked) >= needed ? 0 : nbd_record_check(recorded, changes);
}

#endif
