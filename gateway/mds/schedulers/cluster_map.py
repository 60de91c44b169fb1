# SPDX-License-Identifier: BSD-3-Clause
"""A pool as its schedulers see it: who is there, who has which replicas, and what is under way.

The schedulers are functions of it: no clock, no store. What they decide is noted in the map at
once, so that the next decision counts it.
"""

import enum
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field

from gateway.mds.copysets.disks import Chunkserver, Disks, Replica
from gateway.mds.copysets.pool import POOL_ID

_ROUNDING = 1e-6

Key = bytes
"""Of a copyset, as the store has it."""


class Reason(enum.Enum):
    """Why a replica moves, the most urgent first."""

    LOST = enum.auto()  # its chunkserver is
    COUNT = enum.auto()  # the copyset has too few replicas, or too many
    MISPLACED = enum.auto()  # it shares a zone with another one, or is in another pool
    LEAVING = enum.auto()  # its chunkserver is being retired
    BALANCE = enum.auto()  # others have fewer, or more free space


Blocked = tuple[Key, int, Reason, bool]
"""A replica without a destination: copyset, source, reason, and whether only space is lacking."""


@dataclass(frozen=True, slots=True)
class Move:
    """A replica goes from one chunkserver to another. ``source`` 0: one more is made; ``target`` 0:
    it is only removed."""

    copyset: Key
    source: int
    target: int
    reason: Reason


@dataclass(slots=True)
class ClusterMap:
    """``members`` are the chunkservers that have a vote in each copyset, ``held`` the copysets of
    each chunkserver, also of those that it is about to get or to lose. ``changing`` says which
    copysets are being changed: who comes and who goes, 0 for nobody.

    A chunkserver takes part in at most ``limit`` copies at once as the one that gets, and in as
    many as the one that gives: the copyset's leader, ``leader_of`` it, 0 if that is not known.
    """

    replicas: int
    chunkservers: Mapping[int, Chunkserver]
    members: Mapping[Key, tuple[int, ...]]
    held: Mapping[int, Collection[Key]]
    changing: dict[Key, tuple[int, int]] = field(default_factory=dict)
    leader_of: Callable[[Key], int] = lambda _: 0
    limit: int = 2
    pool: int = POOL_ID
    size_of: Callable[[Key], int] = lambda _: 0
    """The bytes of one replica of a copyset."""
    is_current: Callable[[Key, int], bool] = lambda _key, _chunkserver: True
    """Whether a chunkserver's replica keeps up with its leader."""
    outdated: Mapping[Key, tuple[int, ...]] = field(default_factory=dict)
    """The chunkservers whose replicas have lost their vote for the time being."""
    disks: Disks = field(init=False)
    staying: dict[int, Chunkserver] = field(init=False)
    """The chunkservers over which the replicas are spread."""
    blocked: list[Blocked] = field(init=False, default_factory=list)
    load: Counter[int] = field(init=False)
    """How many copysets each has when all that is under way is done."""
    gets: Counter[int] = field(init=False, default_factory=Counter)
    gives: Counter[int] = field(init=False, default_factory=Counter)

    def __post_init__(self) -> None:
        self.disks = Disks(self.chunkservers)
        self.staying = {
            i: c for i, c in self.chunkservers.items() if c.stays and c.pool == self.pool
        }
        self.load = Counter({i: len(self.held.get(i, ())) for i in self.chunkservers})
        for key, (target, source) in self.changing.items():
            self.load[source] -= key in self.held.get(source, ())  # it may have left already
            self._count(key, target)

    def _count(self, key: Key, target: int) -> None:
        if target:
            self.gets[target] += 1
            self.gives[self.leader_of(key)] += 1

    def may_give(self, key: Key) -> bool:
        """Whether the copyset's leader may send another copy."""
        leader = self.leader_of(key)
        return not leader or self.gives[leader] < self.limit

    def may_balance(self, key: Key) -> bool:
        """Whether a replica of the copyset may move now although it does not have to."""
        is_settled = key not in self.changing and key not in self.outdated
        return is_settled and self.may_give(key) and self.works(key)

    def begin(self, move: Move) -> Move:
        """Notes a move that was decided on."""
        assert move.copyset not in self.changing  # noqa: S101 - one change after the other
        self.changing[move.copyset] = (move.target, move.source)
        self.load[move.target] += move.target != 0
        self.load[move.source] -= move.source != 0
        self._count(move.copyset, move.target)
        self.disks.book(move.source, move.target, self.size_of(move.copyset))
        return move

    def works(self, key: Key) -> bool:
        """Whether a majority of a copyset is there: without one no change can be made."""
        members = self.members[key]
        there = sum(self.chunkservers[i].online and not self.chunkservers[i].lost for i in members)
        return there > len(members) // 2

    def holders(self, key: Key) -> tuple[int, ...]:
        """The voters of a copyset, and its outdated replicas."""
        return self.members[key] + self.outdated.get(key, ())

    def zones_without(self, key: Key, chunkserver: int) -> set[str]:
        """Where the other members of a copyset are."""
        return {self.chunkservers[i].zone for i in self.holders(key) if i != chunkserver}

    def replica(self, key: Key, source: int) -> Replica:
        """The replica that would leave `source`, or be added if that is 0."""
        return Replica(self.pool, self.size_of(key), self.zones_without(key, source))

    def misplaced_members(self, key: Key) -> list[int]:
        """The members of a copyset that are in another pool or share their zone."""
        return [
            i
            for i in self.members[key]
            if self.chunkservers[i].pool != self.pool
            or self.chunkservers[i].zone in self.zones_without(key, i)
        ]

    def neighbours(self, chunkserver: int) -> Counter[int]:
        """With whom it shares copysets, and how many."""
        shared = Counter(i for key in self.held.get(chunkserver, ()) for i in self.members[key])
        del shared[chunkserver]
        return shared


def fair_loads(
    chunkservers: Mapping[int, Chunkserver], copysets: int, replicas: int
) -> dict[int, float]:
    """How many replicas each chunkserver has when they are spread by capacity, as far as the zones
    allow: one of a copyset in each."""
    zones: Counter[str] = Counter()
    for chunkserver in chunkservers.values():
        zones[chunkserver.zone] += chunkserver.capacity
    share: dict[str, float] = {}
    left, open_zones = float(copysets * replicas), dict(zones)
    while open_zones:
        capacity = sum(open_zones.values())
        full = [z for z, size in open_zones.items() if left * size >= copysets * capacity]
        if not full:
            share |= {z: left * size / capacity for z, size in open_zones.items()}
            break
        share |= dict.fromkeys(full, float(copysets))
        left = max(0.0, left - copysets * len(full))
        for zone in full:
            del open_zones[zone]
    return {i: share[c.zone] * c.capacity / zones[c.zone] for i, c in chunkservers.items()}


def whole_loads(
    chunkservers: Mapping[int, Chunkserver], fair: Mapping[int, float]
) -> dict[int, int]:
    """The fair loads in whole replicas, as many as they are together, in each zone, too."""
    zones: defaultdict[str, dict[int, float]] = defaultdict(dict)
    for i, wanted in fair.items():
        zones[chunkservers[i].zone][i] = wanted
    totals = _round({zone: sum(loads.values()) for zone, loads in zones.items()})
    found: dict[int, int] = {}
    for zone, loads in zones.items():
        found |= _round(loads, totals[zone])
    return found


def _round[K](shares: Mapping[K, float], total: int | None = None) -> dict[K, int]:
    """Whole numbers that add up to ``total``, or to the sum; the largest remainders go up."""
    whole = {key: int(share + _ROUNDING) for key, share in shares.items()}
    left = (round(sum(shares.values())) if total is None else total) - sum(whole.values())
    for key in sorted(shares, key=lambda key: whole[key] - shares[key])[: max(0, left)]:
        whole[key] += 1
    return whole


def imbalance(load: Mapping[int, int], fair: Mapping[int, float]) -> float:
    """By what part of its fair load the chunkserver that is farthest from it differs; less than one
    copyset is no difference."""
    gaps = ((abs(load.get(i, 0) - wanted), wanted) for i, wanted in fair.items())
    return max((gap / max(wanted, 1.0) for gap, wanted in gaps if gap >= 1), default=0.0)


def scatter_width(
    members: Mapping[Key, Collection[int]], held: Mapping[int, Collection[Key]], chunkserver: int
) -> int:
    """With how many others a chunkserver shares copysets: so many take part in making its replicas
    anew."""
    met = {i for key in held.get(chunkserver, ()) for i in members.get(key, ())}
    return len(met - {chunkserver})
