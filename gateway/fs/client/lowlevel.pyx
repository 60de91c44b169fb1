# SPDX-License-Identifier: BSD-3-Clause
"""libfuse's low-level interface, without policy. lowlevel.pyi documents it."""

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.errno cimport EAGAIN, EINTR
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memset
from posix.types cimport dev_t, gid_t, mode_t, off_t, pid_t, uid_t

import os

cdef extern from "<fuse_lowlevel.h>":
    ctypedef uint64_t fuse_ino_t
    ctypedef struct c_request "struct fuse_req":
        pass
    ctypedef c_request *fuse_req_t
    struct fuse_session:
        pass
    struct timespec:
        int64_t tv_sec
        long tv_nsec
    struct stat:
        uint64_t st_ino, st_nlink, st_rdev
        mode_t st_mode
        uid_t st_uid
        gid_t st_gid
        int64_t st_size, st_blocks, st_blksize
        timespec st_atim, st_mtim, st_ctim
    struct statvfs:
        uint64_t f_bsize, f_frsize, f_blocks, f_bfree, f_bavail
        uint64_t f_files, f_ffree, f_favail, f_namemax
    struct flock:
        short l_type
        off_t l_start, l_len
        pid_t l_pid
    struct fuse_args:
        int argc
        char **argv
        int allocated
    struct fuse_buf:
        void *mem
    struct fuse_ctx:
        uid_t uid
        gid_t gid
        pid_t pid
    struct fuse_conn_info:
        unsigned want, max_write, max_background, congestion_threshold
    struct fuse_file_info:
        int flags
        unsigned keep_cache, direct_io, writepage
        uint64_t fh, lock_owner
    struct fuse_entry_param:
        fuse_ino_t ino
        stat attr
        double attr_timeout, entry_timeout
    struct fuse_lowlevel_ops:
        void (*init)(void *, fuse_conn_info *)
        void (*lookup)(fuse_req_t, fuse_ino_t, const char *)
        void (*forget)(fuse_req_t, fuse_ino_t, uint64_t)
        void (*getattr)(fuse_req_t, fuse_ino_t, fuse_file_info *)
        void (*setattr)(fuse_req_t, fuse_ino_t, stat *, int, fuse_file_info *)
        void (*readlink)(fuse_req_t, fuse_ino_t)
        void (*mknod)(fuse_req_t, fuse_ino_t, const char *, mode_t, dev_t)
        void (*mkdir)(fuse_req_t, fuse_ino_t, const char *, mode_t)
        void (*unlink)(fuse_req_t, fuse_ino_t, const char *)
        void (*rmdir)(fuse_req_t, fuse_ino_t, const char *)
        void (*symlink)(fuse_req_t, const char *, fuse_ino_t, const char *)
        void (*rename)(fuse_req_t, fuse_ino_t, const char *, fuse_ino_t, const char *, unsigned)
        void (*link)(fuse_req_t, fuse_ino_t, fuse_ino_t, const char *)
        void (*open)(fuse_req_t, fuse_ino_t, fuse_file_info *)
        void (*read)(fuse_req_t, fuse_ino_t, size_t, off_t, fuse_file_info *)
        void (*write)(fuse_req_t, fuse_ino_t, const char *, size_t, off_t, fuse_file_info *)
        void (*flush)(fuse_req_t, fuse_ino_t, fuse_file_info *)
        void (*release)(fuse_req_t, fuse_ino_t, fuse_file_info *)
        void (*fsync)(fuse_req_t, fuse_ino_t, int, fuse_file_info *)
        void (*opendir)(fuse_req_t, fuse_ino_t, fuse_file_info *)
        void (*readdir)(fuse_req_t, fuse_ino_t, size_t, off_t, fuse_file_info *)
        void (*releasedir)(fuse_req_t, fuse_ino_t, fuse_file_info *)
        void (*fsyncdir)(fuse_req_t, fuse_ino_t, int, fuse_file_info *)
        void (*statfs)(fuse_req_t, fuse_ino_t)
        void (*setxattr)(fuse_req_t, fuse_ino_t, const char *, const char *, size_t, int)
        void (*getxattr)(fuse_req_t, fuse_ino_t, const char *, size_t)
        void (*listxattr)(fuse_req_t, fuse_ino_t, size_t)
        void (*removexattr)(fuse_req_t, fuse_ino_t, const char *)
        void (*create)(fuse_req_t, fuse_ino_t, const char *, mode_t, fuse_file_info *)
        void (*getlk)(fuse_req_t, fuse_ino_t, fuse_file_info *, flock *)
        void (*setlk)(fuse_req_t, fuse_ino_t, fuse_file_info *, flock *, int)
        void (*flock)(fuse_req_t, fuse_ino_t, fuse_file_info *, int)
        void (*fallocate)(fuse_req_t, fuse_ino_t, int, off_t, off_t, fuse_file_info *)
        void (*lseek)(fuse_req_t, fuse_ino_t, off_t, int, fuse_file_info *)

    enum:
        FUSE_CAP_HANDLE_KILLPRIV
        FUSE_SET_ATTR_MODE, FUSE_SET_ATTR_UID, FUSE_SET_ATTR_GID, FUSE_SET_ATTR_SIZE
        FUSE_SET_ATTR_ATIME, FUSE_SET_ATTR_MTIME

    int fuse_opt_add_arg(fuse_args *, const char *)
    void fuse_opt_free_args(fuse_args *)
    fuse_session *fuse_session_new(fuse_args *, const fuse_lowlevel_ops *, size_t, void *)
    int fuse_session_mount(fuse_session *, const char *)
    int fuse_session_fd(fuse_session *)
    int fuse_session_receive_buf(fuse_session *, fuse_buf *)
    void fuse_session_process_buf(fuse_session *, const fuse_buf *)
    void *fuse_req_userdata(fuse_req_t)
    const fuse_ctx *fuse_req_ctx(fuse_req_t)
    void fuse_req_interrupt_func(fuse_req_t, void (*)(fuse_req_t, void *) noexcept, void *)
    int fuse_req_interrupted(fuse_req_t)
    void fuse_reply_none(fuse_req_t)
    int fuse_reply_err(fuse_req_t, int)
    int fuse_reply_entry(fuse_req_t, const fuse_entry_param *)
    int fuse_reply_create(fuse_req_t, const fuse_entry_param *, const fuse_file_info *)
    int fuse_reply_attr(fuse_req_t, const stat *, double)
    int fuse_reply_open(fuse_req_t, const fuse_file_info *)
    int fuse_reply_write(fuse_req_t, size_t)
    int fuse_reply_buf(fuse_req_t, const char *, size_t) nogil
    int fuse_reply_statfs(fuse_req_t, const statvfs *)
    int fuse_reply_xattr(fuse_req_t, size_t)
    int fuse_reply_lock(fuse_req_t, const flock *)
    int fuse_reply_lseek(fuse_req_t, off_t)
    size_t fuse_add_direntry(fuse_req_t, char *, size_t, const char *, const stat *, off_t)
    int fuse_lowlevel_notify_inval_inode(fuse_session *, fuse_ino_t, off_t, off_t)

cdef extern from "direct_mmap.h":
    int cg_fuse_allow_direct_mmap(fuse_session *, fuse_conn_info *)

IO_SIZE = 1 << 20
cdef int BACKGROUND_MAX = 128
cdef int RECEIVE_MAX = 32
cdef int64_t NS = 1_000_000_000


cdef void set_time(timespec *time, int64_t ns) noexcept:
    time.tv_sec, time.tv_nsec = ns // NS, ns % NS


cdef object get_time(timespec *time):
    return <object>time.tv_sec * NS + time.tv_nsec


cdef int set_stat(stat *s, tuple attributes) except -1:
    cdef int64_t atime, mtime, ctime
    memset(s, 0, sizeof(stat))
    (s.st_ino, s.st_mode, s.st_nlink, s.st_uid, s.st_gid, s.st_rdev, s.st_size, s.st_blocks,
     atime, mtime, ctime) = attributes
    s.st_blksize = IO_SIZE
    set_time(&s.st_atim, atime)
    set_time(&s.st_mtim, mtime)
    set_time(&s.st_ctim, ctime)
    return 0


cdef int set_entry(fuse_entry_param *e, tuple entry) except -1:
    memset(e, 0, sizeof(fuse_entry_param))
    e.ino, attributes, e.attr_timeout, e.entry_timeout = entry
    return set_stat(&e.attr, attributes)


cdef fuse_file_info file_info(uint64_t handle, bint direct) noexcept:
    cdef fuse_file_info info
    memset(&info, 0, sizeof(info))
    info.fh, info.keep_cache, info.direct_io = handle, 1, direct
    return info


cdef void on_interrupt(fuse_req_t req, void *callback) noexcept:
    (<object>callback)()


cdef class Request:
    cdef fuse_req_t req
    cdef object callback
    cdef readonly str operation
    cdef readonly tuple arguments
    cdef readonly uid_t uid
    cdef readonly gid_t gid
    cdef readonly pid_t pid

    cdef fuse_req_t take(self) except NULL:
        """libfuse frees a request when it is answered."""
        cdef fuse_req_t req = self.req
        if req == NULL:
            raise RuntimeError("the request has been answered")
        self.req = NULL
        return req

    @property
    def is_answered(self):
        return self.req == NULL

    @property
    def is_interrupted(self):
        return self.req != NULL and fuse_req_interrupted(self.req) != 0

    def when_interrupted(self, callback):
        if self.req != NULL:
            self.callback = callback
            fuse_req_interrupt_func(self.req, on_interrupt, <void *>callback)

    def reply_error(self, int number):
        fuse_reply_err(self.take(), number)

    def reply_entry(self, tuple entry):
        cdef fuse_entry_param e
        set_entry(&e, entry)
        fuse_reply_entry(self.take(), &e)

    def reply_create(self, tuple entry, uint64_t handle, bint direct):
        cdef fuse_entry_param e
        cdef fuse_file_info info = file_info(handle, direct)
        set_entry(&e, entry)
        fuse_reply_create(self.take(), &e, &info)

    def reply_open(self, uint64_t handle, bint direct=False):
        cdef fuse_file_info info = file_info(handle, direct)
        fuse_reply_open(self.take(), &info)

    def reply_attributes(self, tuple attributes, double valid_s):
        cdef stat s
        set_stat(&s, attributes)
        fuse_reply_attr(self.take(), &s, valid_s)

    def reply_data(self, data):
        cdef Py_buffer view
        cdef fuse_req_t req
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            req = self.take()
            if view.len < 65536:
                fuse_reply_buf(req, <char *>view.buf, view.len)
            else:
                with nogil:
                    fuse_reply_buf(req, <char *>view.buf, view.len)
        finally:
            PyBuffer_Release(&view)

    def reply_written(self, size_t count):
        fuse_reply_write(self.take(), count)

    def reply_size(self, size_t size):
        fuse_reply_xattr(self.take(), size)

    def reply_offset(self, off_t offset):
        fuse_reply_lseek(self.take(), offset)

    def reply_lock(self, short kind, off_t start, off_t length, pid_t pid):
        cdef flock lock
        memset(&lock, 0, sizeof(lock))
        lock.l_type, lock.l_start, lock.l_len, lock.l_pid = kind, start, length, pid
        fuse_reply_lock(self.take(), &lock)

    def reply_space(self, block, blocks, free_blocks, files, free_files, name_max):
        cdef statvfs s
        memset(&s, 0, sizeof(s))
        s.f_bsize = s.f_frsize = block
        s.f_bfree = s.f_bavail = free_blocks
        s.f_ffree = s.f_favail = free_files
        s.f_blocks, s.f_files, s.f_namemax = blocks, files, name_max
        fuse_reply_statfs(self.take(), &s)

    def reply_listing(self, size_t size, entries):
        cdef bytearray buffer = bytearray(size)
        cdef char *start = buffer
        cdef size_t used = 0, needed
        cdef stat s
        memset(&s, 0, sizeof(s))
        for following, name, s.st_ino, s.st_mode in entries:
            needed = fuse_add_direntry(self.req, start + used, size - used, name, &s, following)
            if needed > size - used:
                break
            used += needed
        fuse_reply_buf(self.take(), start, used)


cdef class Connection:
    cdef fuse_session *session
    cdef fuse_buf buffer
    cdef list received
    cdef object on_forget
    cdef readonly bint is_initialised, maps_direct_files

    def __init__(self, bytes path, bytes options, on_forget):
        cdef fuse_args args = fuse_args(0, NULL, 0)
        self.on_forget = on_forget
        for word in (b"copygate", b"-o", options):
            fuse_opt_add_arg(&args, word)
        self.session = fuse_session_new(&args, &OPERATIONS, sizeof(OPERATIONS), <void *>self)
        fuse_opt_free_args(&args)
        if self.session == NULL or fuse_session_mount(self.session, path) != 0:
            raise OSError("libfuse cannot mount")
        os.set_blocking(self.fileno(), False)

    def fileno(self):
        return fuse_session_fd(self.session)

    def receive(self):
        cdef int result
        self.received = []
        for _ in range(RECEIVE_MAX):
            result = fuse_session_receive_buf(self.session, &self.buffer)
            if result in (-EAGAIN, -EINTR):
                break
            if result <= 0:
                raise EOFError("the kernel has ended the connection")
            fuse_session_process_buf(self.session, &self.buffer)
        received, self.received = self.received, None
        return received

    def invalidate_attributes(self, fuse_ino_t node):
        fuse_lowlevel_notify_inval_inode(self.session, node, -1, 0)


cdef void add(fuse_req_t req, str operation, tuple arguments) noexcept:
    cdef Request request = Request.__new__(Request)
    cdef const fuse_ctx *caller = fuse_req_ctx(req)
    request.req, request.operation, request.arguments = req, operation, arguments
    request.uid, request.gid, request.pid = caller.uid, caller.gid, caller.pid
    (<Connection>fuse_req_userdata(req)).received.append(request)


# libfuse calls these from Connection.receive, which holds the GIL.

cdef void on_init(void *data, fuse_conn_info *info) noexcept:
    connection = <Connection>data
    info.want &= ~FUSE_CAP_HANDLE_KILLPRIV
    info.max_write = min(info.max_write, IO_SIZE)
    info.max_background = info.congestion_threshold = BACKGROUND_MAX
    connection.maps_direct_files = cg_fuse_allow_direct_mmap(connection.session, info)
    connection.is_initialised = True

cdef void on_forget(fuse_req_t r, fuse_ino_t node, uint64_t count) noexcept:
    connection = <Connection>fuse_req_userdata(r)
    fuse_reply_none(r)
    connection.on_forget(node, count)

cdef void on_lookup(fuse_req_t r, fuse_ino_t parent, const char *name) noexcept:
    add(r, "lookup", (parent, name))

cdef void on_getattr(fuse_req_t r, fuse_ino_t node, fuse_file_info *f) noexcept:
    add(r, "getattr", (node, f.fh if f else 0))

cdef void on_setattr(fuse_req_t r, fuse_ino_t node, stat *s, int asked, fuse_file_info *f) noexcept:
    given = (
        (FUSE_SET_ATTR_MODE, "mode", s.st_mode),
        (FUSE_SET_ATTR_UID, "uid", s.st_uid),
        (FUSE_SET_ATTR_GID, "gid", s.st_gid),
        (FUSE_SET_ATTR_SIZE, "size", s.st_size),
        (FUSE_SET_ATTR_ATIME, "atime_ns", get_time(&s.st_atim)),
        (FUSE_SET_ATTR_MTIME, "mtime_ns", get_time(&s.st_mtim)),
    )
    values = {name: value for flag, name, value in given if asked & flag}
    add(r, "setattr", (node, values, f.fh if f else 0))

cdef void on_readlink(fuse_req_t r, fuse_ino_t node) noexcept:
    add(r, "readlink", (node,))

cdef void on_mknod(fuse_req_t r, fuse_ino_t parent, const char *name, mode_t mode,
                   dev_t device) noexcept:
    add(r, "mknod", (parent, name, mode, device))

cdef void on_mkdir(fuse_req_t r, fuse_ino_t parent, const char *name, mode_t mode) noexcept:
    add(r, "mkdir", (parent, name, mode))

cdef void on_unlink(fuse_req_t r, fuse_ino_t parent, const char *name) noexcept:
    add(r, "unlink", (parent, name))

cdef void on_rmdir(fuse_req_t r, fuse_ino_t parent, const char *name) noexcept:
    add(r, "rmdir", (parent, name))

cdef void on_symlink(fuse_req_t r, const char *target, fuse_ino_t parent,
                     const char *name) noexcept:
    add(r, "symlink", (parent, name, target))

cdef void on_rename(fuse_req_t r, fuse_ino_t source, const char *old, fuse_ino_t target,
                    const char *new, unsigned flags) noexcept:
    add(r, "rename", ((source, old), (target, new), flags))

cdef void on_link(fuse_req_t r, fuse_ino_t node, fuse_ino_t parent, const char *name) noexcept:
    add(r, "link", (parent, name, node))

cdef void on_create(fuse_req_t r, fuse_ino_t parent, const char *name, mode_t mode,
                    fuse_file_info *f) noexcept:
    add(r, "create", (parent, name, mode, f.flags))

cdef void on_open(fuse_req_t r, fuse_ino_t node, fuse_file_info *f) noexcept:
    add(r, "open", (node, f.flags))

cdef void on_read(fuse_req_t r, fuse_ino_t node, size_t size, off_t offset,
                  fuse_file_info *f) noexcept:
    add(r, "read", (f.fh, offset, size))

cdef void on_write(fuse_req_t r, fuse_ino_t node, const char *data, size_t size, off_t offset,
                   fuse_file_info *f) noexcept:
    if f.writepage:
        add(r, "write_back", (f.fh, offset, PyBytes_FromStringAndSize(data, size)))
    else:
        add(r, "write", (f.fh, offset, PyBytes_FromStringAndSize(data, size), f.flags))

cdef void on_flush(fuse_req_t r, fuse_ino_t node, fuse_file_info *f) noexcept:
    add(r, "flush", (f.fh, f.lock_owner))

cdef void on_release(fuse_req_t r, fuse_ino_t node, fuse_file_info *f) noexcept:
    add(r, "release", (f.fh,))

cdef void on_fsync(fuse_req_t r, fuse_ino_t node, int only_data, fuse_file_info *f) noexcept:
    add(r, "fsync", (f.fh,))

cdef void on_opendir(fuse_req_t r, fuse_ino_t node, fuse_file_info *f) noexcept:
    add(r, "opendir", (node, f.flags))

cdef void on_readdir(fuse_req_t r, fuse_ino_t node, size_t size, off_t position,
                     fuse_file_info *f) noexcept:
    add(r, "readdir", (f.fh, position, size))

cdef void on_releasedir(fuse_req_t r, fuse_ino_t node, fuse_file_info *f) noexcept:
    add(r, "releasedir", (f.fh,))

cdef void on_fsyncdir(fuse_req_t r, fuse_ino_t node, int only_data, fuse_file_info *f) noexcept:
    add(r, "fsyncdir", ())

cdef void on_statfs(fuse_req_t r, fuse_ino_t node) noexcept:
    add(r, "statfs", ())

cdef void on_setxattr(fuse_req_t r, fuse_ino_t node, const char *name, const char *value,
                      size_t size, int flags) noexcept:
    add(r, "setxattr", (node, name, PyBytes_FromStringAndSize(value, size), flags))

cdef void on_getxattr(fuse_req_t r, fuse_ino_t node, const char *name, size_t size) noexcept:
    add(r, "getxattr", (node, name, size))

cdef void on_listxattr(fuse_req_t r, fuse_ino_t node, size_t size) noexcept:
    add(r, "listxattr", (node, size))

cdef void on_removexattr(fuse_req_t r, fuse_ino_t node, const char *name) noexcept:
    add(r, "removexattr", (node, name))

cdef tuple lock_of(fuse_file_info *f, flock *lock):
    return f.lock_owner, lock.l_type, lock.l_start, lock.l_len, lock.l_pid

cdef void on_getlk(fuse_req_t r, fuse_ino_t node, fuse_file_info *f, flock *lock) noexcept:
    add(r, "getlk", (f.fh, lock_of(f, lock)))

cdef void on_setlk(fuse_req_t r, fuse_ino_t node, fuse_file_info *f, flock *lock,
                   int wait) noexcept:
    add(r, "setlk", (f.fh, lock_of(f, lock), wait != 0))

cdef void on_flock(fuse_req_t r, fuse_ino_t node, fuse_file_info *f, int operation) noexcept:
    add(r, "flock", (f.fh, f.lock_owner, operation))

cdef void on_fallocate(fuse_req_t r, fuse_ino_t node, int mode, off_t offset, off_t length,
                       fuse_file_info *f) noexcept:
    add(r, "fallocate", (f.fh, mode, offset, length))

cdef void on_lseek(fuse_req_t r, fuse_ino_t node, off_t offset, int whence,
                   fuse_file_info *f) noexcept:
    add(r, "lseek", (f.fh, offset, whence))


cdef fuse_lowlevel_ops OPERATIONS
OPERATIONS.init = on_init
OPERATIONS.forget = on_forget
OPERATIONS.lookup = on_lookup
OPERATIONS.getattr = on_getattr
OPERATIONS.setattr = on_setattr
OPERATIONS.readlink = on_readlink
OPERATIONS.mknod = on_mknod
OPERATIONS.mkdir = on_mkdir
OPERATIONS.unlink = on_unlink
OPERATIONS.rmdir = on_rmdir
OPERATIONS.symlink = on_symlink
OPERATIONS.rename = on_rename
OPERATIONS.link = on_link
OPERATIONS.create = on_create
OPERATIONS.open = on_open
OPERATIONS.read = on_read
OPERATIONS.write = on_write
OPERATIONS.flush = on_flush
OPERATIONS.release = on_release
OPERATIONS.fsync = on_fsync
OPERATIONS.opendir = on_opendir
OPERATIONS.readdir = on_readdir
OPERATIONS.releasedir = on_releasedir
OPERATIONS.fsyncdir = on_fsyncdir
OPERATIONS.statfs = on_statfs
OPERATIONS.setxattr = on_setxattr
OPERATIONS.getxattr = on_getxattr
OPERATIONS.listxattr = on_listxattr
OPERATIONS.removexattr = on_removexattr
OPERATIONS.getlk = on_getlk
OPERATIONS.setlk = on_setlk
OPERATIONS.flock = on_flock
OPERATIONS.fallocate = on_fallocate
OPERATIONS.lseek = on_lseek
