// SPDX-License-Identifier: BSD-3-Clause
#include "base/limit.h"

#include <assert.h>
#include <stdbool.h>
#include <stdlib.h>

#include "base/clock.h"

#define LONG_DEADLINE_NS (60 * CG_NS_PER_S)

uint32_t cg_limit(uint32_t configured, uint32_t usual, uint32_t least) {
    assert(least > 0 && least <= usual);
    uint32_t limit = configured != 0 ? configured : usual;
    return limit > least && getenv("COPYGATE_LEAST_LIMITS") != NULL ? least : limit;
}

uint64_t cg_deadline_ns(uint64_t usual_ns) {
    bool longer = usual_ns < LONG_DEADLINE_NS && getenv("COPYGATE_LONG_DEADLINES") != NULL;
    return longer ? LONG_DEADLINE_NS : usual_ns;
}
