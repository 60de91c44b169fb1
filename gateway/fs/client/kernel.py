# SPDX-License-Identifier: BSD-3-Clause
"""Has the kernel write back and drop what it has cached of files."""

import asyncio
import contextlib
import errno
import fcntl
import os
import secrets
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from gateway.fs import mountpoints
from gateway.fs.client import invalidator
from gateway.fs.client.lowlevel import Connection

_FUSE_DEV_IOC_CLONE = 0x8004E500
CONCURRENT_MAX = 64
RAISE_S = 2.0
"""The invalidator does not begin to raise a size later than this after it was asked to."""


class Kernel:
    """Call `attach` when the file system is mounted."""

    _connection: Connection
    _path: Path
    mounted: mountpoints.Mounted | None

    def __init__(self) -> None:
        self._invalidator: tuple[subprocess.Popen[bytes], socket.socket] | None = None
        self._waiting: dict[bytes, asyncio.Future[bytes]] = {}
        self._places = asyncio.Semaphore(CONCURRENT_MAX)
        self._reloads = asyncio.Semaphore(CONCURRENT_MAX)
        self._reload_names: dict[bytes, int] = {}

    def attach(self, connection: Connection, path: Path) -> None:
        self._connection, self._path, self.mounted = connection, path, mountpoints.find(path)
        self._start()

    def has_bound_parts(self) -> bool:
        """Whether a file or a subdirectory is the root of a bind mount."""
        devices = {one.device for one in mountpoints.table().values() if one.is_part}
        return self.mounted is not None and self.mounted.device in devices

    def drop_attributes(self, number: int) -> None:
        self._connection.invalidate_attributes(number)

    async def raise_size(self, number: int, size: Callable[[], int]) -> None:
        """The kernel never discards this, as it may do with attributes. Waits as `drop_pages`.

        Call `finish_raises` before the kernel learns that the result of `size` has decreased.
        """
        async with self._places:
            while wanted := size():
                deadline_s = time.monotonic() + RAISE_S
                await self._ask_invalidator(number, wanted, deadline_s)
                if time.monotonic() < deadline_s:
                    return

    async def finish_raises(self, number: int) -> None:
        """Returns when no earlier request can still raise the file's size.

        The kernel raises the size first, and then locks the last page. That lock can wait for the
        caller's truncation, so the wait ends some time after the requests have expired.
        """
        raises = [
            done
            for message, done in self._waiting.items()
            if (fields := invalidator.MESSAGE.unpack(message))[1] == number and fields[2] > 0
        ]
        if raises:
            await asyncio.wait(raises, timeout=2 * RAISE_S)

    async def reload_size(self, number: int) -> bool:
        """Sets the kernel's size to the current one, and returns whether that was possible. It
        waits for the file's writes, truncations and syncs and for the lock of the root directory,
        so these must not wait for it."""
        async with self._reloads:
            return await self._ask_invalidator(number, invalidator.RELOAD_SIZE, 0)

    def take_reload_name(self, name: bytes) -> int | None:
        """The file that the invalidator looks up under this name. Nobody else can guess it."""
        return self._reload_names.pop(name, None)

    def is_reloading(self, number: int) -> bool:
        wanted = number, invalidator.RELOAD_SIZE
        return any(invalidator.MESSAGE.unpack(one)[1:3] == wanted for one in self._waiting)

    def can_bypass_pages(self, access: int) -> bool:
        """Whether a handle can do so without losing the ability to be mapped."""
        return access == os.O_WRONLY or self._connection.maps_direct_files

    async def drop_pages(self, number: int) -> None:
        """Also drops the attributes. Dirty pages are written first. It waits for the file's reads
        and writes, which in turn wait while a truncation or an fsync is unanswered."""
        async with self._places:
            await self._ask_invalidator(number, invalidator.DROP_PAGES, 0)

    async def _ask_invalidator(self, number: int, size: int, deadline_s: float) -> bool:
        message = invalidator.MESSAGE.pack(serial := secrets.randbits(64), number, size, deadline_s)
        for _ in range(2):
            channel = self._invalidator[1] if self._invalidator else self._start()
            done: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
            self._waiting[message] = done
            if size == invalidator.RELOAD_SIZE:
                self._reload_names[invalidator.reload_name(serial)] = number
            with contextlib.suppress(ConnectionError):
                channel.send(message)
            if reply := await asyncio.shield(done):  # it still acts if the caller is killed
                return reply == message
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
            arguments = *descriptors, self._path, self.mounted.device if self.mounted else ""
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", invalidator.__file__, *map(str, arguments)],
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
            message = channel.recv(invalidator.MESSAGE.size + len(invalidator.FAILED))
        if not message:
            asyncio.get_running_loop().remove_reader(channel)
            channel.close()
            process.poll()
            self._invalidator = None
        for key in [message[: invalidator.MESSAGE.size]] if message else list(self._waiting):
            self.take_reload_name(invalidator.reload_name(invalidator.MESSAGE.unpack(key)[0]))
            self._waiting.pop(key).set_result(message)
