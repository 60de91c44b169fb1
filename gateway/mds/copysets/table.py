# SPDX-License-Identifier: BSD-3-Clause
"""All copysets and chunkservers in memory, for what would have to read all of them: where new
chunks go, who holds copysets, which reports say something new.

It follows the store's commits on the store's thread, and is used in transactions: these see what
was committed before their batch. That is enough for questions about copysets, which never go away
and in which any chunk may be placed at any time.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import NamedTuple

from gateway.mds.copysets import copysets, pool
from gateway.mds.copysets.changes import Pending, outdated, pool_of, zone_of
from gateway.mds.copysets.grants import Grant, GrantTable
from gateway.mds.store import Listener, Space, Transaction, parse
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st


@dataclass(frozen=True, slots=True)
class Usable:
    """Copysets of a pool that may take new chunks, in the order of their ids."""

    pool_id: int
    ids: list[int]
    in_a_row: bool
    """They are 1, 2 and so on."""


@dataclass(frozen=True, slots=True)
class Copyset:
    """What is kept of a record; there may be a hundred thousand."""

    chunkservers: tuple[int, ...]
    voters: tuple[int, ...]
    """Their chunkservers."""
    added: tuple[int, ...]
    """By voter: the revision at which it became a member."""
    members_index: int
    revision: int
    """Of the last change of its members."""


class _Standing(NamedTuple):
    """What decides whether a chunkserver's replicas can take chunks."""

    online: bool
    broken: bool
    made: int
    """The assignment revision up to which it has its replicas."""
    tight: bool = False


_GONE = _Standing(online=False, broken=False, made=0)


class CopysetTable:
    """Make it empty, load it, then let its ``listeners`` follow the store."""

    def __init__(self) -> None:
        self.servers: dict[int, st.ChunkserverRecord] = {}
        self._takers: Counter[int] | None = None
        """By pool: how many chunkservers may get replicas; None: to be counted."""
        self.pending = Pending()
        self.grants = GrantTable()
        self.pools: dict[int, st.PoolRecord] = {}
        self.voters: defaultdict[int, dict[bytes, tuple[int, ...]]] = defaultdict(dict)
        """By pool: the chunkservers that have a vote in each copyset."""
        self.miscounted: set[bytes] = set()
        """Copysets with too few voters, or too many."""
        self.misplaced: set[bytes] = set()
        """Copysets with two voters in one zone, or with a member on a disk of another pool."""
        self.with_learners: set[bytes] = set()
        self.given_up: frozenset[tuple[int, int]] = frozenset()
        """The pools and IDs of the copysets whose data is lost. The table has no more of them."""
        self._zones: dict[int, str] = {}
        self._pool_ids: dict[int, int] = {}
        """By chunkserver, like the zones."""
        self._newcomers: dict[bytes, dict[int, int]] = {}
        self._epoch_revision = 0
        self._copysets: dict[bytes, Copyset] = {}
        self._held: defaultdict[int, set[bytes]] = defaultdict(set)
        self.version = 0
        """Counts changes of the records of copysets and chunkservers."""
        self.revision = 0
        """Of what chunkservers are assigned."""
        self._everybody = 0
        self._newest: dict[int, int] = {}
        """By chunkserver: the revision of its newest replica."""
        self._standings: dict[int, _Standing] = {}
        self._unsure: set[bytes] = set()
        """Copysets that have to be looked at before ``_ready`` and ``_sound`` are right."""
        self._ready: set[bytes] = set()
        self._sound: set[bytes] = set()
        self._cramped: set[bytes] = set()
        """Those with a voter on a tight disk."""
        self._usable: dict[int, Usable] = {}
        self._looked: tuple[int, frozenset[int], frozenset[int]] | None = None
        """At which version, who was online, and who was tight."""

    def load(self, txn: Transaction) -> None:
        """Reads everything once. Damaged records are left out: nothing new is placed there."""
        self.pools_changed(dict(txn.scan(Space.POOLS, skip_damaged=True)))
        self.pending.changed(dict(txn.scan(Space.CHANGES, skip_damaged=True)))
        self.grants.changed(dict(txn.scan(Space.GRANTS, skip_damaged=True)))
        self.servers_changed(dict(txn.scan(Space.CHUNKSERVERS, skip_damaged=True)))
        self.copysets_changed(dict(txn.scan(Space.COPYSETS, skip_damaged=True)))
        counters = (copysets.REVISION, copysets.EVERYBODY, copysets.EPOCH_REVISION)
        self.counters_changed({key: txn.get(Space.COUNTERS, key) for key in counters})

    def prepare(self, txn: Transaction) -> None:
        """Loads it, and looks at all copysets as if every chunkserver were online: what differs
        from that when it is asked for is few."""
        self.load(txn)
        self.usable(pool.POOL_ID, frozenset(self.servers))

    @property
    def listeners(self) -> Mapping[Space, Listener]:
        """What has to be told of each commit."""
        return {
            Space.POOLS: self.pools_changed,
            Space.CHANGES: self.pending.changed,
            Space.GRANTS: self.grants.changed,
            Space.COPYSETS: self.copysets_changed,
            Space.COUNTERS: self.counters_changed,
            Space.CHUNKSERVERS: self.servers_changed,
        }

    def pools_changed(self, records: Mapping[bytes, bytes | None]) -> None:
        """Follows Space.POOLS."""
        for key, value in records.items():
            if value is None:
                continue
            pool_id = int.from_bytes(key, "big")
            self.pools[pool_id] = record = parse(st.PoolRecord, value)
            for own, voters in self.voters[pool_id].items():
                self.miscounted.discard(own)
                if len(voters) != record.replicas:
                    self.miscounted.add(own)
                self.misplaced.discard(own)
                self._check_placement(own, pool_id, self._copysets[own])

    def counters_changed(self, counters: Mapping[bytes, bytes | None]) -> None:
        """Follows Space.COUNTERS."""
        if revision := counters.get(copysets.REVISION):
            self.revision = int.from_bytes(revision, "big")
        if everybody := counters.get(copysets.EVERYBODY):
            self._everybody = int.from_bytes(everybody, "big")
        if epochs := counters.get(copysets.EPOCH_REVISION):
            self._epoch_revision = int.from_bytes(epochs, "big")

    def servers_changed(self, records: Mapping[bytes, bytes | None]) -> None:
        """Follows Space.CHUNKSERVERS."""
        self.version += 1
        self._takers = None
        for key, value in records.items():
            chunkserver_id = int.from_bytes(key, "big")
            before = self._zones.pop(chunkserver_id, None), self._pool_ids.pop(chunkserver_id, None)
            if value is None:
                self.servers.pop(chunkserver_id, None)
            else:
                self.servers[chunkserver_id] = record = parse(st.ChunkserverRecord, value)
                self._zones[chunkserver_id] = zone_of(record)
                self._pool_ids[chunkserver_id] = pool_of(record)
            if before != (self._zones.get(chunkserver_id), self._pool_ids.get(chunkserver_id)):
                for held in self._held.get(chunkserver_id, ()):
                    self.misplaced.discard(held)
                    self._check_placement(held, copysets.place(held)[0], self._copysets[held])

    def copysets_changed(self, records: Mapping[bytes, bytes | None]) -> None:
        """Follows Space.COPYSETS."""
        self.version += 1
        for key, value in records.items():
            before = self._copysets.pop(key, None)
            for chunkserver_id in before.chunkservers if before is not None else ():
                self._held[chunkserver_id].discard(key)
            if before is not None:
                pool_id = int.from_bytes(key[:4], "big")
                del self.voters[pool_id][key]
            self.miscounted.discard(key)
            self.misplaced.discard(key)
            self.with_learners.discard(key)
            record = parse(st.CopysetRecord, value) if value is not None else None
            if record is not None and record.given_up:
                self.given_up |= {copysets.place(key)}
            elif record is not None:
                self._add(key, record)
                if before is not None and before.voters:
                    self._note_newcomers(key, before.voters)
            self._unsure.add(key)

    def _note_newcomers(self, key: bytes, before: tuple[int, ...]) -> None:
        voters = self._copysets[key].voters
        stayed = {i: revision for i, revision in self.newcomers(key).items() if i in voters}
        self._newcomers[key] = stayed | {i: self._epoch_revision for i in voters if i not in before}

    def _add(self, key: bytes, record: st.CopysetRecord) -> None:
        everyone, voters, added = [], [], []
        pool_id = record.logical_pool_id
        for member in record.members:
            chunkserver_id, revision = copysets.chunkserver_of(member.member_id), member.revision
            everyone.append(chunkserver_id)
            self._held[chunkserver_id].add(key)
            self._newest[chunkserver_id] = max(revision, self._newest.get(chunkserver_id, 0))
            if not member.learner:
                voters.append(chunkserver_id)
                added.append(revision)
        self.voters[pool_id][key] = copyset_voters = tuple(voters)
        if len(voters) != self.pools[pool_id].replicas:
            self.miscounted.add(key)
        if len(voters) < len(everyone):
            self.with_learners.add(key)
        self._copysets[key] = copyset = Copyset(
            tuple(everyone),
            copyset_voters,
            tuple(added),
            record.members_index,
            record.revision,
        )
        self._check_placement(key, pool_id, copyset)

    def _check_placement(self, key: bytes, pool_id: int, copyset: Copyset) -> None:
        zones, pool_ids = self._zones, self._pool_ids
        # A surplus voter may share a zone: that is the last stage of a move within the zone.
        spread = len({zones.get(i, i) for i in copyset.voters})
        if spread < len(copyset.voters) and spread < self.pools[pool_id].replicas:
            self.misplaced.add(key)
        for i in copyset.chunkservers:
            if pool_ids.get(i, pool_id) != pool_id:
                self.misplaced.add(key)

    def strays(self) -> set[int]:
        """The chunkservers that hold a copyset of another pool, or whose record is missing."""
        return {i for i in self._held.keys() - self.servers.keys() if self._held[i]} | {
            i
            for key in self.misplaced
            for i in self._copysets[key].chunkservers
            if self._pool_ids.get(i) != copysets.place(key)[0]
        }

    def __len__(self) -> int:
        return len(self._copysets)

    def replicas(self, key: bytes) -> int:
        """How many voters a copyset is to have."""
        return self.pools[int.from_bytes(key[:4], "big")].replicas

    def outdated(self, key: bytes) -> tuple[int, ...]:
        """As changes.outdated()."""
        if key not in self.miscounted:
            return ()
        copyset, of_pool = self._copysets[key], self.pools[copysets.place(key)[0]]
        return outdated(
            of_pool, copyset.chunkservers, copyset.voters, self.pending.changes.get(key)
        )

    def without_open_grant(self) -> Iterator[bytes]:
        """The copysets of which either of two voters should be able to continue alone, but is not.
        A move may keep the grant closed."""
        for pool_id, record in self.pools.items():
            for key, voters in self.voters[pool_id].items() if record.continues_alone else ():
                state = self.grants.state(key)
                is_moving = state == Grant.CLOSED and key in self.pending.changes
                if len(voters) == 2 and state != Grant.OPEN and not is_moving:
                    yield key

    def doubtful(
        self, away: Iterable[int], others: Iterable[bytes]
    ) -> Iterator[tuple[bytes, Copyset]]:
        """Those that have a member on one of ``away``, those with too few voters or too many, and
        ``others``; by their keys."""
        keys = self.miscounted.union(others, *(self._held[i] for i in away if i in self._held))
        for key in keys:
            if (copyset := self._copysets.get(key)) is not None:
                yield key, copyset

    def without(self, places: AbstractSet[tuple[int, int]]) -> list[bytes]:
        """The keys of those that are not among ``places`` (pool and copyset)."""
        there = {copysets.key(*place) for place in places}
        return [key for key in self._copysets if key not in there]

    def lacks(self, chunkserver_id: int, wanted: int) -> int:
        """How many copysets the chunkservers of its pool are to have on average, ``wanted`` unless
        the pool says otherwise; 0 if they have as many."""
        server = self.servers.get(chunkserver_id)
        if server is None:
            return 0
        pool_id = pool_of(server)
        each = self.pools[pool_id].copysets or wanted
        if self._takers is None:
            self._takers = Counter(
                pool_of(s) for s in self.servers.values() if not (s.retiring or s.disk_error)
            )
        there = len(self.voters[pool_id]) * self.pools[pool_id].replicas
        return 0 if there >= each * self._takers[pool_id] else each

    def held(self) -> Mapping[int, AbstractSet[bytes]]:
        """The copysets that each chunkserver has or is about to get."""
        return self._held

    def assigned(self, chunkserver_id: int, known: int | None) -> list[bytes]:
        """The keys of a chunkserver's copysets that have changed since the revision that it knows;
        of all that it holds if it knows none, or one that this store never had."""
        held = self._held[chunkserver_id]
        if known is None or not self._everybody <= known <= self.revision:
            return sorted(held)
        if known == self.revision:
            return []
        return sorted(key for key in held if self._copysets[key].revision > known)

    def holders(self, pool_id: int) -> set[int]:
        """The chunkservers that hold copysets of a pool."""
        found = {i for i, held in self._held.items() if held and self._pool_ids.get(i) == pool_id}
        for key in self.misplaced:
            if copysets.place(key)[0] == pool_id:
                found.update(self._copysets[key].chunkservers)
        return found

    def newcomers(self, key: bytes) -> Mapping[int, int]:
        """The voters that were seen to join a copyset, earliest first, each with the revision of
        the volumes' epochs at that time."""
        return self._newcomers.get(key, {})

    def news(self, reports: Iterable[cl.CopysetReport]) -> list[cl.CopysetReport]:
        """Those of leaders whose copysets may have other members than is known."""
        found = []
        for report in [r for r in reports if r.leader]:
            known = self._copysets.get(copysets.key(report.logical_pool_id, report.copyset_id))
            if (
                (
                    known is None
                    or not known.chunkservers
                    or report.members_index > known.members_index
                )
                and report.members_committed
                and report.HasField("member_id")
            ):
                found.append(report)
        return found

    def usable(
        self, pool_id: int, online: frozenset[int], tight: frozenset[int] = frozenset()
    ) -> Usable | None:
        """The copysets of a pool that may take new chunks: those of which a majority is online and
        has its replica, if possible without a ``tight`` member; if there are none, those of which
        a majority is not broken for good (it may come back within the deadline of the write that
        waits for the segment). None: there is none."""
        if self._looked == (self.version, online, tight):
            return self._usable.get(pool_id)
        standings = {
            i: _Standing(
                i in online,
                bool(server.disk_error),
                min(server.assigned_revision, self._newest.get(i, 0)),
                i in tight,
            )
            for i, server in self.servers.items()
        }
        for i in standings.keys() | self._standings.keys():
            if standings.get(i) != self._standings.get(i):
                self._unsure |= self._held[i]
        self._standings, self._looked = standings, (self.version, online, tight)
        if self._unsure:
            self._look()
        return self._usable.get(pool_id)

    def _look(self) -> None:
        """Looks at the copysets that may have become usable or ceased to be."""
        standings = defaultdict(lambda: _GONE, self._standings)
        for key in self._unsure:
            self._sound.discard(key)
            self._ready.discard(key)
            self._cramped.discard(key)
            copyset = self._copysets.get(key)
            if copyset is None:
                continue
            sound = ready = 0
            for chunkserver_id, revision in zip(copyset.voters, copyset.added, strict=True):
                online, broken, made, tight = standings[chunkserver_id]
                if tight:
                    self._cramped.add(key)
                sound += not broken
                ready += online and not broken and revision <= made
            wanted = copysets.majority(copyset.voters)
            if sound >= wanted:
                self._sound.add(key)
            if ready >= wanted:
                self._ready.add(key)
        self._unsure.clear()
        usable = _by_pool(self._sound) | _by_pool(self._ready)
        if self._cramped:
            usable |= _by_pool(self._ready - self._cramped)
        self._usable = {
            pool_id: Usable(pool_id, ids, in_a_row=ids == list(range(1, len(ids) + 1)))
            for pool_id, ids in usable.items()
        }


def _by_pool(keys: Iterable[bytes]) -> dict[int, list[int]]:
    """The copysets with these keys, in order."""
    found: defaultdict[int, list[int]] = defaultdict(list)
    for key in sorted(keys):
        found[int.from_bytes(key[:4], "big")].append(int.from_bytes(key[4:], "big"))
    return dict(found)
