# SPDX-License-Identifier: BSD-3-Clause
"""Finds and reads what is left of a volume that has lost or damaged data."""

from collections.abc import Callable, Iterator

from gateway.errors import CopygateError, StorageError
lazy from gateway.core import Volume

_BLOCK = 4096
"""Data has a checksum for each block of this size."""

Range = tuple[int, int]
"""Offset and length."""


def is_damage(error: CopygateError) -> bool:
    """Whether the cluster has answered that it cannot supply the data. An outage is a timeout."""
    return isinstance(error, StorageError) and error.context.get("errno") in ("EIO", "EBADMSG")


class Salvage:
    """Passes over the ranges whose errors `is_lost` accepts. Threads can share it."""

    def __init__(
        self,
        volume: Volume,
        is_lost: Callable[[CopygateError], bool] = is_damage,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        """`check` is called after each such error, and raises to cancel the work."""
        info = volume.info()
        self._volume = volume
        self._is_lost = is_lost
        self._check = check
        self._unit = info.stripe_unit if info.stripe_count > 1 else info.chunk_size
        """An aligned range of this size is in one chunk."""
        self.lost: set[Range] = set()
        """The ranges that were passed over. They can overlap."""

    def data_ranges(self, start: int, end: int) -> Iterator[Range]:
        """The ranges between the offsets that may have readable data, in order."""
        try:
            for extent in self._volume.data_extents(end - start, start):
                yield extent.offset, extent.length
                start = extent.offset + extent.length
        except CopygateError as error:
            self._tolerate(error)
        else:
            return
        if (middle := _middle(start, end, self._unit)) is not None:
            yield from self.data_ranges(start, middle)
            yield from self.data_ranges(middle, end)
        elif self._is_own_chunk_lost(start, end):
            self.lost.add((start, end - start))
        elif start < end:
            yield start, end - start

    def read(self, length: int, offset: int) -> bytes:
        """As `Volume.pread`, with zeros in place of each block that cannot be read."""
        data, lost = bytearray(), list[Range]()
        pending = [(offset, offset + length)]
        while pending:
            start, end = pending.pop()
            try:
                data += self._volume.pread(end - start, start)
            except CopygateError as error:
                self._tolerate(error)
                if (middle := _middle(start, end, _BLOCK)) is not None:
                    pending += (middle, end), (start, middle)
                    continue
                data += bytes(end - start)
                if lost and sum(lost[-1]) == start:
                    start = lost.pop()[0]
                lost.append((start, end - start))
        self.lost.update(lost)
        return bytes(data)

    def _is_own_chunk_lost(self, start: int, end: int) -> bool:
        """Otherwise the loss may be a parent's, and a clone keeps the blocks that it has written.
        Unlike the block status, a query for changes does not involve the parents."""
        try:
            self._volume.changes(1, end - start, start)
        except CopygateError as error:
            return self._is_lost(error)
        return False

    def _tolerate(self, error: CopygateError) -> None:
        if not self._is_lost(error):
            raise error
        self._check()


def _middle(start: int, end: int, unit: int) -> int | None:
    """A multiple of `unit` that halves the range. None if the range is within one unit."""
    first, last = start // unit, (end - 1) // unit
    return (first + last + 1) // 2 * unit if first < last else None
