# SPDX-License-Identifier: BSD-3-Clause
"""Carries out what the schedulers decide, round by round.

What they begin are changes of members as operators ask for (gateway/mds/copysets/changes.py): they
are stored, and go on after a restart. Nothing else is: a round looks at the cluster as it is. The
transfers of leaders are forgotten with the process, and decided anew.
"""

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from typing import Protocol

from gateway.errors import NoSpaceError, StorageError
from gateway.mds.copysets import changes, copysets, pool, replica_count, survey
from gateway.mds.copysets.liveness import CopysetKey, Liveness, State, Transfers
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.schedulers import faults, rescue, settings, view, watch
from gateway.mds.schedulers.balance import TOLERANCE, balance
from gateway.mds.schedulers.cluster_map import Blocked, ClusterMap, Move, Reason, imbalance
from gateway.mds.schedulers.leaders import balance_leaders
from gateway.mds.schedulers.progress import Progress
from gateway.mds.schedulers.recover import recover
from gateway.mds.schedulers.relief import Relief, relievable
from gateway.mds.schedulers.stranded import Stranded
from gateway.mds.schedulers.usage import balance_usage
from gateway.mds.store import Space, Transaction, get_record
from gateway.mds.store.refusal import NotFitError, NotLeaderError
from gateway.proto import store_pb2 as st

log = logging.getLogger(__name__)


STEP = 24
"""Changes that begin in one transaction, each of which writes up to four keys."""
SILENT_MS = 30_000
"""For so long a replica takes no part: its chunkserver does not just stop."""
STUCK_MS = 1_800_000
"""A change that stands still for so long is given up, and its chunkserver gets nothing for as long
again."""
LEADERS_AT_ONCE = 2
"""Transfers from each chunkserver and to each in a round."""
BUSY_ROUNDS = 5
"""While members are being changed, rounds come this many times as often."""
BUSY_PAUSE = 19
"""The pause after such a round is at least this many times as long as the round."""
ALL_LEADERS = 1 << 32
URGENT = (st.ChangeRecord.LOST, st.ChangeRecord.COUNT)

_Planned = tuple[Move, tuple[int, ...]]
"""A move, and the voters that its copyset had when the move was decided."""


class Run(Protocol):
    """Runs a transaction."""

    def __call__[T](self, function: Callable[[Transaction], T], /) -> Awaitable[T]: ...


@dataclass(slots=True)
class Scheduler:
    """``round`` is to be called every few seconds."""

    run: Run
    table: CopysetTable
    liveness: Liveness
    transfers: Transfers
    now_ms: Callable[[], int]
    now_us: Callable[[], int]
    progress: Progress = field(init=False)
    stranded: Stranded = field(init=False)
    relief: Relief = field(init=False, default_factory=Relief)
    _watch: watch.Watch = field(init=False, default_factory=lambda: watch.Watch(STUCK_MS))
    _distrusted: dict[int, int] = field(init=False, default_factory=dict)
    """Until when some chunkservers get nothing."""
    _wide: dict[int, tuple[int, int, frozenset[int]]] = field(init=False, default_factory=dict)
    """By pool: the scatter width, the number of replicas, and the chunkservers that have both."""
    _blocked: dict[int, list[Blocked]] = field(init=False, default_factory=dict)
    """By pool: the replicas for which the last round found no destination."""
    _failures: dict[str, str] = field(init=False, default_factory=dict)
    """By task: the exception that ended its last attempt."""
    _rounds: int = field(init=False, default=0)

    def __post_init__(self) -> None:
        self.progress = Progress(self.table, self.liveness)
        self.stranded = Stranded(self.table, self.liveness)

    async def run_always(self, interval_s: float) -> None:
        """Rounds without end."""
        waits_for, pause_s = "", interval_s
        while True:
            await asyncio.sleep(pause_s)
            began, pause_s = time.monotonic(), interval_s
            try:
                if await self.round():
                    took_s = time.monotonic() - began
                    pause_s = min(interval_s, max(interval_s / BUSY_ROUNDS, BUSY_PAUSE * took_s))
                waits_for = ""
            except NotFitError as error:  # as after a start, until a chunkserver has reported
                if waits_for != str(error):
                    log.warning("replica scheduling is waiting: %s", error)
                waits_for = str(error)
            except (NoSpaceError, StorageError) as error:
                log.error("replica scheduling failed: %s", error)

    async def round(self) -> bool:
        """Begins what has to be done now, as far as the limits allow. Returns whether changes are
        in progress. Just after a start it only repairs, and only if no chunkserver is missing."""
        starting = self.liveness.unknown_ms(self.now_ms()) > 0
        if starting and not self._all_report():
            return False
        self._rounds += 1
        with self._contained("checking the moves in progress"):
            await self.run(self._cancel_forbidden)
            await self.run(self._rescue)
            await self.run(partial(replica_count.end_minimum, table=self.table))
        with self._contained("releasing the space that disks hold back"):
            await self.run(self._relieve)
        if (await self.run(settings.get)).paused:
            self._blocked = {}
            self.stranded.rest()
            return False
        with self._contained("rescuing copysets from full disks"):
            await self.run(self._rescue_stranded)
        with self._contained("creating copysets"):
            while not starting and await self.run(self._widen) > 0:
                pass
        with self._contained("replacing stalled replicas"):
            await self.run(self._give_up)
            await self.run(self._drop_silent)
        for pool_id, record in list(self.table.pools.items()):
            with self._contained(f"placing the replicas of pool {pool.name_of(record)}"):
                plan = await self.run(partial(self._decide, pool_id, repair_only=starting))
                for first in range(0, len(plan), STEP):
                    await self.run(partial(self._begin, plan[first : first + STEP]))
        with self._contained("spreading the leaders"):
            if not starting:
                await self.spread_leaders(LEADERS_AT_ONCE)
        return bool(self.table.pending.changes)

    def _all_report(self) -> bool:
        expected = {i for i, server in list(self.table.servers.items()) if not server.forgotten}
        return bool(expected) and expected <= self.liveness.reporting(self.now_ms())

    @contextmanager
    def _contained(self, task: str) -> Iterator[None]:
        """A defect in one task must stop neither the other tasks nor the server. The status reports
        the failure until the task succeeds again."""
        try:
            yield
        except NotFitError, NotLeaderError, NoSpaceError, StorageError:
            raise
        except Exception as error:
            failure = f"{type(error).__name__}: {error}"
            if task not in self._failures:
                log.exception("the scheduler failed while %s; it tries again in each round", task)
            self._failures[task] = failure
        else:
            self._failures.pop(task, None)

    def faults(self) -> list[str]:
        """Why replicas are not where they should be. To be called where transactions run."""
        now_ms = self.now_ms()
        self.progress.observe(now_ms)
        failed = (
            f"the scheduler fails while {task} ({failure}); see the log of the metadata server"
            for task, failure in list(self._failures.items())
        )
        return [
            *faults.misplaced(self.table),
            *faults.blocked(self.table, self._blocked),
            *faults.stalled(self.table, self.progress.stalled(now_ms)),
            *failed,
        ]

    def _map(self, pool_id: int) -> ClusterMap:
        now_ms = self.now_ms()
        disks = survey.chunkservers(self.table, self.liveness, now_ms, pool_id)
        for i, until_ms in self._distrusted.items():
            if until_ms > now_ms and i in disks:
                disks[i] = replace(disks[i], has_room=False)
        for i in disks.keys() - self._responding(now_ms):
            disks[i] = replace(disks[i], online=False)
        if self.table.pools[pool_id].has_grants:
            for i in disks.keys() & survey.returning(self.table, self.liveness, now_ms):
                disks[i] = replace(disks[i], lost=False)
        return view.map_of(self.table, self.liveness, pool_id, disks)

    def _responding(self, now_ms: int) -> frozenset[int]:
        """The chunkservers that have not missed their last heartbeats."""
        return self.liveness.reporting(now_ms, self.liveness.leader_timeout_ms)

    def _widen(self, txn: Transaction) -> int:
        """Makes some copysets where a pool's scatter width is not met; returns how many."""
        for pool_id, record in self.table.pools.items():
            if not record.scatter_width:
                continue
            disks, tight = self._map(pool_id).staying, survey.tight(self.liveness)
            zones = {i: c.zone for i, c in disks.items() if c.takes and i not in tight}
            zones = copysets.without_removals(txn, zones)
            wanted = (record.scatter_width, record.replicas, frozenset(zones))
            if self._wide.get(pool_id) == wanted:
                continue
            made = copysets.widen(txn, pool_id, zones, record.scatter_width)
            if made:
                return made
            self._wide[pool_id] = wanted
        return 0

    def _decide(self, pool_id: int, _: Transaction, *, repair_only: bool) -> list[_Planned]:
        """Repairs come first, then the balance of bytes, then that of the number of replicas."""
        table, cluster = self.table, self._map(pool_id)
        own = cluster.members.keys()
        moves = list(recover(cluster, own & table.miscounted, own & table.misplaced))
        self._blocked[pool_id] = cluster.blocked
        urgent = any(
            table.pending.changes[key].reason in URGENT
            for key in own & table.pending.changes.keys()
        )
        if not (moves or urgent or repair_only):
            moves = list(balance_usage(cluster, self._rounds)) or list(balance(cluster))
        return [(move, cluster.members[move.copyset]) for move in moves]

    def _begin(self, plan: Sequence[_Planned], txn: Transaction) -> None:
        """Begins the moves, except those whose copyset or pool has changed since the decision."""
        for move, voters in plan:
            record = get_record(txn, Space.COPYSETS, move.copyset, st.CopysetRecord)
            if record is None or changes.get(txn, record) is not None:
                continue
            present = copysets.chunkservers_of(record)
            if tuple(copysets.voters_of(record)) != voters or move.target in present:
                continue
            if not move.target and len(voters) <= pool.replicas(txn, record.logical_pool_id):
                continue
            is_optional = move.reason is not Reason.LOST
            if is_optional and self.liveness.differs(
                move.source, copysets.place(move.copyset), self.now_ms()
            ):
                continue
            reason = st.ChangeRecord.Reason.Value(move.reason.name)
            changes.begin(txn, record, (move.target, move.source), reason, self.now_us())
            if move.reason is not Reason.BALANCE:
                change = changes.get(txn, record)
                assert change is not None  # noqa: S101 - it was just begun
                log.info("copyset %s: %s", copysets.name(record), changes.tell(change))

    def _cancel_forbidden(self, txn: Transaction) -> None:
        """Cancels the moves that the placement rules no longer allow, also those of operators."""
        now_ms = self.now_ms()
        self.progress.observe(now_ms)
        for key, why in islice(watch.forbidden(self.table, self.liveness, now_ms), STEP):
            record = get_record(txn, Space.COPYSETS, key, st.CopysetRecord)
            change = changes.get(txn, record) if record is not None else None
            if record is None or change is None or change != self.table.pending.changes[key]:
                continue
            target = changes.ends(change)[0]
            if changes.cancel(txn, record, change):
                log.warning(
                    "copyset %s: cancelled the move to chunkserver %d, which %s",
                    copysets.name(record),
                    target,
                    why,
                )

    def _rescue(self, txn: Transaction) -> None:
        rescue.rescue(txn, self.table, self.liveness, self.now_ms(), self.now_us())

    def _rescue_stranded(self, txn: Transaction) -> None:
        self.stranded.rescue(txn, self._map, self.now_ms(), self.now_us())

    def _relieve(self, _: Transaction) -> None:
        by_pool, servers = defaultdict(list), self.table.servers
        for i in survey.tight(self.liveness) & servers.keys():
            by_pool[changes.pool_of(servers[i])].append(i)
        released = [i for p, tight in by_pool.items() for i in relievable(self._map(p), tight)]
        self.relief.note(released, self.now_ms())

    def _drop_silent(self, txn: Transaction) -> None:
        """Replicas that take no part any more go, where the others do without them. Then there are
        too few, and new ones are made."""
        now_ms = self.now_ms()
        silent = [
            (i, key)
            for i, presence in list(self.liveness.seen.items())
            for key, since_ms in presence.silent.items()
            if now_ms - since_ms >= SILENT_MS and not self.table.servers[i].disk_error
        ]
        leaders = self.liveness.leaders(now_ms) if silent else {}
        for i, key in silent[:STEP]:
            record = get_record(txn, Space.COPYSETS, copysets.key(*key), st.CopysetRecord)
            if record is None or key not in leaders:
                continue
            is_member = i in (*copysets.voters_of(record), *changes.outdated_of(txn, record))
            if is_member and changes.get(txn, record) is None:
                changes.begin(txn, record, (0, i), st.ChangeRecord.LOST, self.now_us())
                log.warning(
                    "copyset %s: the replica on chunkserver %d no longer participates; "
                    "rebuilding it",
                    copysets.name(record),
                    i,
                )

    def _give_up(self, txn: Transaction) -> None:
        """Takes back what schedulers began and what does not go on: it is decided anew."""
        now_ms, given_up = self.now_ms(), 0
        pending = self.table.pending.changes
        self._watch.keep(pending.keys())
        responding = self._responding(now_ms)
        for key, change in pending.items():
            seen = watch.sign(change, self.liveness.led.get(copysets.place(key)))
            stuck = self._watch.is_stuck(key, seen, now_ms)
            target = changes.ends(change)[0]
            if not target or change.reason == st.ChangeRecord.ASKED or given_up == STEP:
                continue
            # With one replica, opening a volume waits for every chunkserver that has a member.
            blocks_opens = self.table.pools[change.logical_pool_id].replicas == 1
            is_down = blocks_opens and target not in responding
            if not (stuck or is_down) and self.liveness.state(target, now_ms) is State.ONLINE:
                continue
            record = get_record(txn, Space.COPYSETS, key, st.CopysetRecord)
            if record is None or not changes.cancel(txn, record, copy(change)):
                continue
            given_up += 1
            if stuck:
                self._distrusted[target] = now_ms + STUCK_MS
            log.warning(
                "copyset %s: chunkserver %d %s; choosing another chunkserver",
                copysets.name(record),
                target,
                "makes no progress with its replica" if stuck else "no longer responds",
            )

    async def spread_leaders(self, limit: int) -> int:
        """Asks for at most ``limit`` transfers from each chunkserver and to each, if the leaders
        are not spread evenly; returns how many."""
        leads, above, uneven = self._above()
        if not uneven:
            return 0
        sources = {
            i: list(places)
            for i, places in leads.items()
            if limit == ALL_LEADERS or above.get(i, 1) > 0
        }
        # On a thread of its own: there may be a hundred thousand.
        asked = await asyncio.to_thread(self._choose_leaders, above, sources, limit)
        for key, member_id in asked.items():
            self.transfers.ask(key, member_id, self.now_ms())
        return len(asked)

    def _above(self) -> tuple[dict[int, AbstractSet[CopysetKey]], dict[int, float], bool]:
        """What each leads, by how many copysets those that may lead are above their fair part, and
        whether that is too much."""
        now_ms, held = self.now_ms(), self.table.held()
        leads, above, fair = self.liveness.leads(now_ms), {}, {}
        for i, server in list(self.table.servers.items()):
            if i not in held or i not in leads or not self.liveness.is_steady(i, now_ms):
                continue
            of_pool = self.table.pools[changes.pool_of(server)]
            if of_pool.continues_alone and self.liveness.seen[i].may_be_slow:
                continue  # an election would wait for its vote, and end in a demotion
            fair[i] = len(held[i]) / of_pool.replicas
            if not server.retiring and not server.disk_error and self.liveness.seen[i].has_room:
                above[i] = len(leads[i]) - fair[i]
        numbers = {i: len(leads[i]) for i in fair}
        return {i: leads[i] for i in fair}, above, imbalance(numbers, fair) > TOLERANCE

    def _choose_leaders(
        self, above: Mapping[int, float], sources: Mapping[int, Sequence[CopysetKey]], limit: int
    ) -> dict[CopysetKey, int]:
        """Who is to lead what ``sources`` lead now: member ids by copyset."""
        now_ms = self.now_ms()
        leaders, able, ids = {}, {}, {}
        for source, places in sources.items():
            for place in places:
                key = copysets.key(*place)
                if key in self.table.pending.changes or self.transfers.is_chosen(place, now_ms):
                    continue
                report = self.liveness.led[place]
                if any(member.sent_bytes for member in report.progress):
                    continue  # the state copy would have to begin again
                members = {copysets.chunkserver_of(m): m for m in changes.successors(report)}
                leaders[key], able[key], ids[key] = source, members.keys(), (place, members)
        found = {}
        for transfer in balance_leaders(leaders, able, above, limit=limit):
            place, members = ids[transfer.copyset]
            if transfer.target in members:
                found[place] = members[transfer.target]
        return found
