// SPDX-License-Identifier: BSD-3-Clause
//
// The outages of a pair, which test_catch_up runs.
#ifndef CG_TESTS_CATCHUP_PAIR_H
#define CG_TESTS_CATCHUP_PAIR_H

#include <stdint.h>

void pair_run_seed(uint64_t seed);

#endif
