# SPDX-License-Identifier: BSD-3-Clause
"""Sequential writers for files, devices, pipes and compressed data."""

import fcntl
import os
import select
import stat
import struct
from collections.abc import Iterable
from typing import IO

from gateway.base.progress import Monitor
from gateway.images.compression import Compressor
from gateway.images.disk import BLOCK, CHUNK, ZEROS, data_runs
from gateway.images.streams import descriptor_of, wait_for

_BLKZEROOUT = 0x127F
_ZERO_STEP = 256 << 20


class Output:
    """Writes every byte to a file object."""

    def __init__(self, file: IO[bytes], monitor: Monitor) -> None:
        self._file = file
        self._monitor = monitor

    def write(self, data: bytes | memoryview) -> None:
        """Appends data."""
        view = memoryview(data)
        while view:
            view = view[self._file.write(view) :]

    def skip(self, length: int) -> None:
        """Appends zeros."""
        for done in range(0, length, CHUNK):
            self._monitor.check()
            self.write(ZEROS[: length - done])

    def finish(self) -> None:
        """Completes the output."""
        self._file.flush()

    def write_disk(self, chunks: Iterable[tuple[int, bytes]], size: int) -> None:
        """Writes `size` bytes, which are zeros between the chunks, and completes the output."""
        position = 0
        for start, data in chunks:
            for offset, run in data_runs(data, start):
                self.skip(offset - position)
                self.write(run)
                position = offset + len(run)
        self.skip(size - position)
        self.finish()


class _Descriptor(Output):
    """Bypasses the buffer of the file object, which fails on a non-blocking pipe."""

    def write(self, data: bytes | memoryview) -> None:
        view, descriptor = memoryview(data), self._file.fileno()
        # No event ends a write that blocks, and only a small one is certain not to block.
        careful = self._monitor.cancel is not None and not self._file.seekable()
        while view:
            if careful:
                wait_for(descriptor, select.POLLOUT, self._monitor)
            try:
                view = view[os.write(descriptor, view[: select.PIPE_BUF] if careful else view) :]
            except BlockingIOError:
                wait_for(descriptor, select.POLLOUT, self._monitor)

    @property
    def _position(self) -> int:
        return os.lseek(self._file.fileno(), 0, os.SEEK_CUR)


class _SparseFile(_Descriptor):
    def skip(self, length: int) -> None:
        os.lseek(self._file.fileno(), length, os.SEEK_CUR)

    def finish(self) -> None:
        os.ftruncate(self._file.fileno(), self._position)


class _BlockDevice(_Descriptor):
    def skip(self, length: int) -> None:
        # The kernel zeroes whole blocks without transferring them, if the device can.
        while length >= CHUNK and (position := self._position) % BLOCK == 0:
            self._monitor.check()
            step = min(_ZERO_STEP, length - length % BLOCK)
            fcntl.ioctl(self._file.fileno(), _BLKZEROOUT, struct.pack("QQ", position, step))
            os.lseek(self._file.fileno(), step, os.SEEK_CUR)
            length -= step
        super().skip(length)

    def finish(self) -> None:
        os.fsync(self._file.fileno())


class Compressed(Output):
    """Compresses into another output."""

    def __init__(self, inner: Output, compressor: Compressor) -> None:
        super().__init__(inner._file, inner._monitor)
        self._inner = inner
        self._compressor = compressor

    def write(self, data: bytes | memoryview) -> None:
        self._inner.write(self._compressor.compress(bytes(data)))

    def finish(self) -> None:
        self._inner.write(self._compressor.flush())
        self._inner.finish()


def output_to(file: IO[bytes], monitor: Monitor) -> Output:
    """The best writer for a file object, from its current position."""
    descriptor = descriptor_of(file)
    if descriptor is None:
        return Output(file, monitor)
    file.flush()
    status = os.fstat(descriptor)
    if stat.S_ISBLK(status.st_mode):
        return _BlockDevice(file, monitor)
    # Seeking leaves zeros only beyond the end of the file, and has no effect in append mode.
    appends = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_APPEND
    if stat.S_ISREG(status.st_mode) and not appends and file.tell() >= status.st_size:
        return _SparseFile(file, monitor)
    return _Descriptor(file, monitor)
