// SPDX-License-Identifier: BSD-3-Clause
// The volumes that a server has open. All connections to a volume share one handle, because a
// second handle that writes would fence the first. A visit is one connection's use of a volume, and
// a visitor is a connection whose visit was admitted. The first visit opens the volume, and the end
// of the last one closes it.
//
// Everything here runs on the reactor's thread.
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
    uint32_t flags;      // CG_OPEN_* flags for all volumes
    uint64_t timeout_ms; // of each IO
    struct cg_list all;
    unsigned count;
    bool abandoning;                       // closing does not wait for IO
    bool leaving;                          // closing hands the sessions over to a successor
    void (*emptied)(struct nbd_volumes *); // called when no volume is left; may be NULL
};

struct nbd_volume {
    struct nbd_volumes *volumes;
    struct cg_list node;
    struct cg_volume *handle; // NULL: not open
    char *name;               // without the leading "/"
    bool busy;                // being opened, joined or closed
    bool fenced;              // another client has taken it over
    bool lost;                // inherited, but fenced or not resumable: it has no handle here
    struct cg_volume_session *session; // the inherited session to resume; NULL: open a new one
    struct cg_timer again;             // retries resuming `session`
    bool told;                         // the reason for the retries has been logged
    unsigned visitors;
    unsigned leaving;       // visitors that submit no further requests
    struct cg_list waiting; // visits for which no open or join has been started
    struct cg_list asked;   // visits that the open or join in progress will answer
    struct cg_list queries; // visitors that only query the export
    unsigned query_count;
    uint64_t position; // in the open order, of the visits in `asked`
    unsigned inflight; // IOs submitted to the core
    unsigned inflight_max;
    struct cg_list queue;     // IOs beyond inflight_max
    unsigned mds_inflight;    // IOs with `needs_mds` that are in `queue` or in the core
    struct cg_list mds_queue; // further IOs that need the MDS
    size_t parked_bytes;      // of its requests that wait for a limit (waiting.c)
    struct cg_failures failures;
    unsigned deserted_s; // seconds without a completed IO while all visitors are leaving
    bool abandoned;      // it is being closed without waiting for its IO
};

// A connection's use of a volume. Initially zero.
struct nbd_visit {
    struct nbd_volume *volume; // NULL: the visit has not begun, or has ended
    struct cg_list node;
    bool inherited; // the connection was handed over by a predecessor
    bool admitted;
    bool leaving;
    bool querying;
    uint64_t position; // in the volume's open order (volume/claim.h)
    // `result` is 0 if the visit is admitted. With a negative errno the visit has ended, and
    // `reason` describes the error and what to do.
    void (*answer)(struct nbd_visit *visit, int result, const char *reason);
};

// Begins a visit to the volume `name`. `answer` is called once, possibly inside this call, unless
// the caller ends the visit first.
void nbd_visit_begin(struct nbd_volumes *volumes, const char *name, struct nbd_visit *visit);

// Sets whether an admitted visitor only queries the export. Such a visit ends, without a callback,
// when the last visitor of the other kind leaves. It would otherwise preserve that visitor's epoch,
// or its fencing, for later connections.
void nbd_visit_set_querying(struct nbd_visit *visit, bool querying);

// Reports that the visitor submits no further requests, although its IO may still be in flight. New
// visits are answered only after this visit has ended. A client that reconnects repeats its
// unanswered writes, and a late original must not overwrite what the client writes after the
// repeat.
void nbd_visit_leave(struct nbd_visit *visit);

// Ends the visit. None of its IO may be in flight. Does nothing if the visit has already ended.
void nbd_visit_end(struct nbd_visit *visit);

struct nbd_io {
    struct cg_io io; // the caller sets all but `done` and `user`
    struct nbd_volume *volume;
    struct cg_list node;
    bool needs_mds;
    void (*done)(struct nbd_io *io);
};

static inline bool nbd_io_changes(const struct nbd_io *io) {
    return io->io.op == CG_OP_WRITE || io->io.op == CG_OP_WRITE_ZEROES || io->io.op == CG_OP_TRIM;
}

// Returns true if requests must pass nbd_visit_admit: the volume has limits, or the MDS is down.
bool nbd_volume_is_limited(const struct nbd_volume *volume);

// cg_volume_admit, for a visitor of a limited volume.
void nbd_visit_admit(const struct nbd_visit *visit, struct nbd_io *io);

// Submits a visitor's IO, or queues it until the core has a free slot. `done` is called once. If
// the volume is `lost`, that happens inside this call, with -ESHUTDOWN.
void nbd_visit_submit(const struct nbd_visit *visit, struct nbd_io *io);

// Returns the description of the export that clients receive.
struct nbd_export_info nbd_volume_info(const struct nbd_volume *volume,
                                       const struct nbd_terms *terms);

// cg_volume_reconnect, for a visitor.
int nbd_volume_reconnect(struct nbd_volume *volume, const struct cg_volume_seen *seen);

// Returns the number of the snapshot that the volume shows. Returns 0 if it is not a snapshot, is
// `lost`, or is suspect, so that the changes since then are unknown.
uint64_t nbd_volume_snapshot(const struct nbd_volume *volume);

// Adds a volume that a predecessor had open. Call it before the volume's first visit. `session` is
// copied, and is NULL if another client had taken the volume over. Returns 0 or -ENOMEM.
int nbd_volume_inherit(struct nbd_volumes *volumes, const char *name,
                       const struct cg_volume_session *session);
// Call it once all inherited volumes are added and their connections have begun their visits. Drops
// the volumes that have no visit.
void nbd_volumes_inherited(struct nbd_volumes *volumes);

// Cancels a handover: the volumes keep their sessions (cg_volume_stay).
void nbd_volumes_stay(struct nbd_volumes *volumes);

// Stops requests from waiting for their volumes' limits.
void nbd_volumes_lift_limits(struct nbd_volumes *volumes);

// As nbd_volumes_abandon, for one open volume whose connections are closed. It can be opened again.
void nbd_volume_abandon(struct nbd_volume *volume);

// Closes all volumes without waiting for their IO, which fails with -ESHUTDOWN.
void nbd_volumes_abandon(struct nbd_volumes *volumes);

#endif
