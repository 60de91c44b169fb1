// SPDX-License-Identifier: BSD-3-Clause
//
// Log writes that find no space. Segments are preallocated, but a sparse copy, a snapshot, a
// reflink or thin provisioning can still make an overwrite need space. Such a write is repeated
// from its own buffers, so nothing depends on what the kernel kept of it. Until it succeeds, it is
// a slow write: nothing behind it is acknowledged, and a crash leaves a torn tail.
#include <errno.h>
#include <string.h>

#include "base/log.h"
#include "chunkserver/wal/state.h"

// Removes what a short write has written. False: nothing is left.
static bool advance(struct cg_file_op *op, struct iovec *iov, size_t written) {
    op->offset += written;
    int whole = 0;
    while (whole < op->iovcnt && written >= iov[whole].iov_len) {
        written -= iov[whole++].iov_len;
    }
    if (whole == op->iovcnt) {
        return false;
    }
    op->iovcnt -= whole;
    memmove(iov, iov + whole, (size_t)op->iovcnt * sizeof(*iov));
    iov->iov_base = (uint8_t *)iov->iov_base + written;
    iov->iov_len -= written;
    return true;
}

static void park(struct cg_wal *wal, struct cg_file_op *op) {
    if (!wal->blocked) {
        cg_log(CG_LOG_WARNING, "wal: the disk is full: %s; writes wait for free space",
               strerror((int)-op->result));
    }
    wal->blocked = true;
    cg_list_push_back(&wal->parked, &op->node);
}

bool wal_write_continues(struct cg_wal *wal, struct cg_file_op *op, struct iovec *iov,
                         uint32_t bytes) {
    if (op->result > 0) { // writing the rest reveals the reason
        if (!advance(op, iov, (size_t)op->result)) {
            op->result = bytes;
            return false;
        }
    } else if (!cg_disk_no_space(op->result) || wal->error != 0) {
        op->result = op->result < 0 ? op->result : -EIO;
        return false;
    } else if (wal->make_room == NULL || !wal->make_room(wal->segments.room_context, op->result)) {
        if (!wal->impatient) {
            park(wal, op);
        }
        return !wal->impatient;
    }
    wal->disk->ops->submit(wal->disk, op);
    return true;
}

void wal_repeat_parked(struct cg_wal *wal) {
    struct cg_list *node;
    while ((node = cg_list_pop_front(&wal->parked)) != NULL) {
        wal->disk->ops->submit(wal->disk, CG_CONTAINER_OF(node, struct cg_file_op, node));
    }
}

bool cg_wal_blocked(const struct cg_wal *wal) {
    return wal->blocked && wal->error == 0;
}

void cg_wal_stop_waiting(struct cg_wal *wal) {
    wal->impatient = true;
    wal_repeat_parked(wal);
}
