// SPDX-License-Identifier: BSD-3-Clause
//
// Rate limits of one open volume. Pure: the caller supplies the time and keeps the requests.
//
// A request starts as soon as no limit of its direction is in debt, and is charged afterwards. So
// its size never delays it: a large request cannot starve, and the requests behind it wait instead.
#ifndef CG_VOLUME_LIMITER_H
#define CG_VOLUME_LIMITER_H

#include <stdbool.h>
#include <stdint.h>

// Every rate may be exceeded by this much of its own time, which absorbs late timers and clients.
#define CG_LIMITER_SLACK_NS UINT64_C(100000000)
#define CG_LIMITER_EMPTY    UINT64_MAX

// In the order of CurveBS's ThrottleType.
enum cg_limit_kind {
    CG_LIMIT_IOPS,
    CG_LIMIT_READ_IOPS,
    CG_LIMIT_WRITE_IOPS,
    CG_LIMIT_BYTES,
    CG_LIMIT_READ_BYTES,
    CG_LIMIT_WRITE_BYTES,
    CG_LIMIT_KINDS,
};

enum cg_direction { CG_DIRECTION_READ, CG_DIRECTION_WRITE, CG_DIRECTIONS };

// The unit is an operation or a byte.
struct cg_rate_limit {
    uint64_t rate;    // units per second; 0: unlimited
    uint64_t burst;   // units per second during a burst; ignored unless above `rate`
    uint64_t burst_s; // how long a burst lasts after enough idle time
};

struct cg_pace {
    uint64_t rate;      // 0: unlimited
    uint64_t credit_ns; // how far `paid_ns` may be ahead of the clock
    uint64_t paid_ns;   // when all that was charged would have been done at `rate`
    uint64_t remainder; // of `paid_ns`, in 1/rate ns
};

// Zeroed, it has no limits.
struct cg_limiter {
    struct cg_rate_limit limits[CG_LIMIT_KINDS];
    struct cg_pace sustained[CG_LIMIT_KINDS];
    struct cg_pace peak[CG_LIMIT_KINDS];
};

// Sets one limit. A changed limit starts without debt and with its whole burst. Returns whether it
// has changed.
bool cg_limiter_set(struct cg_limiter *limiter, enum cg_limit_kind kind,
                    struct cg_rate_limit limit);

bool cg_limiter_applies(const struct cg_limiter *limiter, enum cg_direction direction);

// Chooses between two FIFO queues. `first` has the arrival number of each queue's first request, or
// CG_LIMITER_EMPTY. Returns the direction of the oldest one that may start now. Otherwise returns
// CG_DIRECTIONS and sets `wake_ns` to when one may, or to UINT64_MAX if both queues are empty.
enum cg_direction cg_limiter_choose(const struct cg_limiter *limiter,
                                    const uint64_t first[CG_DIRECTIONS], uint64_t now_ns,
                                    uint64_t *wake_ns);

// Charges one operation that starts now.
void cg_limiter_charge(struct cg_limiter *limiter, enum cg_direction direction, uint64_t bytes,
                       uint64_t now_ns);

// Charges further bytes of an operation that was already charged.
void cg_limiter_charge_bytes(struct cg_limiter *limiter, enum cg_direction direction,
                             uint64_t bytes, uint64_t now_ns);

#endif
