// SPDX-License-Identifier: BSD-3-Clause
//
// Holds IO back until the volume's limits (limiter.h) let it start. A waiting IO has no deadline,
// range lock or sequence number yet, so it delays neither a snapshot nor other IO, and it cannot
// time out. Only the reactor's thread calls these functions.
//
// While the MDS is down, cg_volume_admit first holds back the requests that need it.
#ifndef CG_VOLUME_THROTTLE_H
#define CG_VOLUME_THROTTLE_H

#include <stdatomic.h>

#include "base/list.h"
#include "base/reactor.h"
#include "volume/util/limiter.h"

struct cg_mds_file;
struct cg_volume;
struct vol_io;

struct vol_throttle {
    bool active;               // some limit is set
    bool on_curvebs;           // a CurveBS cluster's throttle parameters are enforced too
    atomic_bool reads_limited; // any thread: reads must go through the reactor
    bool lifted;               // nothing waits: the volume is being closed
    bool withdrawals;          // some waiting IO has CG_IO_WITHDRAWN
    uint64_t arrivals;
    struct cg_list queues[CG_DIRECTIONS]; // vol_transfer; `cursor` is the arrival number
    struct cg_timer timer;
    struct cg_limiter limiter;
    void (*expect_change)(struct cg_volume *volume);
    struct cg_list held; // vol_transfer: admissions that wait for the MDS
    struct cg_timer held_timer;
    void (*call_mds)(struct cg_volume *volume);
};

// `expect_change` is called when a change begins to wait on a volume that is not yet taken over.
// `call_mds` sends any request to the MDS, whose answer shows that it is back.
void vol_throttle_init(struct cg_volume *volume, void (*expect_change)(struct cg_volume *volume),
                       void (*call_mds)(struct cg_volume *volume));

// Applies the limits that the metadata server reports, also to IO that is waiting.
void vol_throttle_learn(struct cg_volume *volume, const struct cg_mds_file *file);

// Takes a checked IO of a volume with limits. Now or later, it goes to its `resume` or vol_io_end.
void vol_throttle_submit(struct vol_io *io);

// Ends the waiting IO that has CG_IO_WITHDRAWN, in the next iteration and without charging it.
void vol_throttle_withdraw(struct cg_volume *volume);

// Ends the waiting IO of one direction with `error`.
void vol_throttle_fail_queue(struct cg_volume *volume, enum cg_direction direction, int error);

// Ends all waiting IO with `error`.
void vol_throttle_fail(struct cg_volume *volume, int error);

#endif
