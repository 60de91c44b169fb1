// SPDX-License-Identifier: BSD-3-Clause
//
// The file interface of everything durable. The real one goes to the kernel; the simulated one
// (tests/c) keeps what was synced apart from what was not, so that power loss can be played at any
// point. Code that writes durable data uses nothing but this.
//
// Handles are small integers, descriptors for the real disk. Paths are relative to the disk's
// folder. All functions return 0 or a count, or a negative errno.
#ifndef CG_BASE_DISK_H
#define CG_BASE_DISK_H

#include <errno.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

#include "base/reactor.h"

struct cg_disk;

// The errno of a call that has changed something, and then found no space to make that durable.
#define CG_EUNSYNCED EXFULL

// Whether overwriting a file needs new space.
enum cg_backing {
    CG_BACKING_ALLOCATED, // no, unless a snapshot or a reflink shares its blocks
    CG_BACKING_SPARSE,    // in its holes
    CG_BACKING_COPIED,    // always: it is a copy-on-write file on Btrfs, and new files are not
};

struct cg_disk_ops {
    // flags as open(2): O_RDWR, O_CREAT, O_EXCL, O_DIRECT, O_DSYNC. Returns a handle.
    int (*open)(struct cg_disk *disk, const char *path, int flags);
    void (*close)(struct cg_disk *disk, int handle);
    int (*rename)(struct cg_disk *disk, const char *from, const char *to);
    // The same, and syncs the folder of `to`. -EIO or -CG_EUNSYNCED: it may have happened, or
    // come to nothing later; after any other failure it has not.
    int (*replace)(struct cg_disk *disk, const char *from, const char *to);
    // Gives the file a second name, which must not exist.
    int (*link)(struct cg_disk *disk, const char *from, const char *to);
    int (*unlink)(struct cg_disk *disk, const char *path);
    int (*mkdir)(struct cg_disk *disk, const char *path); // 0 also when it is there already
    // Makes creations, renames and removals in the folder durable. "" is the disk's own folder. A
    // failure that passes (cg_disk_error_passes) means that no sync was begun.
    int (*sync_directory)(struct cg_disk *disk, const char *path);
    // Calls `each` for every entry but "." and ".."; stops at the first non-zero return and returns
    // it.
    int (*list)(struct cg_disk *disk, const char *path,
                int (*each)(void *context, const char *name), void *context);
    int64_t (*size)(struct cg_disk *disk, int handle);
    enum cg_backing (*backing)(struct cg_disk *disk, int handle);
    // Bit i: the file system has no space allocated for the i-th 4 KiB from `offset` on, or cannot
    // tell. `count` is 1 to 64.
    uint64_t (*holes)(struct cg_disk *disk, int handle, uint64_t offset, uint32_t count);
    int (*truncate)(struct cg_disk *disk, int handle, uint64_t length);
    int (*allocate)(struct cg_disk *disk, int handle, uint64_t offset, uint64_t length);
    // Blocking, for start-up and rare work. A short read means the end of the file.
    int64_t (*read)(struct cg_disk *disk, int handle, void *data, uint64_t length, uint64_t offset);
    int64_t (*write)(struct cg_disk *disk, int handle, const void *data, uint64_t length,
                     uint64_t offset);
    int (*sync)(struct cg_disk *disk, int handle); // fdatasync
    // Reads what is in the page cache without blocking: bytes, or -EAGAIN when it is not all there.
    int64_t (*read_cached)(struct cg_disk *disk, int handle, const struct iovec *iov, int iovcnt,
                           uint64_t offset);
    // Whether the page cache has the 4 KiB at `offset`; also true if the file system cannot tell.
    // A miss may have the effect of `prefetch`.
    bool (*is_cached)(struct cg_disk *disk, int handle, uint64_t offset);
    // Begins to read the 4 KiB at `offset` into the page cache, and does not wait for them.
    void (*prefetch)(struct cg_disk *disk, int handle, uint64_t offset);
    // Asynchronous; op->fd is the handle. See cg_reactor_file.
    void (*submit)(struct cg_disk *disk, struct cg_file_op *op);
    // See cg_reactor_dispatch_files.
    void (*dispatch)(struct cg_disk *disk);
    // Bytes free for ordinary use and in all. This and `inodes` respect quotas (quota.h).
    int (*space)(struct cg_disk *disk, uint64_t *free_bytes, uint64_t *total_bytes);
    // Files that can still be made, and in all; 0 in all: the file system has no such limit.
    int (*inodes)(struct cg_disk *disk, uint64_t *free_files, uint64_t *total_files);
};

struct cg_disk {
    const struct cg_disk_ops *ops;
};

// Whether an errno says that descriptors, memory or time were short, and nothing of the disk: the
// call may be made again. Never so for a sync.
static inline bool cg_disk_error_passes(int error) {
    switch (error) {
    case EINTR:
    case EAGAIN:
    case EBUSY:
    case ENOMEM:
    case ENOBUFS:
    case EMFILE:
    case ENFILE:
        return true;
    default:
        return false;
    }
}

// Whether a result (-errno) says that the file system or a quota has no space or inodes left.
static inline bool cg_disk_no_space(int64_t error) {
    return error == -ENOSPC || error == -EDQUOT;
}

// The real disk at `folder` (must exist). On Btrfs, it creates files without copy on write. An
// exclusive lock on the file "lock" inside it is held until cg_disk_close: -EBUSY if another
// process holds it. `reactor` runs the asynchronous operations.
int cg_disk_open(const char *folder, struct cg_reactor *reactor, struct cg_disk **out);
void cg_disk_close(struct cg_disk *disk);

// Keeps so many descriptors for the disk's files, its own folder aside: whatever else the process
// opens, as many files can be open here. Once, before the first is. Returns 0, -ENOMEM or -EMFILE.
int cg_disk_reserve(struct cg_disk *disk, unsigned files);

#endif
