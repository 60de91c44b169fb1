# SPDX-License-Identifier: BSD-3-Clause
# cython: language_level=3, binding=False
"""The callbacks of nbdkit's Python plugin that run for every request.

nbdkit looks them up by name in plugin.py, which assigns these: no bytecode runs per request. The GIL
is released while the core works. nbdkit's worker threads are not Python's, so each callback would
begin by making a thread state and end by freeing it; `keep_thread_state` makes the first one last as
long as its thread.
"""

import errno as _errno
import time

from cpython.memoryview cimport PyMemoryView_Check, PyMemoryView_GET_BUFFER
from libc.errno cimport EOPNOTSUPP
from libc.stdint cimport uint32_t, uint64_t

from gateway.core cimport (
    CG_EXTENT_HOLE,
    CG_EXTENT_ZERO,
    CG_IO_FAST_ZERO,
    CG_IO_NO_HOLE,
    Volume,
    cg_block_status,
    cg_extent,
    cg_flush,
    cg_pread,
    cg_pwrite,
    cg_trim,
    cg_volume,
    cg_write_zeroes,
    redirect_log,
)

import nbdkit

from gateway.core import error_from_errno

cdef extern from "<dlfcn.h>" nogil:
    void *RTLD_DEFAULT
    void *dlsym(void *handle, const char *name)

cdef extern from "volume/claim.h" nogil:
    int cg_volume_join(cg_volume *volume, uint64_t *position)
    void cg_volume_claim(cg_volume *volume, uint64_t position)

cdef extern from "frontends/nbdkit_cache.h" nogil:
    struct nbd_cache:
        cg_volume *volume
    void nbd_cache_read(nbd_cache *cache, uint32_t count, uint64_t offset)
    void nbd_cache_stop()

cdef extern from "frontends/nbdkit_startup.h" nogil:
    bint nbd_startup_needs_directory(const char *mds)
    int nbd_startup_prepare(bint keep_directory)
    int nbd_startup_resume()
    int nbd_startup_check_access(const char *mds)
    bint nbd_startup_has_scan_filter()
    bint nbd_startup_is_awaited()
    int nbd_startup_finish()
    void nbd_log(void *context, int level, const char *line) noexcept
    void nbd_log_error(const char *format, ...)

cdef extern from *:
    """
    #include "base/log.h"

    static void cg_own_log(void *context, enum cg_log_level level, const char *line) {
        nbd_log(context, (int)level, line);
    }

    static void cg_redirect_own_log(void) {
        cg_log_set_sink(cg_own_log, NULL, CG_LOG_INFO);
    }
    """
    void cg_redirect_own_log() noexcept

cdef extern from *:
    """
    #include <pthread.h>
    #include <stdatomic.h>
    #include <unistd.h>

    static atomic_int cg_awaited_states;
    static __thread int cg_state_awaited;
    static __thread int cg_state_kept;
    static pthread_key_t cg_state_key;

    // Runs when a worker thread ends, without the GIL. Python's own thread-specific pointer is gone by
    // then, so the state itself is what the key holds.
    static void cg_drop_thread_state(void *state) {
        PyThreadState *tstate = state;
        if (!Py_IsInitialized()) {
            return;
        }
        PyEval_RestoreThread(tstate);
        PyThreadState_Clear(tstate);
        PyThreadState_DeleteCurrent();
        cg_awaited_states -= cg_state_awaited;
    }

    static int cg_keep_thread_states(void) {
        return pthread_key_create(&cg_state_key, cg_drop_thread_state);
    }

    static inline void cg_keep_thread_state(void) {
        if (__builtin_expect(cg_state_kept, 1)) {
            return;
        }
        cg_state_kept = 1;
        // Where the key cannot be set, the state is left to nbdkit's own calls: slower, not wrong.
        if (pthread_setspecific(cg_state_key, PyThreadState_Get()) == 0) {
            (void)PyGILState_Ensure();
        }
    }

    static void cg_keep_awaited_state(void) {
        cg_keep_thread_state();
        if (!cg_state_awaited && pthread_getspecific(cg_state_key) != NULL) {
            cg_state_awaited = 1;
            cg_awaited_states++;
        }
    }

    static void cg_await_thread_states(void) {
        while (cg_awaited_states > cg_state_awaited) {
            usleep(1000);
        }
    }
    """
    int cg_keep_thread_states() noexcept
    void cg_keep_thread_state() noexcept
    void cg_keep_awaited_state() noexcept
    void cg_await_thread_states() noexcept nogil

if cg_keep_thread_states() != 0:
    raise MemoryError("no thread-specific key is left")

# nbdkit's flags and extent types, as C integers.
cdef uint32_t MAY_TRIM = nbdkit.FLAG_MAY_TRIM
cdef uint32_t REQ_ONE = nbdkit.FLAG_REQ_ONE
cdef uint32_t FAST_ZERO = nbdkit.FLAG_FAST_ZERO
cdef uint32_t EXTENT_HOLE = nbdkit.EXTENT_HOLE
cdef uint32_t EXTENT_ZERO = nbdkit.EXTENT_ZERO

# A reply with more extents than this would be large, and the client may ask again from its end.
cdef unsigned EXTENTS_PER_REPLY = 16384

# NBD carries EPERM, EIO, ENOMEM, EINVAL, ENOSPC and ESHUTDOWN; nbdkit turns all others into EINVAL, which
# would blame the client.
_NBD_ERRNO = {
    _errno.EINVAL: _errno.EINVAL,
    _errno.ENOSPC: _errno.ENOSPC,
    _errno.ENOMEM: _errno.ENOMEM,
    _errno.EROFS: _errno.EROFS,
    _errno.ESHUTDOWN: _errno.ESHUTDOWN,
    _errno.EACCES: _errno.EPERM,
    _errno.ESTALE: _errno.ESHUTDOWN,
}


def keep_thread_state():
    """Makes the calling thread's `threading.local` values last until the thread exits."""
    cg_keep_awaited_state()


def await_thread_states():
    """Waits for the other threads that called `keep_thread_state`. nbdkit does not wait for their
    destructors."""
    with nogil:
        cg_await_thread_states()


def behind_filter():
    """Whether nbdkit has loaded a filter."""
    return dlsym(RTLD_DEFAULT, "filter_init") != NULL


def has_scan_filter():
    return nbd_startup_has_scan_filter()


def redirect_core_log():
    """Sends the IO core's messages to nbdkit's log."""
    redirect_log(nbd_log)
    # This extension has its own copy of the core's code, which runs while a request drives the reactor.
    cg_redirect_own_log()


def log_error(str text):
    cdef bytes line = text.encode(errors="replace")
    nbd_log_error("%s", <const char *> line)


def startup_needs_directory(str mds):
    return nbd_startup_needs_directory(<bytes> mds.encode(errors="replace"))


def startup_check_access(str mds):
    return nbd_startup_check_access(<bytes> mds.encode(errors="replace")) == 0


def startup_prepare(bint keep_directory):
    return nbd_startup_prepare(keep_directory) == 0


def startup_resume():
    return nbd_startup_resume() == 0


def startup_is_awaited():
    return nbd_startup_is_awaited()


def startup_finish():
    return nbd_startup_finish() == 0


def stop_caching():
    """Waits for the cache requests in flight, and makes later ones do nothing."""
    with nogil:
        nbd_cache_stop()


class QuietError(Exception):
    """A failure whose log line is suppressed: one has been printed in this second."""


cdef class _Failures:
    """What the connections to one volume know about its failures."""

    cdef bint fenced
    cdef double logged_at


cdef class Export:
    """One connection's use of an open volume, as nbdkit's handle."""

    cdef cg_volume *pointer
    cdef readonly Volume volume
    cdef readonly str name
    cdef readonly bint read_only
    cdef _Failures failures
    cdef uint64_t position  # in the volume's open order (csrc/volume/claim.h)
    cdef nbd_cache cached

    def __init__(self, Volume volume, str name, bint read_only):
        self.volume = volume
        self.pointer = volume._volume
        self.cached.volume = volume._volume
        self.name = name
        self.read_only = read_only
        self.failures = _Failures()

    @property
    def fenced(self):
        """Whether a request of any connection has shown that another client has the volume."""
        return self.failures.fenced

    def join(self):
        """Returns the handle for another connection to the same open volume."""
        cdef int result
        cdef Export joined = Export(self.volume, self.name, self.read_only)
        joined.failures = self.failures
        with nogil:
            result = cg_volume_join(self.pointer, &joined.position)
        if result < 0:
            raise error_from_errno(result, {"volume": self.name, "operation": "reopen"})
        return joined

    cdef object failure(self, int result, str operation, uint64_t length, uint64_t offset):
        """Tells nbdkit the errno and returns the exception for its log."""
        if result == -_errno.ESTALE:
            self.failures.fenced = True
        nbdkit.set_error(_NBD_ERRNO.get(-result, _errno.EIO))
        now = time.monotonic()
        if now - self.failures.logged_at < 1.0:
            return QuietError(f"{operation}: {_errno.errorcode.get(-result, result)}")
        self.failures.logged_at = now
        return error_from_errno(
            result,
            {"volume": self.name, "operation": operation, "offset": offset, "length": length},
        )


def pread(Export h not None, buf, uint64_t offset, uint32_t flags):
    """Reads into nbdkit's buffer."""
    cdef int result
    cdef void *data
    cdef uint64_t length
    if not PyMemoryView_Check(buf):
        raise TypeError("expected a memoryview from nbdkit (API_VERSION 2)")
    cg_keep_thread_state()
    data = PyMemoryView_GET_BUFFER(buf).buf
    length = <uint64_t> PyMemoryView_GET_BUFFER(buf).len
    with nogil:
        result = cg_pread(h.pointer, data, length, offset)
    if result < 0:
        raise h.failure(result, "read", length, offset)


def pwrite(Export h not None, buf, uint64_t offset, uint32_t flags):
    """Writes nbdkit's buffer. FUA needs no code: every write that the core completes is durable."""
    cdef int result
    cdef void *data
    cdef uint64_t length
    if not PyMemoryView_Check(buf):
        raise TypeError("expected a memoryview from nbdkit (API_VERSION 2)")
    cg_keep_thread_state()
    data = PyMemoryView_GET_BUFFER(buf).buf
    length = <uint64_t> PyMemoryView_GET_BUFFER(buf).len
    with nogil:
        cg_volume_claim(h.pointer, h.position)
        result = cg_pwrite(h.pointer, data, length, offset)
    if result < 0:
        raise h.failure(result, "write", length, offset)


def flush(Export h not None, uint32_t flags):
    """Completed writes are durable already; the core still reports a volume that is lost."""
    cdef int result
    cg_keep_thread_state()
    with nogil:
        result = cg_flush(h.pointer)
    if result < 0:
        raise h.failure(result, "flush", 0, 0)


def trim(Export h not None, uint32_t count, uint64_t offset, uint32_t flags):
    """Returns the range's space to the store."""
    cdef int result
    cg_keep_thread_state()
    with nogil:
        cg_volume_claim(h.pointer, h.position)
        result = cg_trim(h.pointer, count, offset)
    if result < 0:
        raise h.failure(result, "trim", count, offset)


def zero(Export h not None, uint32_t count, uint64_t offset, uint32_t flags):
    """Makes the range read as zeros; keeps it allocated without MAY_TRIM."""
    cdef int result
    cdef uint32_t zero_flags = 0
    cg_keep_thread_state()
    if not flags & MAY_TRIM:
        zero_flags |= CG_IO_NO_HOLE
    if flags & FAST_ZERO:
        zero_flags |= CG_IO_FAST_ZERO
    with nogil:
        cg_volume_claim(h.pointer, h.position)
        result = cg_write_zeroes(h.pointer, count, offset, zero_flags)
    if result == -EOPNOTSUPP:
        # ENOTSUP has the same number on Linux. It is no failure: nbdkit tells the client, or writes
        # zeros where it did not ask to be fast.
        nbdkit.set_error(_errno.EOPNOTSUPP)
        return
    if result < 0:
        raise h.failure(result, "write zeroes", count, offset)


def cache(Export h not None, uint32_t count, uint64_t offset, uint32_t flags):
    """Reads the range into the chunkserver's page cache. Never fails."""
    with nogil:
        nbd_cache_read(&h.cached, count, offset)


def extents(Export h not None, uint32_t count, uint64_t offset, uint32_t flags):
    """Returns what is allocated, as (offset, length, type) in order."""
    cdef cg_extent found[512]
    cdef uint64_t end = offset + count
    cdef uint32_t kind
    cdef int n
    cdef int i
    cg_keep_thread_state()
    result = []
    while offset < end and len(result) < EXTENTS_PER_REPLY:
        with nogil:
            n = cg_block_status(h.pointer, end - offset, offset, found, 512)
        if n < 0:
            raise h.failure(n, "block status", end - offset, offset)
        for i in range(n):
            kind = 0
            if found[i].flags & CG_EXTENT_HOLE:
                kind |= EXTENT_HOLE
            if found[i].flags & CG_EXTENT_ZERO:
                kind |= EXTENT_ZERO
            result.append((found[i].offset, found[i].length, kind))
            offset = found[i].offset + found[i].length
        if n == 0 or flags & REQ_ONE:
            break
    return result
