// SPDX-License-Identifier: BSD-3-Clause
#include "base/disk_fault.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>

#define BLOCK     4096U
#define TRIES_MAX 16U // unreadable blocks of one read
#define PATTERN   0xDB

enum cg_disk_fault cg_disk_fault(enum cg_disk_call call, int64_t error) {
    int number = (int)-error;
    if (call == CG_CALL_SYNC) {
        return CG_FAULT_FATAL; // the kernel may have dropped what it could not write
    }
    if (cg_disk_error_passes(number)) {
        return CG_FAULT_PASSING;
    }
    if (call == CG_CALL_READ) {
        return CG_FAULT_UNREADABLE;
    }
    if (cg_disk_no_space(error) || number == EFBIG) { // the last: of this user's limit
        return CG_FAULT_FULL;
    }
    // What says where the file is cannot be read, or has a wrong checksum.
    bool lost = number == EIO || number == EUCLEAN || number == EBADMSG;
    return call == CG_CALL_OPEN && lost ? CG_FAULT_UNREADABLE : CG_FAULT_FATAL;
}

bool cg_disk_suspends(int64_t error) {
    return cg_disk_no_space(error) || error == -CG_EUNSYNCED;
}

int cg_sync_failed(int fd, int error) {
    if (cg_disk_no_space(error)) {
        (void)posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
    }
    return error;
}

void cg_fill_unreadable(void *data, uint64_t length) {
    memset(data, PATTERN, length);
}

// An error that does not come back is none.
static int64_t read_twice(struct cg_disk *disk, int handle, void *block, uint64_t offset) {
    int64_t got = disk->ops->read(disk, handle, block, BLOCK, offset);
    return got < 0 ? disk->ops->read(disk, handle, block, BLOCK, offset) : got;
}

int64_t cg_read_around(struct cg_disk *disk, int handle, void *data, uint64_t length,
                       uint64_t offset, uint32_t *unreadable) {
    uint32_t lost = 0;
    for (uint64_t at = 0; at < length; at += BLOCK) {
        uint8_t *block = (uint8_t *)data + at;
        int64_t got = lost < TRIES_MAX ? read_twice(disk, handle, block, offset + at) : -EIO;
        if (got < 0 && cg_disk_fault(CG_CALL_READ, got) != CG_FAULT_UNREADABLE) {
            return got;
        }
        if (got < 0) {
            cg_fill_unreadable(block, BLOCK);
            lost++;
        } else if (got < (int64_t)BLOCK) {
            *unreadable += lost;
            return (int64_t)at + got; // the file ends
        }
    }
    *unreadable += lost;
    return (int64_t)length;
}
