// SPDX-License-Identifier: BSD-3-Clause
//
// Limits that tests can change: on what exists at once (files, chunks, requests), and on time.
#ifndef CG_BASE_LIMIT_H
#define CG_BASE_LIMIT_H

#include <stdint.h>

// What was configured, or the `usual` limit if that is 0. With COPYGATE_LEAST_LIMITS in the
// environment at most `least`, with which everything works still: for tests, which see in that way
// what only a busy server sees otherwise (`meson test --setup least --suite limits`).
uint32_t cg_limit(uint32_t configured, uint32_t usual, uint32_t least);

// Returns `usual_ns`, or at least a minute with COPYGATE_LONG_DEADLINES in the environment. Tests
// set it, so that a deadline that is not their subject does not expire on a busy machine.
uint64_t cg_deadline_ns(uint64_t usual_ns);

#endif
