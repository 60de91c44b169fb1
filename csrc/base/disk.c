// SPDX-License-Identifier: BSD-3-Clause
#include "base/disk.h"

#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/fiemap.h>
#include <linux/fs.h>
#include <linux/magic.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>

#include "base/disk_cache.h"
#include "base/disk_fault.h"
#include "base/log.h"
#include "base/quota.h"

#define ZFS_MAGIC   0x2fc12fc1U // linux/magic.h lacks it
#define FILE_MODE   0600
#define FOLDER_MODE 0700

struct real_disk {
    struct cg_disk base;
    struct cg_reactor *reactor;
    int folder;
    int lock;
    bool btrfs;
    // Descriptors that wait for files: copies of the folder's. Files are opened by pool threads,
    // too.
    pthread_mutex_t mutex;
    int *spare;
    unsigned spare_count;
    unsigned spare_max;
    unsigned files; // that are open; with the spare ones spare_max, unless others have taken some
};

static struct real_disk *real(struct cg_disk *disk) {
    return (struct real_disk *)disk;
}

static const char *path_or_self(const char *path) {
    return path[0] != '\0' ? path : ".";
}

// ---- Descriptors

// Makes way for a file; false if none is kept.
static bool give_spare(struct real_disk *disk) {
    pthread_mutex_lock(&disk->mutex);
    int fd = disk->spare_count > 0 ? disk->spare[--disk->spare_count] : -1;
    pthread_mutex_unlock(&disk->mutex);
    if (fd >= 0) {
        close(fd);
    }
    return fd >= 0;
}

// Keeps `fd`, or closes it if there are enough.
static void take_spare(struct real_disk *disk, int fd) {
    pthread_mutex_lock(&disk->mutex);
    bool wanted = disk->spare_count + disk->files < disk->spare_max;
    if (wanted) {
        disk->spare[disk->spare_count++] = fd;
    }
    pthread_mutex_unlock(&disk->mutex);
    if (!wanted) {
        close(fd);
    }
}

// A file was opened (1) or closed (-1). Returns whether there are fewer spare ones than should be.
static bool count_file(struct real_disk *disk, int change) {
    pthread_mutex_lock(&disk->mutex);
    disk->files += (unsigned)change;
    bool lacks = disk->spare_count + disk->files < disk->spare_max;
    pthread_mutex_unlock(&disk->mutex);
    return lacks;
}

// Takes back what did not come by here, or went to others when there was none left for them.
static void fill_up(struct real_disk *disk) {
    int fd = 0;
    while (fd >= 0 && count_file(disk, 0)) {
        fd = fcntl(disk->folder, F_DUPFD_CLOEXEC, 0);
        if (fd >= 0) {
            take_spare(disk, fd);
        }
    }
}

static int open_at(struct real_disk *disk, const char *path, int flags) {
    (void)count_file(disk, 1);
    // Another thread may be quicker with what is given up: then the next one.
    (void)give_spare(disk);
    int fd;
    do {
        fd = openat(disk->folder, path, flags | O_CLOEXEC, FILE_MODE);
    } while (fd < 0 && (errno == EINTR || (errno == EMFILE && give_spare(disk))));
    if (fd >= 0) {
        return fd;
    }
    int error = errno;
    (void)count_file(disk, -1);
    fill_up(disk);
    return -error;
}

// The file goes, its descriptor stays ours: in one step, so that nobody comes in between.
static void close_at(struct real_disk *disk, int fd) {
    if (count_file(disk, -1) && dup3(disk->folder, fd, O_CLOEXEC) == fd) {
        take_spare(disk, fd);
    } else {
        close(fd);
    }
    fill_up(disk);
}

int cg_disk_reserve(struct cg_disk *disk, unsigned files) {
    struct real_disk *r = real(disk);
    assert(r->spare == NULL);
    r->spare = calloc(files, sizeof(*r->spare));
    if (r->spare == NULL) {
        return -ENOMEM;
    }
    r->spare_max = files;
    while (r->spare_count < files) {
        int fd = fcntl(r->folder, F_DUPFD_CLOEXEC, 0);
        if (fd < 0) {
            return -errno;
        }
        r->spare[r->spare_count++] = fd;
    }
    return 0;
}

// ---- Files

// Btrfs writes each overwrite to new space, and frees an extent only when all of it is replaced.
// The attribute that prevents this is inherited from a directory, and has no effect on a file that
// has data. The kernel refuses it until the compression attributes are cleared.
static int disable_copy_on_write(int fd) {
    const int compression = FS_COMPR_FL | FS_NOCOMP_FL;
    int flags = 0;
    int status = ioctl(fd, FS_IOC_GETFLAGS, &flags);
    if (status == 0 && (flags & compression) != 0) {
        flags &= ~compression;
        status = ioctl(fd, FS_IOC_SETFLAGS, &flags);
    }
    if (status == 0 && (flags & FS_NOCOW_FL) == 0) {
        flags |= FS_NOCOW_FL;
        status = ioctl(fd, FS_IOC_SETFLAGS, &flags);
    }
    return status < 0 ? -errno : 0;
}

static int disk_open(struct cg_disk *disk, const char *path, int flags) {
    int fd = open_at(real(disk), path, flags);
    if (fd >= 0 && (flags & O_CREAT) != 0 && real(disk)->btrfs) {
        (void)disable_copy_on_write(fd); // its directory may be of an earlier release, or a copy
    }
    return fd;
}

static void disk_close(struct cg_disk *disk, int handle) {
    close_at(real(disk), handle);
}

static int disk_rename(struct cg_disk *disk, const char *from, const char *to) {
    int folder = real(disk)->folder;
    return renameat(folder, from, folder, to) < 0 ? -errno : 0;
}

static int disk_link(struct cg_disk *disk, const char *from, const char *to) {
    int folder = real(disk)->folder;
    return linkat(folder, from, folder, to, 0) < 0 ? -errno : 0;
}

static int disk_unlink(struct cg_disk *disk, const char *path) {
    return unlinkat(real(disk)->folder, path, 0) < 0 ? -errno : 0;
}

static int disk_mkdir(struct cg_disk *disk, const char *path) {
    if (mkdirat(real(disk)->folder, path, FOLDER_MODE) == 0) {
        return 0;
    }
    int error = errno;
    struct stat st;
    if (error == EEXIST && fstatat(real(disk)->folder, path, &st, 0) == 0) {
        return S_ISDIR(st.st_mode) ? 0 : -ENOTDIR;
    }
    return -error;
}

static int open_folder(struct cg_disk *disk, const char *path) {
    return open_at(real(disk), path_or_self(path), O_RDONLY | O_DIRECTORY);
}

// Not repeated on any failure: the kernel may have dropped the dirty state, so that a second call
// would succeed without the data being on the medium. So it must not look like a call that may be
// tried again, either: -ENOMEM and the like are what opening a folder says.
static int sync_failed(int error) {
    return cg_disk_error_passes(error) ? -EIO : -error;
}

static int disk_sync_directory(struct cg_disk *disk, const char *path) {
    int fd = open_folder(disk, path);
    if (fd < 0) {
        return fd;
    }
    int status = fsync(fd) < 0 ? sync_failed(errno) : 0;
    close_at(real(disk), fd);
    return status;
}

// The folder is opened first: once the file is in its place there is nothing that could be short.
static int disk_replace(struct cg_disk *disk, const char *from, const char *to) {
    const char *slash = strrchr(to, '/');
    char folder[PATH_MAX] = "";
    snprintf(folder, sizeof(folder), "%.*s", slash != NULL ? (int)(slash - to) : 0, to);
    int fd = open_folder(disk, folder);
    if (fd < 0) {
        return fd;
    }
    int status = disk_rename(disk, from, to);
    if (status == 0 && fsync(fd) < 0) {
        status = cg_disk_no_space(-errno) ? -CG_EUNSYNCED : -EIO;
    }
    close_at(real(disk), fd);
    return status;
}

static int disk_list(struct cg_disk *disk, const char *path,
                     int (*each)(void *context, const char *name), void *context) {
    int fd = open_folder(disk, path);
    if (fd < 0) {
        return fd;
    }
    DIR *dir = fdopendir(fd);
    if (dir == NULL) {
        int error = errno;
        close_at(real(disk), fd);
        return -error;
    }
    int status = 0;
    while (status == 0) {
        errno = 0;
        const struct dirent *entry = readdir(dir);
        if (entry == NULL) {
            status = -errno;
            break;
        }
        if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0) {
            status = each(context, entry->d_name);
        }
    }
    closedir(dir);
    (void)count_file(real(disk), -1);
    fill_up(real(disk));
    return status;
}

static int64_t disk_size(struct cg_disk *disk, int handle) {
    (void)disk;
    struct stat st;
    return fstat(handle, &st) < 0 ? -errno : (int64_t)st.st_size;
}

static enum cg_backing disk_backing(struct cg_disk *disk, int handle) {
    int flags = 0;
    if (real(disk)->btrfs && ioctl(handle, FS_IOC_GETFLAGS, &flags) == 0 &&
        (flags & FS_NOCOW_FL) == 0) {
        return CG_BACKING_COPIED;
    }
    struct stat st;
    return fstat(handle, &st) == 0 && st.st_blocks * 512 < st.st_size ? CG_BACKING_SPARSE
                                                                      : CG_BACKING_ALLOCATED;
}

// SEEK_HOLE would take preallocated ranges for holes.
static uint64_t disk_holes(struct cg_disk *disk, int handle, uint64_t offset, uint32_t count) {
    (void)disk;
    enum { UNIT = 4096, EXTENTS = 64 };
    assert(count > 0 && count <= EXTENTS);
    union {
        struct fiemap map;
        uint8_t room[sizeof(struct fiemap) + EXTENTS * sizeof(struct fiemap_extent)];
    } query;
    memset(&query, 0, sizeof(query));
    query.map.fm_start = offset;
    query.map.fm_length = (uint64_t)count * UNIT;
    query.map.fm_extent_count = EXTENTS;
    uint32_t extents = ioctl(handle, FS_IOC_FIEMAP, &query) == 0 ? query.map.fm_mapped_extents : 0;
    uint64_t holes = UINT64_MAX >> (64 - count);
    for (uint32_t i = 0; i < extents; i++) {
        const struct fiemap_extent *extent = &query.map.fm_extents[i];
        for (uint32_t at = 0; at < count; at++) {
            uint64_t begin = offset + (uint64_t)at * UNIT;
            if (begin + UNIT > extent->fe_logical &&
                begin < extent->fe_logical + extent->fe_length) {
                holes &= ~(UINT64_C(1) << at);
            }
        }
    }
    return holes;
}

static int disk_truncate(struct cg_disk *disk, int handle, uint64_t length) {
    (void)disk;
    int status;
    do {
        status = ftruncate(handle, (off_t)length);
    } while (status < 0 && errno == EINTR);
    return status < 0 ? -errno : 0;
}

static int disk_allocate(struct cg_disk *disk, int handle, uint64_t offset, uint64_t length) {
    (void)disk;
    int status;
    do {
        status = fallocate(handle, 0, (off_t)offset, (off_t)length);
    } while (status < 0 && errno == EINTR);
    return status < 0 ? -errno : 0;
}

static int64_t disk_read(struct cg_disk *disk, int handle, void *data, uint64_t length,
                         uint64_t offset) {
    (void)disk;
    uint64_t done = 0;
    while (done < length) {
        ssize_t n = pread(handle, (char *)data + done, length - done, (off_t)(offset + done));
        if (n < 0 && errno == EINTR) {
            continue;
        }
        if (n < 0) {
            return -errno;
        }
        if (n == 0) {
            break;
        }
        done += (uint64_t)n;
    }
    return (int64_t)done;
}

static int64_t disk_write(struct cg_disk *disk, int handle, const void *data, uint64_t length,
                          uint64_t offset) {
    (void)disk;
    uint64_t done = 0;
    while (done < length) {
        ssize_t n =
            pwrite(handle, (const char *)data + done, length - done, (off_t)(offset + done));
        if (n < 0 && errno == EINTR) {
            continue;
        }
        if (n <= 0) {
            return n < 0 ? -errno : -EIO;
        }
        done += (uint64_t)n;
    }
    return (int64_t)done;
}

static int disk_sync(struct cg_disk *disk, int handle) {
    (void)disk;
    return fdatasync(handle) < 0 ? sync_failed(-cg_sync_failed(handle, -errno)) : 0;
}

static int64_t disk_read_cached(struct cg_disk *disk, int handle, const struct iovec *iov,
                                int iovcnt, uint64_t offset) {
    (void)disk;
    ssize_t n = preadv2(handle, iov, iovcnt, (off_t)offset, RWF_NOWAIT);
    if (n < 0) {
        return errno == EOPNOTSUPP || errno == EINTR ? -EAGAIN : -errno;
    }
    uint64_t wanted = 0;
    for (int i = 0; i < iovcnt; i++) {
        wanted += iov[i].iov_len;
    }
    // A short count is either the end of the file or the end of what is cached; the asynchronous
    // read tells them apart.
    return (uint64_t)n == wanted ? (int64_t)n : -EAGAIN;
}

static void disk_submit(struct cg_disk *disk, struct cg_file_op *op) {
    cg_reactor_file(real(disk)->reactor, op);
}

static void disk_dispatch(struct cg_disk *disk) {
    cg_reactor_dispatch_files(real(disk)->reactor);
}

static int disk_space(struct cg_disk *disk, uint64_t *free_bytes, uint64_t *total_bytes) {
    struct statvfs vfs;
    if (fstatvfs(real(disk)->folder, &vfs) < 0) {
        return -errno;
    }
    *free_bytes = (uint64_t)vfs.f_bavail * vfs.f_frsize;
    *total_bytes = (uint64_t)vfs.f_blocks * vfs.f_frsize;
    cg_quota_apply(real(disk)->folder, CG_QUOTA_BYTES, free_bytes, total_bytes);
    return 0;
}

static int disk_inodes(struct cg_disk *disk, uint64_t *free_files, uint64_t *total_files) {
    struct statvfs vfs;
    if (fstatvfs(real(disk)->folder, &vfs) < 0) {
        return -errno;
    }
    *free_files = vfs.f_favail;
    *total_files = vfs.f_files;
    cg_quota_apply(real(disk)->folder, CG_QUOTA_FILES, free_files, total_files);
    return 0;
}

static const struct cg_disk_ops real_disk_ops = {
    .open = disk_open,
    .close = disk_close,
    .rename = disk_rename,
    .replace = disk_replace,
    .link = disk_link,
    .unlink = disk_unlink,
    .mkdir = disk_mkdir,
    .sync_directory = disk_sync_directory,
    .list = disk_list,
    .size = disk_size,
    .backing = disk_backing,
    .holes = disk_holes,
    .truncate = disk_truncate,
    .allocate = disk_allocate,
    .read = disk_read,
    .write = disk_write,
    .sync = disk_sync,
    .read_cached = disk_read_cached,
    .is_cached = cg_disk_is_cached,
    .prefetch = cg_disk_prefetch,
    .submit = disk_submit,
    .dispatch = disk_dispatch,
    .space = disk_space,
    .inodes = disk_inodes,
};

// The lock goes with the descriptor, so that it ends with the process, however it ends.
static int take_lock(struct real_disk *disk) {
    disk->lock = openat(disk->folder, "lock", O_RDWR | O_CREAT | O_CLOEXEC, FILE_MODE);
    if (disk->lock < 0) {
        return -errno;
    }
    if (flock(disk->lock, LOCK_EX | LOCK_NB) < 0) {
        return errno == EWOULDBLOCK ? -EBUSY : -errno;
    }
    return 0;
}

// For the files that do not go through disk_open.
static void prepare_file_system(struct real_disk *disk, const char *folder) {
    struct statfs fs;
    uint32_t type = fstatfs(disk->folder, &fs) == 0 ? (uint32_t)fs.f_type : 0;
    if (type == ZFS_MAGIC) {
        cg_log(CG_LOG_WARNING,
               "%s is on ZFS, which cannot reserve space: even overwrites fail when its pool is "
               "full; use ext4, XFS or Btrfs",
               folder);
    }
    disk->btrfs = type == BTRFS_SUPER_MAGIC;
    int status = disk->btrfs ? disable_copy_on_write(disk->folder) : 0;
    if (status < 0) {
        cg_log(CG_LOG_WARNING, "cannot disable copy on write for %s: %s", folder,
               strerror(-status));
    }
}

int cg_disk_open(const char *folder, struct cg_reactor *reactor, struct cg_disk **out) {
    struct real_disk *disk = calloc(1, sizeof(*disk));
    if (disk == NULL) {
        return -ENOMEM;
    }
    disk->base.ops = &real_disk_ops;
    disk->reactor = reactor;
    disk->lock = -1;
    pthread_mutex_init(&disk->mutex, NULL);
    disk->folder = open(folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int status = disk->folder < 0 ? -errno : take_lock(disk);
    if (status < 0) {
        cg_disk_close(&disk->base);
        return status;
    }
    prepare_file_system(disk, folder);
    *out = &disk->base;
    return 0;
}

void cg_disk_close(struct cg_disk *disk) {
    struct real_disk *r = real(disk);
    while (give_spare(r)) {
    }
    free(r->spare);
    pthread_mutex_destroy(&r->mutex);
    if (r->lock >= 0) {
        close(r->lock);
    }
    if (r->folder >= 0) {
        close(r->folder);
    }
    free(r);
}
