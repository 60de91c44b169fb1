// SPDX-License-Identifier: BSD-3-Clause
//
// Reads from a file that may have to wait for the disk, in the calling thread, and for a while
// only. A read that the kernel has begun cannot be taken back, and a disk may hang for ever: so it
// goes to an io_uring and a buffer of the thread's own, and is left alone there when its time is
// up.
#ifndef CG_VOLUME_LOCAL_DISK_H
#define CG_VOLUME_LOCAL_DISK_H

#include <stdint.h>

#define CG_LOCAL_DISK_MAX (128U << 10) // bytes of a read

// Reads `length` bytes (at most CG_LOCAL_DISK_MAX) at `offset`. Returns where they are, valid until
// this thread's next call; or NULL: io_uring is refused here, the disk took longer than
// `timeout_ns`, has not ended this thread's last read yet, or failed. Any thread.
const uint8_t *cg_local_disk_read(int fd, uint32_t length, uint64_t offset, uint64_t timeout_ns);

#endif
