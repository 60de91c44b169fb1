# SPDX-License-Identifier: BSD-3-Clause
"""The service's background work: ends leases, empties the trash, purges inodes, trims volumes."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from functools import partial

from gateway.base.session import Session
from gateway.errors import CopygateError, NotFoundError
from gateway.fs.data.slices import Slices
from gateway.fs.report import stage_of
from gateway.fs.service import expiry, places, reclaim, staging, systems
from gateway.fs.service.dumps import Dumps
from gateway.fs.service.etcd_quota import EtcdQuota
from gateway.fs.service.relief import Relief
from gateway.fs.service.room import Rooms
from gateway.fs.service.sessions import Sessions
from gateway.fs.service.tree import STEP_KEYS, Tree
from gateway.fs.service.volume_claims import VolumeClaims
from gateway.mds.store import Space, Store, Transaction
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")


TICK_S = 0.5
STEPS_MAX = 200
"""Of one kind for one file system, before the others have their turn."""
CANDIDATES_MAX = 20_000
IO_TIMEOUT_S = 30.0
MEASURE_S = 1.0
STAGE_HEADROOMS = 2
"""Staging stops before the trash of other file systems in the pool has to give way."""


class Collector:
    """`tasks` run for as long as the server leads."""

    def __init__(
        self,
        store: Store,
        sessions: Sessions,
        dumps: Dumps,
        cluster: Session,
        *,
        claims: VolumeClaims,
        etcd: EtcdQuota | None = None,
    ) -> None:
        self._store = store
        self._sessions = sessions
        self._dumps = dumps
        self._cluster = cluster
        self._claims = claims
        self._relief = Relief(store, cluster, etcd)
        self.rooms = Rooms(cluster)
        self._candidates: dict[str, tuple[int, list[int]]] = {}
        """By file system: a round, and inodes that were unlinked before it began."""
        self._positions: dict[str, int] = {}
        self._pools: dict[str, tuple[float, bool]] = {}
        """Those of stages: until when it is known whether they are short of space."""
        self._problems: dict[tuple[str, str], str] = {}

    def tasks(self) -> list[Awaitable[None]]:
        duties = {"purge": self._purge, "truncate in": self._sweep, "trim": self._trim}
        duties["watch the space of"] = self._relief.of_place
        duties["measure the space of"] = self._measure
        duties["watch the pool of the stage of"] = self._watch_stage
        duties["watch the volume of"] = self._claims.watch
        return [
            self._age(),
            self._relieve("the metadata store", self._relief.of_store, TICK_S),
            self._relieve("etcd", self._relief.of_etcd, TICK_S),
            *(self._repeat(what, work) for what, work in duties.items()),
        ]

    async def _age(self) -> None:
        """Counts only time in which this process has run, so its own pause ends no lease."""
        while True:
            began = time.monotonic()
            await asyncio.sleep(TICK_S)
            seconds = min(time.monotonic() - began, 2 * TICK_S)
            await self._dumps.age(seconds)
            await self._reported("", "end sessions", self._sessions.age(seconds))

    async def _relieve(self, name: str, work: Callable[[], Awaitable[None]], tick_s: float) -> None:
        while True:
            await asyncio.sleep(tick_s)
            await self._reported(name, "watch the space of", work())

    async def _repeat(self, what: str, work: Callable[[pb.FileSystem], Awaitable[None]]) -> None:
        while True:
            found = await self._store.run(systems.everything)
            for system in found:
                if system.state == pb.FileSystem.READY:
                    await self._reported(system.name, what, work(system))
            await asyncio.sleep(TICK_S * (1 + len(found) // 10))

    async def _reported(self, name: str, what: str, work: Awaitable[None]) -> None:
        """The trouble of one file system must not stop the others."""
        try:
            await work
            self._problems.pop((name, what), None)
        except systems.AbsentError:  # it was deleted or has begun to move
            return
        except (CopygateError, OSError, ValueError) as error:
            if self._problems.get((name, what)) != str(error):
                log.error("cannot %s %s: %s", what, name, error)
            self._problems[name, what] = str(error)

    async def _run[T](self, name: str, work: Callable[[Tree], T]) -> T:
        def transaction(txn: Transaction) -> T:
            tree = Tree(txn, systems.find(txn, name))
            result = work(tree)
            tree.finish()
            return result

        await self._relief.pace()
        return await self._store.run(transaction)

    async def _purge(self, system: pb.FileSystem) -> None:
        """An inode is purged if no mount has it open in a round that began after its unlinking."""
        name, key = system.name, system.uuid
        for _ in range(STEPS_MAX):
            if not await self._run(name, expiry.expire_due):
                break
        if key not in self._candidates:
            if found := await self._unlinked(system):
                self._sessions.round += 1
                self._candidates[key] = self._sessions.round, found
            return
        needed_round, numbers = self._candidates[key]
        mounts = self._sessions.of(name)
        if any(mount.round < needed_round for mount in mounts):
            return
        del self._candidates[key]
        in_use = frozenset().union(*(mount.open for mount in mounts))
        held = [number for number in numbers if number in in_use]
        numbers = [number for number in numbers if number not in in_use]
        while numbers:
            del numbers[
                : await self._run(name, partial(reclaim.purge, numbers=numbers[:STEP_KEYS]))
            ]
        for first in range(0, len(held), STEP_KEYS):
            await self._run(name, partial(reclaim.hold, numbers=held[first : first + STEP_KEYS]))

    async def _unlinked(self, system: pb.FileSystem) -> list[int]:
        """The next candidates for a purge."""
        found: list[int] = []
        while len(found) < CANDIDATES_MAX:
            after = self._positions.pop(system.uuid, 0)
            page = await self._run(system.name, partial(reclaim.unlinked, after=after))
            found += page
            if len(page) < reclaim.UNLINKED_PAGE:
                break
            self._positions[system.uuid] = page[-1]
        return found

    async def _sweep(self, system: pb.FileSystem) -> None:
        for _ in range(STEPS_MAX):
            if not await self._run(system.name, reclaim.sweep):
                break

    async def _trim(self, system: pb.FileSystem) -> None:
        """Mounts delete objects: the service has no credentials for them."""
        if system.volume_claim.is_foreign:
            return
        if not system.data:
            await self._trim_volume(system, Space.FS_GARBAGE)
        elif system.stage_id or system.former_stage_id:
            await self._trim_volume(stage_of(system), Space.FS_TRIMS)

    async def _trim_volume(self, system: pb.FileSystem, space: Space) -> None:
        slices: Slices | None = None
        try:
            for _ in range(STEPS_MAX):
                garbage = await self._run(system.name, partial(reclaim.due_garbage, space=space))
                if not garbage or self._dumps.holds(system.name):
                    break
                if slices is None:
                    await self._claims.admit(system.name)
                    slices = await asyncio.to_thread(self._open, system, space)
                if slices is not None:
                    await asyncio.to_thread(slices.reclaim, garbage)
                done = pb.Keys(keys=[one.key for one in garbage])
                await self._run(system.name, partial(reclaim.reclaimed, request=done, space=space))
        finally:
            if slices is not None:
                await asyncio.to_thread(slices.close)

    def _open(self, system: pb.FileSystem, space: Space) -> Slices | None:
        """None: the volume of the stage is gone, so there is nothing to trim."""
        if space == Space.FS_TRIMS and not system.stage_id:
            return None
        try:
            return Slices.open(self._cluster, system, timeout_s=IO_TIMEOUT_S)
        except NotFoundError:
            if space == Space.FS_TRIMS:
                return None
            raise

    async def _measure(self, system: pb.FileSystem) -> None:
        await self.rooms.measure(system, is_mounted=bool(self._sessions.of(system.name)))

    async def _watch_stage(self, system: pb.FileSystem) -> None:
        if system.stage_bytes and (system.stage_short or self._sessions.of(system.name)):
            is_short = await asyncio.to_thread(self._is_short, stage_of(system))
            if is_short != system.stage_short:
                await self._run(system.name, partial(staging.set_short, is_short=is_short))

    def _is_short(self, stage: pb.FileSystem) -> bool:
        stage.place = places.identify(self._cluster, stage)
        until_s, is_short = self._pools.get(stage.place, (0, False))
        if time.monotonic() > until_s:
            is_short = bool(places.lacking(self._cluster, stage, STAGE_HEADROOMS))
            self._pools[stage.place] = time.monotonic() + MEASURE_S, is_short
        return is_short
