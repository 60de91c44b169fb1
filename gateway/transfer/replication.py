# SPDX-License-Identifier: BSD-3-Clause
"""A volume's states in another cluster: what has changed since the last one is copied there.

A state is a snapshot here and one of the replica there, with the same name. All that is known is in
these names, so whoever goes on needs nothing else. While one is copied the replica has snapshots
NAME.part-OFFSET: up to there it has the new state. What was written to the replica since the last
snapshot, by whomever, is copied again.
"""

import contextlib
import itertools
import re
import secrets
import time
from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import NamedTuple
lazy from collections.abc import Callable

from gateway.backup.layout import Range, intersection, union
from gateway.backup.operations import volume_pools
from gateway.backup.turns import Turns
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.base.streams import Rate, parallel
from gateway.core import Client, Volume
from gateway.errors import (
    AccessError,
    BusyError,
    CopygateError,
    ExistsError,
    FencedError,
    InvalidArgumentError,
    NotFoundError,
)
from gateway.held import PROMOTED
from gateway.proto.cluster_pb2 import MarkRollbackRequest, SetBlockSizeRequest
from gateway.transfer.steps import Step, Steps
from gateway.unfinished import PART, REPLICAS, REPLICATION
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission, rewriting, scanning, snapshots
from gateway.volumes.names import MARK, torn_warning
from gateway.volumes.writing import open_for_writing
lazy from gateway.mds.volumes.schedule import expired
lazy from gateway.proto.nameserver2_pb2 import SnapshotSchedule
lazy from gateway.records import Snapshot
lazy from gateway.records import Volume as VolumeRecord

FOLDER = REPLICAS
KEEP, LAST = "-keep", "-last"
"""The endings of the names of states that were sent with and without retention rules."""
NAME = re.compile(r"replica-\w+-\d{8}T\d{6}Z-")
STREAMS = 64
"""The other cluster may be far: many small writes have to be under way."""
NOTE_S = 60.0
"""How often it is noted how far a copy is."""
DELETING_MAX = 30
"""Each note deletes the previous one. A large replica takes longer for that than NOTE_S, and the
notes that are being deleted count towards its limit of snapshots."""
SESSION_S = 30.0
"""For so long a process that was killed may still seem to write the replica."""
PATIENCE_S = 60.0
"""A request is repeated for so long when a cluster does not answer."""


def replica_path(path: str) -> str:
    """Where the other cluster has the states of a volume."""
    return f"{FOLDER}{path}"


def states(session: Session, path: str, prefix: str = "replica-") -> dict[str, Snapshot]:
    """Of a volume or its replica, by name, oldest first; also parts."""
    return {
        found.name: found
        for found in snapshots.of_volume(session, path)
        if found.name.startswith(prefix) and NAME.match(found.name) and not found.is_being_deleted
    }


def taken(name: str) -> datetime:
    """When the volume was in the state with this name."""
    return datetime.strptime(name.split("-")[2], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)


class Site(NamedTuple):
    """One of the two clusters."""

    session: Session
    client: Client


class Base(NamedTuple):
    """What the volume and its replica had in common: numbers of snapshots; 0: the snapshots that
    both are clones of."""

    here: int
    there: int


@dataclass(frozen=True, slots=True)
class Sent:
    """A state that the other cluster has."""

    path: str
    replica: str
    state: str
    copied: int
    """Bytes."""
    resumed: bool
    promoted: str
    """The state from which the other cluster has made a volume of the same name, or ""."""
    deleted: tuple[str, ...] = ()
    """The older states that were deleted there."""


class Transfer:
    """Of one volume to one other cluster. ``keep``: which old states stay there; None leaves
    those that were sent with rules. ``pool`` is that of a new replica; None keeps the redundancy of
    the volume."""

    def __init__(
        self,
        source: Site,
        target: Site,
        path: str,
        *,
        rate: int = 0,
        keep: Sequence[SnapshotSchedule.Keep] | None = None,
        pool: str | None = None,
        monitor: Monitor = scanning.QUIET,
    ) -> None:
        self._pool, self._monitor, self._notice = pool, monitor, monitor.notice
        self._source, self._target = source, target
        self._path, self._replica = path, replica_path(path)
        self._rate, self._keep = Rate(rate, monitor.sleep), keep
        ours, theirs = (site.session.status().cluster_uuid for site in (source, target))
        if ours == theirs:
            raise InvalidArgumentError(
                "the destination is the volume's own cluster",
                hint="specify another cluster with --to, or use snapshots within this cluster",
            )
        self._prefix = f"replica-{theirs[:8]}-"

    def run(self, report: Callable[[int], None]) -> Sent:
        """Sends the volume's current state, after completing an interrupted copy. Raises BusyError
        if another transfer is running, or if the destination has promoted the replica."""
        self._hold_if_superseded()
        self._prepare()
        # The open replica keeps other transfers away from the snapshots in both clusters.
        with self._open_replica() as replica:
            first = self._send(replica, report)
            if not first.resumed:
                return first
            # The last transfer before a planned switch must not stop at an earlier state.
            sent = self._send(replica, report)
        copied, deleted = first.copied + sent.copied, first.deleted + sent.deleted
        return replace(sent, copied=copied, resumed=True, deleted=deleted)

    def _hold_if_superseded(self) -> None:
        """Holds the volume that a promotion under its name has replaced. Raises BusyError if that
        is the one to be sent."""
        source, target, path = self._source.session, self._target.session, self._path
        if promotion := _promotion(target, source, path):
            error = BusyError(
                "the destination has promoted the replica, so this volume is outdated",
                context={"volume": path},
                hint="stop replicating it, and see Failback in `copygate manual replication`; "
                "after a rehearsal, rename the promoted volume there, and run here: "
                f"copygate volume accept {path}",
            )
            try:
                _hold(source, path, promotion)
            except CopygateError as cause:
                error.context["cannot hold it"] = cause.message
            raise error
        # A failback. Without an export, the manual's steps have taken the old volume out of use.
        if (promotion := _promotion(source, target, path)) and permission.exporter(target, path):
            try:
                _hold(target, path, promotion)
            finally:
                self._monitor.notify(
                    f"the destination still exports the outdated {path}; run there: "
                    f"copygate iscsi unexport {path}"
                )

    def _send(self, replica: Volume, report: Callable[[int], None]) -> Sent:
        base = self._prepare()
        here, there = self._states()
        last = next(reversed(here), "")
        noted = [
            name
            for name in there
            if last not in there
            and name.startswith(last + PART)
            and not (here[last].is_suspect or there[name].is_suspect)
        ]
        if not noted:
            for name in here.keys() - there.keys():  # nothing of them has arrived
                if not here[name].is_suspect:  # _prepare looks for those
                    with contextlib.suppress(CopygateError):
                        snapshots.delete(self._source.session, here.pop(name).path)
            last = f"{self._prefix}{datetime.now(UTC):%Y%m%dT%H%M%SZ}-{secrets.token_hex(3)}"
            last += KEEP if self._keep else LAST
            here[last] = _take(self._source.session, f"{self._path}{MARK}{last}", self._monitor)
        if here[last].may_be_torn and self._notice is not None:
            self._notice(torn_warning(here[last].path))
        part = max((there[name] for name in noted), key=lambda s: s.number, default=None)
        self._send_block_size(here[last])
        copied = self._copy(here[last], replica, base, part, report)
        promoted, deleted = self._clean(last)
        return Sent(self._path, self._replica, last, copied, part is not None, promoted, deleted)

    def _send_block_size(self, state: Snapshot) -> None:
        """The replica's next snapshot gets the state's block size. The earlier ones keep theirs."""
        target, size = (
            self._target.session,
            namespace.get(self._source.session, state.path).block_size,
        )
        if size in (0, namespace.get(target, self._replica).block_size):
            return
        target.call(SetBlockSizeRequest(fileName=self._replica, block_size=size))

    def _states(self) -> tuple[dict[str, Snapshot], dict[str, Snapshot]]:
        source, target = self._source.session, self._target.session
        return states(source, self._path, self._prefix), states(target, self._replica, self._prefix)

    def _prepare(self) -> Base | None:
        """Makes the replica if there is none. Returns what both have in common; None: nothing."""
        source, target = self._source.session, self._target.session
        volume = namespace.get(source, self._path)
        permission.check(source, self._path, Operation.REPLICATE)
        replica = namespace.find(target, self._replica)
        try:
            permission.check_if_exists(target, self._replica, Operation.RECEIVE)
        except BusyError as error:
            error.hint = "the replica is in the destination cluster, so run that command there"
            raise
        # A volume that was made from a replica, and is to go back to where it came from.
        origin = volume.parent.removeprefix(FOLDER) if volume.parent.startswith(FOLDER) else ""
        if replica is None:
            replica = self._create_replica(volume, origin)
        volume_pools.check_unchanged(replica, self._replica, self._pool)
        here, there = self._states()
        common = [name for name in here if name in there]
        if common:
            last = here[common[-1]], there[common[-1]]
            if any(snapshot.is_suspect for snapshot in last):
                return None  # who knows what has changed since
            return Base(last[0].number, last[1].number)
        if origin and replica.parent == origin:
            return Base(0, 0)
        # With older metadata than the last state: what they both had may be unknown here.
        restored = any(snapshot.is_suspect for snapshot in here.values())
        # An unfinished replica can be reused for another volume, but it cannot shrink.
        is_foreign = replica.size > volume.size or any(PART not in name for name in there)
        if is_foreign and not restored:
            raise InvalidArgumentError(
                "the replica belongs to another volume, or its latest snapshot was deleted "
                "in the source cluster",
                context={"volume": self._path, "replica": self._replica},
                hint="to start again, rename or delete the replica in the destination cluster",
            )
        return None

    def _create_replica(self, volume: VolumeRecord, origin: str) -> VolumeRecord:
        target = self._target.session
        placement = volume_pools.placement_of(self._source.session, volume)
        is_return = bool(origin) and _has(target, origin)
        if is_return and placement is not None:
            placement = replace(placement, pool=namespace.get(target, origin).pool)
        pool = volume_pools.choose(target, self._replica, self._pool, placement, self._notice)
        _make_folders(target, self._replica)
        if is_return:
            return namespace.clone(target, origin, self._replica, pool=pool)
        return namespace.create(
            target, self._replica, volume.size, pool=pool, unfinished=REPLICATION
        )

    def _open_replica(self) -> Volume:
        target, deadline = self._target, time.monotonic() + SESSION_S
        while True:
            try:
                return open_for_writing(
                    target.session, target.client, self._replica,
                    take_over=False, io_timeout=PATIENCE_S, allow_mixed=True,
                )  # fmt: skip
            except BusyError as error:
                if time.monotonic() > deadline:
                    raise BusyError(
                        "the replica is in use: a transfer is in progress, or a client has it open",
                        context={"replica": self._replica, "by": error.context.get("by", "")},
                        hint="wait, or stop the client; the replica's snapshots are always usable",
                    ) from error
            self._monitor.sleep(0.5)

    def _grow(self, there: Volume, size: int) -> None:
        info, deadline = there.info(), time.monotonic() + PATIENCE_S
        if info.size < size:
            self._target.session.run(
                lambda mds: mds.resize(self._replica, size, own_id=info.volume_id)
            )
        while there.info().size < size and time.monotonic() < deadline:
            self._monitor.sleep(0.1)  # an open volume learns its size with the next lease

    def _copy(
        self,
        state: Snapshot,
        there: Volume,
        base: Base | None,
        part: Snapshot | None,
        report: Callable[[int], None],
    ) -> int:
        """Returns how many bytes were copied."""
        self._grow(there, state.size)
        with self._source.client.open_volume(
            state.path, read_only=True, io_timeout=PATIENCE_S
        ) as here:
            wanted, done = _differing(here, there, base, self._monitor), 0
            if base is not None and self._prepare() != base:
                raise BusyError(
                    "the latest snapshot common to both clusters was deleted during the transfer",
                    context={"volume": self._path, "replica": self._replica},
                    hint="run the command again",
                )
            if part is not None:
                done = int(part.name.rpartition("-")[2])
                again = scanning.changes(there, part.number, done, self._monitor)
                wanted = union([*again, *intersection(wanted, [(done, state.size - done)])])
            planned = Steps(here, wanted, self._monitor)
            copied, noted = 0, time.monotonic()
            # Closing stops the threads before the volumes are closed.
            with (
                self._marked(there),
                contextlib.closing(self._write(here, there, planned)) as completed,
            ):
                for count, step in enumerate(completed, 1):
                    copied += 0 if step.zero else step.length
                    report(100 * count // planned.count)
                    at = step.offset + step.length if count < planned.count else 0
                    if at > done and time.monotonic() - noted > NOTE_S:
                        existing = snapshots.of_volume(self._target.session, self._replica)
                        if sum(one.is_being_deleted for one in existing) < DELETING_MAX:
                            self._note(there, f"{state.name}{PART}{at}")
                        noted = time.monotonic()
            self._note(there, state.name)
        return copied

    def _marked(self, there: Volume) -> contextlib.AbstractContextManager[None]:
        monitor = Monitor(notice=self._notice)
        return rewriting.marked(self._target.session, self._replica, there, REPLICATION, monitor)

    def _write(self, here: Volume, there: Volume, planned: Iterable[Step]) -> Generator[Step]:
        """Yields each step when it and all earlier ones are done."""
        turns = Turns(here)

        def copy(step: Step) -> Step:
            if step.zero:
                for extent in there.data_extents(step.length, step.offset):
                    there.write_zeroes(extent.length, extent.offset)
                return step
            self._rate.take(step.length)
            with turns.work(step.offset):
                there.pwrite(here.pread(step.length, step.offset), step.offset)
            return step

        return parallel(copy, planned, STREAMS)

    def _note(self, there: Volume, name: str) -> None:
        """Takes a snapshot of the replica. Raises FencedError if somebody else may have written."""
        target = self._target.session
        there.flush()
        made = _take(target, f"{self._replica}{MARK}{name}", self._monitor)
        if namespace.get(target, self._replica).epoch != there.info().epoch:
            snapshots.delete(target, made.path)
            raise FencedError(
                "another client has taken the replica over",
                context={"replica": self._replica},
                hint="do not write to the replica; use its snapshots, or run `copygate promote`",
            )
        for old in states(target, self._replica, self._prefix).values():
            if PART in old.name and old.name != name:
                snapshots.delete(target, old.path)

    def _clean(self, last: str) -> tuple[str, tuple[str, ...]]:
        """Deletes old states. Returns which one the destination uses, and which it has lost."""
        here, there = self._states()
        volume = namespace.find(self._target.session, self._path)
        origin = volume.parent if volume is not None else ""
        promoted = origin.rpartition(MARK)[2] if origin.startswith(self._replica + MARK) else ""
        old = obsolete([name for name in there if name != last], self._keep)
        _delete(self._source.session, [here[name] for name in here.keys() - {last, promoted}])
        deleted = _delete(self._target.session, [there[name] for name in old if name != promoted])
        return promoted, deleted


def obsolete(older: Sequence[str], keep: Sequence[SnapshotSchedule.Keep] | None) -> list[str]:
    """Which of the states before the latest one, given oldest first, are to be deleted.

    Without rules, these are only the states that no run with rules has decided to keep.
    """
    if keep is not None:
        places = expired([int(taken(name).timestamp() * 1e6) for name in older], keep)
        return [older[place] for place in sorted(places)]
    if len(older) == 1 and not older[0].endswith(KEEP):
        return list(older)  # earlier releases wrote no ending, and a single state is no history
    return list(itertools.takewhile(lambda name: name.endswith(LAST), reversed(older)))[::-1]


def _delete(session: Session, unwanted: Iterable[Snapshot]) -> tuple[str, ...]:
    """Returns the names of the snapshots that could be deleted."""
    deleted = []
    for snapshot in unwanted:
        with contextlib.suppress(CopygateError):  # protected, open or cloned: next time
            snapshots.delete(session, snapshot.path)
            deleted.append(snapshot.name)
    return tuple(deleted)


def _take(session: Session, path: str, monitor: Monitor) -> Snapshot:
    (made,) = snapshots.create_patiently(session, [path], monitor)
    try:
        return snapshots.await_final(session, made, monitor)
    except BaseException:
        snapshots.delete(session, path)
        raise


def _promotion(new: Session, old: Session, path: str) -> str:
    """The state from which cluster `new` has promoted the volume of `old` under its name, or ""."""
    volume = namespace.find(new, path)
    origin = (volume.promoted_from or volume.parent) if volume is not None else ""
    replica, _, state = origin.rpartition(MARK)
    with contextlib.suppress(AccessError, NotFoundError):
        if replica == replica_path(path) and state in states(old, path):
            return state
    return ""


def _hold(session: Session, path: str, promotion: str) -> None:
    """An earlier MDS, which would take this for the end of a rewrite, refuses the epoch."""
    request = MarkRollbackRequest(
        fileName=path, epoch=2**64 - 1, source=promotion, incomplete=False, operation=PROMOTED
    )
    session.call(request)


def _has(session: Session, snapshot: str) -> bool:
    volume, _, name = snapshot.rpartition(MARK)
    if namespace.find(session, volume) is None:
        return False
    found = states(session, volume).get(name)
    return found is not None and not found.is_suspect


def _make_folders(session: Session, path: str) -> None:
    names = path.split("/")[1:-1]
    for depth in range(1, len(names) + 1):
        with contextlib.suppress(ExistsError):
            namespace.create_directory(session, "/" + "/".join(names[:depth]))


def _differing(here: Volume, there: Volume, base: Base | None, monitor: Monitor) -> list[Range]:
    """Where the replica may have something else than the state ``here``."""
    size = here.info().size
    if base is None:
        return [(0, size)]
    if base == (0, 0):
        ours, theirs = (
            [(e.offset, e.length) for e in scanning.data(one, monitor, [(0, size)]) if e.inherited]
            for one in (here, there)
        )
        return scanning.gaps(list(intersection(ours, theirs)), size)
    changed = scanning.changes(here, base.here, size, monitor)
    return union(changed + scanning.changes(there, base.there, size, monitor))
