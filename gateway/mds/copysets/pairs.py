# SPDX-License-Identifier: BSD-3-Clause
"""Applies the grants' rules to the heartbeats of pools that have grants (decision 109).

It answers requests for a grant, promotes outdated replicas, and guards the steps of changes.py.
To be used where transactions run.
"""

import logging
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from gateway.mds.copysets import changes, copysets, grants, planned_stops, pool
from gateway.mds.copysets.arbiter import Arbiter
from gateway.mds.copysets.grants import Grant
from gateway.mds.copysets.liveness import Liveness, place_of
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.store import Transaction
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

log = logging.getLogger(__name__)

Step = cl.ConfigurationStep
HEARD_MS = 2000
PROMOTION_LAG_BYTES = 64 << 20
"""Writes wait until a promoted replica has stored what it lacks."""


@dataclass(slots=True)
class _Case:
    """One report, with what is stored about its copyset."""

    txn: Transaction
    key: bytes
    report: cl.CopysetReport
    record: st.CopysetRecord
    grant: grants.Slot
    now_ms: int
    now_s: int

    @property
    def recorded_voters(self) -> list[int]:
        return [m.member_id for m in self.record.members if not m.learner]

    def step(self, kind: Step.Kind.ValueType, member_id: int) -> Step:
        pool_id, copyset_id = place_of(self.report)
        return Step(logical_pool_id=pool_id, copyset_id=copyset_id, kind=kind, member_id=member_id)


def _members(report: cl.CopysetReport, *, learners: bool) -> list[int]:
    return [m.member_id for m in report.members if m.learner == learners]


class Pairs:
    def __init__(self, table: CopysetTable, liveness: Liveness) -> None:
        self._table = table
        self._liveness = liveness
        self.arbiter = Arbiter(table, liveness)

    def steps(
        self,
        txn: Transaction,
        reports: Iterable[cl.CopysetReport],
        planned: Sequence[Step],
        now_ms: int,
        now_us: int,
    ) -> list[Step]:
        """Returns the steps for a heartbeat. changes.follow() has returned the `planned` ones."""
        if not any(one.has_grants for one in self._table.pools.values()):
            return list(planned)
        steps = {(step.logical_pool_id, step.copyset_id): step for step in planned}
        for report in reports:
            place = place_of(report)
            of_pool, key = self._table.pools.get(place[0]), copysets.key(*place)
            if of_pool is None or not of_pool.has_grants:
                continue
            self._table.grants.hear(key, report.member_id, report.term)
            if place not in steps and not self._needs_attention(key, report, now_ms):
                continue
            record = copysets.get(txn, *place)
            if record is None or record.given_up:
                continue
            if (change := changes.get(txn, record)) is not None and change.survivor:
                continue
            if report.leader:  # a lower number of replicas makes an outdated one a stray
                changes.remove_strays(txn, record, now_us)
            case = _Case(txn, key, report, record, grants.Slot(txn, key), now_ms, now_us // 10**6)
            if (step := self._decide(case, of_pool, steps.pop(place, None))) is not None:
                step.term = report.term
                steps[place] = step
        return list(steps.values())

    def _needs_attention(self, key: bytes, report: cl.CopysetReport, now_ms: int) -> bool:
        if report.HasField("asking_ms") or _members(report, learners=True):
            return True
        is_open = self._table.grants.state(key) == Grant.OPEN
        return len(report.members) == 2 and (
            not is_open
            or self.arbiter.has_stalled_follower(report, now_ms)
            or self._slower_voter(report) is not None
        )

    def _slower_voter(self, report: cl.CopysetReport) -> int | None:
        """The one of two voters whose disk is slow, if the other one's is not."""
        voters = _members(report, learners=False)
        disks = [*map(copysets.chunkserver_of, voters)]
        for at in (0, 1) if len(voters) == 2 else ():
            if self.arbiter.is_slower(disks[at], disks[1 - at]):
                return voters[at]
        return None

    def _decide(self, case: _Case, of_pool: st.PoolRecord, planned: Step | None) -> Step | None:
        report = case.report
        voters = _members(report, learners=False)
        is_settled = report.leader and report.members_committed
        if is_settled:
            first_terms = self._table.grants.first_terms.get(case.key, {})
            learners = _members(report, learners=True)
            case.grant.release(voters, learners, report.term, first_terms)
        asks = report.HasField("asking_ms") or (
            len(voters) == 2 and self.arbiter.has_stalled_follower(report, case.now_ms)
        )
        if asks and pool.gives_grants(of_pool) and (step := self._demotion(case, is_asked=True)):
            return step
        if not is_settled:
            return None
        if of_pool.continues_alone and (step := self._leave_slow_disk(case, voters)):
            return step
        for step in (*self._returns(case), planned, self._release(case, of_pool, voters)):
            if step is None or (of_pool.continues_alone and self._would_slow(case, step, voters)):
                continue
            if (guarded := self._guard(case, step, voters)) is not None:
                return guarded
        return None

    def _leave_slow_disk(self, case: _Case, voters: Sequence[int]) -> Step | None:
        """A slow leader hands over first, and its successor then demotes it."""
        slow = self._slower_voter(case.report)
        if slow is None:
            return None
        if slow != case.report.member_id:
            return self._demotion(case, is_asked=True)
        transfer = self._transfer(case, voters)
        return transfer and self._guard(case, transfer, voters)

    def _would_slow(self, case: _Case, step: Step, voters: Sequence[int]) -> bool:
        """Every write waits for a second voter, but not for a third."""
        if step.kind != Step.PROMOTE or len(voters) != 1:
            return False
        disks = map(copysets.chunkserver_of, (step.member_id, case.report.member_id))
        return not self.arbiter.keeps_pace(*disks)

    def _demotion(self, case: _Case, *, is_asked: bool) -> Step | None:
        report, voters = case.report, case.recorded_voters
        if not case.grant.may_take(voters, report.member_id):
            return None
        others = [copysets.chunkserver_of(m) for m in voters if m != report.member_id]
        if is_asked and case.grant.state == Grant.OPEN and others:
            if self._waits_for(case, others[0]):
                self._liveness.waiting_ms[place_of(report)] = case.now_ms
                return None
            self._liveness.waiting_ms.pop(place_of(report), None)
            if not self.arbiter.allows(report, others[0], case.now_ms):
                return None
            self.arbiter.note_demotion(report, others[0], case.now_ms)
            log.warning(
                "copyset %s: chunkserver %d continues without chunkserver %d",
                copysets.name(report),
                copysets.chunkserver_of(report.member_id),
                others[0],
            )
        if not case.grant.take(voters, report.member_id, report.term, case.now_s):
            return None
        step = case.step(Step.DEMOTE, report.member_id)
        step.voters = 2
        return step

    def _waits_for(self, case: _Case, other: int) -> bool:
        """A replica that was stopped on purpose stays current until something needs a leader."""
        if not self.arbiter.can_wait(case.report, other, case.now_ms):
            return False
        names = planned_stops.SITE, changes.server_of(self._table.servers[other])
        stops = (one for one in planned_stops.current(case.txn, case.now_s) if not one.overdue)
        is_planned = any(one.machine in names for one in stops)
        return is_planned and changes.get(case.txn, case.record) is None

    def _returns(self, case: _Case) -> Iterator[Step]:
        """The promotions of the outdated replicas that have caught up."""
        outdated = changes.outdated_of(case.txn, case.record)
        for member in _members(case.report, learners=True):
            chunkserver = copysets.chunkserver_of(member)
            is_due = chunkserver in outdated and self.arbiter.may_return(chunkserver, case.now_ms)
            if is_due and self._is_current(case, member):
                yield case.step(Step.PROMOTE, member)

    def _release(self, case: _Case, of_pool: st.PoolRecord, voters: Sequence[int]) -> Step | None:
        """A transfer begins the higher term that opens an unused grant."""
        state = case.grant.state
        is_unneeded = state == Grant.CLOSED and not pool.gives_grants(of_pool)
        if len(voters) != 2 or state == Grant.OPEN or is_unneeded:
            return None
        return self._transfer(case, voters)

    def _transfer(self, case: _Case, voters: Sequence[int]) -> Step | None:
        others = [m for m in voters if m != case.report.member_id and self._is_current(case, m)]
        return case.step(Step.TRANSFER, others[0]) if others else None

    def _guard(self, case: _Case, step: Step, voters: Sequence[int]) -> Step | None:
        """Two voters become one only by a demotion, and three only while the grant is closed."""
        report = case.report
        if step.kind == Step.PROMOTE and len(voters) <= 2:
            if not self._is_current(case, step.member_id):
                return None
            recorded = case.recorded_voters
            if len(voters) == 2 and not case.grant.close(recorded, report.member_id, report.term):
                return None
        if len(voters) == 2:
            if step.kind == Step.REMOVE and step.member_id in voters:
                return self._demotion(case, is_asked=False)
            step.ClearField("surplus")
        step.voters = len(voters)
        return step

    def _is_current(self, case: _Case, member: int) -> bool:
        """Whether the member answers, and lacks little. An idle group exchanges no messages."""
        report, liveness = case.report, self._liveness
        progress = next((p for p in report.progress if p.member_id == member), None)
        behind = changes.behind_of(report, member)
        responding = liveness.reporting(case.now_ms, liveness.leader_timeout_ms)
        if progress is None or behind is None or copysets.chunkserver_of(member) not in responding:
            return False
        return behind == 0 or (
            behind <= changes.FAR_BEHIND
            and progress.match_index > 0
            and progress.heard_ms_ago < HEARD_MS
            and progress.left_bytes <= PROMOTION_LAG_BYTES
        )
