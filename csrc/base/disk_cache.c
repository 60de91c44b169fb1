// SPDX-License-Identifier: BSD-3-Clause
#include "base/disk_cache.h"

#include <assert.h>
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

#define PAGE 4096U

#ifndef SYS_cachestat
#define SYS_cachestat 451 // since Linux 6.5, on x86-64 and arm64 alike
#endif

bool cg_read_goes_direct(struct cg_disk *disk, int handle, uint64_t end) {
    assert(end >= PAGE && end % PAGE == 0);
    if (disk->ops->is_cached(disk, handle, end - PAGE)) {
        return false;
    }
    disk->ops->prefetch(disk, handle, end - PAGE);
    return true;
}

// A miss starts no IO in Linux 6.1. Later kernels begin to read the page.
static bool reads_without_waiting(struct cg_disk *disk, int handle, uint64_t offset) {
    (void)disk;
    uint8_t byte;
    struct iovec iov = {.iov_base = &byte, .iov_len = 1};
    ssize_t result = preadv2(handle, &iov, 1, (off_t)offset, RWF_NOWAIT);
    return result >= 0 || errno != EAGAIN;
}

// Only cachestat also finds a page that the kernel is still reading.
bool cg_disk_is_cached(struct cg_disk *disk, int handle, uint64_t offset) {
    struct {
        uint64_t offset, length;
    } range = {offset, PAGE};
    struct {
        uint64_t cached, dirty, writeback, evicted, recently_evicted;
    } pages = {0};
    if (syscall(SYS_cachestat, handle, &range, &pages, 0) != 0) {
        return reads_without_waiting(disk, handle, offset);
    }
    return pages.cached > 0;
}

void cg_disk_prefetch(struct cg_disk *disk, int handle, uint64_t offset) {
    (void)disk;
    (void)posix_fadvise(handle, (off_t)offset, PAGE, POSIX_FADV_WILLNEED);
}

// Without cachestat: the kernel refuses it for another user's file, and the system call filter of a
// program that links the library may kill the process for it.
struct cg_disk *cg_disk_of_others(void) {
    static const struct cg_disk_ops ops = {.is_cached = reads_without_waiting,
                                           .prefetch = cg_disk_prefetch};
    static struct cg_disk disk = {.ops = &ops};
    return &disk;
}
