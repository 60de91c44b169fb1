# SPDX-License-Identifier: BSD-3-Clause
"""Copysets: their members, and moving replicas and leaders between chunkservers."""

import threading
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta

from gateway import cancellation
from gateway.base.progress import Monitor, NoticeCallback, ProgressCallback
from gateway.base.results import OMIT_IF_NONE, json_key
from gateway.base.session import Session
from gateway.errors import (
    BusyError,
    DeadlineError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from gateway.health.pairs import shown
from gateway.health.scrub import iso_time
from gateway.proto import cluster_pb2 as cl
from gateway.proto.cluster_pb2 import ChangeStatus, CopysetStatus, MemberStatus
from gateway.units import format_size
from gateway.volumes.names import listed

POLL_S = 0.2
TRANSFER_TIMEOUT_S = 10.0
NOTICE_S = 5.0
"""While a change stays in one stage, its progress is reported this often."""

type CopysetId = str | tuple[int, int]
"""Text such as "1-4", or the pool and the number."""

_REASONS = ("asked for", "lost", "too few or too many", "retiring", "balance", "misplaced")
"""By the number in ChangeStatus.Reason."""
_STAGES = {
    "queued": "waiting for other moves",
    "waiting": "waiting for a leader",
    "creating": "creating the replica",
}


@dataclass(frozen=True, slots=True)
class Change:
    """A change of a copyset's members that is in progress. ``str()`` describes it."""

    source: int | None = field(metadata=json_key("from"))
    """The chunkserver that loses its replica."""
    target: int | None = field(metadata=json_key("to"))
    """The chunkserver that receives a replica."""
    stage: str
    reason: str
    asked: str
    """When the change was requested, in ISO 8601."""
    size: int | None = None
    """The bytes of the replica that is added. None, here and below: not known."""
    copied: int | None = None
    rate: int | None = None
    """Bytes per second, over the last half minute."""
    seconds_left: int | None = None
    stall: str | None = None
    """Why the change stands still. None: it does not."""

    @property
    def age(self) -> timedelta:
        """The time since the change was requested."""
        return max(timedelta(0), datetime.now(UTC) - datetime.fromisoformat(self.asked))

    def __str__(self) -> str:
        parts = [self._step()]
        if self.size and self.copied is not None:
            parts.append(f"{format_size(self.copied)} of {format_size(self.size)}")
        elif self.size:
            parts.append(format_size(self.size))
        if self.rate:
            parts.append(f"{format_size(self.rate)}/s")
        if self.seconds_left is not None:
            parts.append(f"{timedelta(seconds=self.seconds_left)} left")
        if self.stall:
            parts.append(f"stalled: {self.stall}")
        return ", ".join(parts)

    def _step(self) -> str:
        if self.stage == "forcing":
            return "forcing the surviving replica"
        stage = _STAGES.get(self.stage, self.stage)
        if self.source is None and self.target is None:
            return stage
        if self.source is None:
            return f"add {self.target}: {stage}"
        if self.target is None:
            return f"remove {self.source}: {stage}"
        return f"{self.source} -> {self.target}: {stage}"


@dataclass(frozen=True, slots=True)
class Member:
    """One replica of a copyset."""

    chunkserver: int
    member: int
    address: str | None
    zone: str
    role: str
    """One of leader, voter and learner."""
    online: bool
    behind: int | None
    """Log entries that the replica lacks. None: not known."""
    copying: bool
    lagging: bool


@dataclass(frozen=True, slots=True)
class Copyset:
    """A group of replicas that store the same chunks."""

    copyset: str
    """The ID, such as "1-4"."""
    state: str
    """One of healthy, degraded, leaderless, "no majority" and blocked (too few members advance)."""
    leader: int | None
    epoch: int
    term: int | None
    last_index: int | None
    applied_index: int | None
    change: Change | None
    members: tuple[Member, ...]
    grant: str | None = field(default=None, metadata=OMIT_IF_NONE)
    """Only in a pool whose minimum is or was 1 replica. With open, either of two voters can
    continue alone; with held, one of them; with closed or missing, neither."""


@dataclass(frozen=True, slots=True)
class Loss:
    """What forcing a copyset gives up. ``str()`` describes it."""

    copyset: str
    survivor: int
    """0: no replica is left, and the copyset's data is given up."""
    lost: tuple[int, ...]
    missing_entries: int | None
    """Log entries that the survivor is known to lack. None: not known."""
    volumes: tuple[str, ...] = ()
    """The volumes that can lose data, with their snapshots. With a survivor, they are held."""
    outdated_since: str | None = field(default=None, metadata=OMIT_IF_NONE)
    """When the lost replica began to continue without the survivor, in ISO 8601."""

    def __str__(self) -> str:
        if not self.survivor:
            return f"copyset {self.copyset}: no replica is left; its data is given up"
        if self.outdated_since:
            lacks = f"the writes since {shown(self.outdated_since)} are lost"
        elif self.missing_entries is None:
            lacks = "the number of missing writes is unknown"
        elif self.missing_entries:
            lacks = f"at least the last {self.missing_entries} writes are missing"
        else:
            lacks = "only writes of the last second before the loss may be missing"
        lost = ", ".join(map(str, self.lost))
        return f"copyset {self.copyset}: chunkserver {lost} lost, {self.survivor} survives; {lacks}"


@dataclass(frozen=True, slots=True)
class Retirement:
    """The state of a chunkserver's retirement."""

    chunkserver: int
    retiring: bool
    copysets: int
    """Replicas that still have to move."""


def parse_id(copyset: CopysetId) -> tuple[int, int]:
    """Returns the pool and the number of a copyset. Raises InvalidArgumentError."""
    text = copyset if isinstance(copyset, str) else "-".join(map(str, copyset))
    try:
        pool, _, number = text.encode("ascii").partition(b"-")
        found = int(pool), int(number)
    except ValueError:
        raise InvalidArgumentError(
            f"'{text}' is not a copyset ID: use POOL-NUMBER, such as 1-4"
        ) from None
    if not all(0 <= part < 1 << 32 for part in found):
        raise InvalidArgumentError(f"'{text}' is not a copyset ID: the numbers are too large")
    return found


def _lacks_majority(copyset: Copyset) -> bool:
    online = [member.online for member in copyset.members if member.role != "learner"]
    return copyset.state == "leaderless" and sum(online) <= len(online) // 2


def describe(status: CopysetStatus) -> Copyset:
    """Converts the MDS's report of a copyset."""
    state = status.State.Name(status.state).lower().replace("_", " ")
    return Copyset(
        copyset=f"{status.logical_pool_id}-{status.copyset_id}",
        state="blocked" if status.blocked else state,
        leader=next((m.chunkserver_id for m in status.members if m.leader), None),
        epoch=status.configuration_epoch,
        term=status.term if status.HasField("term") else None,
        last_index=status.last_index if status.HasField("last_index") else None,
        applied_index=status.applied_index if status.HasField("applied_index") else None,
        change=_change(status.change) if status.HasField("change") else None,
        members=tuple(map(_member, status.members)),
        grant=status.Grant.Name(status.grant).lower() if status.HasField("grant") else None,
    )


def _change(change: ChangeStatus) -> Change:
    return Change(
        source=change.remove or None,
        target=change.add or None,
        stage=change.Stage.Name(change.stage).lower(),
        reason=_REASONS[change.reason],
        asked=datetime.fromtimestamp(change.asked_s, UTC).isoformat(),
        size=change.size_bytes if change.HasField("size_bytes") else None,
        copied=change.copied_bytes if change.HasField("copied_bytes") else None,
        rate=change.bytes_per_s or None,
        seconds_left=change.left_s if change.HasField("left_s") else None,
        stall=change.stall or None,
    )


def _member(member: MemberStatus) -> Member:
    return Member(
        chunkserver=member.chunkserver_id,
        member=member.member_id,
        address=member.address or None,
        zone=member.zone,
        role="leader" if member.leader else "learner" if member.learner else "voter",
        online=member.online,
        behind=member.behind if member.HasField("behind") else None,
        copying=member.copying,
        lagging=member.lagging,
    )


class Copysets:
    """The copysets of a cluster.

    The MDS carries out each change. With ``wait``, a method returns when the change is complete
    and passes each new stage to ``notice``. ``cancel`` ends only the wait; the change continues.
    """

    def __init__(self, session: Session) -> None:
        self._session = session

    def list(self, *, chunkserver: int | None = None, changing: bool = False) -> Sequence[Copyset]:
        """Returns all copysets, those of one chunkserver, or those whose members are changing."""
        found = self._session.run(
            lambda mds: mds.list_copysets(chunkserver_id=chunkserver, changing=changing)
        )
        return [describe(status) for status in found]

    def get(self, copyset: CopysetId) -> Copyset:
        """Returns one copyset. Raises NotFoundError."""
        return describe(self._status(*parse_id(copyset)))

    def _status(self, pool: int, number: int) -> CopysetStatus:
        found = self._session.run(lambda mds: mds.list_copysets(copyset=(pool, number)))
        if not found:
            raise NotFoundError(f"there is no copyset {pool}-{number}")
        return found[0]

    @cancellation.operation
    def move(
        self,
        copyset: CopysetId,
        source: int,
        target: int,
        *,
        wait: bool = False,
        progress: ProgressCallback | None = None,
        cancel: threading.Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> Copyset:
        """Moves a replica from chunkserver `source` to chunkserver `target`. I/O continues.

        With `wait`, raises UnavailableError if the move is cancelled before it is complete.
        """
        monitor = Monitor(progress, cancel, notice)
        monitor.check()
        key = parse_id(copyset)
        done = self._session.run(lambda mds: mds.move_replica(key, source, target))
        if wait and not done:
            return self._await_move(monitor, copyset, source, target)
        return self.get(copyset)

    def _await_move(
        self, monitor: Monitor, copyset: CopysetId, source: int, target: int
    ) -> Copyset:
        found = monitor.persist(lambda: self.get(copyset))

        def remaining() -> Sequence[Copyset]:
            nonlocal found
            found = self.get(copyset)
            ends = (found.change.source, found.change.target) if found.change else None
            return [found] if ends == (source, target) else []

        _follow(monitor, remaining)
        if not any(m.chunkserver == target and m.role != "learner" for m in found.members):
            raise UnavailableError(
                f"the move of copyset {found.copyset} to chunkserver {target} was cancelled",
                hint="the MDS cancels a move whose destination fills up or is retired; see its log",
            )
        return found

    def cancel_move(self, copyset: CopysetId) -> Copyset:
        """Cancels a move in progress. The new replica is removed and the old replica stays."""
        key = parse_id(copyset)
        self._session.run(lambda mds: mds.cancel_change(key))
        return self.get(copyset)

    def transfer_leader(self, copyset: CopysetId, target: int) -> Copyset:
        """Makes chunkserver `target` the leader. Raises DeadlineError after ten seconds."""
        began = time.monotonic()
        key = parse_id(copyset)
        self._session.run(lambda mds: mds.transfer_leader(key, target))
        while True:
            elapsed_s, status = time.monotonic() - began, self._status(*key)
            found = describe(status)
            # The chunkserver may have died or restarted since an earlier report.
            if found.leader == target and status.reported_ms_ago <= 1000 * elapsed_s:
                return found
            if all(member.chunkserver != target for member in found.members):
                # Its replica has moved away meanwhile, so the MDS now refuses with the reason.
                self._session.run(lambda mds: mds.transfer_leader(key, target))
            if elapsed_s > TRANSFER_TIMEOUT_S:
                raise DeadlineError(
                    f"chunkserver {target} is not the leader of copyset {found.copyset} after "
                    f"{TRANSFER_TIMEOUT_S:.0f} s",
                    context={"leader": found.leader or "none"},
                    hint="check whether it is down or lagging: "
                    f"copygate copyset show {found.copyset}",
                )
            time.sleep(POLL_S)

    def losses(
        self, copysets: Iterable[CopysetId] | None = None, *, give_up: bool = False
    ) -> Sequence[Loss]:
        """Returns what force() would give up, by default for all copysets without a majority.

        Raises BusyError instead of leaving out a copyset whose majority is silent but not yet lost.
        """
        if copysets is None:
            every = self.list()
            copysets = [c.copyset for c in every if c.state == "no majority"]
            if silent := sum(map(_lacks_majority, every)):
                raise BusyError(
                    f"{silent} copysets have no majority online, but the metadata server is "
                    "still waiting for their chunkservers",
                    hint="wait for the metadata server's --unstable-after (30 s by default) and "
                    "try again, or name the copysets to force",
                )
        found = {}
        for pool, number in map(parse_id, listed(copysets)):
            reply = self._force((pool, number), look=True, give_up=give_up)
            missing = reply.missing if reply.HasField("missing") else None
            since = iso_time(reply.outdated_s)
            loss = Loss(f"{pool}-{number}", reply.survivor, tuple(reply.lost), missing, (), since)
            found[pool << 32 | number] = loss
        if gone := [*found]:
            volumes = self._session.call(cl.ListLossesRequest(copysets=gone)).volumes
            for position, group in enumerate(gone):
                paths = tuple(one.path for one in volumes if position in one.copysets)
                found[group] = replace(found[group], volumes=paths)
        return [*found.values()]

    @cancellation.operation
    def force(
        self,
        copysets: Iterable[CopysetId],
        *,
        if_losses: Sequence[Loss] | None = None,
        give_up: bool = False,
        wait: bool = False,
        progress: ProgressCallback | None = None,
        cancel: threading.Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> Sequence[Loss]:
        """Makes the surviving replica the only member of each copyset that has lost its majority.

        This can lose acknowledged writes; see losses(). All copysets are checked before the first
        one is forced. Raises BusyError if a loss is not among `if_losses`, which the caller saw.
        The volumes that may lack writes are fenced, and held until `volumes.accept()`.

        A copyset without an online replica is given up, so that IO to its chunks fails for good.
        That needs `give_up`, unless all its chunkservers are retired and were replaced.
        """
        monitor = Monitor(progress, cancel, notice)
        found = self.losses(listed(copysets), give_up=give_up)
        for loss in found:
            if if_losses is not None and loss not in if_losses:
                raise BusyError(f"the loss has changed: {loss}", hint="run the command again")
        monitor.check()
        for loss in found:
            key = parse_id(loss.copyset)
            self._force(key, look=False, give_up=give_up, if_survivor=loss.survivor)
        if wait:
            names = {loss.copyset for loss in found}
            _follow(monitor, lambda: [c for c in self.list(changing=True) if c.copyset in names])
        return found

    def _force(
        self, key: tuple[int, int], *, look: bool, give_up: bool, if_survivor: int | None = None
    ) -> cl.ForceCopysetResponse:
        return self._session.run(
            lambda mds: mds.force_copyset(key, look=look, if_survivor=if_survivor, give_up=give_up)
        )

    @cancellation.operation
    def retire(
        self,
        chunkserver: int,
        *,
        target: int | None = None,
        wait: bool = False,
        progress: ProgressCallback | None = None,
        cancel: threading.Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> Retirement:
        """Moves all replicas off a chunkserver, to `target` or to the emptiest suitable disks."""
        monitor = Monitor(progress, cancel, notice)
        monitor.check()
        moving = self._session.run(lambda mds: mds.retire_chunkserver(chunkserver, target=target))
        if wait:
            _follow(monitor, lambda: self.list(chunkserver=chunkserver))
        return Retirement(chunkserver, retiring=True, copysets=0 if wait else moving)

    def cancel_retirement(self, chunkserver: int) -> Retirement:
        """Cancels a retirement. Replicas that have not moved yet stay on the chunkserver."""
        moving = self._session.run(lambda mds: mds.retire_chunkserver(chunkserver, cancel=True))
        return Retirement(chunkserver, retiring=False, copysets=moving)

    def forget(self, chunkserver: int) -> Retirement:
        """Removes a chunkserver that is empty and permanently gone from the status."""
        moving = self._session.run(lambda mds: mds.retire_chunkserver(chunkserver, forget=True))
        return Retirement(chunkserver, retiring=True, copysets=moving)


def _follow(monitor: Monitor, remaining: Callable[[], Sequence[Copyset]]) -> None:
    """Waits until no copyset remains, and reports each new stage and the progress of copies."""
    reported: dict[str, tuple[object, str, float]] = {}
    while changing := monitor.persist(remaining):
        for found in changing:
            change, now = found.change, time.monotonic()
            text = f"copyset {found.copyset}, {change or 'waiting to move; see: copygate status'}"
            state = change and (change.source, change.target, change.stage, change.stall)
            old_state, old_text, when = reported.get(found.copyset, ((), "", now))
            if state != old_state or (text != old_text and now - when >= NOTICE_S):
                reported[found.copyset] = state, text, now
                monitor.notify(text)
        monitor.report("waiting", len(reported) - len(changing), len(reported), "copysets")
        monitor.sleep(POLL_S)
    monitor.report("waiting", len(reported), len(reported), "copysets")
