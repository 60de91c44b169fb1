// SPDX-License-Identifier: BSD-3-Clause
//
// An engine stores a volume's data. Checks, limits, range locks, epochs, leases and reservations
// are common to all engines. Functions run on the reactor's thread unless stated otherwise.
#ifndef CG_VOLUME_LOOP_ENGINE_H
#define CG_VOLUME_LOOP_ENGINE_H

#include <stdbool.h>
#include <stdint.h>

#include "volume/outage.h"

struct cg_mds_call;
struct cg_mds_file;
struct cg_volume;
struct vol_io;
struct vol_opening;
struct vol_takeover;
struct vol_transfer;

// What the engine does for this volume. The rest is emulated or refused.
struct vol_capabilities {
    bool read_unaligned;
    bool write_unaligned;
    bool zero;           // VOL_WRITE_ZEROES and VOL_TRIM
    bool zero_allocated; // CG_IO_NO_HOLE without writing data
    bool compare;        // VOL_COMPARE_AND_WRITE within one request
    bool snapshots;      // CG_OP_CHANGES and CG_IO_ONLY_MISSING
    bool hand_over;      // another process can continue the session
};

struct vol_engine {
    uint64_t grace_ns; // cg_volume_grace_ns

    // Sets the capabilities and fills sending.free. `reply` is valid inside the call. Ends with
    // opening->attached, possibly inside the call, unless `close` comes first.
    void (*open)(struct vol_opening *opening, const struct cg_mds_call *reply);
    // No IO is left. Calls `done`, possibly inside the call. If opening has failed, `done` is NULL,
    // everything must stop immediately, and a second call may follow.
    void (*close)(struct cg_volume *volume, void (*done)(struct cg_volume *volume));
    // After `close`, on any thread.
    void (*free)(struct cg_volume *volume);

    // Starts the next piece of a transfer, which has just passed the common checks. Returns false
    // if the transfer waits or has an error.
    bool (*submit)(struct vol_transfer *transfer);
    // Fails the requests that wait, and with `sent` also the others.
    void (*cancel)(struct cg_volume *volume, int error, bool sent);
    // The volume has a new epoch: excludes earlier writers, then calls vol_takeover_finish.
    void (*fence)(struct vol_takeover *takeover);

    // The following may be NULL.

    // The metadata server has described the volume again.
    void (*learn)(struct cg_volume *volume, const struct cg_mds_file *file);
    // The lease, the shared state or vol_io_error has changed: paused requests check again.
    void (*resume)(struct cg_volume *volume);
    // Ends those requests of the transfer that cannot take effect, in the next iteration.
    void (*withdraw)(struct vol_transfer *transfer);
    // Whether the IO would wait for the MDS, as far as the engine knows.
    bool (*needs_mds)(struct cg_volume *volume, const struct cg_io *io);
    // cg_volume_probe_storage.
    enum cg_storage_state (*probe)(struct cg_volume *volume);
    // Reads without a request: 0 or -EAGAIN. `may_wait`: briefly, for a disk. Any thread.
    int (*read_now)(struct cg_volume *volume, void *data, uint64_t length, uint64_t offset,
                    bool may_wait);
    // Starts a read without a transfer. False: it needs one.
    bool (*read_start)(struct vol_io *io);
};

#endif
