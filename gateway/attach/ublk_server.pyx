# SPDX-License-Identifier: BSD-3-Clause
# cython: language_level=3
"""The server of a ublk device as Python sees it: a skin over csrc/frontends/ublk.

All of a server's methods but :meth:`Server.stop` are of one thread, and work without the GIL.
"""

import os

from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from gateway.core import error_from_errno

cdef extern from *:
    """
    #include "base/log_stderr.h"

    // Runs on any thread, without the GIL.
    static void cg_attach_log(void *context, enum cg_log_level level, const char *line) {
        (void)context;
        cg_log_to_stderr("attach", (int)level, line);
    }

    static void cg_attach_log_from(int lowest) {
        cg_log_set_sink(cg_attach_log, NULL, (enum cg_log_level)lowest);
    }
    """
    void cg_attach_log_from(int lowest) noexcept nogil


cdef extern from "frontends/ublk/control.h" nogil:
    int ublk_control(uint32_t command, uint32_t device, void *buffer, uint16_t length, uint64_t data)


cdef extern from "frontends/ublk/server.h" nogil:
    enum:
        UBLK_DEPTH
        UBLK_IO_MAX
        CG_TIMEOUT_FOREVER_MS

    struct cg_volume_info:
        uint64_t size
        bint read_only

    struct cg_volume_seen:
        pass

    struct ublk_server:
        pass

    struct ublk_server_options:
        const char *mds
        const char *owner
        const char *root_password
        const char *identity
        const char *volume
        bint read_only
        bint lost
        const cg_volume_seen *seen
        uint64_t timeout_ms

    int ublk_server_create(const ublk_server_options *options, ublk_server **out, char *error,
                           size_t error_size)
    void ublk_server_info(const ublk_server *server, cg_volume_info *out)
    cg_volume_seen ublk_server_seen(const ublk_server *server)
    int ublk_server_take(ublk_server *server, uint32_t device)
    int ublk_server_run(ublk_server *server)
    void ublk_server_stop(ublk_server *server)


DEPTH = UBLK_DEPTH
IO_MAX = UBLK_IO_MAX

_LOG_LEVELS = {"debug": 0, "info": 1, "warning": 2, "error": 3}


def set_log(level: str) -> None:
    """Sends the server's log lines from ``level`` on to standard error."""
    cg_attach_log_from(_LOG_LEVELS[level])


def control(uint32_t command, uint32_t device, bytearray buffer, uint64_t data) -> int:
    """Sends a command to the ublk driver, which reads or fills the buffer; returns what it says."""
    cdef uint8_t *bytes = <uint8_t *>buffer if len(buffer) > 0 else NULL
    cdef uint16_t length = len(buffer)
    cdef int result
    with nogil:
        result = ublk_control(command, device, bytes, length, data)
    return result


cdef class Server:
    """Serves a volume to the device that it takes."""

    cdef ublk_server *_server
    cdef readonly uint64_t size
    cdef readonly bytes seen
    """For the device's next server."""
    cdef readonly bint read_only

    def __init__(
        self,
        volume: str,
        *,
        mds: str,
        owner: str,
        root_password: str | None = None,
        identity=None,
        read_only: bool = False,
        lost: bool = False,
        seen: bytes = b"",
        timeout_s: int | None = None,
    ) -> None:
        texts = [
            None if text is None else os.fsencode(text)
            for text in (mds, owner, root_password, volume, identity)
        ]
        cdef ublk_server_options options
        memset(&options, 0, sizeof(options))
        options.mds = texts[0]
        options.owner = texts[1]
        if texts[2] is not None:
            options.root_password = texts[2]
        options.volume = texts[3]
        if texts[4] is not None:
            options.identity = texts[4]
        options.read_only = read_only
        options.lost = lost
        cdef cg_volume_seen known
        if len(seen) == sizeof(known):
            memcpy(&known, <const char *>seen, sizeof(known))
            options.seen = &known
        options.timeout_ms = CG_TIMEOUT_FOREVER_MS if timeout_s is None else timeout_s * 1000
        cdef char[512] error
        cdef int result
        with nogil:
            result = ublk_server_create(&options, &self._server, error, sizeof(error))
        if result != 0:
            raise error_from_errno(result, {"volume": volume}, (<bytes>error).decode())
        cdef cg_volume_info info
        ublk_server_info(self._server, &info)
        self.size = info.size
        known = ublk_server_seen(self._server)
        self.seen = (<const char *>&known)[:sizeof(known)]
        self.read_only = info.read_only

    def take(self, uint32_t device) -> None:
        """Becomes the server of /dev/ublkcN."""
        cdef int result
        with nogil:
            result = ublk_server_take(self._server, device)
        if result != 0:
            raise OSError(-result, os.strerror(-result), f"/dev/ublkc{device}")

    def run(self) -> None:
        """Answers requests until the device is gone, or :meth:`stop`."""
        cdef int result
        with nogil:
            result = ublk_server_run(self._server)
        if result != 0:
            raise OSError(-result, os.strerror(-result))

    def stop(self) -> None:
        """Any thread."""
        ublk_server_stop(self._server)
