# SPDX-License-Identifier: BSD-3-Clause
"""Input that is read once from start to end, and input with random access."""

import contextlib
import errno
import io
import os
import select
import struct
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Any

from gateway.base.progress import Monitor
from gateway.errors import NoSpaceError
from gateway.images.disk import CHUNK, data_runs
from gateway.images.errors import damaged, is_full

_POLL_MS = 100


class Stream:
    """Reads from a sequence of byte strings, with look-ahead."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = filter(None, pieces)
        self._buffer = b""
        self._start = 0

    def read_some(self, limit: int) -> bytes:
        """Returns 1 to `limit` bytes, or none at the end."""
        if self._start == len(self._buffer):
            self._buffer, self._start = next(self._pieces, b""), 0
        data = self._buffer[self._start : self._start + limit]
        self._start += len(data)
        return data

    def read(self, length: int) -> bytes:
        """Returns `length` bytes, or fewer at the end."""
        parts = []
        while length > 0 and (part := self.read_some(length)):
            parts.append(part)
            length -= len(part)
        return b"".join(parts)

    def unread(self, data: bytes) -> None:
        """Puts data back, to be read next."""
        self._buffer, self._start = data + self._buffer[self._start :], 0

    def peek(self, length: int) -> bytes:
        """Like read(), without consuming the data."""
        data = self.read(length)
        self.unread(data)
        return data

    def skip_zeros(self) -> bool:
        """Consumes zero bytes. Returns whether other data follows."""
        while data := self.read_some(CHUNK):
            if rest := data.lstrip(b"\0"):
                self.unread(rest)
                return True
        return False

    def __iter__(self) -> Iterator[bytes]:
        """The rest, in pieces of CHUNK bytes."""
        while data := self.read(CHUNK):
            yield data


class File:
    """An open regular file or block device."""

    is_whole = True

    def __init__(self, descriptor: int, path: Path | None = None) -> None:
        self.descriptor = descriptor
        self.size = os.lseek(descriptor, 0, os.SEEK_END)
        self.path = path or _path_of(descriptor)
        """Where other programs can open it."""

    def peek(self, length: int, offset: int = 0) -> bytes:
        """Returns up to `length` bytes."""
        return os.pread(self.descriptor, length, offset) if 0 <= offset < self.size else b""

    def read(self, length: int, offset: int) -> bytes:
        """Returns exactly `length` bytes. Raises ImageError if the file ends before."""
        self.require(offset + length)
        data = self.peek(length, offset)
        if len(data) != length:
            raise damaged("the file shrank while it was read")
        return data

    def unpack(self, layout: str, offset: int) -> tuple[Any, ...]:
        """Reads a structure in the notation of the struct module."""
        return struct.unpack(layout, self.read(struct.calcsize(layout), offset))

    def require(self, end: int) -> None:
        """Raises ImageError if the file is shorter than `end` bytes."""
        if end > self.size:
            raise damaged(f"it needs at least {end} bytes, but the file has {self.size}")

    def data_ranges(self) -> Iterator[tuple[int, int]]:
        """The offsets and lengths of what may not be holes."""
        end = 0
        while end < self.size:
            try:
                start = os.lseek(self.descriptor, end, os.SEEK_DATA)
                end = os.lseek(self.descriptor, start, os.SEEK_HOLE)
            except OSError as error:
                if error.errno == errno.ENXIO:
                    return
                start, end = end, self.size  # a device does not tell
            yield start, end - start

    def pieces(self, monitor: Monitor, step: str) -> Iterator[bytes]:
        """The whole file. Reports progress as `step`."""
        for offset in range(0, self.size, CHUNK):
            monitor.report(step, offset, self.size)
            yield self.read(min(CHUNK, self.size - offset), offset)
        monitor.report(step, self.size, self.size)


class Head(File):
    """The start of a stream, for the code that reads headers."""

    is_whole = False

    def __init__(self, data: bytes, path: Path) -> None:
        self._data = data
        self.size = len(data)
        self.path = path

    def peek(self, length: int, offset: int = 0) -> bytes:
        """Returns up to `length` bytes."""
        return self._data[offset : offset + length] if offset >= 0 else b""


def head_bytes(start: bytes) -> int:
    """How much of a file that begins with `start` holds its headers."""
    return 8 * CHUNK if start.startswith(b"vhdxfile") else CHUNK


def _path_of(descriptor: int) -> Path:
    link = Path("/proc/self").resolve() / "fd" / str(descriptor)
    with contextlib.suppress(OSError):
        if link.resolve().samefile(link):
            return link.resolve()
    return link  # the file has no name


def descriptor_of(file: IO[bytes]) -> int | None:
    """The descriptor of a plain file object. None for others, such as a GzipFile, whose fileno()
    would lead to different bytes."""
    raw = getattr(file, "raw", file)
    return raw.fileno() if isinstance(raw, io.FileIO) else None


def wait_for(descriptor: int, event: int, monitor: Monitor) -> None:
    """Waits for select.POLLIN or POLLOUT, or until the operation is cancelled."""
    poller = select.poll()
    poller.register(descriptor, event)
    while not poller.poll(_POLL_MS):
        monitor.check()


def read_pipe(file: IO[bytes], monitor: Monitor) -> Iterator[bytes]:
    """The rest of a file object, which may be in non-blocking mode."""
    descriptor = descriptor_of(file)
    read = file.read if descriptor is None else getattr(file, "read1", file.read)
    done = 0
    while True:
        if descriptor is not None:
            wait_for(descriptor, select.POLLIN, monitor)
        data = read(CHUNK)
        if data == b"":
            return
        if data is not None:
            done += len(data)
            yield data
        monitor.report("read", done, None)


@contextlib.contextmanager
def temporary_space() -> Iterator[Path]:
    """The directory for large temporary files. Explains the error if it fills up."""
    folder = Path(os.environ.get("TMPDIR") or "/var/tmp")  # noqa: S108 - /tmp is often in memory
    try:
        yield folder
    except OSError as error:
        if not is_full(error):
            raise
        raise NoSpaceError(
            "no space left for a temporary copy of the image",
            context={"folder": folder},
            hint="set TMPDIR to a directory with more free space",
        ) from error


@contextlib.contextmanager
def spool(stream: Stream, monitor: Monitor) -> Iterator[File]:
    """Copies a stream to a sparse file without a name, which not even SIGKILL leaves behind."""
    with contextlib.ExitStack() as stack:
        with temporary_space() as folder:
            file = stack.enter_context(tempfile.TemporaryFile(dir=folder, buffering=0))
            size = 0
            for data in stream:
                monitor.check()
                for offset, run in data_runs(data, size):
                    write_all(file.fileno(), run, offset)
                size += len(data)
            file.truncate(size)
        yield File(file.fileno())


def write_all(descriptor: int, data: memoryview, offset: int) -> None:
    """os.pwrite() that continues after a short write."""
    while data:
        count = os.pwrite(descriptor, data, offset)
        data, offset = data[count:], offset + count
