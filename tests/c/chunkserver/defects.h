// SPDX-License-Identifier: BSD-3-Clause
//
// Shows that a simulator can fail.
#ifndef CG_TESTS_DEFECTS_H
#define CG_TESTS_DEFECTS_H

#include <stdbool.h>
#include <stdint.h>

// Whether there is a seed for each defect of log/defect.h that passes without it, and aborts with
// it. Prints a line for each.
bool defects_are_found(void (*run_seed)(uint64_t seed));

#endif
