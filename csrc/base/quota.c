// SPDX-License-Identifier: BSD-3-Clause
#include "base/quota.h"

#include <linux/dqblk_xfs.h>
#include <linux/quota.h>
#include <stdbool.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define BASIC_BLOCK_BYTES 512U

// The commands of XFS work on every file system with quotas. Unlike Q_GETQUOTA, they tell whether
// limits are enforced or usage is only counted.
static bool quota_query(int directory, unsigned command, unsigned type, unsigned id, void *out) {
    return syscall(SYS_quotactl_fd, directory, QCMD(command, type), id, out) == 0;
}

static void quota_lower(uint64_t limit, uint64_t used, uint64_t *available, uint64_t *total) {
    if (limit == 0) {
        return;
    }
    uint64_t left = limit > used ? limit - used : 0;
    if (*total == 0 || left < *available) {
        *available = left;
    }
    if (*total == 0 || limit < *total) {
        *total = limit;
    }
}

static void quota_apply_one(int directory, unsigned type, unsigned id, enum cg_quota_unit unit,
                            uint64_t *available, uint64_t *total) {
    unsigned enforced = type == USRQUOTA ? FS_QUOTA_UDQ_ENFD : FS_QUOTA_GDQ_ENFD;
    struct fs_quota_statv state = {.qs_version = FS_QSTATV_VERSION1};
    struct fs_disk_quota quota = {0};
    if (!quota_query(directory, Q_XGETQSTATV, type, 0, &state) ||
        (state.qs_flags & enforced) == 0 ||
        !quota_query(directory, Q_XGETQUOTA, type, id, &quota)) {
        return;
    }
    if (unit == CG_QUOTA_FILES) {
        quota_lower(quota.d_ino_hardlimit, quota.d_icount, available, total);
        quota_lower(quota.d_ino_softlimit, quota.d_icount, available, total);
        return;
    }
    uint64_t used = quota.d_bcount * BASIC_BLOCK_BYTES;
    quota_lower(quota.d_blk_hardlimit * BASIC_BLOCK_BYTES, used, available, total);
    quota_lower(quota.d_blk_softlimit * BASIC_BLOCK_BYTES, used, available, total);
}

void cg_quota_apply(int directory, enum cg_quota_unit unit, uint64_t *available, uint64_t *total) {
    uid_t user = geteuid();
    struct stat status;
    if (user == 0 || fstat(directory, &status) < 0) {
        return;
    }
    quota_apply_one(directory, USRQUOTA, user, unit, available, total);
    gid_t group = (status.st_mode & S_ISGID) != 0 ? status.st_gid : getegid();
    if (group != 0) { // XFS keeps its default limits there, and does not enforce them
        quota_apply_one(directory, GRPQUOTA, group, unit, available, total);
    }
}
