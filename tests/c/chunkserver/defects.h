// SPDX-License-Identifier: BSD-3-Clause
//
// Shows that a simulator can fail.
#ifndef CG_TESTS_DEFECTS_H
#define CG_TESTS_DEFECTS_H

#include <stdbool.h>
#include <stdint.h>

#include "chunkserver/log/defect.h"

// test_store_trio looks for the first defects, then test_store_repack, test_catch_up,
// test_catch_up_versions, catchup_pair.c and catchup_scrub.c.
#define DEFECTS_OF_REPACKING   CG_DEFECT_MOVED_BEFORE_SYNC
#define DEFECTS_OF_CATCHING_UP CG_DEFECT_CHANGE_FORGOTTEN
#define DEFECTS_OF_VERSIONS    CG_DEFECT_VERSION_SKIPPED
#define DEFECTS_OF_PAIRS       CG_DEFECT_SPARSE_COPIED_AS_DATA
#define DEFECTS_OF_SCRUBS      CG_DEFECT_SNAPSHOTS_NOT_COMPARED

// Whether there is a seed for each defect from `first` to before `end` that passes without it, and
// aborts with it. Prints a line for each.
bool defects_are_found(void (*run_seed)(uint64_t seed), enum cg_store_defect first,
                       enum cg_store_defect end);

#endif
