# SPDX-License-Identifier: BSD-3-Clause
"""Copies between disks and volumes."""

import contextlib
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Future
from itertools import chain, dropwhile, islice, takewhile

from gateway.base.progress import Monitor
from gateway.base.streams import parallel, workers
from gateway.images.disk import CHUNK, ZEROS, Disk, Range, data_runs
from gateway.volumes import scanning
lazy from gateway.core import Volume
lazy from gateway.volumes.salvage import Salvage

_GIB = 1 << 30
_RANGES_KEPT = 20_000
"""A copy needs the ranges several times. With this many, it asks the volume each time."""
_BATCH_CHUNKS = 32
"""A stream's volume grows once for this many chunks of data. Two batches are in memory."""


def as_disk(volume: Volume, monitor: Monitor, salvage: Salvage | None = None) -> Disk:
    """An open volume as the source of a copy. With `salvage`, lost data reads as zeros."""
    size = volume.info().size

    def ranges(shown: Monitor = scanning.QUIET) -> Iterator[Range]:
        extents = scanning.data(volume, shown, [(0, size)])
        found = ((extent.offset, extent.length) for extent in extents)
        for one in salvage.data_ranges(0, size) if salvage else found:
            monitor.check()
            yield one

    first = list(islice(ranges(monitor), _RANGES_KEPT))
    read = salvage.read if salvage else volume.pread
    return Disk(size, ranges if len(first) == _RANGES_KEPT else lambda: first, read)


def read_chunks(
    disk: Disk, threads: int, monitor: Monitor, step: str
) -> Generator[tuple[int, bytes]]:
    """The offset and data of each allocated chunk, in order."""

    def read(chunk: Range) -> tuple[int, bytes]:
        return chunk[0], disk.read(chunk[1], chunk[0])

    total, done = sum(length for _, length in disk.chunks()), 0
    monitor.report(step, done, total)
    with contextlib.closing(parallel(read, disk.chunks(), threads)) as results:
        for offset, data in results:
            yield offset, data
            done += len(data)
            monitor.report(step, done, max(done, total))


def erase(volume: Volume, monitor: Monitor, start: int = 0) -> None:
    """Makes the volume read as zeros from `start` on. It erases each GiB that has data."""
    size = volume.info().size
    for extent in volume.data_extents(size - start, start):
        if extent.offset >= start:
            first = extent.offset - extent.offset % _GIB
            end = min(first + _GIB, size)
            volume.write_zeroes(end - max(first, start), max(first, start))
            start = end
            scanning.report(monitor, end, size, "erase")
    scanning.report(monitor, size, size, "erase")


def write_disk(disk: Disk, volume: Volume, threads: int, monitor: Monitor) -> None:
    """Copies a disk to a volume that reads as zeros.

    The first chunk is written last, so an incomplete copy has no partition table or superblock.
    """

    def copy(chunk: Range) -> int:
        offset, length = chunk
        _write(volume, disk.read(length, offset), offset)
        return length

    def is_first(chunk: Range) -> bool:
        return chunk[0] < CHUNK

    total, done = sum(length for _, length in disk.chunks()), 0
    monitor.report("import", done, total)
    others = parallel(copy, dropwhile(is_first, disk.chunks()), threads)
    with contextlib.closing(others):
        for length in chain(others, map(copy, takewhile(is_first, disk.chunks()))):
            done += length
            monitor.report("import", done, total)
    volume.flush()


def write_stream(
    pieces: Iterable[bytes], open_at: Callable[[int], Volume], threads: int, monitor: Monitor
) -> tuple[int, int]:
    """Writes a stream of unknown length to a new volume. Returns its size and the bytes written.

    `open_at` grows the volume to a size and opens it. A volume cannot shrink, so it grows only as
    far as the stream was read. It is opened again each time, because an open volume would learn its
    new size only after seconds.
    """

    def write_piece(piece: tuple[Volume, bytes, int]) -> int:
        return _write(*piece)

    size = written = 0
    writes: list[Future[int]] = []
    with (
        contextlib.ExitStack() as opened,
        workers(write_piece, threads) as submit,
    ):
        for size, batch in _batches(pieces, monitor):
            written += sum(write.result() for write in writes)
            opened.close()
            volume = opened.enter_context(open_at(size))
            writes = [submit((volume, data, offset)) for offset, data in batch]
        written += sum(write.result() for write in writes)
    return size, written


def _batches(
    pieces: Iterable[bytes], monitor: Monitor
) -> Iterator[tuple[int, list[tuple[int, bytes]]]]:
    """Yields the number of bytes read so far, and the new pieces that are not all zeros."""
    size, batch = 0, []
    for data in pieces:
        monitor.check()
        if not ZEROS.startswith(data):
            batch.append((size, data))
        size += len(data)
        if len(batch) == _BATCH_CHUNKS:
            yield size, batch
            batch = []
    yield size, batch


def _write(volume: Volume, data: bytes, offset: int) -> int:
    return sum(volume.pwrite(run, start) for start, run in data_runs(data, offset))
