// SPDX-License-Identifier: BSD-3-Clause
#include "volume/util/limiter.h"

#include <assert.h>

#include "base/clock.h"

// These keep the arithmetic within 64 bits, whatever a server sends.
#define RATE_MAX      (UINT64_C(1) << 50)
#define UNITS_MAX     (UINT64_C(1) << 33)
#define CREDIT_MAX_NS 1e18

static uint64_t smaller(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

static uint64_t larger(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}

static bool has_burst(struct cg_rate_limit limit) {
    return limit.rate != 0 && limit.burst > limit.rate && limit.burst_s != 0;
}

static bool governs(unsigned kind, enum cg_direction direction) {
    unsigned scope = kind % CG_LIMIT_BYTES; // 0: both directions
    return scope == 0 || scope == 1U + direction;
}

bool cg_limiter_set(struct cg_limiter *limiter, enum cg_limit_kind kind,
                    struct cg_rate_limit limit) {
    assert(kind < CG_LIMIT_KINDS);
    struct cg_rate_limit *old = &limiter->limits[kind];
    if (old->rate == limit.rate && old->burst == limit.burst && old->burst_s == limit.burst_s) {
        return false;
    }
    *old = limit;
    limiter->sustained[kind] =
        (struct cg_pace){.rate = smaller(limit.rate, RATE_MAX), .credit_ns = CG_LIMITER_SLACK_NS};
    limiter->peak[kind] = (struct cg_pace){.credit_ns = CG_LIMITER_SLACK_NS};
    if (has_burst(limit)) {
        double extra = (double)(limit.burst - limit.rate) * (double)limit.burst_s;
        double credit_ns = extra / (double)limit.rate * (double)CG_NS_PER_S;
        limiter->sustained[kind].credit_ns +=
            (uint64_t)(credit_ns < CREDIT_MAX_NS ? credit_ns : CREDIT_MAX_NS);
        limiter->peak[kind].rate = smaller(limit.burst, RATE_MAX);
    }
    return true;
}

bool cg_limiter_applies(const struct cg_limiter *limiter, enum cg_direction direction) {
    for (unsigned kind = 0; kind < CG_LIMIT_KINDS; kind++) {
        if (governs(kind, direction) && limiter->limits[kind].rate != 0) {
            return true;
        }
    }
    return false;
}

static uint64_t pace_ready_ns(const struct cg_pace *pace) {
    return pace->paid_ns > pace->credit_ns ? pace->paid_ns - pace->credit_ns : 0;
}

static uint64_t direction_ready_ns(const struct cg_limiter *limiter, enum cg_direction direction) {
    uint64_t ready_ns = 0;
    for (unsigned kind = 0; kind < CG_LIMIT_KINDS; kind++) {
        if (governs(kind, direction)) {
            ready_ns = larger(ready_ns, pace_ready_ns(&limiter->sustained[kind]));
            ready_ns = larger(ready_ns, pace_ready_ns(&limiter->peak[kind]));
        }
    }
    return ready_ns;
}

enum cg_direction cg_limiter_choose(const struct cg_limiter *limiter,
                                    const uint64_t first[CG_DIRECTIONS], uint64_t now_ns,
                                    uint64_t *wake_ns) {
    enum cg_direction chosen = CG_DIRECTIONS;
    *wake_ns = UINT64_MAX;
    for (enum cg_direction direction = 0; direction < CG_DIRECTIONS; direction++) {
        if (first[direction] == CG_LIMITER_EMPTY) {
            continue;
        }
        uint64_t ready_ns = direction_ready_ns(limiter, direction);
        if (ready_ns > now_ns) {
            *wake_ns = smaller(*wake_ns, ready_ns);
        } else if (chosen == CG_DIRECTIONS || first[direction] < first[chosen]) {
            chosen = direction;
        }
    }
    return chosen;
}

static void pace_charge(struct cg_pace *pace, uint64_t units, uint64_t now_ns) {
    if (pace->rate == 0) {
        return;
    }
    uint64_t scaled = smaller(units, UNITS_MAX) * CG_NS_PER_S + pace->remainder;
    pace->paid_ns = larger(pace->paid_ns, now_ns) + scaled / pace->rate;
    pace->remainder = scaled % pace->rate;
}

static void limiter_charge_from(struct cg_limiter *limiter, enum cg_limit_kind first,
                                enum cg_direction direction, uint64_t bytes, uint64_t now_ns) {
    assert(direction < CG_DIRECTIONS);
    for (unsigned kind = first; kind < CG_LIMIT_KINDS; kind++) {
        if (governs(kind, direction)) {
            uint64_t units = kind < CG_LIMIT_BYTES ? 1 : bytes;
            pace_charge(&limiter->sustained[kind], units, now_ns);
            pace_charge(&limiter->peak[kind], units, now_ns);
        }
    }
}

void cg_limiter_charge(struct cg_limiter *limiter, enum cg_direction direction, uint64_t bytes,
                       uint64_t now_ns) {
    limiter_charge_from(limiter, CG_LIMIT_IOPS, direction, bytes, now_ns);
}

void cg_limiter_charge_bytes(struct cg_limiter *limiter, enum cg_direction direction,
                             uint64_t bytes, uint64_t now_ns) {
    limiter_charge_from(limiter, CG_LIMIT_BYTES, direction, bytes, now_ns);
}
