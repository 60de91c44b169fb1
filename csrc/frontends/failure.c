// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/failure.h"

#include <errno.h>
#include <inttypes.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"

const char *cg_failure_reason(int error) {
    switch (error) {
    case ESTALE:
        return "another client has taken the volume over; this client is fenced";
    case ECONNABORTED:
        return "this client has reconnected after another one wrote to the volume; it is fenced";
    case ETIMEDOUT:
        return "the cluster did not respond before the deadline (timeout=)";
    case EACCES:
        return "the cluster refuses this client's identity; an earlier message gives the reason";
    case EPERM:
        return "an iSCSI host uses the volume";
    case EBADMSG:
        return "the stored data fails its checksum";
    case ENOSPC:
        return "a chunk store is full (no free space or no inodes): run `copygate status` for "
               "details, or `ceph df` for a linked volume";
    case EIO:
        return "the cluster reported an IO error";
    case ESHUTDOWN:
        return "the volume is being closed";
    default:
        return strerror(error);
    }
}

static const char *operation(const struct cg_io *io) {
    static const char *const names[] = {
        [CG_OP_READ] = "read",       [CG_OP_WRITE] = "write", [CG_OP_WRITE_ZEROES] = "write zeroes",
        [CG_OP_TRIM] = "trim",       [CG_OP_FLUSH] = "flush", [CG_OP_BLOCK_STATUS] = "block status",
        [CG_OP_CHANGES] = "changes",
    };
    return names[io->op];
}

void cg_failures_log(struct cg_failures *failures, uint64_t now_ns, const char *volume,
                     const struct cg_io *io) {
    if (failures->logged_ns != 0 && now_ns - failures->logged_ns < CG_NS_PER_S) {
        failures->suppressed++;
        return;
    }
    cg_log(CG_LOG_ERROR, "volume %s: %s of %" PRIu64 " bytes at %" PRIu64 " failed: %s", volume,
           operation(io), io->length, io->offset, cg_failure_reason(-io->result));
    if (failures->suppressed > 0) {
        cg_log(CG_LOG_ERROR, "volume %s: %u more failures since the last message", volume,
               failures->suppressed);
    }
    failures->logged_ns = now_ns;
    failures->suppressed = 0;
}
