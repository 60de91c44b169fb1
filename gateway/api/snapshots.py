# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots: creating, listing, comparing, scheduling and rolling back."""

import builtins
import threading
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from gateway import cancellation
from gateway.backup.layout import union
from gateway.base.progress import Monitor, NoticeCallback, ProgressCallback
from gateway.base.results import json_key
from gateway.base.session import Session
from gateway.client._capabilities import Capability
from gateway.errors import InvalidArgumentError, NotFoundError
from gateway.proto import nameserver2_pb2 as ns
from gateway.records import Snapshot
from gateway.rpc.curvebs import RECYCLE_BIN
from gateway.transfer.rollback import check_rollback, roll_back
from gateway.units import parse_period
from gateway.volumes import namespace, scanning, snapshots
from gateway.volumes.names import MARK, volume_path
from gateway.volumes.namespace import DEPTH_MAX
from gateway.volumes.retention import parse_keep
from gateway.volumes.usage import held_alone
lazy from gateway.client.mds import SnapshotPage


@dataclass(frozen=True)
class SnapshotInfo:
    """A snapshot. Its ``path`` is "/volume@name", and its ``size`` is in bytes."""

    path: str
    volume: str
    name: str
    number: int
    size: int
    created: datetime
    uuid: str
    protected: bool
    pending: bool
    """The volume's writer has not confirmed the snapshot, which may still receive writes."""
    deleting: bool
    suspect: bool
    """Some of its data may be lost, and the changes since it are not known."""
    may_be_torn: bool = field(default=False, kw_only=True)
    """A writer could not be paused, so it may hold a write without an earlier one of another
    client."""


@dataclass(frozen=True)
class SnapshotUsage(SnapshotInfo):
    """A snapshot and the space that it uses."""

    exclusive: int | None = field(metadata=json_key("alone"))
    """The bytes that deleting it frees on each replica. None: it is being deleted."""


@dataclass(frozen=True, slots=True)
class ByteRange:
    """A part of a volume."""

    offset: int
    length: int


@dataclass(frozen=True, slots=True)
class SnapshotDiff:
    """What was written between a snapshot and a later state of its volume."""

    older: str = field(metadata=json_key("from"))
    newer: str = field(metadata=json_key("to"))
    changed: int
    """The total length of the ranges."""
    ranges: tuple[ByteRange, ...]


@dataclass(frozen=True, slots=True)
class RollbackResult:
    """``volume`` has the content of the snapshot ``path`` again."""

    path: str
    volume: str
    written: int
    """Bytes."""
    kept: str | None
    """The snapshot of the state before the rollback."""


@dataclass(frozen=True, slots=True)
class KeepRule:
    """Keeps the last snapshot of each of ``count`` periods."""

    count: int
    period_s: int


@dataclass(frozen=True, slots=True)
class Schedule:
    """The snapshots that the MDS creates of a volume."""

    volume: str
    every_s: int | None
    """None: the volume has no schedule."""
    keep: tuple[KeepRule, ...]
    problem: str | None
    """Why scheduled snapshots are not being created."""


class Snapshots:
    """The snapshots of a cluster. A snapshot's name is "volume@name"."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def create(self, name: str) -> SnapshotInfo:
        """Creates a crash-consistent snapshot of a volume, which can stay in use.

        If `name` is only a volume, the snapshot's number becomes its name. The result is
        ``pending`` if the volume's writer does not respond.
        """
        return snapshot_info(snapshots.create(self._session, name))

    def create_group(self, name: str, *others: str) -> builtins.list[SnapshotInfo]:
        """Creates snapshots of several volumes at the same point in time, or none at all.

        Each of `others` that is only a volume gets the snapshot name of `name`, as in
        ``create_group("data@monday", "log")``.
        """
        _, mark, own = name.rpartition(MARK)
        names = [name, *(o if MARK in o or not mark else o + mark + own for o in others)]
        return [snapshot_info(s) for s in snapshots.create_group(self._session, names)]

    def get(self, name: str) -> SnapshotInfo:
        """Returns a snapshot. Raises NotFoundError."""
        return snapshot_info(snapshots.find(self._session, name))

    def list(self, volume: str | None = None) -> builtins.list[SnapshotInfo]:
        """Lists the snapshots of one volume or of all volumes, oldest first for each volume."""
        return [snapshot_info(s) for found in self._by_volume(volume).values() for s in found]

    @cancellation.operation
    def usage(
        self,
        volume: str | None = None,
        *,
        progress: ProgressCallback | None = None,
        cancel: threading.Event | None = None,
    ) -> builtins.list[SnapshotUsage]:
        """Like `list`, but also queries the chunkservers for the space of each snapshot."""
        self._session.capabilities.require(Capability.SNAPSHOTS, "the usage of snapshots")
        usages, monitor = [], Monitor(progress, cancel)
        for path, found in self._by_volume(volume).items():
            readable = [s for s in found if not s.is_being_deleted]
            counts = held_alone(self._session, path, readable, monitor) if readable else []
            held = {s.number: count for s, count in zip(readable, counts, strict=True)}
            for s in found:
                usages.append(SnapshotUsage(**vars(snapshot_info(s)), exclusive=held.get(s.number)))
        return usages

    def delete(self, name: str, *, if_uuid: str | None = None) -> None:
        """Deletes a snapshot. Its space is freed in the background.

        Raises BusyError if the snapshot is protected or a clone depends on it. With `if_uuid`,
        raises NotFoundError if the name has passed to another snapshot.
        """
        snapshots.delete(self._session, name, if_uuid=if_uuid)

    def protect(self, name: str, *, protected: bool = True) -> None:
        """Protects a snapshot from deletion, or removes the protection."""
        self._session.run(lambda mds: mds.protect_snapshot(name, protected=protected))

    @cancellation.operation
    def diff(
        self,
        older: str,
        newer: str | None = None,
        *,
        progress: ProgressCallback | None = None,
        cancel: threading.Event | None = None,
    ) -> SnapshotDiff:
        """Compares the snapshot `older` with a later snapshot, or by default with its volume.

        Every range that was written counts as changed, even if its data is the same.
        """
        session, monitor = self._session, Monitor(progress, cancel)
        base = snapshots.find(session, older)
        volume = base.path.rpartition(MARK)[0]
        path = volume_path(newer) if newer else volume
        _check_pair(session, base, volume, path)
        with (
            session.core() as client,
            client.open_volume(path, read_only=True, allow_mixed=True) as opened,
        ):
            changed = union(scanning.changes(opened, base.number, opened.info().size, monitor))
        ranges = tuple(ByteRange(offset, length) for offset, length in changed)
        return SnapshotDiff(base.path, path, sum(r.length for r in ranges), ranges)

    @cancellation.operation
    def rollback(
        self,
        name: str,
        *,
        take_over: bool = False,
        keep_current: bool = True,
        if_uuid: str | None = None,
        progress: ProgressCallback | None = None,
        cancel: threading.Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> RollbackResult:
        """Rolls a volume back to its snapshot `name`.

        With `keep_current`, it first saves the current state as another snapshot, and raises
        NoSpaceError if both states may not fit. Raises BusyError if the volume is exported or a
        client has it open for writing, unless `take_over` allows fencing that client. With
        `if_uuid`, raises NotFoundError if the name has passed to another snapshot.

        A failed or cancelled rollback can leave a mix of both states, and a note on the exception
        says so. The volume is then unusable: call this again, or `Volumes.accept`.
        """
        base = check_rollback(self._session, name, take_over=take_over, if_uuid=if_uuid)
        volume = base.path.rpartition(MARK)[0]
        monitor = Monitor(progress, cancel, notice)
        written, kept = roll_back(
            self._session, base, volume, monitor, keep=keep_current, take_over=take_over
        )
        return RollbackResult(base.path, volume, written, kept.path if kept else None)

    def get_schedule(self, volume: str) -> Schedule:
        """Returns the snapshot schedule of a volume."""
        session, path = self._session, volume_path(volume)
        found = namespace.get(session, volume).schedule
        if found is None:
            return Schedule(path, None, (), None)
        keep = tuple(KeepRule(rule.count, rule.periodS) for rule in found.keep)
        missed = session.status().missed_schedules
        problem = next((m.reason for m in missed if m.volume == path), None)
        return Schedule(path, found.everyS, keep, problem)

    def set_schedule(self, volume: str, *, every: int | str, keep: str) -> None:
        """Has the MDS create snapshots of a volume and delete the old ones.

        `every` is in seconds, or text such as "1h". A `keep` of "24h,7d" keeps the last snapshot of
        each of 24 hours and 7 days.
        """
        every_s = parse_period(every if isinstance(every, str) else f"{every}s")
        schedule = ns.SnapshotSchedule(everyS=every_s, keep=parse_keep(keep, every_s))
        self._session.run(lambda mds: mds.schedule_snapshots(volume, schedule))

    def remove_schedule(self, volume: str) -> None:
        """Removes the schedule of a volume. Existing snapshots are kept."""
        self._session.run(lambda mds: mds.schedule_snapshots(volume, None))

    def _by_volume(self, volume: str | None) -> dict[str, Sequence[Snapshot]]:
        session = self._session
        if volume is None:
            return dict(_all_snapshots(session, ""))
        return {volume_path(volume): snapshots.of_volume(session, volume)}


def snapshot_info(found: Snapshot) -> SnapshotInfo:
    """Converts the MDS client's record."""
    return SnapshotInfo(
        path=found.path,
        volume=found.path.rpartition(MARK)[0],
        name=found.name,
        number=found.number,
        size=found.size,
        created=found.created,
        uuid=str(uuid.UUID(bytes=found.uuid)) if found.uuid else "",
        protected=found.is_protected,
        pending=found.is_pending,
        deleting=found.is_being_deleted,
        suspect=found.is_suspect,
        may_be_torn=found.may_be_torn,
    )


def _all_snapshots(session: Session, folder: str) -> Iterator[tuple[str, Sequence[Snapshot]]]:
    """The path and snapshots of the caller's volumes below a directory. Omits the recycle bin."""
    after: str | None = ""
    while after is not None:
        page = _page(session, folder, after)
        after = page.after or None
        for item in page.entries:
            path = f"{folder}/{item.name}"
            try:
                if item.is_folder:
                    if path != f"/{RECYCLE_BIN}" and path.count("/") <= DEPTH_MAX:
                        yield from _all_snapshots(session, path)
                elif page.snapshots is None:
                    yield path, snapshots.of_volume(session, path)
                else:
                    yield path, page.snapshots.get(item.id, [])
            except NotFoundError:
                continue  # deleted or renamed since it was listed


def _page(session: Session, folder: str, after: str) -> SnapshotPage:
    return session.run(lambda mds: mds.snapshot_page(folder, after))


def _check_pair(session: Session, base: Snapshot, volume: str, path: str) -> None:
    if path == volume:
        return
    later = snapshots.find(session, path)
    if later.path.rpartition(MARK)[0] != volume or later.number <= base.number:
        raise InvalidArgumentError(
            f"{path} is not a snapshot of {volume} that is newer than {base.path}",
            hint="specify two snapshots of the same volume, the older one first",
        )
