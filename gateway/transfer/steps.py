# SPDX-License-Identifier: BSD-3-Clause
"""Divides the ranges that a replication or a move has to copy into steps."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from gateway.backup.layout import Range, intersection
from gateway.volumes import scanning
lazy from gateway.base.progress import Monitor
lazy from gateway.core import Volume

PIECE = 1 << 20
"""Bytes that are read and written at a time."""


class Step(NamedTuple):
    """A range to copy, or to make zero."""

    offset: int
    length: int
    zero: bool


class Steps:
    """The steps that cover sorted ranges, in order. They take memory by extent, not by step."""

    def __init__(self, source: Volume, wanted: Sequence[Range], monitor: Monitor) -> None:
        data = [(extent.offset, extent.length) for extent in scanning.data(source, monitor, wanted)]
        holes = scanning.gaps(data, source.info().size)
        self._extents = sorted(
            Step(*part, zero)
            for zero, ranges in ((False, data), (True, holes))
            for part in intersection(wanted, ranges)
        )
        self.count = sum(1 if one.zero else -(-one.length // PIECE) for one in self._extents)
        self.data_bytes = sum(one.length for one in self._extents if not one.zero)

    def __iter__(self) -> Iterator[Step]:
        for start, length, zero in self._extents:
            limit = length if zero else PIECE
            for offset in range(start, start + length, limit):
                yield Step(offset, min(limit, start + length - offset), zero)
