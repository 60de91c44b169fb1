# SPDX-License-Identifier: BSD-3-Clause
"""A volume gets back what it had when a snapshot was taken: a client reads the snapshot where the
volume has changed since, and writes what differs."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

from gateway.backup.layout import Range, intersection, union
from gateway.base.streams import parallel
from gateway.base.timeouts import STORE_TIMEOUT
from gateway.errors import NoSpaceError, UnsupportedError
from gateway.images.volume import erase
from gateway.proto.cluster_pb2 import MarkRollbackRequest
from gateway.units import format_size
from gateway.volumes import namespace, snapshots, space
from gateway.volumes.names import torn_warning
from gateway.volumes.writing import open_for_writing

if TYPE_CHECKING:
    from gateway.base.progress import Monitor
    from gateway.base.session import Session
    from gateway.core import Volume
    from gateway.records import Snapshot

BLOCK = 4096
PIECE = 1 << 20
"""Bytes that are read and compared at a time."""
PARALLEL = 8
ZEROS = bytes(BLOCK)


def roll_back(
    session: Session,
    snapshot: Snapshot,
    path: str,
    monitor: Monitor,
    *,
    keep: bool,
    take_over: bool,
) -> tuple[int, Snapshot | None]:
    """Returns how many bytes were written; and the snapshot of before, which is taken to ``keep``
    that. Raises NoSpaceError before anything is changed if there is not enough for both. Once
    writing has begun, any exception carries a note that says how to resume or undo."""
    patience = float(STORE_TIMEOUT)
    if snapshot.may_be_torn:
        monitor.notify(torn_warning(snapshot.path))
    monitor.check()  # opening the volume may fence its client
    with (
        session.core() as client,
        client.open_volume(snapshot.path, read_only=True, io_timeout=patience) as old,
        open_for_writing(session, client, path, take_over=take_over) as volume,
    ):
        changed = union(volume.changes(snapshot.number, snapshot.size, 0))
        monitor.check()
        kept = None
        if keep:
            _check_space(space.free_bytes(session, namespace.get(session, path).pool), old, changed)
            kept = snapshots.create(session, path)
            monitor.notify(f"current state of {path} saved as {kept.path}")
        mark = partial(_mark, session, path, volume.info().epoch, snapshot.path, monitor)
        try:
            mark(incomplete=True)
            written = _write(old, volume, changed, monitor)
            mark(incomplete=False)
        except BaseException as error:
            command = "copygate snapshot rollback {} --no-snapshot"
            error.add_note(
                f"{path} is partially rolled back; do not use it in this state\n  to resume: "
                + command.format(snapshot.path)
                + (f"\n  to undo: {command.format(kept.path)}" if kept else "")
            )
            raise
    return written, kept


def _mark(
    session: Session, path: str, epoch: int, source: str, monitor: Monitor, *, incomplete: bool
) -> None:
    """Sets VolumeInfo.partial_rollback, except on an MDS of an earlier release."""
    request = MarkRollbackRequest(fileName=path, epoch=epoch, source=source, incomplete=incomplete)
    with contextlib.suppress(UnsupportedError):
        monitor.persist(lambda: session.call(request), float(STORE_TIMEOUT))


def _check_space(free: int | None, old: Volume, changed: list[Range]) -> None:
    """What is written while another snapshot has what was there takes space."""
    extents = old.block_status(old.info().size, 0) if changed else []
    data = ((extent.offset, extent.length) for extent in extents if not extent.zero)
    needed = sum(length for _, length in intersection(changed, data))
    if free is not None and free < needed:
        raise NoSpaceError(
            f"not enough free space in the cluster: up to {format_size(needed)} needed, "
            f"{format_size(free)} free in the volume's pool",
            hint="free up space, or use --no-snapshot, which needs no extra space if the volume "
            "has no later snapshot",
        )


def _write(old: Volume, volume: Volume, changed: list[Range], monitor: Monitor) -> int:
    pieces = list(_pieces(changed))
    total = sum(length for _, length in pieces)
    written = done = 0
    restored = parallel(lambda piece: write_differences(old, volume, *piece), pieces, PARALLEL)
    with contextlib.closing(restored):  # stops the threads before the volumes are closed
        for (_, length), count in zip(pieces, restored, strict=True):
            written += count
            done += length
            monitor.report("rollback", done, total)
    size, then = volume.info().size, old.info().size
    if size > then:  # it has grown since, and cannot shrink
        erase(volume, monitor, then)
    volume.flush()
    return written


def _pieces(ranges: list[Range]) -> Iterator[Range]:
    for offset, length in ranges:
        for start in range(offset, offset + length, PIECE):
            yield start, min(PIECE, offset + length - start)


def write_differences(old: Volume, volume: Volume, offset: int, length: int) -> int:
    """Writes what differs in a range, as few times as possible; returns the bytes written."""
    wanted, present = old.pread(length, offset), volume.pread(length, offset)
    if wanted == present:
        return 0
    written = 0
    for start, end in _different(wanted, present):
        data = wanted[start:end]
        if data.count(0) == len(data):
            volume.write_zeroes(end - start, offset + start)
        else:
            volume.pwrite(data, offset + start)
        written += end - start
    return written


def _different(wanted: bytes, present: bytes) -> Iterator[tuple[int, int]]:
    """Begin and end of the runs of blocks that differ, those of zeros by themselves."""
    start, kind = 0, None
    for at in range(0, len(wanted), BLOCK):
        block = wanted[at : at + BLOCK]
        here = None if block == present[at : at + BLOCK] else block == ZEROS[: len(block)]
        if here is not kind:
            if kind is not None:
                yield start, at
            start, kind = at, here
    if kind is not None:
        yield start, len(wanted)
