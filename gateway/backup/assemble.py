# SPDX-License-Identifier: BSD-3-Clause
"""Writes the pieces of a backup in the volume's order, and fetches each piece once.

After a round of small changes, neighbouring parts of the volume lie in different pieces. A piece
therefore stays in memory until its last part is due, and adjacent parts become one write.
"""

import bisect
import heapq
import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing

from gateway.backup.layout import PIECE, Piece
from gateway.base.streams import parallel
lazy from gateway.base.progress import Monitor

WINDOW = PIECE
"""A thread writes the parts that begin between two multiples of this."""
HELD_MAX = 256 << 20
"""Bytes of the pieces that wait for later windows."""

type _Data = tuple[int, memoryview]
"""A part's offset in the volume, and its content."""


def restore(
    pieces: Sequence[Piece],
    fetch: Callable[[Piece], bytes | None],
    write: Callable[[bytes | memoryview, int], int],
    *,
    streams: int,
    monitor: Monitor,
    done: int = 0,
) -> int:
    """Calls `write(data, offset)` for all parts, and returns the sum of its results.

    If `fetch` returns None, the piece is left out. `done` bytes were restored before.
    """

    def write_window(window: list[_Data]) -> tuple[int, int]:
        written = sum(
            write(views[0] if len(views) == 1 else b"".join(views), offset)
            for offset, views in _runs(window)
        )
        return written, sum(len(view) for _, view in window)

    total, written = done + size(pieces), 0
    for group in passes(pieces, HELD_MAX):
        # Closing stops the threads before the caller closes the volume.
        with (
            closing(parallel(fetch, group, streams)) as contents,
            closing(
                parallel(write_window, _windows(group, contents), streams, early=True)
            ) as results,
        ):
            for count, length in results:
                written += count
                done += length
                monitor.report("restore", 100 * done // total, 100, "percent")
    if done < total or not pieces:
        monitor.report("restore", 100, 100, "percent")
    return written


def size(pieces: Iterable[Piece]) -> int:
    """The bytes of all parts."""
    return sum(part.length for piece in pieces for part in piece.parts)


def passes(pieces: Iterable[Piece], held_max: int) -> Iterator[list[Piece]]:
    """Groups the pieces so that at most `held_max` bytes of a group, or one piece, span any offset.

    Each group is ordered by first offsets. The pieces that reach furthest go to later groups,
    because they split the fewest writes of a window.
    """
    left = sorted((piece for piece in pieces if piece.parts), key=_first)
    while left:
        held: list[tuple[int, int]] = []  # the ends and numbers of the pieces, in order
        held_bytes, deferred = 0, set()
        for number, piece in enumerate(left):
            while held and held[0][0] <= _first(piece):
                held_bytes -= left[held.pop(0)[1]].length
            bisect.insort(held, (piece.parts[-1].offset + piece.parts[-1].length, number))
            held_bytes += piece.length
            while held_bytes > held_max and len(held) > 1:
                deferred.add(furthest := held.pop()[1])
                held_bytes -= left[furthest].length
        yield [piece for number, piece in enumerate(left) if number not in deferred]
        left = [left[number] for number in sorted(deferred)]


def _first(piece: Piece) -> int:
    return piece.parts[0].offset


def _windows(pieces: Sequence[Piece], contents: Iterable[bytes | None]) -> Iterator[list[_Data]]:
    for _, window in itertools.groupby(_in_order(pieces, contents), lambda data: data[0] // WINDOW):
        yield list(window)


def _in_order(pieces: Sequence[Piece], contents: Iterable[bytes | None]) -> Iterator[_Data]:
    """A piece is freed with the last view of its content."""
    waiting: list[_Data] = []
    for piece, content in zip(pieces, contents, strict=True):
        while waiting and waiting[0][0] < _first(piece):
            yield heapq.heappop(waiting)
        if content is not None:
            view = memoryview(content)
            for offset, length, start in piece.parts:
                heapq.heappush(waiting, (offset, view[start : start + length]))
    yield from sorted(waiting)


def _runs(window: Iterable[_Data]) -> list[tuple[int, list[memoryview]]]:
    runs: list[tuple[int, list[memoryview]]] = []
    end = -1
    for offset, view in window:
        if offset != end:
            runs.append((offset, []))
        runs[-1][1].append(view)
        end = offset + len(view)
    return runs
