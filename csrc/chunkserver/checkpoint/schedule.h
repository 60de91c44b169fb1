// SPDX-License-Identifier: BSD-3-Clause
//
// A checkpoint that nobody waits for takes its time: if it gave the disk all that it has to write
// back, what the log writes meanwhile would wait behind that. It is in time if it has done as great
// a part of its work as was logged of what the log has room for. Pure.
#ifndef CG_CHUNKSERVER_CHECKPOINT_SCHEDULE_H
#define CG_CHUNKSERVER_CHECKPOINT_SCHEDULE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/clock.h"

#define CG_SCHEDULE_LONGEST_NS (20 * CG_NS_PER_S)

struct cg_schedule {
    uint64_t steps; // in all
    uint64_t done;
    uint64_t tail; // of the log, when it began
    uint64_t room; // bytes that may be logged until it has to be through
    uint64_t began_ns;
    uint64_t rests_until_ns; // see cg_schedule_rest
};

static inline double cg_schedule_part(uint64_t some, uint64_t all) {
    return all > 0 ? (double)some / (double)all : 1;
}

// Which part of all should be done by now, and is not. Negative: more is done than has to be.
static inline double cg_schedule_lag(const struct cg_schedule *schedule, uint64_t tail,
                                     uint64_t now_ns) {
    double by_log = cg_schedule_part(tail - schedule->tail, schedule->room);
    double by_time = cg_schedule_part(now_ns - schedule->began_ns, CG_SCHEDULE_LONGEST_NS);
    double done = schedule->steps > 0 ? cg_schedule_part(schedule->done, schedule->steps) : 0;
    return (by_log > by_time ? by_log : by_time) - done;
}

// The same without the time limit: what the log demands.
static inline double cg_schedule_log_lag(const struct cg_schedule *schedule, uint64_t tail) {
    return cg_schedule_lag(schedule, tail, schedule->began_ns);
}

// While clients read, a step is followed by a rest that is this many times as long. A slow or busy
// disk therefore gets fewer steps.
#define CG_SCHEDULE_REST        31U
#define CG_SCHEDULE_REST_MAX_NS (250 * CG_NS_PER_MS)

// A step has taken the time from `began_ns` until now. The rests of concurrent steps add up.
static inline void cg_schedule_rest(struct cg_schedule *schedule, uint64_t began_ns,
                                    uint64_t now_ns) {
    uint64_t from = schedule->rests_until_ns > now_ns ? schedule->rests_until_ns : now_ns;
    uint64_t until = from + (now_ns - began_ns) * CG_SCHEDULE_REST;
    uint64_t latest = now_ns + CG_SCHEDULE_REST_MAX_NS;
    schedule->rests_until_ns = until < latest ? until : latest;
}

// In units of the room: how far the log may be ahead without a delay, and when it is almost full.
#define CG_SCHEDULE_AHEAD_FREE 0.125
#define CG_SCHEDULE_FULL       1.3
#define CG_SCHEDULE_DELAY_NS   (300 * CG_NS_PER_MS) // halfway between the two

// The delay of a log write, with `logged` bytes since it began. It rises gradually: a hard limit
// would queue entries on the slowest follower, in front of the writes that it leads.
static inline uint64_t cg_schedule_delay_ns(const struct cg_schedule *schedule, uint64_t logged) {
    double used = cg_schedule_part(logged, schedule->room);
    double over = used - cg_schedule_part(schedule->done, schedule->steps) - CG_SCHEDULE_AHEAD_FREE;
    double left = CG_SCHEDULE_FULL - used;
    return over <= 0      ? 0
           : left < 0.001 ? UINT64_MAX
                          : (uint64_t)(CG_SCHEDULE_DELAY_NS * over / left);
}

#endif
