# SPDX-License-Identifier: BSD-3-Clause
"""Finds the data and the changes of an open volume in steps, with progress and cancellation."""

import time
from collections.abc import Iterable, Iterator, Sequence

from gateway.base.progress import Monitor
lazy from gateway.core import Extent, Volume

Range = tuple[int, int]
"""Offset and length."""

SHORT = 64 << 30
"""Work on at most this many bytes of address space reports no progress."""
GAP = 1 << 30
"""Ranges that are closer than this share one query."""
WINDOW_MAX = 8 << 40
WINDOW_S = 1.0
"""A query for changes covers about as many bytes as take this long."""
QUIET = Monitor()


def report(monitor: Monitor, done: int, total: int, step: str = "scan") -> None:
    """Reports the progress of a step that is long only on large volumes. Raises if cancelled."""
    if total > SHORT:
        monitor.report(step, done, total)
    else:
        monitor.check()


def data(
    volume: Volume, monitor: Monitor = QUIET, near: Iterable[Range] | None = None
) -> Iterator[Extent]:
    """The extents with data, in order. With the sorted ranges `near`, it includes all the data in
    them, and possibly other data close to them."""
    spans = [(0, volume.info().size)] if near is None else _spans(near)
    total, done = sum(length for _, length in spans), 0
    for offset, length in spans:
        shown = offset
        for extent in volume.data_extents(length, offset):
            yield extent
            if extent.offset - shown >= GAP:
                shown = extent.offset
                report(monitor, done + shown - offset, total)
        done += length
        report(monitor, done, total)


def changes(volume: Volume, since: int, size: int, monitor: Monitor = QUIET) -> list[Range]:
    """What may differ from the snapshot number `since`, in order. Ranges can be adjacent."""
    found: list[Range] = []
    offset, window = 0, SHORT
    while offset < size:
        length, began = min(window, size - offset), time.monotonic()
        found += volume.changes(since, length, offset)
        offset += length
        is_fast = time.monotonic() - began < WINDOW_S
        window = min(2 * window, WINDOW_MAX) if is_fast else max(window // 2, SHORT)
        report(monitor, offset, size)
    return found


def gaps(ranges: Sequence[Range], size: int) -> list[Range]:
    """What the sorted ranges leave of the first `size` bytes."""
    starts, ends = [0, *map(sum, ranges)], [*(offset for offset, _ in ranges), size]
    return [(start, end - start) for start, end in zip(starts, ends, strict=True) if end > start]


def _spans(ranges: Iterable[Range]) -> list[Range]:
    spans: list[Range] = []
    for offset, length in ranges:
        start = spans.pop()[0] if spans and offset - sum(spans[-1]) < GAP else offset
        spans.append((start, offset + length - start))
    return spans
