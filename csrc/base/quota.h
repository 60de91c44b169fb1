// SPDX-License-Identifier: BSD-3-Clause
//
// User and group quotas. statfs(2) ignores them, although it shows project quotas.
#ifndef CG_BASE_QUOTA_H
#define CG_BASE_QUOTA_H

#include <stdint.h>

enum cg_quota_unit { CG_QUOTA_BYTES, CG_QUOTA_FILES };

// Lowers `available` and `total` to the enforced quotas of the files that this process creates in
// the directory. A `total` of 0 is unlimited. A soft limit counts, because it becomes a hard one.
//
// Changes nothing for root, whom most quotas do not bind, or if the kernel does not report them:
// before Linux 5.14, on Btrfs, or if a filter denies quotactl_fd(2). Any thread may call it.
void cg_quota_apply(int directory, enum cg_quota_unit unit, uint64_t *available, uint64_t *total);

#endif
