# SPDX-License-Identifier: BSD-3-Clause
"""How a metadata server comes to lead: at once if it is alone, or by an election in etcd."""

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Coroutine, Mapping
from pathlib import Path
from typing import Any, Protocol

from gateway.daemon import background
from gateway.daemon.folder import hold
from gateway.errors import AccessError, CopygateError, NoSpaceError, StorageError, UnavailableError
from gateway.mds.config import MdsConfig
from gateway.mds.copysets import identity, pool
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.store import backup, preflight, u32
from gateway.mds.store.etcd_journal import EtcdJournal, finish
from gateway.mds.store.file import SCHEMA, set_aside_if_damaged
from gateway.mds.store.follower import Follower
from gateway.mds.store.journal import JournalError
from gateway.mds.store.leadership import Keys, Leadership, put, renew_always
from gateway.mds.store.refusal import NotLeaderError
from gateway.mds.store.sqlite import SqliteStore
from gateway.mds.upgrade import UPGRADES
from gateway.rpc.etcd import EtcdClient, EtcdConfig

log = logging.getLogger(__name__)

WATCH_S = 0.2
POLL_S = 0.5
"""A follower looks so often whether there is a leader, in case that it is not told."""
ASSURE_S = 5.0
"""A leader writes something at least so often."""
LOOK_S = 2.0
"""Between two looks at etcd's members."""
PREFLIGHT_S = 3.0
"""How long a start waits for etcd. After that the settings are checked when etcd responds."""
TIDY_PERIOD_S = 300
"""etcd's history is kept for so long, or twice that."""
FULL_PAUSE_S = 5
"""Between two tries to make space in an etcd that is full."""
UNUSED_MAX = 256 << 20
"""Bytes that a member's disk may hold for nothing."""


Duties = dict[str, Coroutine[Any, Any, None]]
"""Tasks, by what does not work without them."""


class Election(Protocol):
    """Makes a server lead, again and again."""

    leader: str
    """Where the server is that leads now, as far as this one knows; empty: none does."""
    problem: str
    """Why this server cannot lead, though nobody does."""
    table: CopysetTable | None
    """All copysets, which follow the store that lead() returned; None: they have to be loaded."""
    is_current: bool
    """That store is known to be up to date."""
    members: Mapping[str, str]
    """The problem of each etcd member by its address; empty if it has none."""
    names: Mapping[str, str]
    """Their names. This mapping is updated in place."""

    async def start(self) -> None:
        """Raises ConfigError or AccessError if the settings would keep this server from leading."""
        ...

    async def lead(self) -> SqliteStore:
        """Returns when this server leads; to be closed before the next call."""
        ...

    def duties(self) -> Duties:
        """What has to be done meanwhile; one of them fails when this server leads no more."""
        ...

    async def resign(self) -> None:
        """Lets another server lead."""
        ...

    async def close(self) -> None: ...


class Alone:
    """The only server leads as long as it lives."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.leader = ""
        self.problem = ""
        self.table: CopysetTable | None = None
        self.is_current = False
        self.members: Mapping[str, str] = {}
        self.names: Mapping[str, str] = {}

    async def start(self) -> None:
        """The settings are checked when the term begins."""

    async def lead(self) -> SqliteStore:
        """See Election.lead."""
        return await SqliteStore.open(self._path, UPGRADES)

    def duties(self) -> Duties:
        """See Election.duties."""
        return {}

    async def resign(self) -> None:
        """There is no other."""

    async def close(self) -> None:
        """There is nothing to do."""


class EtcdElection:
    """While another one leads, this server's view follows, so that it can take over at once."""

    def __init__(self, config: MdsConfig, etcd: EtcdConfig, address: Callable[[], str]) -> None:
        """``address`` is where this server is, when it leads."""
        self._config = config
        self._address = address
        self._keys = Keys(config.etcd_prefix)
        self._client = EtcdClient(etcd, config.store.with_name(backup.MEMBERS))
        self._lock_fd = hold(config.store.parent, "the MDS's data directory")
        self._leadership: Leadership | None = None
        self._renewal: asyncio.Task[None] | None = None
        self._store: SqliteStore
        self._has_tried = False
        self._is_checked = False
        self._looking: asyncio.Task[None] | None = None
        self.leader = ""
        self.problem = ""
        self.table: CopysetTable | None = None
        self.is_current = False
        self.members: Mapping[str, str] = {}
        self.names = self._client.names
        self.overflows = 0
        """How often this server has found etcd out of space."""

    @property
    def client(self) -> EtcdClient:
        return self._client

    @property
    def lacks_space(self) -> bool:
        """Whether etcd has refused a change of this leader, and has not taken one since."""
        return self._leadership is not None and self._leadership.lacks_space

    @property
    def keys(self) -> Keys:
        return self._keys

    async def start(self) -> None:
        """See Election.start."""
        self._looking = background.start(self._look(), "monitoring of etcd members")
        with contextlib.suppress(TimeoutError, UnavailableError, StorageError):
            async with asyncio.timeout(PREFLIGHT_S):
                await preflight.check_identity(self._client, self._keys, self._config.store)
                await self._check_settings()

    async def _check_settings(self) -> None:
        if not self._is_checked:
            await preflight.check_settings(
                self._client, self._keys, lambda txn: pool.check_option(txn, self._config.replicas)
            )
            self._is_checked = True

    async def close(self) -> None:
        """Lets another one lead."""
        await background.stop(self._looking)
        await self.resign()
        await self._client.close()
        os.close(self._lock_fd)

    async def lead(self) -> SqliteStore:
        """See Election.lead."""
        await self.resign()
        if self._has_tried:  # that may be why it ended
            await asyncio.to_thread(set_aside_if_damaged, self._config.store)
        self._has_tried = True
        follower = await asyncio.to_thread(Follower, self._config.store, self._client, self._keys)
        try:
            follower.start()
            leadership = await self._win(follower)
            self.is_current = follower.is_current
        finally:
            await follower.close()
        if not follower.is_followed:
            self.table = None
        loop = asyncio.get_running_loop()
        self._store = await SqliteStore.open(
            self._config.store,
            journal=lambda db: EtcdJournal(db, leadership, loop),
            lock_fd=os.dup(self._lock_fd),
        )
        for space, listener in self.table.listeners.items() if self.table is not None else ():
            self._store.follow(space, listener)
        return self._store

    def duties(self) -> Duties:
        """See Election.duties."""
        assert self._leadership is not None  # noqa: S101 - lead() comes first
        assert self._renewal is not None  # noqa: S101
        return {
            "leader lease renewal": _end_of(self._renewal),
            "monitoring of the local metadata copy": _watch(self._store),
            "the keepalive write for followers": _assure(self._store),
            "etcd history compaction": self._tidy(self._leadership),
        }

    async def cluster_id(self) -> int:
        """Of etcd."""
        return (await self._client.read(self._keys.leader)).header.cluster_id

    async def _win(self, follower: Follower) -> Leadership:
        """Returns when this server leads, and its view has everything."""
        while True:
            try:
                leadership = await self._campaign(follower)
                self._leadership = leadership
                self._renewal = asyncio.create_task(renew_always(leadership))
                if await follower.conflict() is not None:
                    raise NotLeaderError(problem="the metadata in etcd changed during the election")
                revision = await finish(leadership)
                await self._check_schema(leadership)
                while not follower.expect(revision):
                    leadership.check()
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(POLL_S):
                            await follower.reach(revision)
            except (JournalError, UnavailableError, AccessError, NotLeaderError) as error:
                log.warning("this metadata server failed to become leader: %s", error)
                await self.resign()
            else:
                self.leader = self._address()
                return leadership

    async def _campaign(self, follower: Follower) -> Leadership:
        """Follows until there is no leader; becomes it."""
        while True:
            follower.leader_moved.clear()
            try:
                if (found := await self._try_to_lead(follower)) is not None:
                    return found
            except NoSpaceError as error:
                log.error("no metadata server can become leader: %s", error)
                self.problem = f"{error}; {error.hint}"
                await self._make_space()
            except (UnavailableError, AccessError, StorageError) as error:
                self._report(error)
            except NotLeaderError as error:
                log.warning("%s", error)
            follower.check()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLL_S):
                    await follower.leader_moved.wait()

    async def _try_to_lead(self, follower: Follower) -> Leadership | None:
        leader = await self._client.get(self._keys.leader)
        batch = await self._client.get(self._keys.batch)
        if (conflict := await follower.conflict()) is not None:
            self._report(conflict)  # clients must not be sent to the leader of other metadata
            return None
        await self._check_settings()
        self.leader = leader.value.decode() if leader is not None else ""
        self.problem = ""
        if self.leader and batch is not None:
            follower.hear_leader(batch.mod_revision)
        complete = batch is None or follower.expect(batch.mod_revision)
        if not (complete and await self._prepare(follower)) or leader is not None:
            return None
        lease_s = self._config.leader_lease_s
        return await Leadership.take(self._client, self._keys, self._address(), lease_s)

    def _report(self, error: CopygateError) -> None:
        """Logs a new reason why this server cannot lead, and gives it to clients."""
        problem = f"{error}; {error.hint}" if error.hint else str(error)
        if problem != self.problem:
            log.error("this metadata server cannot serve: %s", problem)
        self.leader, self.problem = "", problem

    async def _prepare(self, follower: Follower) -> bool:
        """Has all copysets in memory, which would take long when this server takes over. False: the
        view was damaged, and is read anew."""
        if follower.is_followed:
            return True
        schema = await self._client.get(self._keys.schema)
        if schema is None or schema.value != u32(SCHEMA):
            return True  # there are no records, or not all
        self.table = CopysetTable()
        await follower.load(self.table.prepare, self.table.listeners)
        return follower.is_followed

    async def _check_schema(self, leadership: Leadership) -> None:
        """In which form the records are."""
        found = await self._client.get(self._keys.schema)
        if found is None:
            await leadership.commit([put(self._keys.schema, u32(SCHEMA))])
        else:
            preflight.check_schema(found.value)

    async def _tidy(self, leadership: Leadership) -> None:
        """Forgets etcd's history, now and then or when its space is needed."""
        known = 0
        while True:
            for _ in range(TIDY_PERIOD_S):
                await asyncio.sleep(1)
                if leadership.lacks_space:
                    break
            try:
                if leadership.lacks_space:
                    await self._make_space()
                    await leadership.look_for_space()
                    if leadership.full is not None:
                        log.error("cannot create volumes or allocate space: %s", leadership.full)
                        await asyncio.sleep(FULL_PAUSE_S)
                elif known:
                    await self._client.compact(known)
                    await self._client.tidy(UNUSED_MAX, may_pause=False)
                known = await self._client.revision(self._keys.batch)
            except CopygateError as error:
                log.warning("cannot compact the etcd history: %s", error)

    async def _look(self) -> None:
        while True:
            self.members = await self._client.look(self._keys.trial)
            await asyncio.sleep(LOOK_S)

    async def _make_space(self) -> None:
        self.overflows += 1
        await self._client.compact(await self._client.revision(self._keys.batch))
        await self._client.tidy(0)

    async def resign(self) -> None:
        """See Election.resign."""
        self.leader = ""
        renewal, self._renewal = self._renewal, None
        leadership, self._leadership = self._leadership, None
        if renewal is not None:
            renewal.cancel()
            await asyncio.gather(renewal, return_exceptions=True)
        if leadership is not None:
            with contextlib.suppress(UnavailableError, AccessError, StorageError):
                await leadership.resign()


async def _end_of(task: asyncio.Task[None]) -> None:
    await task


async def _assure(store: SqliteStore) -> None:
    """Who begins to follow knows by the next thing that is written that what it has is up to date
    (Follower.is_current), and serves at once when it takes over. So something is written also where
    nothing changes."""
    while True:
        last = store.history.last.revision
        await asyncio.sleep(ASSURE_S)
        if store.history.last.revision == last:
            with contextlib.suppress(StorageError):  # whoever needs the store hears of it
                await store.run(identity.put_again)


async def _watch(store: SqliteStore) -> None:
    """Raises what is wrong with the copy of the metadata that this server has."""
    while not store.failure:
        if store.damage:
            raise StorageError(
                "this server's copy of the metadata is damaged; reloading it from etcd"
            )
        await asyncio.sleep(WATCH_S)
    raise store.failure
