// SPDX-License-Identifier: BSD-3-Clause
//
// Fair admission between the volumes of one disk: the policy, without IO or a clock. See
// docs/internals/decisions/0092-fair-admission.md.
//
// A volume with a deep queue of writes is busy, and the others are quiet. While quiet volumes write
// or read from the disk in close succession, the busy ones share a window of unanswered writes, and
// the rest of their queues waits here instead of in front of the disk. The window is the smallest
// that leaves them at least half of the rate that they reach without it. Reads never wait.
//
// A volume's writes are admitted in their order of arrival. A write waits only while its own volume
// has an admitted write, so no volume can starve another.
#ifndef CG_CHUNKSERVER_OPS_FAIR_H
#define CG_CHUNKSERVER_OPS_FAIR_H

#include <stdbool.h>
#include <stdint.h>

#include "base/list.h"

#define CG_FAIR_BUCKETS 256U
// A volume remains busy for so long after its queue was last deep.
#define CG_FAIR_BUSY_NS UINT64_C(100000000)
// Admitted writes that block their volume for so long no longer count. They wait for something
// other than the disk, such as a repair or a majority.
#define CG_FAIR_STUCK_NS UINT64_C(100000000)

struct cg_fair_volume;

// One write, from cg_fair_enter to cg_fair_leave. Zero it before its first use.
struct cg_fair_ticket {
    struct cg_list node;           // linked while it waits
    struct cg_fair_volume *volume; // NULL: it has not entered
    uint64_t generation;           // the volume's, at admission
    uint32_t cost;                 // its bytes, and a fixed amount for the request
    bool busy;                     // its volume was busy when it entered
};

// One read that waits for the disk, from cg_fair_read_begin to cg_fair_read_end. Zero it before
// its first use.
struct cg_fair_read {
    struct cg_fair_volume *volume; // NULL: it has not begun
    uint64_t began_ns;
    uint32_t cost;
    bool quiet;
};

// A measurement of the busy volumes' rate.
struct cg_fair_round {
    uint64_t active_ns; // in which they had admitted writes
    uint64_t answered, peak_admitted, peak_demand;
};

// All amounts are costs, and rates are costs per nanosecond.
struct cg_fair {
    struct cg_list bucket[CG_FAIR_BUCKETS];
    struct cg_list idle;    // volumes without requests, the reusable ones first
    struct cg_list blocked; // volumes with waiting writes

    uint32_t busy_volumes;  // that have unanswered writes
    uint64_t busy_demand;   // of these writes
    uint64_t busy_admitted; // of the admitted tickets that are busy

    uint32_t quiet_requests;  // unanswered
    uint64_t quiet_until_ns;  // the next one is expected until then
    bool quiet_active;        // the last one came as expected
    uint64_t quiet_volume_id; // of the last one
    bool quiet_reads;         // the last one was a read
    uint64_t linger_ns;

    struct cg_fair_round open, limited; // without and with the window
    uint64_t accounted_ns;
    uint64_t draining; // admitted without the window, and not yet answered
    double open_rate;  // 0: not measured yet
    uint64_t open_rate_until_ns;
    double window;

    uint64_t delayed; // writes that had to wait, in total
};

void cg_fair_init(struct cg_fair *fair);
// Frees the volumes. Their tickets must not be used afterwards.
void cg_fair_destroy(struct cg_fair *fair);

// A write of `bytes` arrives. True: it is admitted, also if there is no memory to track it. False:
// it waits until cg_fair_next returns it.
bool cg_fair_enter(struct cg_fair *fair, struct cg_fair_ticket *ticket, uint64_t volume_id,
                   uint32_t bytes, uint64_t now_ns);

// The write is answered, whether it was admitted or still waits. Ignores a ticket that has not
// entered.
void cg_fair_leave(struct cg_fair *fair, struct cg_fair_ticket *ticket, uint64_t now_ns);

// A read of `bytes` has missed the page cache. It counts like a quiet volume's write, unless its
// volume is busy or has a deep queue of reads.
void cg_fair_read_begin(struct cg_fair *fair, struct cg_fair_read *read, uint64_t volume_id,
                        uint32_t bytes, uint64_t now_ns);

// The disk has answered. Ignores a read that has not begun.
void cg_fair_read_end(struct cg_fair *fair, struct cg_fair_read *read, uint64_t now_ns);

// Admits one waiting write, or returns NULL. While writes wait, call it after cg_fair_leave, and at
// least every CG_FAIR_STUCK_NS.
struct cg_fair_ticket *cg_fair_next(struct cg_fair *fair, uint64_t now_ns);

// Moves the waiting tickets that match to `out`. The caller must pass each to cg_fair_leave.
void cg_fair_withdraw(struct cg_fair *fair,
                      bool (*matches)(struct cg_fair_ticket *ticket, const void *context),
                      const void *context, struct cg_list *out);

static inline bool cg_fair_has_waiting(const struct cg_fair *fair) {
    return !cg_list_empty(&fair->blocked);
}

#endif
