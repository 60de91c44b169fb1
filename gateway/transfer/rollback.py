# SPDX-License-Identifier: BSD-3-Clause
"""A volume gets back what it had when a snapshot was taken: a client reads the snapshot where the
volume has changed since, and writes what differs."""

import contextlib
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from uuid import UUID

from gateway.backup.layout import Range, intersection, union
from gateway.base.streams import parallel
from gateway.base.timeouts import STORE_TIMEOUT
from gateway.errors import (
    ExistsError,
    InvalidArgumentError,
    NoSpaceError,
    StorageError,
    UnsupportedError,
)
from gateway.images.volume import erase
from gateway.unfinished import ROLLBACK, is_temporary, undo_remedy
from gateway.units import format_size
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission, rewriting, scanning, snapshots, space, usage
from gateway.volumes.names import MARK, torn_warning
from gateway.volumes.writing import open_for_writing
lazy from gateway.base.progress import Monitor
lazy from gateway.base.session import Session
lazy from gateway.core import Volume
lazy from gateway.records import Snapshot

BLOCK = 4096
PIECE = 1 << 20
"""Bytes that are read and compared at a time."""
PARALLEL = 8
ZEROS = bytes(BLOCK)
_COMMAND = "copygate snapshot rollback {} --no-snapshot"


def check_rollback(
    session: Session, name: str, *, take_over: bool, if_uuid: str | None
) -> Snapshot:
    """Returns the snapshot if its state and that of its volume permit a rollback."""
    permission.check_if_exists(session, name.rpartition(MARK)[0] or name, Operation.ROLLBACK)
    snapshot = snapshots.find(session, name, if_uuid=if_uuid)
    permission.check(session, snapshot.path, Operation.OPEN)
    rewriting.check(session, snapshot.path.rpartition(MARK)[0], take_over=take_over)
    return snapshot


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
    that. Raises NoSpaceError or StorageError before anything is changed if it cannot finish. Once
    writing has begun, any exception carries a note that says how to resume or undo."""
    patience = float(STORE_TIMEOUT)
    if snapshot.may_be_torn:
        monitor.notify(torn_warning(snapshot.path))
    monitor.check()  # opening the volume may fence its client
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(session.core())
        old = stack.enter_context(
            client.open_volume(snapshot.path, read_only=True, io_timeout=patience)
        )
        # While the snapshot is open, neither it nor its volume can be deleted or renamed.
        snapshots.find(session, snapshot.path, if_uuid=str(UUID(bytes=snapshot.uuid)))
        volume = stack.enter_context(
            open_for_writing(session, client, path, take_over=take_over, allow_mixed=True)
        )
        changed = union(scanning.changes(volume, snapshot.number, snapshot.size, monitor))
        rewriting.check_reachable(volume, monitor)
        check_space(
            session, path, volume, lambda offset, length: old.pread(length, offset),
            _data_in(old, changed, monitor), monitor, keep=keep,
            hint="free up space, or delete the volume's later snapshots and use --no-snapshot",
        )  # fmt: skip
        _check_readable(session, snapshot, old, changed, monitor)
        with replacing(
            session, path, volume, ROLLBACK, snapshot.path, monitor,
            keep=keep, take_over=take_over, resume=_COMMAND.format(snapshot.path),
        ) as kept:  # fmt: skip
            written = _write(old, volume, changed, monitor)
    return written, kept


@contextlib.contextmanager
def replacing(  # noqa: PLR0917
    session: Session,
    path: str,
    volume: Volume,
    operation: str,
    source: str,
    monitor: Monitor,
    *,
    keep: bool,
    take_over: bool,
    resume: str,
) -> Iterator[Snapshot | None]:
    """As `rewriting.marked`, but with `keep` it first takes a snapshot, and yields that.

    An exception from the block gets a note with the command to `resume`, and the one to undo.
    """
    kept = None
    if keep and namespace.get(session, path).rewrite:
        monitor.notify(f"{path} is a mix of two states, so it is not saved as a snapshot")
    elif keep:
        kept = _save(session, path, operation)
        monitor.notify(f"current state of {path} saved as {kept.path}")
    has_begun = False
    try:
        with rewriting.marked(
            session, path, volume, operation, monitor, source=source, take_over=take_over
        ):
            has_begun = True
            yield kept
    except BaseException as error:
        if has_begun:
            state = "rolled back" if operation == ROLLBACK else "overwritten"
            error.add_note(
                f"{path} is partially {state}, and cannot be used in this state"
                f"\n  to resume: {resume}"
                + (f"\n  to undo: {_COMMAND.format(kept.path)}" if kept else "")
                + f"\n  to keep the content as it is: copygate volume accept {path}"
            )
        raise


def _save(session: Session, path: str, operation: str) -> Snapshot:
    name = f"before-{operation}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
    try:
        return snapshots.create(session, f"{path}{MARK}{name}")
    except ExistsError, InvalidArgumentError:  # twice in a second, or too long for this volume
        return snapshots.create(session, path)


def _data_in(old: Volume, changed: list[Range], monitor: Monitor) -> list[Range]:
    data = [(extent.offset, extent.length) for extent in scanning.data(old, monitor, changed)]
    return list(intersection(changed, data))


def check_space(  # noqa: PLR0917
    session: Session,
    path: str,
    volume: Volume,
    read: Callable[[int, int], bytes],
    ranges: list[Range],
    monitor: Monitor,
    *,
    keep: bool,
    hint: str,
) -> None:
    """Raises NoSpaceError if the volume's pool cannot take `read(offset, length)` of the `ranges`.
    Blocks that are equal or become zeros take no space."""
    record = namespace.get(session, path)
    if not keep or record.rewrite:
        unshared = usage.unshared_ranges(session, volume, path, monitor)
        ranges = list(intersection(ranges, scanning.gaps(unshared, volume.info().size)))
    free = space.free_bytes(session, record.pool, in_place=True)
    most = sum(length for _, length in ranges)
    if free is None or most <= free:
        return
    needed = 0
    for offset, length in _reported(ranges, monitor, "measure"):
        runs = _differences(volume, read(offset, length), offset)
        needed += sum(len(data) for _, data in runs if any(data))
        if needed > free:
            raise NoSpaceError(
                f"not enough free space in the cluster: up to {format_size(most)} needed, "
                f"{format_size(free)} free in the volume's pool",
                hint=hint,
            )


def _check_readable(
    session: Session, snapshot: Snapshot, old: Volume, changed: list[Range], monitor: Monitor
) -> None:
    """Reads what the rollback needs if any bad block is known: the status lists only some."""
    try:
        servers = session.status().chunkservers
    except UnsupportedError:
        return
    if not any(server.scrub.bad_blocks for server in servers):
        return
    for offset, length in _reported(changed, monitor, "verify"):
        try:
            old.pread(length, offset)
        except StorageError as error:
            raise StorageError(
                f"cannot roll back to {snapshot.path}, which is damaged: {error.message}",
                hint=_alternatives(session, snapshot),
            ) from error


def _alternatives(session: Session, damaged: Snapshot) -> str:
    path, others = damaged.path.rpartition(MARK)[0], "use another snapshot, or restore a backup"
    if not (record := namespace.get(session, path)).rewrite:
        return f"the volume is unchanged; {others}"
    found = snapshots.of_volume(session, path)
    names = [s.name for s in found if not (s.is_being_deleted or is_temporary(s.name))]
    if record.partial_rollback and names and names[-1] != damaged.name:
        others = undo_remedy(path, names[-1])
    return f"the volume is still a mix of two states; {others}"


def _write(old: Volume, volume: Volume, changed: list[Range], monitor: Monitor) -> int:
    def write(piece: Range) -> int:
        offset, length = piece
        return write_differences(volume, old.pread(length, offset), offset)

    pieces, total = _pieces(changed), sum(length for _, length in changed)
    written = done = 0
    restored = parallel(write, pieces, PARALLEL)
    with contextlib.closing(restored):  # stops the threads before the volumes are closed
        for (_, length), count in zip(_pieces(changed), restored, strict=True):
            written += count
            done += length
            monitor.report("rollback", done, total)
    size, then = volume.info().size, old.info().size
    if size > then:  # it has grown since, and cannot shrink
        erase(volume, monitor, then)
    return written


def _pieces(ranges: list[Range]) -> Iterator[Range]:
    for offset, length in ranges:
        for start in range(offset, offset + length, PIECE):
            yield start, min(PIECE, offset + length - start)


def _reported(ranges: list[Range], monitor: Monitor, step: str) -> Iterator[Range]:
    done, total = 0, sum(length for _, length in ranges)
    for offset, length in _pieces(ranges):
        yield offset, length
        done += length
        scanning.report(monitor, done, total, step)


def write_differences(volume: Volume, wanted: bytes, offset: int) -> int:
    """Writes what differs from `wanted`, as few times as possible; returns the bytes written."""
    written = 0
    for start, data in _differences(volume, wanted, offset):
        if data.count(0) == len(data):
            volume.write_zeroes(len(data), start)
        else:
            volume.pwrite(data, start)
        written += len(data)
    return written


def _differences(volume: Volume, wanted: bytes, offset: int) -> list[tuple[int, bytes]]:
    """The offsets and the wanted data of the runs of blocks that differ."""
    try:
        present = volume.pread(len(wanted), offset)
    except StorageError as error:
        if error.context.get("errno") != "EBADMSG":
            raise
        return [(offset, wanted)]  # overwriting repairs a bad block
    runs = _different(wanted, present) if wanted != present else ()
    return [(offset + start, wanted[start:end]) for start, end in runs]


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
