// SPDX-License-Identifier: BSD-3-Clause
//
// The comparisons of replicas, which test_catch_up runs.
#ifndef CG_TESTS_CATCHUP_SCRUB_H
#define CG_TESTS_CATCHUP_SCRUB_H

#include <stdint.h>

void scrub_run_seed(uint64_t seed);

#endif
