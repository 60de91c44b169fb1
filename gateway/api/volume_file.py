# SPDX-License-Identifier: BSD-3-Clause
"""An open volume as a binary file object."""

import errno
import io
import operator
from collections.abc import Iterator
lazy from collections.abc import Buffer

from gateway.errors import NoSpaceError
lazy from gateway.core import Volume

REQUEST_MAX = 32 << 20
"""Bytes per call of the IO core. Each call has its own deadline and cannot be interrupted."""


class EndOfVolumeError(NoSpaceError, OSError):
    """A write extends beyond the end of the volume. Its ``errno`` is ENOSPC."""

    def __init__(self, message: str) -> None:
        super().__init__(message, hint="resize the volume first")
        self.errno = errno.ENOSPC


class VolumeFile(io.RawIOBase):
    """An unbuffered binary file from ``Volumes.open()``. A write is durable when it returns.

    Like a block device, the file does not grow: a read stops at the end, and a write or seek beyond
    the end raises OSError. Failures of the cluster raise CopygateError. The file has one position,
    so threads that share it need a lock.
    """

    def __init__(self, volume: Volume) -> None:
        """Takes ownership of `volume` and of its client."""
        self._volume = volume
        self._position = 0
        self.name = volume.path
        self.mode = "rb" if volume.info().read_only else "r+b"

    @property
    def size(self) -> int:
        """The size of the volume in bytes. It follows a resize within a few seconds."""
        self._check_open()
        return self._volume.info().size

    def readable(self) -> bool:
        self._check_open()
        return True

    def writable(self) -> bool:
        self._check_open()
        return self.mode == "r+b"

    def seekable(self) -> bool:
        self._check_open()
        return True

    def tell(self) -> int:
        self._check_open()
        return self._position

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        """Moves to a position from 0 to ``size`` and returns it."""
        size = self.size
        origins = {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: size}
        if whence not in origins:
            raise ValueError(f"whence must be SEEK_SET, SEEK_CUR or SEEK_END, not {whence!r}")
        position = origins[whence] + operator.index(offset)
        if not 0 <= position <= size:
            raise OSError(errno.EINVAL, f"position {position} is outside the volume", self.name)
        self._position = position
        return position

    def read(self, size: int | None = -1, /) -> bytes:
        """Reads `size` bytes, or by default the rest. Returns fewer only at the end."""
        count = self._fitting(self.size if size is None or size < 0 else size)
        data = b"".join(
            self._volume.pread(end - start, self._position + start) for start, end in _spans(count)
        )
        self._position += count
        return data

    def readall(self) -> bytes:
        return self.read()

    def readinto(self, buffer: Buffer, /) -> int:
        """Fills a buffer and returns the number of bytes read, which is less only at the end."""
        with memoryview(buffer) as items, items.cast("B") as view:
            count = self._fitting(len(view))
            for start, end in _spans(count):
                self._volume.readinto(view[start:end], self._position + start)
        self._position += count
        return count

    def write(self, data: Buffer, /) -> int:
        """Writes all of `data` and returns its length in bytes.

        If the data extends beyond the end, it writes the part that fits, keeps the position and
        raises EndOfVolumeError. It does not return a short count, because callers such as
        shutil.copyfileobj ignore the count and would lose the rest without an error.
        """
        if not self.writable():
            raise io.UnsupportedOperation(f'{self.name} is open read-only; use mode "r+b" to write')
        with memoryview(data) as items, items.cast("B") as view:
            count = self._fitting(len(view))
            for start, end in _spans(count):
                self._volume.pwrite(view[start:end], self._position + start)
            if count < len(view):
                raise EndOfVolumeError(
                    f"only {count} of {len(view)} bytes fit before the end of {self.name}"
                )
        self._position += count
        return count

    def close(self) -> None:
        """Closes the volume, so that it is no longer in use."""
        super().close()
        self._volume.client.close()

    def _fitting(self, count: int) -> int:
        return min(count, self.size - self._position)

    def _check_open(self) -> None:
        if self.closed:
            raise ValueError("I/O operation on closed file")


def _spans(count: int) -> Iterator[tuple[int, int]]:
    for start in range(0, count, REQUEST_MAX):
        yield start, min(start + REQUEST_MAX, count)
