# SPDX-License-Identifier: BSD-3-Clause
"""Replication of volumes to a second cluster, and promotion of the replicas there."""

import dataclasses
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from threading import Event

from gateway import cancellation
from gateway.base.progress import Monitor, NoticeCallback, ProgressCallback
from gateway.base.results import NOT_IN_JSON, OMIT_IF_NONE
from gateway.base.session import Session
from gateway.errors import (
    AccessError,
    BusyError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from gateway.health.condition import CLOCK_SKEW_S, REPLICA, Condition, is_late
from gateway.health.volumes import conditions
from gateway.iscsi.export_records import list_exports
from gateway.proto.nameserver2_pb2 import SnapshotSchedule
from gateway.security.identity import find
from gateway.transfer.replication import FOLDER, Site, Transfer, replica_path, states, taken
from gateway.unfinished import PART
from gateway.units import parse_period, parse_size
from gateway.volumes import namespace
from gateway.volumes.jobs import JobLog
from gateway.volumes.names import MARK, volume_path
from gateway.volumes.namespace import walk
from gateway.volumes.retention import parse_keep
lazy from gateway.mds.volumes.schedule import KEEP_MAX


@dataclass(frozen=True, slots=True)
class Replicated:
    """A state of a volume that has arrived in the destination cluster."""

    path: str
    replica: str
    """The path of the replica in the destination cluster."""
    state: str
    """The name of the snapshot in both clusters."""
    copied: int
    """Bytes."""
    resumed: bool
    """An interrupted transfer was completed first."""
    promoted: str
    """The state from which the destination has promoted a volume of the same name, or ""."""
    taken: datetime
    """When the volume was in this state."""
    seconds: float
    deleted: tuple[str, ...] = ()
    """The names of the older snapshots that were deleted in the destination cluster."""


@dataclass(frozen=True, slots=True)
class Replica:
    """A volume that another cluster replicates to this one."""

    volume: str
    """Its path in the source cluster."""
    last: str | None
    """The path of the latest complete snapshot. Without one, this and the next two are None."""
    taken: datetime | None
    """When the volume was in that state."""
    age_s: int | None
    states: int
    """The number of complete snapshots."""
    copying: bool
    suspect: bool
    """Some data of the latest snapshot may be missing."""
    postdated: bool = False
    """The latest snapshot is dated later than its arrival. One of the sites has a wrong clock, and
    `age_s` counts only from the arrival."""
    condition: Condition | None = field(default=None, compare=False, metadata=OMIT_IF_NONE)
    """That of the replica's volume in this cluster."""

    def is_older_than(self, seconds: int) -> bool:
        """Whether the latest snapshot is older than this, has an unknown age, or is missing."""
        return self.age_s is None or self.postdated or is_late(self.age_s, seconds)


@dataclass(frozen=True, slots=True)
class Promoted:
    """A volume that was created from a replica."""

    path: str
    state: str
    """The path of the snapshot that it is a clone of."""
    taken: datetime
    """When the original volume was in that state."""
    age_s: int = field(metadata=NOT_IN_JSON)
    suspect: bool = field(metadata=NOT_IN_JSON)
    """Some data of that snapshot may be missing."""


class Replication:
    """Sends this cluster's volumes to another cluster, and manages the replicas it has received."""

    def __init__(self, session: Session) -> None:
        self._session = session

    @cancellation.operation
    def replicate(
        self,
        volume: str,
        to: str,
        *,
        keep: str | None = None,
        rate: int | str = 0,
        pool: str | None = None,
        to_identity: str | os.PathLike[str] | None = None,
        max_age: int | str | None = None,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> Replicated:
        """Sends the state of a volume, which can stay in use, to the cluster whose MDS is at `to`.

        `to_identity` is the identity directory for that cluster, or "none" if it is not secured.
        The default is this connection's identity. Both clusters get the same owner and password.

        Only the changes since the previous call are copied. `keep="24h,7d"` retains older snapshots
        at the destination, and `keep="none"` deletes them all. Without `keep`, the snapshots that
        earlier rules retained stay. `rate` limits the bytes read per second, and progress is
        reported in percent. After a failure or cancellation, the next call resumes the transfer.

        If the destination has promoted the replica under the same name, this holds the volume and
        raises BusyError. Sending a promoted volume back holds the original if that is exported.

        The first call creates the replica in `pool` of the destination. The default is a pool with
        at least as many replicas as the volume has, preferably of the same name. If there is none,
        `notice` gets a warning.

        `max_age` (seconds, or text such as "1h") declares that the call is repeated on a schedule.
        The volume's condition then shows a failed call, and a replica that is older than this.
        """
        began, monitor = time.monotonic(), Monitor(progress, cancel, notice)
        rules, limit = keep_rules(keep) if keep else None, parse_size(str(rate))
        monitor.check()
        here, path = self._session, volume_path(volume)
        period = f"{max_age}s" if isinstance(max_age, int) else max_age
        max_age_s = None if period is None else parse_period(period)
        with (
            JobLog(here, REPLICA, to, max_age_s, monitor.notify).attempt([path]),
            destination(self._session, to, to_identity) as other,
            self._session.core() as reader,
            other.core() as writer,
        ):
            if to_identity is None:
                _check_shared_identity(other, path)
            sites = Site(here, reader), Site(other, writer)
            transfer = Transfer(*sites, path, rate=limit, keep=rules, pool=pool, monitor=monitor)
            sent = transfer.run(lambda done: monitor.report("replicate", done, 100, "percent"))
        return Replicated(
            **dataclasses.asdict(sent),
            taken=taken(sent.state),
            seconds=round(time.monotonic() - began, 3),
        )

    def list(self, *volumes: str) -> tuple[Replica, ...]:
        """Returns the volumes that other clusters replicate to this one, or only `volumes`.

        A named volume of which nothing has arrived is returned without snapshots.
        """
        replicas = tuple(_replicas(self._session, FOLDER))
        known = conditions(self._session, [replica_path(one.volume) for one in replicas])
        found = {
            one.volume: dataclasses.replace(one, condition=known.get(replica_path(one.volume)))
            for one in replicas
        }
        return tuple(
            found.get(path) or Replica(path, None, None, None, 0, copying=False, suspect=False)
            for path in map(volume_path, volumes or found)
        )

    def promote(self, volume: str, new: str | None = None, *, pool: str | None = None) -> Promoted:
        """Creates a volume as a clone of the latest snapshot that was replicated to this cluster.

        It is named `new`, or like the original. Raises NotFoundError if no snapshot has arrived
        completely, and ExistsError if the name is taken. Test `suspect` in the result. New data
        is stored in `pool`, by default in the pool of the replica.

        Raises BusyError while iSCSI hosts still get a renamed volume that had the name.
        """
        session, path, made = self._session, volume_path(volume), volume_path(new or volume)
        replicas = _replicas(session, replica_path(path).rpartition("/")[0])
        found = next((replica for replica in replicas if replica.volume == path), None)
        if found is None or found.last is None or found.taken is None or found.age_s is None:
            raise NotFoundError(
                "the volume has no complete replicated snapshot in this cluster",
                context={"volume": path},
                hint="see `copygate replicas`",
            )
        if namespace.find(session, made) is not None:
            raise ExistsError(
                "the volume already exists",
                context={"volume": made},
                hint=f"run `copygate promote {volume} NEW-NAME`, or rename the existing volume",
            )
        _refuse_old_export(session, made)
        namespace.clone(session, found.last, made, pool=pool)
        return Promoted(made, found.last, found.taken, found.age_s, found.suspect)


def _refuse_old_export(session: Session, path: str) -> None:
    """An export follows a rename, so its hosts would continue with the data that is replaced."""
    for entry in list_exports(session)[1]:
        for lun in entry.record.luns:
            if path in lun.renamed_from:
                raise BusyError(
                    f"the iSCSI hosts of {path} would get the old data: its export has followed "
                    f"the rename to {lun.volume}",
                    context={"target": entry.record.iqn, "lun": lun.lun},
                    hint=f"first run `copygate iscsi unexport {lun.volume}`, or promote to "
                    "another name",
                )


def destination(session: Session, to: str, identity: str | os.PathLike[str] | None) -> Session:
    """A session with the other cluster, which the caller closes."""
    named = session.identity if identity is None else os.fspath(identity)
    if named == "":
        raise InvalidArgumentError("--to-identity is empty", hint="give a directory, or none")
    return dataclasses.replace(session, given_mds=to, mds_grpc=None, identity=named)


def _check_shared_identity(other: Session, path: str) -> None:
    """Names the missing option, because an identity is valid in only one cluster."""
    try:
        namespace.find(other, replica_path(path))
    except (AccessError, UnavailableError) as error:
        if isinstance(error, AccessError) or find(other.identity) is not None:
            error.hint = (
                "check --to and the owner, and give an identity of the destination with "
                "--to-identity DIR (or none, if the destination is not secured)"
            )
        raise


def keep_rules(keep: str | None, every_s: int | None = None) -> list[SnapshotSchedule.Keep]:
    """Parses the retention of a replica. Raises InvalidArgumentError if it keeps too many."""
    rules = parse_keep(keep, every_s) if keep and keep != "none" else []
    if (count := sum(rule.count for rule in rules)) > KEEP_MAX:
        raise InvalidArgumentError(f"at most {KEEP_MAX} snapshots can be kept, not {count}")
    return rules


def _replicas(session: Session, folder: str) -> Iterator[Replica]:
    """The replicas in a directory and below it."""
    try:
        entries = list(walk(session, folder))
    except NotFoundError:
        return
    for path, entry in entries:
        if entry.is_folder:
            yield from _replicas(session, path)
        elif not entry.is_move_copy:
            yield _replica(session, path)


def _replica(session: Session, path: str) -> Replica:
    found = states(session, path)
    # The sender deletes a snapshot that stays pending, so that one has not arrived yet.
    whole = [name for name, state in found.items() if PART not in name and not state.is_pending]
    last = whole[-1] if whole else None
    now = datetime.now(UTC)
    at = taken(last) if last else None
    arrived = min(found[last].created, now) if last else now
    return Replica(
        volume=path.removeprefix(FOLDER),
        last=f"{path}{MARK}{last}" if last else None,
        taken=at,
        age_s=round((now - min(at, arrived)).total_seconds()) if at else None,
        states=len(whole),
        copying=bool(namespace.clients(session, path)),
        suspect=last is not None and found[last].is_suspect,
        postdated=at is not None and (at - arrived).total_seconds() > CLOCK_SKEW_S,
    )
