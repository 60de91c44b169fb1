# SPDX-License-Identifier: BSD-3-Clause
# cython: language_level=3
"""The NBD server of the IO core as Python sees it: a skin over csrc/frontends/nbd/host.h.

It serves on a thread of its own, or on that of a chunkserver of this process, and never takes the GIL.
"""

import array
import errno as _errno
import os

from cpython cimport array
from cpython.pycapsule cimport PyCapsule_GetPointer
from libc.stdint cimport uint64_t
from libc.stdlib cimport free
from libc.string cimport memset

from gateway import errors

cdef extern from *:
    """
    #include "base/log_stderr.h"

    // Runs on any thread, without the GIL.
    static void cg_nbd_log(void *context, enum cg_log_level level, const char *line) {
        (void)context;
        cg_log_to_stderr("nbd", (int)level, line);
    }

    static void cg_nbd_log_from(int lowest) {
        cg_log_set_sink(cg_nbd_log, NULL, (enum cg_log_level)lowest);
    }
    """
    void cg_nbd_log_from(int lowest) noexcept nogil


cdef extern from "rpc/home.h" nogil:
    struct cg_home:
        pass


cdef extern from "frontends/nbd/clients.h" nogil:
    enum:
        PATH_MAX

    void nbd_clients_default_path(int listener, char *path)


cdef extern from "frontends/nbd/host.h" nogil:
    enum:
        NBD_LISTENERS_MAX
        CG_TIMEOUT_FOREVER_MS

        NBD_LEGACY_FORMAT

    struct cg_nbd_host:
        pass

    struct nbd_legacy:
        unsigned char *state
        size_t length
        int *fds
        unsigned count

    struct nbd_server_options:
        const char *mds
        const char *owner
        const char *root_password
        const char *identity
        const char *volume
        const char *fallback
        bint read_only
        bint shared
        uint64_t timeout_ms
        const int *listeners
        unsigned listener_count
        const char *clients_file
        bint relayed
        bint allow_remote
        char *error
        size_t error_size

    int cg_nbd_start(const nbd_server_options *options, const cg_home *home,
                     const nbd_legacy *legacy, cg_nbd_host **out)
    int cg_nbd_pass_on(cg_nbd_host *host, nbd_legacy **out)
    void cg_nbd_resume(cg_nbd_host *host)
    void cg_nbd_leave(cg_nbd_host *host)
    void nbd_legacy_free(nbd_legacy *legacy)
    void cg_nbd_stop(cg_nbd_host *host)
    char *cg_metrics()


FORMAT = NBD_LEGACY_FORMAT
"""Of what :meth:`Server.pass_on` gives; who takes it has to know the same."""

_LOG_LEVELS = {"debug": 0, "info": 1, "warning": 2, "error": 3}


def set_log(level: str) -> None:
    """Sends the server's log lines from ``level`` on to standard error."""
    cg_nbd_log_from(_LOG_LEVELS[level])


def default_clients_file(listener: int) -> str:
    """Where the server at this listening socket keeps the record of its clients."""
    cdef char[PATH_MAX] path
    nbd_clients_default_path(listener, path)
    return os.fsdecode(<bytes>path)


cdef class Server:
    """Serves volumes over NBD from its making until :meth:`stop`."""

    cdef cg_nbd_host *_host
    cdef object _home

    def __cinit__(self):
        self._host = NULL

    def __init__(
        self,
        listeners,
        *,
        mds: str,
        owner: str,
        root_password: str | None = None,
        identity: str | None = None,
        volume: str | None = None,
        default: str | None = None,
        read_only: bool = False,
        shared: bool = False,
        timeout_s: int | None = None,
        home: object = None,
        legacy: tuple[bytes, list[int]] | None = None,
        clients_file: object = None,
        relayed: bool = False,
        allow_remote: bool = False,
    ) -> None:
        if self._host != NULL:
            raise RuntimeError("the server is already running")
        if not 0 < len(listeners) <= NBD_LISTENERS_MAX:
            raise errors.InvalidArgumentError(
                f"expected 1 to {NBD_LISTENERS_MAX} listening sockets, got {len(listeners)}"
            )
        cdef int[16] descriptors
        for index, descriptor in enumerate(listeners):
            descriptors[index] = descriptor
        texts = [
            None if text is None else os.fsencode(text)
            for text in (mds, owner, root_password, volume, default, identity, clients_file)
        ]
        cdef nbd_server_options options
        memset(&options, 0, sizeof(options))
        options.mds = texts[0]
        options.owner = texts[1]
        if texts[2] is not None:
            options.root_password = texts[2]
        if texts[3] is not None:
            options.volume = texts[3]
        if texts[4] is not None:
            options.fallback = texts[4]
        if texts[5] is not None:
            options.identity = texts[5]
        if texts[6] is not None:
            options.clients_file = texts[6]
        cdef char reason[512]
        reason[0] = 0
        options.error = reason
        options.error_size = sizeof(reason)
        options.relayed = relayed
        options.allow_remote = allow_remote
        options.read_only = read_only
        options.shared = shared
        options.timeout_ms = CG_TIMEOUT_FOREVER_MS if timeout_s is None else timeout_s * 1000
        options.listeners = descriptors
        options.listener_count = len(listeners)
        cdef array.array connections
        cdef const cg_home *place = NULL
        if home is not None:
            place = <const cg_home *>PyCapsule_GetPointer(home, "copygate.home")
        cdef nbd_legacy before
        cdef const nbd_legacy *inherited = NULL
        if legacy is not None:
            state = legacy[0]
            connections = array.array("i", legacy[1])
            before.state = <unsigned char *><char *>state
            before.length = len(state)
            before.fds = connections.data.as_ints
            before.count = len(connections)
            inherited = &before
        cdef int result
        with nogil:
            result = cg_nbd_start(&options, place, inherited, &self._host)
        if result != 0:
            self._host = NULL
            if reason[0] != 0 and result in (-_errno.EINVAL, -_errno.ENOKEY, -_errno.ENOPROTOOPT):
                raise errors.ConfigError(reason.decode("utf-8", "replace"))
            raise errors.CopygateError(f"cannot serve NBD: {os.strerror(-result)}")
        self._home = home

    def __dealloc__(self):
        if self._host != NULL:
            with nogil:
                cg_nbd_stop(self._host)

    def metrics(self) -> str:
        """What the IO core has counted, as text for Prometheus."""
        cdef char *text
        with nogil:
            text = cg_metrics()
        if text == NULL:
            raise MemoryError
        try:
            return (<bytes>text).decode()
        finally:
            free(text)

    def pass_on(self) -> tuple[bytes, list[int]]:
        """Answers what was asked and lets clients wait: what a successor needs, and the connections'
        descriptors, which stay open until :meth:`leave`. Raises OSError when that cannot be now; then
        the server goes on."""
        cdef nbd_legacy *legacy = NULL
        cdef int result
        with nogil:
            result = cg_nbd_pass_on(self._host, &legacy)
        if result != 0:
            raise OSError(-result, os.strerror(-result))
        try:
            return (
                (<char *>legacy.state)[:legacy.length],
                [legacy.fds[i] for i in range(legacy.count)],
            )
        finally:
            nbd_legacy_free(legacy)

    def resume(self) -> None:
        """There is no successor: goes on."""
        with nogil:
            cg_nbd_resume(self._host)

    def leave(self) -> None:
        """The successor has everything: ends, and the connections live on."""
        cdef cg_nbd_host *host = self._host
        self._host = NULL
        with nogil:
            cg_nbd_leave(host)

    def stop(self) -> None:
        """Lets nobody in any more, answers what was asked (for a few seconds at most), and closes the
        volumes. Twice is harmless."""
        cdef cg_nbd_host *host = self._host
        self._host = NULL
        if host != NULL:
            with nogil:
                cg_nbd_stop(host)
        self._home = None
