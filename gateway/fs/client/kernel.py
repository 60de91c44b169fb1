# SPDX-License-Identifier: BSD-3-Clause
"""Has the kernel write back and drop what it has cached of files."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import fcntl
import itertools
import os
import re
import socket
import struct
import subprocess
import sys
from pathlib import Path

from gateway.fs import mountpoints
from gateway.fs.client import invalidator
from gateway.fs.client.lowlevel import Connection

_FUSE_DEV_IOC_CLONE = 0x8004E500
CONCURRENT_MAX = 64
_MAY_IGNORE_EMPTY_STORES = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) > (6, 12)
"""Linux 7.3 does not raise the size for a store of no bytes. Debian 13 has Linux 6.12."""


class Kernel:
    """Call `attach` when the file system is mounted."""

    _connection: Connection
    _path: Path
    mounted: mountpoints.Mounted | None

    def __init__(self) -> None:
        self._invalidator: tuple[subprocess.Popen[bytes], socket.socket] | None = None
        self._waiting: dict[bytes, asyncio.Future[bool]] = {}
        self._places = asyncio.Semaphore(CONCURRENT_MAX)
        self._serials = itertools.count()

    def attach(self, connection: Connection, path: Path) -> None:
        self._connection, self._path, self.mounted = connection, path, mountpoints.find(path)
        self._start()

    def has_bound_parts(self) -> bool:
        """Whether a file or a subdirectory is the root of a bind mount."""
        devices = {one.device for one in mountpoints.table().values() if one.is_part}
        return self.mounted is not None and self.mounted.device in devices

    def drop_attributes(self, number: int) -> None:
        self._connection.invalidate_attributes(number)

    async def raise_size(self, number: int, size: int, committed: int) -> None:
        """The kernel never discards this, as it may do with attributes. Waits as `drop_pages`."""
        self._connection.raise_size(number, size)
        # Uncommitted data could be dropped before the invalidator acts.
        if _MAY_IGNORE_EMPTY_STORES and (size := min(size, committed)):
            await self._ask_invalidator(number, size)

    def can_bypass_pages(self, access: int) -> bool:
        """Whether a handle can do so without losing the ability to be mapped."""
        return access == os.O_WRONLY or self._connection.maps_direct_files

    async def drop_pages(self, number: int) -> None:
        """Also drops the attributes. Dirty pages are written first. It waits for the file's reads
        and writes, which in turn wait while a truncation or an fsync is unanswered."""
        await self._ask_invalidator(number, 0)

    async def _ask_invalidator(self, number: int, size: int) -> None:
        message = invalidator.MESSAGE.pack(next(self._serials), number, size)
        async with self._places:
            for _ in range(2):
                channel = self._invalidator[1] if self._invalidator else self._start()
                done = self._waiting[message] = asyncio.get_running_loop().create_future()
                with contextlib.suppress(ConnectionError):
                    channel.send(message)
                if await done:
                    return
        raise OSError(errno.EIO, "the process that invalidates cached pages has failed")

    async def write_mapped_pages(self) -> None:
        """The kernel would keep them for half a minute. A thread of this process must not wait
        for the file system, for the reason that invalidator.py gives."""
        if mountpoints.find(self._path) == self.mounted:
            with contextlib.suppress(OSError):
                words = ("/bin/sync", "--file-system", self._path)  # PATH may lead into the mount
                await asyncio.to_thread(subprocess.run, words, capture_output=True, check=False)

    def _start(self) -> socket.socket:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        # When a clone outlives the mount's own descriptor, the requests in progress still fail.
        with theirs, open("/dev/fuse", "r+b", buffering=0) as clone:  # noqa: PTH123
            fcntl.ioctl(clone, _FUSE_DEV_IOC_CLONE, struct.pack("=I", self._connection.fileno()))
            os.set_blocking(clone.fileno(), False)
            descriptors = theirs.fileno(), clone.fileno()
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", invalidator.__file__, *map(str, descriptors)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                cwd="/",
                pass_fds=descriptors,
                start_new_session=True,
            )
        self._invalidator = process, ours
        asyncio.get_running_loop().add_reader(ours, self._receive, process, ours)
        return ours

    def _receive(self, process: subprocess.Popen[bytes], channel: socket.socket) -> None:
        message = b""
        with contextlib.suppress(ConnectionError):
            message = channel.recv(invalidator.MESSAGE.size)
        if not message:
            asyncio.get_running_loop().remove_reader(channel)
            channel.close()
            process.poll()
            self._invalidator = None
        for key in [message] if message else list(self._waiting):
            if not (done := self._waiting.pop(key)).done():
                done.set_result(bool(message))
