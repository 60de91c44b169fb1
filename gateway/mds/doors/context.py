# SPDX-License-Identifier: BSD-3-Clause
"""What the services share: the store, and what a metadata server knows beside it.

All of it begins anew when a server begins to serve. Transactions of a store that may be older than
its chunkservers are refused here.
"""

import asyncio
import contextlib
import secrets
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any
from uuid import UUID

from gateway.mds.config import MdsConfig
from gateway.mds.copysets import changes, copysets, fencing, identity, pool, survey
from gateway.mds.copysets.liveness import Liveness, Transfers
from gateway.mds.copysets.pairs import Pairs
from gateway.mds.copysets.table import CopysetTable, Usable
from gateway.mds.doors.network import NetworkReports
from gateway.mds.rebuild import recover
from gateway.mds.rebuild.age import Age
from gateway.mds.rebuild.coverage import Coverage
from gateway.mds.rebuild.holders import Holders
from gateway.mds.security.expiries import Expiries
from gateway.mds.security.users import Users
from gateway.mds.store import Space, Store, Transaction
from gateway.mds.volumes import holes, leases, provisioned, rules, segments
from gateway.mds.volumes.activity import ActivityLog
from gateway.mds.volumes.file_services import FileServices
from gateway.mds.volumes.full_links import FullLinks

HEARTBEATS_PER_S = 200
"""Of all chunkservers: if there are many, each reports less often. News they tell at once."""
LEADER_SILENCE_MS = 2000
"""For so long, or three heartbeats if that is longer, a silent leader still counts as one."""
BULK_MAX = 16
"""Transactions of bulk calls that the store has at a time. A heartbeat or the renewal of a lease
waits for no more than these."""


def wall_clock_us() -> int:
    return time.time_ns() // 1000


def monotonic_ms() -> int:
    return time.monotonic_ns() // 1_000_000


class Context:
    """``now_us`` is wall-clock time, ``now_ms`` monotonic."""

    def __init__(
        self,
        store: Store,
        config: MdsConfig,
        *,
        now_us: Callable[[], int] = wall_clock_us,
        now_ms: Callable[[], int] = monotonic_ms,
        table: CopysetTable | None = None,
    ) -> None:
        """``table`` has all copysets already, and follows the store."""
        self.store = store
        self.config = config
        self.now_us = now_us
        self.now_ms = now_ms
        self.liveness = Liveness(
            timeout_ms=int(config.unstable_after_s * 1000),
            offline_ms=int(config.offline_after_s * 1000),
            leader_timeout_ms=LEADER_SILENCE_MS,
            started_ms=now_ms(),
        )
        self.users = Users(store)
        self.expiries = Expiries()
        self.activity = ActivityLog(now_ms() * 1000, now_us())
        self.full_links = FullLinks(now_ms)
        self.transfers = Transfers()
        self.used_pools = provisioned.UsedPools()
        self.file_services = FileServices(now_ms)
        self.network = NetworkReports(now_ms)
        self.table = CopysetTable() if table is None else table
        self._has_table = table is not None
        self.pairs = Pairs(self.table, self.liveness)
        self.misplaced = asyncio.Event()
        """Another server should lead; see Arbiter.is_misplaced."""
        self.etcd_names: Mapping[str, str] = {}
        """Of etcd's members, by their URLs."""
        self.promises = holes.Promises(now_ms)
        self.counted = segments.Counted(now_ms)
        self.age = Age(
            history=store.history,
            started_ms=now_ms(),
            patience_ms=int(config.heartbeat_interval_s * 3000),
        )
        self.recovery = recover.Recovery(
            store=store,
            age=self.age,
            liveness=self.liveness,
            lease_ms=int(config.lease_s * 1000),
            now_ms=now_ms,
            now_us=now_us,
        )
        self.holders = Holders(store)
        self.coverage = Coverage()
        self.cluster = 0
        """The cluster's uuid, the first half of it: clients know by it whose server answers."""
        self.purge_wanted = asyncio.Event()
        """Deleted volumes may be purged."""
        self._run = 1 + secrets.randbits(63)
        self._started_us = now_ms() * 1000
        self._heard_ms = self._hears_ms = now_ms()
        self._renewals: leases.Renewals = {}
        self._confirmed = asyncio.Event()
        self._bulk = asyncio.Semaphore(BULK_MAX)
        self._tight: frozenset[int] = frozenset()
        self._online: frozenset[int] = frozenset()
        self._chosen: dict[int, Usable | None] = {}
        self._chosen_when = (-1, -1)
        if table is None:
            for space, listener in self.table.listeners.items():
                store.follow(space, listener)

    async def begin(self, *, is_current: bool = False) -> None:
        """Before anybody is served."""
        self.store.listen(Space.DESCRIPTION_LOG, self.holders.changed)
        await self.name_cluster()
        await self.users.load()
        await self.store.run(copysets.settle)
        if not self._has_table:
            await self.store.run(self.table.load)
        await self.store.run(
            lambda _: self.choose(pool.POOL_ID)
        )  # the first time it looks at all copysets
        await self.store.run(partial(self.age.begin, is_current=is_current))
        if is_current:
            self.holders.expect(filter(None, map(self.holder_zone, list(self.table.servers))))
        self.pace()
        if self.age.confirmed:
            self._confirmed.set()

    def holder_zone(self, chunkserver_id: int) -> str | None:
        """The zone for which its descriptions count. None if it has no replicas."""
        record = self.table.servers.get(chunkserver_id)
        return changes.zone_of(record) if record and self.table.held().get(record.id) else None

    def pace(self) -> int:
        """After how many milliseconds chunkservers are to report again; leaders may be silent three
        times as long."""
        interval_ms = max(
            int(self.config.heartbeat_interval_s * 1000),
            1000 * len(self.table.servers) // HEARTBEATS_PER_S,
        )
        self.liveness.leader_timeout_ms = max(LEADER_SILENCE_MS, 3 * interval_ms)
        return interval_ms

    async def name_cluster(self) -> None:
        """Reads which cluster the store is of."""
        self.cluster = UUID(await self.store.run(identity.cluster_uuid)).int >> 64

    async def look(self, request: Any) -> None:
        """Compares the store's age with what a chunkserver reports. Durable by itself: it counts
        even if the request is refused."""
        now_ms = self.now_ms()
        await self.store.run(lambda txn: self.age.look(txn, request, now_ms))
        if self.age.confirmed:
            self._confirmed.set()

    async def fit(self) -> None:
        """Waits after a start until it is known whether the store is up to date. Raises
        NotFitError."""
        if not self.age.confirmed:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.age.patience_ms / 1000):
                    await self._confirmed.wait()
            self.age.settle(self.now_ms())
        self.age.check()

    async def run[T](self, function: Callable[[Transaction], T]) -> T:
        """A transaction of a store that may be used. Raises NotFitError."""
        await self.fit()

        def transaction(txn: Transaction) -> T:
            self.age.check()  # it may have turned out meanwhile
            return function(txn)

        return await self.store.run(transaction)

    async def run_bulk[T](self, function: Callable[[Transaction], T]) -> T:
        """As Store.run, for a call of gate.BULK. If that is cancelled before its turn, the
        transaction does not run."""
        async with self._bulk:
            return await self.store.run(function)

    def note_served(self) -> None:
        """A chunkserver's heartbeat was served: so clients can renew their leases."""
        now_ms = self.now_ms()
        self._hears_ms, self._heard_ms = self._hears_since(now_ms), now_ms

    def _hears_since(self, now_ms: int) -> int:
        """If no chunkserver is served for long the server was stopped, cut off, or not fit. Clients
        renew after a quarter of their lease: a shorter break costs none of them his."""
        longest_ms = max(self.config.lease_s * 500, self.liveness.leader_timeout_ms)
        deaf = self.table.servers and now_ms - self._heard_ms > longest_ms
        return now_ms if deaf else self._hears_ms

    def clock(self) -> leases.Clock:
        now_ms = self.now_ms()
        return leases.Clock(
            now_us=now_ms * 1000,
            date_us=self.now_us(),
            lease_us=int(self.config.lease_s * 1e6),
            run=self._run,
            started_us=self._started_us,
            hears_us=self._hears_since(now_ms) * 1000,
            renewals=self._renewals,
            awaited=self.recovery.awaited,
        )

    def caller(self, request: Any) -> rules.Caller:
        """Who asks. Refuses kOwnerAuthFail."""
        return rules.authenticate(
            request.owner,
            request.signature,
            request.date,
            now_us=self.now_us(),
            root_password=self.config.root_password,
        )

    def choose(self, pool_id: int) -> Usable | None:
        """Where new chunks of a pool go. Who is online is looked at ten times a second at most."""
        now_ms = self.now_ms()
        when = (now_ms // 100, self.table.version)
        if self._chosen_when != when:
            self._online = self.liveness.writable(self.table.servers, now_ms)
            self._tight = survey.tight(self.liveness)
            self._chosen, self._chosen_when = {}, when
        if pool_id not in self._chosen:
            self._chosen[pool_id] = self.table.usable(pool_id, self._online, self._tight)
        return self._chosen[pool_id]

    def epochs_told(self, pools: set[int]) -> int:
        """As fencing.epochs_told. In transactions only."""
        return fencing.epochs_told(self.table, self.liveness, pools)

    def reporting(self) -> frozenset[int]:
        """The chunkservers that were heard of lately."""
        return self.liveness.reporting(self.now_ms())

    def fresh(self) -> frozenset[int]:
        """Those that have not missed some heartbeats. Whoever had an address or a disk is given no
        longer: a chunkserver that was wiped comes back soon."""
        return self.liveness.reporting(self.now_ms(), self.liveness.leader_timeout_ms)
