# SPDX-License-Identifier: BSD-3-Clause
"""Which chunkservers have been heard of lately, and what they said; in memory only."""

import asyncio
import contextlib
import enum
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field

from gateway.mds.copysets.identity import Match, Replica
from gateway.mds.copysets.lag import Lags
from gateway.proto import cluster_pb2 as cl
from gateway.proto.daemons_pb2 import Installation
from gateway.proto.nameserver2_pb2 import Transport

CopysetKey = tuple[int, int]
"""Pool and copyset."""
TRANSFER_TIMEOUT_MS = 10_000
CHOSEN_MS = 600_000
REFUSAL_SHOWN_MS = 60_000
CHUNKSERVER = 0xFFFFFFFF
"""The bits of a member's id that are its chunkserver's."""


class State(enum.Enum):
    """How long a chunkserver has been silent."""

    ONLINE = enum.auto()
    UNSTABLE = enum.auto()  # it has missed some heartbeats, and may be back soon
    OFFLINE = enum.auto()  # what it had is made anew elsewhere


@dataclass(slots=True)
class Presence:
    """What a chunkserver said last. ``seen_ms`` is of a monotonic clock."""

    seen_ms: int
    capacity_bytes: int = 0
    used_bytes: int = 0
    reports: Sequence[cl.CopysetReport] = ()
    scrub: cl.ScrubReport | None = None
    space: cl.SpaceReport | None = None
    metrics: str = ""
    """Where they are served beside the data path."""
    late: Mapping[CopysetKey, Sequence[int]] = field(default_factory=dict)
    """Of the copysets that it leads: the chunkservers whose members are late (lag.py)."""
    silent: Mapping[CopysetKey, int] = field(default_factory=dict)
    """Since when replicas of it have taken no part any more."""
    since_ms: int = 0
    """It has not been silent for long since then."""
    epoch_revision: int = 0
    """Up to there all its copysets have the epochs (volumes/epochs.py)."""
    installation: Installation | None = None
    unreachable: str = ""
    """Why its own new connections to its address fail."""
    transport: Transport | None = None
    disk_pace: int = 0
    """A DiskPace; 0 if it is of a release that does not say."""
    excused_ms: int = 0
    """The part of its silence since ``seen_ms`` that this server has caused."""
    _by_copyset: dict[CopysetKey, cl.CopysetReport] | None = field(default=None, init=False)

    @property
    def has_room(self) -> bool:
        """For new data; also if it is of a version that does not say."""
        return self.space is None or self.space.shortage == cl.SpaceReport.NONE

    @property
    def may_be_slow(self) -> bool:
        return self.disk_pace > cl.PACE_QUICK

    @property
    def room_bytes(self) -> int:
        """The free space for new data."""
        if self.space is None:
            return max(0, self.capacity_bytes - self.used_bytes)
        return self.space.room_bytes

    def report(self, key: CopysetKey) -> cl.CopysetReport | None:
        """Of its replica of a copyset."""
        if self._by_copyset is None:
            self._by_copyset = {place_of(report): report for report in self.reports}
        return self._by_copyset.get(key)


@dataclass(frozen=True, slots=True)
class Leader:
    """Who leads a copyset, and what it said."""

    chunkserver_id: int
    report: cl.CopysetReport


@dataclass(slots=True)
class Liveness:
    """After a start everyone counts as present until the time for a heartbeat has passed. Changed
    on the event loop alone; transactions, on another thread, look at copies.

    A chunkserver is unstable when it was silent for ``timeout_ms``, and offline after
    ``offline_ms``. ``leader_timeout_ms`` is how long a leader may be silent and still counts as
    one.
    """

    timeout_ms: int
    offline_ms: int
    leader_timeout_ms: int
    started_ms: int
    seen: dict[int, Presence] = field(default_factory=dict)
    led: dict[CopysetKey, cl.CopysetReport] = field(default_factory=dict)
    """What the last leader of each copyset said last, however long ago."""
    stored: dict[int, int] = field(default_factory=dict)
    """By pool: its data, counting one replica."""
    refusals: dict[str, tuple[int, str]] = field(default_factory=dict)
    """By the uuids of known disks: when a start of an outdated folder was refused, and why."""
    waiting_ms: dict[CopysetKey, int] = field(default_factory=dict)
    """When each idle copyset was last left without a leader (pairs.py). Transactions change it."""
    lags: Lags = field(init=False)

    _leading: dict[CopysetKey, int] = field(default_factory=dict)
    """The chunkservers that said what is in ``led``."""
    _sizes: dict[CopysetKey, int] = field(default_factory=dict)
    """The parts of ``stored``."""
    _leads: dict[int, set[CopysetKey]] = field(default_factory=dict)
    """The same by chunkserver, as far as it has not said since that it does not lead any more."""
    _waiting: Counter[int] = field(default_factory=Counter)
    """By chunkserver: its heartbeats that have arrived and are not answered yet."""
    _news: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self.lags = Lags(self._responds)

    def _responds(self, chunkserver_id: int, now_ms: int) -> bool:
        presence = self.seen.get(chunkserver_id)
        return presence is not None and now_ms - presence.seen_ms < self.leader_timeout_ms

    def heard(self, chunkserver_id: int, presence: Presence) -> None:
        """Takes in what it said. 60,000 replicas a second may be reported: each is looked at once,
        and most only for whether they lead."""
        late, leads = {}, set()
        for report in [r for r in presence.reports if r.leader]:
            key = place_of(report)
            known = self.led.get(key)
            if known is None or report.term >= known.term:
                if behind := self.lags.hear(key, report, known, presence.seen_ms):
                    late[key] = behind
                self.led[key] = report
                if known is None or report.stored_bytes != known.stored_bytes:
                    self._resize(key, report.stored_bytes)
                before = self._leading.get(key)
                if before != chunkserver_id:
                    self._leading[key] = chunkserver_id
                    self._leads.get(before or 0, set()).discard(key)
                leads.add(key)
        for report in presence.reports if self.waiting_ms else ():
            if report.idle and place_of(report) not in self.led:
                self._resize(place_of(report), report.stored_bytes)
        presence.late, self._leads[chunkserver_id] = late, leads
        last = self.seen.get(chunkserver_id)
        silent = last.silent if last is not None else {}
        keys = [place_of(report) for report in presence.reports if report.silent]
        presence.silent = {key: silent.get(key, presence.seen_ms) for key in keys}
        steady = last is not None and presence.seen_ms - last.seen_ms < self.timeout_ms
        presence.since_ms = last.since_ms if last is not None and steady else presence.seen_ms
        self.seen[chunkserver_id] = presence
        self._news.set()

    def _resize(self, key: CopysetKey, size: int) -> None:
        self.stored[key[0]] = self.stored.get(key[0], 0) + size - self._sizes.get(key, 0)
        self._sizes[key] = size

    def waiting(self, now_ms: int) -> frozenset[CopysetKey]:
        """The copysets that get a leader as soon as something needs one."""
        limit = self.leader_timeout_ms
        return frozenset(key for key, ms in self.waiting_ms.items() if now_ms - ms < limit)

    def forget_term(self, key: CopysetKey) -> None:
        """An outdated replica was forced, and will lead in a lower term than the last leader."""
        if key in self.led:
            self.led[key].term = 0

    def state(self, chunkserver_id: int, now_ms: int) -> State:
        """Of one that was not heard of since the start the time begins there."""
        presence = self.seen.get(chunkserver_id)
        silent_ms = now_ms - (presence.seen_ms if presence is not None else self.started_ms)
        if silent_ms < self.timeout_ms:
            return State.ONLINE
        return State.UNSTABLE if silent_ms < self.offline_ms else State.OFFLINE

    def is_steady(self, chunkserver_id: int, now_ms: int) -> bool:
        """Whether it reports, has for a while, and accepts new connections."""
        presence = self.seen.get(chunkserver_id)
        if presence is None or now_ms - presence.seen_ms >= self.leader_timeout_ms:
            return False
        return now_ms - presence.since_ms >= self.timeout_ms and not presence.unreachable

    def is_reporting(self, chunkserver_id: int, now_ms: int) -> bool:
        """Whether it was heard of since the start, and not too long ago."""
        presence = self.seen.get(chunkserver_id)
        return presence is not None and now_ms - presence.seen_ms < self.timeout_ms

    def reporting(self, now_ms: int, timeout_ms: int | None = None) -> frozenset[int]:
        """Those that were heard of within ``timeout_ms``, else the time for a heartbeat."""
        longest = self.timeout_ms if timeout_ms is None else timeout_ms
        return frozenset(i for i, p in list(self.seen.items()) if now_ms - p.seen_ms < longest)

    def differs(self, chunkserver_id: int, copyset: CopysetKey, now_ms: int) -> bool:
        """Whether it is up, and its replica differs from another. Removing that replica could
        destroy the only right version."""
        scrub = presence.scrub if (presence := self.seen.get(chunkserver_id)) else None
        if scrub is None or not scrub.differing_chunks:
            return False
        listed = {(chunk.logical_pool_id, chunk.copyset_id) for chunk in scrub.differing}
        is_concerned = copyset in listed or scrub.differing_chunks > len(scrub.differing)
        return is_concerned and chunkserver_id in self.responding(now_ms)

    def responding(self, now_ms: int) -> frozenset[int]:
        """Those that the status shows as up: they have not missed three heartbeats. The delays of
        this server do not count."""
        limit = min(self.timeout_ms, self.leader_timeout_ms)
        return frozenset(
            i
            for i, p in list(self.seen.items())
            if self._waiting[i] or now_ms - p.seen_ms - p.excused_ms < limit
        )

    @contextlib.contextmanager
    def serving(self, chunkserver_id: int, now_ms: Callable[[], int]) -> Iterator[None]:
        """Encloses the handling of a heartbeat. The chunkserver sends no other one meanwhile."""
        self._waiting[chunkserver_id] += 1
        try:
            yield
        except asyncio.CancelledError:  # its call has timed out
            if presence := self.seen.get(chunkserver_id):
                presence.excused_ms = now_ms() - presence.seen_ms
            raise
        finally:
            self._waiting[chunkserver_id] -= 1

    def excuse(self, paused_ms: int, now_ms: int) -> None:
        """This server has not run for so long, and could receive no heartbeat."""
        for presence in self.seen.values():
            presence.excused_ms = min(presence.excused_ms + paused_ms, now_ms - presence.seen_ms)

    def refusal(self, disk: str, now_ms: int) -> str | None:
        """Why a start of the disk was refused lately."""
        when_ms, why = self.refusals.get(disk, (-REFUSAL_SHOWN_MS, ""))
        return why if now_ms - when_ms < REFUSAL_SHOWN_MS else None

    def may_live(self, chunkserver_ids: Iterable[int], now_ms: int) -> frozenset[int]:
        """Those of which a process may be alive: it has reported lately, or a leader hears it. Just
        after a start that is not known of anybody."""
        limit = self.leader_timeout_ms
        if now_ms - self.started_ms < limit:
            return frozenset(chunkserver_ids)
        heard = {
            member.member_id & CHUNKSERVER
            for leader in self.leaders(now_ms).values()
            for member in leader.report.progress
            if member.HasField("heard_ms_ago")
            and now_ms - self.seen[leader.chunkserver_id].seen_ms + member.heard_ms_ago < limit
        }
        return self.reporting(now_ms, limit) | heard

    def unknown_ms(self, now_ms: int) -> int:
        """For so long yet nobody is known to be offline; 0 or less: it is known."""
        return self.started_ms + self.timeout_ms - now_ms

    def matches(self, now_ms: int) -> dict[Replica, Match]:
        """What the leaders know the other members to have."""
        return {
            Replica(*key, member.member_id): Match(leader.report.term, member.match_index)
            for key, leader in self.leaders(now_ms).items()
            for member in leader.report.progress
        }

    async def hear_leaders(
        self, replicas: Iterable[cl.ReplicaState], now_ms: int, timeout_s: float
    ) -> None:
        """Waits until the leaders of ``replicas`` have reported once more, for at most
        ``timeout_s``: a chunkserver that starts may have acknowledged something since they did."""
        leaders, before = self.leaders(now_ms), {}
        for replica in replicas:
            leader = leaders.get((replica.logical_pool_id, replica.copyset_id))
            others = leader.report.progress if leader is not None else ()
            if leader is not None and replica.member_id in {m.member_id for m in others}:
                before[leader.chunkserver_id] = self.seen[leader.chunkserver_id]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while any(self.seen[i] is presence for i, presence in before.items()):
                    self._news.clear()
                    await self._news.wait()

    def is_online(self, chunkserver_id: int, now_ms: int) -> bool:
        if chunkserver_id not in self.seen:
            return self.unknown_ms(now_ms) > 0
        return self.is_reporting(chunkserver_id, now_ms)

    def writable(self, chunkserver_ids: Iterable[int], now_ms: int) -> frozenset[int]:
        """Those that are online and accept new data."""
        full = {i for i, presence in list(self.seen.items()) if not presence.has_room}
        return frozenset(i for i in chunkserver_ids if i not in full and self.is_online(i, now_ms))

    def leads(
        self, now_ms: int, among: Iterable[int] | None = None
    ) -> dict[int, AbstractSet[CopysetKey]]:
        """By chunkserver: the copysets that it leads. Of two that say so the one with the higher
        term does: the other has not noticed yet. ``among`` replaces the chunkservers that were
        heard of within ``leader_timeout_ms``."""
        among = self.reporting(now_ms, self.leader_timeout_ms) if among is None else among
        return {i: self._leads[i] for i in among}

    def leaders(self, now_ms: int, among: Iterable[int] | None = None) -> dict[CopysetKey, Leader]:
        """The copysets that have a leader."""
        return {
            key: Leader(chunkserver_id, self.led[key])
            for chunkserver_id, keys in self.leads(now_ms, among).items()
            for key in list(keys)
        }


def place_of(report: cl.CopysetReport) -> CopysetKey:
    """Which copyset it is of."""
    return report.logical_pool_id, report.copyset_id


class Transfers:
    """Leaders that operators or schedulers asked for, until they lead. In memory only: who waits
    for one asks again."""

    def __init__(self) -> None:
        self._asked: dict[CopysetKey, tuple[int, int]] = {}
        self._chosen: dict[CopysetKey, int] = {}

    def ask(
        self, key: CopysetKey, member_id: int, now_ms: int, *, by_operator: bool = False
    ) -> None:
        if by_operator:
            self._chosen[key] = now_ms + CHOSEN_MS
        elif self.is_chosen(key, now_ms):
            return  # the operator chose while the scheduler was planning
        self._asked[key] = (member_id, now_ms)

    def is_chosen(self, key: CopysetKey, now_ms: int) -> bool:
        """Whether an operator has said lately who is to lead: then schedulers leave it so."""
        return self._chosen.get(key, 0) > now_ms

    def steps(self, reports: Iterable[cl.CopysetReport], now_ms: int) -> list[cl.ConfigurationStep]:
        """What a chunkserver that reports has to do about them."""
        found = []
        for report in reports if self._asked else ():
            key = (report.logical_pool_id, report.copyset_id)
            if not report.leader or key not in self._asked:
                continue
            member_id, asked_ms = self._asked[key]
            if member_id == report.member_id or now_ms - asked_ms > TRANSFER_TIMEOUT_MS:
                del self._asked[key]
                continue
            found.append(
                cl.ConfigurationStep(
                    logical_pool_id=key[0],
                    copyset_id=key[1],
                    kind=cl.ConfigurationStep.TRANSFER,
                    member_id=member_id,
                )
            )
        return found
