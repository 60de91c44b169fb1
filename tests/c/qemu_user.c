// SPDX-License-Identifier: BSD-3-Clause
//
// Two system calls that qemu-user 7.2 lacks. packaging/test-arm64.sh preloads this file.
#include <sys/uio.h>
#include <unistd.h>

// Waits for the disk despite RWF_NOWAIT.
ssize_t preadv2(int fd, const struct iovec *iov, int count, off_t offset, int flags) {
    (void)flags;
    return preadv(fd, iov, count, offset);
}

ssize_t pwritev2(int fd, const struct iovec *iov, int count, off_t offset, int flags) {
    ssize_t written = pwritev(fd, iov, count, offset);
    return written >= 0 && (flags & RWF_DSYNC) != 0 && fdatasync(fd) != 0 ? -1 : written;
}
