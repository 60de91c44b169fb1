# SPDX-License-Identifier: BSD-3-Clause
"""Changes of a copyset's members, and how they go on.

A change says which member is to be added and which is to go. What has to be done next follows from
that and from the configuration that the copyset's leader reports: the new replica is made blank,
becomes a learner, copies, gets a vote, the leadership leaves the one that goes, and that one is
removed. One step at a time is given to the leader in the answers to its heartbeats, again and again
until a report shows that it was done. Nothing else is remembered, so a restart of this server, of a
leader or of anything else changes nothing.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property

from gateway.mds.copysets import copysets, grants, pool
from gateway.mds.store import Space, Transaction, get_record, parse, put_record, u32
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

COPIES_MAX = 2
"""Replicas that a chunkserver takes in at once, copying one after the other; further ones wait."""
NO_PORT = 0
"""Of a chunkserver whose address another one has now: its disk is lost, or will register again."""
FAR_BEHIND = 1024
"""Entries by which a member is far behind its leader."""

Step = cl.ConfigurationStep
Stage = cl.ChangeStatus


@dataclass(frozen=True)
class Servers:
    """The chunkservers as a change has to know them. They are read when somebody looks: most
    heartbeats change nothing."""

    read: Callable[[], Mapping[int, st.ChunkserverRecord]]
    hear: Callable[[], frozenset[int]]

    @cached_property
    def records(self) -> Mapping[int, st.ChunkserverRecord]:
        """By their ids."""
        return self.read()

    @cached_property
    def reporting(self) -> frozenset[int]:
        """Those that were heard of lately, and have not been replaced by another disk since."""
        gone = {i for i, record in self.records.items() if record.port == NO_PORT}
        return self.hear() - gone

    def zone(self, chunkserver_id: int) -> str:
        return zone_of(self.records[chunkserver_id])

    def takers(self) -> dict[int, str]:
        """Those that may get replicas, and where they are."""
        return {
            i: zone_of(record)
            for i, record in self.records.items()
            if i in self.reporting and not record.retiring and not record.disk_error
        }


class Pending:
    """All changes in memory; follows Space.CHANGES."""

    def __init__(self) -> None:
        self.changes: dict[bytes, st.ChangeRecord] = {}
        """By copyset."""
        self.coming: defaultdict[int, set[bytes]] = defaultdict(set)
        """By chunkserver: the copysets of which it gets a replica."""

    def changed(self, records: Mapping[bytes, bytes | None]) -> None:
        """What a commit has changed."""
        for key, value in records.items():
            before = self.changes.pop(key, None)
            if before is not None:
                self.coming[ends(before)[0]].discard(key)
            if value is not None:
                self.changes[key] = change = parse(st.ChangeRecord, value)
                self.coming[ends(change)[0]].add(key)


def count_reasons(pending: Pending) -> dict[str, int]:
    """How many copysets are being changed, by why; also those reasons that there are none of."""
    counted = Counter(change.reason for change in pending.changes.values())
    return {name.lower(): counted[reason] for name, reason in st.ChangeRecord.Reason.items()}


def pool_of(record: st.ChunkserverRecord) -> int:
    """The pool whose copysets a chunkserver has."""
    return record.pool or pool.POOL_ID


def server_of(record: st.ChunkserverRecord) -> str:
    """The machine where a chunkserver is. Those with unix sockets are on one, as those of loopback
    are, unless they have names."""
    return record.server or ("127.0.0.1" if record.ip.startswith("unix:") else record.ip)


def zone_of(record: st.ChunkserverRecord) -> str:
    """Where a chunkserver counts as being; without a zone of its own its machine is one."""
    return record.zone or server_of(record)


def get(txn: Transaction, record: st.CopysetRecord) -> st.ChangeRecord | None:
    key = copysets.key(record.logical_pool_id, record.copyset_id)
    return get_record(txn, Space.CHANGES, key, st.ChangeRecord)


def put(txn: Transaction, change: st.ChangeRecord) -> None:
    key = copysets.key(change.logical_pool_id, change.copyset_id)
    put_record(txn, Space.CHANGES, key, change)


def scan(txn: Transaction) -> list[st.ChangeRecord]:
    return [parse(st.ChangeRecord, value) for _, value in txn.scan(Space.CHANGES)]


def begin(
    txn: Transaction,
    record: st.CopysetRecord,
    ends: tuple[int, int],
    reason: st.ChangeRecord.Reason.ValueType,
    now_us: int,
) -> None:
    """Begins to put a replica on the first chunkserver, to remove the second one's, or both; 0 is
    for none. Writes up to four keys."""
    to, source = ends
    old = copysets.member_at(record, source) if source else None
    change = st.ChangeRecord(
        logical_pool_id=record.logical_pool_id,
        copyset_id=record.copyset_id,
        add=copysets.add_member(txn, record, to) if to else 0,
        remove=old.member_id if old is not None else 0,
        asked_us=now_us,
        reason=reason,
    )
    put(txn, change)


def cancel(txn: Transaction, record: st.CopysetRecord, change: st.ChangeRecord) -> bool:
    """What was to be added goes again, unless it votes already: then this returns False."""
    # The old member is removed only after a report that made the new one a voter in the record:
    # until then nothing is lost by taking the new one away.
    if change.add in {m.member_id for m in record.members if not m.learner}:
        return False
    if change.add:
        change.add, change.remove = 0, change.add
        put(txn, change)
    return True


def ends(change: st.ChangeRecord) -> tuple[int, int]:
    """The chunkservers that come and go."""
    return copysets.chunkserver_of(change.add), copysets.chunkserver_of(change.remove)


def outdated(
    of_pool: st.PoolRecord,
    members: Iterable[int],
    voters: Collection[int],
    change: st.ChangeRecord | None,
) -> tuple[int, ...]:
    """The chunkservers whose replicas have lost their vote, and get it back when they have caught
    up. These are the learners of a copyset that lacks voters, unless a change adds or removes them.
    """
    if not of_pool.has_grants or len(voters) >= of_pool.replicas:
        return ()
    target, source = ends(change) if change is not None else (0, 0)
    leaving = source if not target or target in voters else 0
    return tuple(i for i in members if i not in voters and i not in (target, leaving))


def outdated_of(txn: Transaction, record: st.CopysetRecord) -> tuple[int, ...]:
    """As outdated()."""
    if not any(member.learner for member in record.members):
        return ()
    # A metadata recovery may not have found the pool yet.
    of_pool = get_record(txn, Space.POOLS, u32(record.logical_pool_id), st.PoolRecord)
    members, voters = copysets.chunkservers_of(record), copysets.voters_of(record)
    return outdated(of_pool or st.PoolRecord(), members, voters, get(txn, record))


def tell(change: st.ChangeRecord) -> str:
    if change.survivor:
        return f"chunkserver {copysets.chunkserver_of(change.survivor)} is becoming the only member"
    to, source = ends(change)
    if not source:
        return f"a replica is being added on chunkserver {to}"
    if not to:
        return f"the replica on chunkserver {source} is being removed"
    return f"a replica is moving from chunkserver {source} to {to}"


def next_step(
    change: st.ChangeRecord,
    report: cl.CopysetReport | None,
    *,
    made: bool,
    may_copy: bool,
) -> tuple[Stage.Stage.ValueType | None, Step | None]:
    """What is to be done next, given what the copyset's leader said last: the stage, None if the
    change is done, and the step for the leader, if it is the leader's turn. ``made``: the new
    replica is there. ``may_copy``: it may begin to copy. Pure."""
    if report is None:
        return Stage.WAITING, None
    if change.survivor:
        return _survival(change, report)
    members = {m.member_id: m for m in report.members}
    if change.add and (change.add not in members or members[change.add].learner):
        stage, kind, member_id = _addition(
            change, report, present=change.add in members, made=made, may_copy=may_copy
        )
    elif change.remove in members:
        stage, kind, member_id = _removal(change, report)
    else:
        return (None if report.members_committed else Stage.REMOVING), None
    if kind is None or not report.members_committed:
        return stage, None  # one change after the other
    step = _step(report, kind, member_id)
    if _is_surplus(change, report):
        step.surplus = True
    elif kind == Step.REMOVE and change.add:
        step.replacement = change.add
    return stage, step


def _is_surplus(change: st.ChangeRecord, report: cl.CopysetReport) -> bool:
    """Whether the change only lowers the number of voters, so that any voter may leave."""
    only_removes = change.reason == st.ChangeRecord.COUNT and not change.add
    return only_removes and change.remove in _voters(report)


def _voters(report: cl.CopysetReport) -> set[int]:
    return {m.member_id for m in report.members if not m.learner}


def _survival(
    change: st.ChangeRecord, report: cl.CopysetReport
) -> tuple[Stage.Stage.ValueType | None, Step | None]:
    if report.leader:
        # Of itself, or of a majority that has come back.
        return (None if report.members_committed else Stage.FORCING), None
    return Stage.FORCING, _step(report, Step.FORCE, change.survivor)


def _step(report: cl.CopysetReport, kind: Step.Kind.ValueType, member_id: int) -> Step:
    return Step(
        logical_pool_id=report.logical_pool_id,
        copyset_id=report.copyset_id,
        kind=kind,
        member_id=member_id,
    )


_Next = tuple[Stage.Stage.ValueType, Step.Kind.ValueType | None, int]


def _addition(
    change: st.ChangeRecord,
    report: cl.CopysetReport,
    *,
    present: bool,
    made: bool,
    may_copy: bool,
) -> _Next:
    if present:
        # The leader refuses as long as it is not there yet.
        behind = behind_of(report, change.add)
        stage = Stage.COPYING if behind is None or behind > FAR_BEHIND else Stage.PROMOTING
        return stage, Step.PROMOTE, change.add
    if not made:
        return Stage.CREATING, None, 0
    if not may_copy:
        return Stage.QUEUED, None, 0
    return Stage.COPYING, Step.ADD_LEARNER, change.add


def _removal(change: st.ChangeRecord, report: cl.CopysetReport) -> _Next:
    if change.remove != report.member_id:
        return Stage.REMOVING, Step.REMOVE, change.remove
    successor = _successor(change, report)
    return Stage.TRANSFERRING, Step.TRANSFER if successor else None, successor


def behind_of(report: cl.CopysetReport, member_id: int) -> int | None:
    """How many entries a member lacks; None: it is not known, or it is being sent the state."""
    for progress in report.progress:
        if progress.member_id == member_id:
            if progress.copying or not progress.HasField("heard_ms_ago"):
                return None
            return max(0, report.last_index - progress.match_index)
    return None


def successors(report: cl.CopysetReport) -> list[int]:
    """The other members that could lead at once."""
    voters = _voters(report) - {report.member_id}
    return [
        p.member_id
        for p in report.progress
        if p.member_id in voters
        and not p.copying
        and p.HasField("heard_ms_ago")
        and report.last_index - p.match_index <= FAR_BEHIND
    ]


def _successor(change: st.ChangeRecord, report: cl.CopysetReport) -> int:
    """The voter that follows most closely; 0: there is none."""
    voters = _voters(report) - {report.member_id}
    known = [p for p in report.progress if p.member_id in voters and p.HasField("heard_ms_ago")]
    if not known:
        return 0
    # The new one rather than another: it has no other work yet.
    best = max(known, key=lambda p: (p.match_index, p.member_id == change.add))
    return int(best.member_id)


def follow(
    txn: Transaction,
    reports: Iterable[cl.CopysetReport],
    news: Iterable[cl.CopysetReport],
    *,
    pending: Pending,
    now_us: int,
) -> list[Step]:
    """Takes over what a chunkserver reports of the copysets that it leads, as far as it may be
    ``news``, ends the changes that are done, and returns the next steps of the others."""
    for report in news:
        record = copysets.get(txn, report.logical_pool_id, report.copyset_id)
        if record is not None and copysets.observe(txn, record, report):
            remove_strays(txn, record, now_us)
    copying: dict[int, int] = {}
    steps = []
    for report in reports if pending.changes else ():
        key = copysets.key(report.logical_pool_id, report.copyset_id)
        if key not in pending.changes or not report.HasField("member_id"):
            continue
        record = copysets.get(txn, report.logical_pool_id, report.copyset_id)
        change = get(txn, record) if record is not None else None
        if record is None or change is None:
            continue
        if not report.leader and report.member_id != change.survivor:
            continue
        if _has_no_surplus(txn, change, report):
            txn.delete(Space.CHANGES, key)
            remove_strays(txn, record, now_us)
            continue
        to = ends(change)[0]
        if to and to not in copying:
            copying[to] = _copying(txn, pending.coming[to])
        stage, step = next_step(
            change,
            report,
            made=is_made(_server(txn, to), record, change),
            may_copy=copying.get(to, 0) < COPIES_MAX,
        )
        if stage is None and not _awaits_grant(txn, key, report):
            _finish(txn, record, change)
            remove_strays(txn, record, now_us)
        if step is not None:
            steps.append(step)
            if step.kind == Step.ADD_LEARNER:
                copying[to] += 1
            _note_remover(txn, change, step, report.member_id)
    return steps


def _awaits_grant(txn: Transaction, key: bytes, report: cl.CopysetReport) -> bool:
    """A move ends when the grant that it has closed is open again."""
    grant = grants.get(txn, key) if len(_voters(report)) == 2 else None
    is_closed = grant is not None and grant.state == grants.Grant.CLOSED
    return is_closed and pool.get(txn, report.logical_pool_id).continues_alone


def _has_no_surplus(txn: Transaction, change: st.ChangeRecord, report: cl.CopysetReport) -> bool:
    """Whether a removal has become needless: the leader has removed another voter, or the pool's
    number was raised again."""
    if not report.members_committed or not _is_surplus(change, report):
        return False
    return len(_voters(report)) <= pool.replicas(txn, change.logical_pool_id)


def _note_remover(txn: Transaction, change: st.ChangeRecord, step: Step, leader: int) -> None:
    if (step.kind == Step.REMOVE or step.surplus) and leader not in change.removers:
        change.removers.append(leader)
        put(txn, change)


def make_way(
    txn: Transaction, chunkserver_id: int, reports: Iterable[cl.CopysetReport], pending: Pending
) -> None:
    """Where a replica is to come and another one is that no record knows, that one goes: it was
    made by an order that was lost with a metadata server whose backup this one is."""
    coming = pending.coming.get(chunkserver_id, set())
    for report in reports if coming else ():
        if copysets.key(report.logical_pool_id, report.copyset_id) not in coming:
            continue
        record = copysets.get(txn, report.logical_pool_id, report.copyset_id)
        if record is not None and report.member_id not in {m.member_id for m in record.members}:
            copysets.remove_replica(txn, record, report.member_id)


def _server(txn: Transaction, chunkserver_id: int) -> st.ChunkserverRecord | None:
    return get_record(txn, Space.CHUNKSERVERS, u32(chunkserver_id), st.ChunkserverRecord)


def is_made(
    server: st.ChunkserverRecord | None, record: st.CopysetRecord, change: st.ChangeRecord
) -> bool:
    """Whether the replica that the change adds is there, on ``server``."""
    member = next((m for m in record.members if m.member_id == change.add), None)
    return server is not None and member is not None and copysets.has_made(member, server)


def _copying(txn: Transaction, coming: Collection[bytes]) -> int:
    """How many of the copysets that a chunkserver is about to get it is copying."""
    found = 0
    for key in coming:
        record = get_record(txn, Space.COPYSETS, key, st.CopysetRecord)
        change = get_record(txn, Space.CHANGES, key, st.ChangeRecord)
        if record is not None and change is not None:
            new = next((m for m in record.members if m.member_id == change.add), None)
            found += new is not None and new.learner and not new.pending
    return found


def _finish(txn: Transaction, record: st.CopysetRecord, change: st.ChangeRecord) -> None:
    txn.delete(Space.CHANGES, copysets.key(change.logical_pool_id, change.copyset_id))
    if any(m.member_id == change.remove for m in record.members):
        copysets.drop_member(txn, record, change.remove)  # it had not become one yet


def remove_strays(txn: Transaction, record: st.CopysetRecord, now_us: int) -> None:
    """A learner that no change asks for goes: that was cancelled while the step was on its way, or
    lost with a metadata server. An outdated replica stays."""
    if get(txn, record) is not None or outdated_of(txn, record):
        return
    for member in record.members:
        if member.learner and not member.pending:
            put(
                txn,
                st.ChangeRecord(
                    logical_pool_id=record.logical_pool_id,
                    copyset_id=record.copyset_id,
                    add=0,
                    remove=member.member_id,
                    asked_us=now_us,
                ),
            )
            return
