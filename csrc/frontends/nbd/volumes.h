// SPDX-License-Identifier: BSD-3-Clause
//
// The volumes that a server has open. Connections to the same volume share one opening of it: a
// second one for writing would fence the first. The first visitor opens it, the last one's leaving
// closes it.
#ifndef CG_FRONTENDS_NBD_VOLUMES_H
#define CG_FRONTENDS_NBD_VOLUMES_H

#include "base/list.h"
#include "copygate.h"
#include "frontends/failure.h"
#include "frontends/nbd/message.h"
#include "volume/home.h"
#include "volume/outage.h"

#define NBD_VOLUMES_MAX 4096U

struct nbd_volumes {
    struct cg_client *client;
    struct cg_reactor *reactor;
    const char *mds;     // for messages
    uint32_t flags;      // CG_OPEN_* of all of them
    uint64_t timeout_ms; // of each IO
    struct cg_list all;
    unsigned count;
    bool abandoning;                       // closing does not wait for the store
    bool leaving;                          // closing leaves the sessions to a successor
    void (*emptied)(struct nbd_volumes *); // the last one was closed; may be NULL
};

struct nbd_volume {
    struct nbd_volumes *volumes;
    struct cg_list node;
    struct cg_volume *handle; // NULL: not open
    char *name;               // without the first "/"
    bool busy;                // being opened, opened anew or closed
    bool fenced;              // somebody else has it
    bool lost;                // it was, before its connections were passed on to us: not open here
    struct cg_volume_session *session; // to go on with when it is opened; NULL: a new one
    struct cg_timer again;             // to try that
    bool told;                         // why it has to be tried again
    unsigned visitors;
    unsigned leaving;       // of them: they ask for nothing more
    struct cg_list waiting; // visits that nobody has asked the store for
    struct cg_list asked;   // those that the question under way is for
    struct cg_list queries; // visitors that only query the export
    unsigned query_count;
    uint64_t position; // in the open order, of the visits in `asked`
    unsigned inflight; // IOs with the core
    unsigned inflight_max;
    struct cg_list queue;     // IOs beyond what it takes at once
    unsigned mds_inflight;    // IOs in `queue` or with the core that have `needs_mds`
    struct cg_list mds_queue; // further IOs that need the MDS
    size_t parked_bytes;      // of its requests that wait for a limit (waiting.c)
    struct cg_failures failures;
    unsigned deserted_s; // no IO has completed for so long, and all visitors are leaving
    bool abandoned;      // it is being closed without waiting for its IO
};

// A connection's stay in a volume. Zeroed at first.
struct nbd_visit {
    struct nbd_volume *volume; // NULL: in none
    struct cg_list node;
    bool inherited; // of a connection that a predecessor has passed on
    bool admitted;
    bool leaving;
    bool querying;
    uint64_t position; // in the volume's open order (volume/claim.h)
    // 0, or -errno: then the visit is over, and `reason` says what was wrong and what to do.
    void (*answer)(struct nbd_visit *visit, int result, const char *reason);
};

// Asks for the volume `name`; `answer` comes once, possibly inside this call, unless the visit ends
// before.
void nbd_visit_begin(struct nbd_volumes *volumes, const char *name, struct nbd_visit *visit);

// Sets whether an admitted visitor only queries the export. Such a visit ends, without a callback,
// when the last visitor of the other kind leaves. It would otherwise preserve that visitor's epoch,
// or its fencing, for later connections.
void nbd_visit_set_querying(struct nbd_visit *visit, bool querying);

// The visitor asks for nothing more, but its IO may be under way. Who comes now is answered when
// that is done: a client sends again what its lost connection left unanswered, and a late first
// copy must not overwrite what it writes after the second one.
void nbd_visit_leave(struct nbd_visit *visit);

// None of the visitor's IO is under way. Harmless if the visit is over.
void nbd_visit_end(struct nbd_visit *visit);

struct nbd_io {
    struct cg_io io; // all but `done` and `user`
    struct nbd_volume *volume;
    struct cg_list node;
    bool needs_mds;
    void (*done)(struct nbd_io *io);
};

static inline bool nbd_io_changes(const struct nbd_io *io) {
    return io->io.op == CG_OP_WRITE || io->io.op == CG_OP_WRITE_ZEROES || io->io.op == CG_OP_TRIM;
}

// Whether requests must pass nbd_visit_admit: the volume has limits, or the MDS is down.
bool nbd_volume_is_limited(const struct nbd_volume *volume);

// cg_volume_admit, for a visitor of a limited volume.
void nbd_visit_admit(const struct nbd_visit *visit, struct nbd_io *io);

// Submits a visitor's IO, or has it wait for its turn; `done` comes once, later.
void nbd_visit_submit(const struct nbd_visit *visit, struct nbd_io *io);

// What clients are told.
struct nbd_export_info nbd_volume_info(const struct nbd_volume *volume,
                                       const struct nbd_terms *terms);

// cg_volume_reconnect, for a visitor.
int nbd_volume_reconnect(struct nbd_volume *volume, const struct cg_volume_seen *seen);

// The number of the snapshot that it is; 0: it is none, or not open any more, or nobody knows what
// has changed since.
uint64_t nbd_volume_snapshot(const struct nbd_volume *volume);

// A volume of a predecessor's, before the first visit. `session` NULL: somebody else had taken it.
// 0 or -ENOMEM.
int nbd_volume_inherit(struct nbd_volumes *volumes, const char *name,
                       const struct cg_volume_session *session);
// All are known, and their connections have begun their visits.
void nbd_volumes_inherited(struct nbd_volumes *volumes);

// Their sessions are not passed on after all.
void nbd_volumes_stay(struct nbd_volumes *volumes);

// Requests no longer wait for their volumes' limits.
void nbd_volumes_lift_limits(struct nbd_volumes *volumes);

// As nbd_volumes_abandon, for one open volume whose connections are closed. It can be opened again.
void nbd_volume_abandon(struct nbd_volume *volume);

// IO under way ends with -ESHUTDOWN; volumes are closed without waiting for the store.
void nbd_volumes_abandon(struct nbd_volumes *volumes);

#endif
