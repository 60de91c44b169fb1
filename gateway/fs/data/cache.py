# SPDX-License-Identifier: BSD-3-Clause
"""The files of a mount on a local disk: cached slices, and slices that wait for their upload.

Slices never change, so entries stay valid across mounts. An entry is a sparse file with those pages
of a slice that have been read or written. Only the slice's checksums tell which these are.
"""

import contextlib
import errno
import itertools
import os
import re
import tempfile
import threading
from collections import OrderedDict
from dataclasses import dataclass, field
from pathlib import Path

from gateway.daemon.folder import hold, make_folder
from gateway.errors import BusyError
from gateway.fs.data.backend import Bytes

ENTRY_MIN = 64 << 10
"""An entry counts as at least this large, which bounds the index in memory."""
FREE_SHARE, FREE_MAX = 0.1, 4 << 30
"""So much of the disk is left free, whichever is less."""
QUEUE_SHARE = 0.75
"""Waiting slices can take so much of the limit."""
_ENTRY = re.compile(r"[0-9a-f]{13}")
_UNFINISHED = ".part"
_FLAGS = os.O_NOFOLLOW | os.O_NONBLOCK


@dataclass(eq=False)
class Queued:
    """A waiting slice. Its file stays open, so that deleting the cache does not lose it."""

    descriptor: int
    path: Path
    length: int
    lock: threading.Lock = field(default_factory=threading.Lock)

    def read(self, start: int, end: int) -> bytes:
        with self.lock:
            return os.pread(self.descriptor, end - start, start)


class DiskCache:
    """Each mount on a machine takes the first free subdirectory of `directory`. Threads may call
    the methods concurrently. They raise OSError, and `open` also CopygateError."""

    def __init__(self, directory: Path, limit: int) -> None:
        self._root = self._directory = directory
        self._limit = limit
        self._held: int | None = None
        self._lock = threading.Lock()
        """It is not held during IO."""
        self._sizes: OrderedDict[int, int] = OrderedDict()
        self.size = self.queued = 0
        self._unwritten = 0
        """The queued bytes that may not have taken their room on the disk yet."""

    def __contains__(self, address: int) -> bool:
        return address in self._sizes

    def open(self) -> None:
        """Takes a directory, unless it still has one."""
        if self._held is not None:
            if os.fstat(self._held).st_nlink:
                return
            held, self._held = self._held, None
            os.close(held)
        root = _private(self._root)
        for number in itertools.count():
            directory = _private(root / str(number))
            with contextlib.suppress(BusyError):
                held = hold(directory, "the cache directory", "--cache-dir")
                break
        try:
            sizes = _scan(directory)
        except OSError:
            os.close(held)
            raise
        with self._lock:
            self._held, self._directory = held, directory
            self._sizes, self.size = sizes, sum(sizes.values())

    def read(self, address: int, start: int, end: int) -> bytes:
        """The caller verifies the result."""
        with self._lock:
            if address not in self._sizes:
                return b""
            self._sizes.move_to_end(address)
        try:
            descriptor = os.open(self._file(address), os.O_RDONLY | _FLAGS)
            try:
                return os.pread(descriptor, end - start, start)
            finally:
                os.close(descriptor)
        except OSError:
            self.discard(address)
            raise

    def put(self, address: int, length: int, start: int, data: Bytes) -> None:
        """Adds a part of a slice of this length, if there is room."""
        size = max(ENTRY_MIN, min(length, self._sizes.get(address, 0) + len(data)))
        if not self.make_room(size - self._sizes.get(address, 0)):
            return
        self._note(address, size)
        try:
            descriptor = os.open(self._file(address), os.O_WRONLY | os.O_CREAT | _FLAGS, 0o600)
            try:
                _write(descriptor, start, data)
                self._note(address, max(size, 512 * os.fstat(descriptor).st_blocks))
            finally:
                os.close(descriptor)
        except OSError:
            self.discard(address)
            raise
        self.make_room(0)  # other threads may have used the same room

    def discard(self, address: int) -> None:
        with self._lock:
            self.size -= self._sizes.pop(address, 0)
        with contextlib.suppress(OSError):
            self._file(address).unlink()

    def enqueue(self, data: Bytes) -> Queued | None:
        """None: there is no room. The sync shows errors while the caller still has the data."""
        with self._lock:
            if self.queued + len(data) > QUEUE_SHARE * self._limit:
                return None
            self.queued += len(data)
            self._unwritten += len(data)
        queued = None
        try:
            if self.make_room(0):
                descriptor, path = tempfile.mkstemp(_UNFINISHED, "queued-", self._directory)
                queued = Queued(descriptor, Path(path), len(data))
                _write(descriptor, 0, data)
                os.fdatasync(descriptor)
        except OSError:
            if queued is not None:
                self.dequeue(queued, None)
            raise
        finally:
            with self._lock:
                self._unwritten -= len(data)
                self.queued -= len(data) if queued is None else 0
        return queued

    def dequeue(self, queued: Queued, address: int | None) -> None:
        """With an address, the slice stays as an entry."""
        with self._lock:
            self.queued -= queued.length
        with contextlib.suppress(OSError):
            if address is None:
                queued.path.unlink()
            else:
                queued.path.replace(self._file(address))
                self._note(address, max(ENTRY_MIN, queued.length))
        with queued.lock, contextlib.suppress(OSError):
            descriptor, queued.descriptor = queued.descriptor, -1
            os.close(descriptor)

    def make_room(self, wanted: int) -> bool:
        """Evicts the entries that were used least recently, and returns whether so many more bytes
        fit."""
        if self._held is None or self.queued + wanted > self._limit:
            return False
        unwritten, disk = self._unwritten, os.statvfs(self._directory)
        floor = min(FREE_MAX, int(FREE_SHARE * disk.f_blocks * disk.f_frsize))
        spare = disk.f_bavail * disk.f_frsize - floor - unwritten if disk.f_blocks else self._limit
        allowed = min(self.size + spare, self._limit - self.queued) - wanted
        if allowed < 0 < wanted + unwritten:
            return False
        while self.size > allowed:
            with self._lock:
                oldest = next(iter(self._sizes), None)
            if oldest is None:
                return False
            self.discard(oldest)
        return True

    def _note(self, address: int, size: int) -> None:
        with self._lock:
            self.size += size - self._sizes.pop(address, 0)
            self._sizes[address] = size

    def _file(self, address: int) -> Path:
        return self._directory / f"{address:013x}"


def _private(directory: Path) -> Path:
    about = make_folder(directory, "the cache directory", "--cache-dir").stat()
    if about.st_uid != os.geteuid():
        raise OSError(errno.EPERM, "it belongs to another user")
    if about.st_mode & 0o077:
        directory.chmod(0o700)
    return directory


def _scan(directory: Path) -> OrderedDict[int, int]:
    """Deletes the slices that an earlier mount had queued: their session has ended."""
    found = []
    for entry in os.scandir(directory):
        with contextlib.suppress(OSError):
            if entry.name.endswith(_UNFINISHED):
                Path(entry.path).unlink()
            elif _ENTRY.fullmatch(entry.name):
                about = entry.stat(follow_symlinks=False)
                size = max(ENTRY_MIN, 512 * about.st_blocks)
                found.append((about.st_atime, int(entry.name, 16), size))
    return OrderedDict((address, size) for _, address, size in sorted(found))


def _write(descriptor: int, offset: int, data: Bytes) -> None:
    rest = memoryview(data)
    while rest:
        written = os.pwrite(descriptor, rest, offset)
        offset, rest = offset + written, rest[written:]
