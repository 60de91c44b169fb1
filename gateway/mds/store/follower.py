# SPDX-License-Identifier: BSD-3-Clause
"""Keeps a view as etcd's records are, while another server writes them, or nobody does.

The view knows up to which revision it has everything. From there on etcd is watched, and whole
revisions are taken over. When etcd has forgotten what came after, or has never had what the view
has (it was restored from a backup), all records are read anew. They replace the view only when they
are complete, and never if they conflict with it (origin.py).
"""

import asyncio
import contextlib
import logging
import sqlite3
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from gateway.errors import AccessError, ConfigError, CopygateError, StorageError, UnavailableError
from gateway.mds.store import Listener, Space, Transaction, guard, seal
from gateway.mds.store.file import create_records, is_full, open_view
from gateway.mds.store.history import MARK
from gateway.mds.store.leadership import INCOMPLETE, Keys
from gateway.mds.store.origin import CLUSTER, Origin
from gateway.mds.store.view import ViewTransaction, position, set_position
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd import CompactedError, EtcdClient

log = logging.getLogger(__name__)


PAUSE_S = 0.1
REFUSED_PAUSE_S = 0.5
"""While etcd denies access, or its records conflict with the view."""
PATIENCE_S = 0.5
"""A member of etcd that does not tell what others know is left after so long; each after it gets
twice as long, since the machine may be slow."""
PATIENCE_MAX_S = 10
ROWS = 500
"""Records that one statement writes: after each this thread has to wait for Python's lock."""


class Follower:
    """Follows from ``start`` on. Nobody else uses the view before ``close`` is done."""

    def __init__(self, path: Path, client: EtcdClient, keys: Keys) -> None:
        self.revision = 0
        """Up to which the view has everything; 0 until it is known to match etcd's history."""
        self.leader_moved = asyncio.Event()
        """Set when there is another leader, or none."""
        self._client = client
        self._keys = keys
        self._path = path
        self._member = client.member
        """Of etcd, which is watched."""
        self._patience_s: float = PATIENCE_S
        self._missing_since_s: float | None = None
        self.is_current = False
        """Without a gap it was seen what a leader wrote that served, and whose store was up to date
        (history.py): this one is, too."""
        self._led_from = 0
        self._must_reload = False
        """The history since the view's revision must not be applied to it."""
        self._is_reading = False
        """All records, page by page; each may take a while."""
        self._listeners: Mapping[Space, Listener] = {}
        self._moved = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._worker = ThreadPoolExecutor(1, "mds-view")
        self._db, self._space = open_view(path)
        self._db.execute("PRAGMA synchronous = NORMAL")  # what it loses is read from etcd again
        position(self._db)  # creates its table

    def start(self) -> None:
        """Follows; if it does already, by another member of etcd."""
        if self._task is not None:
            self._task.cancel()
            self._client.leave(self._member)
        self._task = asyncio.create_task(self._run())
        self._task.add_done_callback(lambda _: self._move())

    def check(self) -> None:
        """Raises StorageError if the view cannot be kept."""
        if self._task is not None and self._task.done() and not self._task.cancelled():
            self._task.result()

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
        await self._do(self._db.close)
        self._space.close()
        self._worker.shutdown()

    def expect(self, revision: int) -> bool:
        """Whether the view has what etcd has up to there; if it does not come, it is looked for."""
        now_s = asyncio.get_running_loop().time()
        if self.revision >= revision:
            self._missing_since_s, self._patience_s = None, PATIENCE_S
            return True
        if self._missing_since_s is None or self._is_reading:
            self._missing_since_s = now_s
        elif now_s - self._missing_since_s >= self._patience_s:
            self._missing_since_s = now_s
            self._patience_s = min(2 * self._patience_s, PATIENCE_MAX_S)
            self.start()
        return False

    async def reach(self, revision: int) -> None:
        """Waits until the view has what was written up to there. Raises StorageError."""
        while self.revision < revision:
            self.check()
            await self._moved.wait()

    async def load(
        self, load: Callable[[Transaction], None], listeners: Mapping[Space, Listener]
    ) -> None:
        """Lets something in memory read the view, and has it told what changes from then on, until
        the view is read anew, or other records come to etcd. If there is damage in what was read,
        that is at once."""

        def begin() -> bool:
            damage = seal.Damage()
            load(seal.SealedTransaction(ViewTransaction(self._db), damage))
            self._listeners = {} if damage else listeners
            return not damage

        if not await self._do(begin) and self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
            await self._do(self._invalidate)
            self.start()

    async def conflict(self) -> ConfigError | None:
        """Why this server must not use the records in etcd. Then the view is also set aside."""
        copy = await self._do(self._origin)
        shared = await guard.Shared.read(self._client, self._keys)
        found = shared.conflict_with(copy)
        if found is None:
            return None
        try:
            file = await self._do(partial(guard.set_aside, self._path, copy))
        except CopygateError:
            file = self._path  # it stays unchanged during the conflict
        return guard.explain(found, copy, shared, file, etcd=self._client.config, keys=self._keys)

    def hear_leader(self, revision: int) -> None:
        """A leader serves now, and has written up to there."""
        self._led_from = self._led_from or revision

    def _doubt(self) -> None:
        self.is_current, self._led_from = False, 0

    @property
    def is_followed(self) -> bool:
        """Whether what was loaded has all that the view has."""
        return bool(self._listeners)

    async def _run(self) -> None:
        while True:
            self._doubt()
            self.revision = 0
            try:
                if await self._resume():
                    await self._watch()
                else:
                    await asyncio.sleep(REFUSED_PAUSE_S)
            except CompactedError:
                self._must_reload = True
            except (UnavailableError, AccessError) as error:
                log.debug("%s", error)
                await asyncio.sleep(REFUSED_PAUSE_S if isinstance(error, AccessError) else PAUSE_S)

    async def _resume(self) -> bool:
        """Makes the view a state of etcd's history. False: etcd's records conflict with it."""
        copy = await self._do(self._origin)
        known = await self._do(lambda: position(self._db))
        shared = await guard.Shared.read(self._client, self._keys)
        if shared.conflict_with(copy) is not None:
            return False
        replaced = shared.origin.restored != copy.restored
        diverged = known > shared.revision
        if known and not diverged and not replaced and not self._must_reload:
            with contextlib.suppress(CompactedError):
                diverged = not await self._is_continued(known)
                if not diverged:
                    self.revision = known
                    self._move()
                    return True
        if copy.exists and (diverged or replaced or copy.is_foreign_to(shared.origin)):
            aside = await self._do(partial(guard.set_aside, self._path, copy))
            log.warning("the metadata in etcd was replaced; kept the previous copy as %s", aside)
        self._is_reading = True
        try:
            await self._read_all(shared.revision)
        finally:
            self._is_reading = False
        return True

    async def _is_continued(self, revision: int) -> bool:
        """Whether etcd had the view's records at that revision. Raises CompactedError."""
        known = await self._client.get(self._keys.record(Space.CLUSTER, MARK), revision)
        ours = await self._do(lambda: ViewTransaction(self._db).get(Space.CLUSTER, MARK))
        return (known.value if known is not None else None) == ours

    async def _watch(self) -> None:
        """Applies changes, until the records in etcd are about to be removed as a whole."""
        self._member = self._client.member
        changes = self._client.watch(self._keys.all, self.revision + 1)
        async with contextlib.aclosing(changes):
            async for response in changes:
                if any(map(self._removes_all, response.events)):
                    self._must_reload = True
                    self.leader_moved.set()
                    return
                if response.events:
                    await self._do(partial(self._apply, response.events))
                    self._move()
                    if any(event.kv.key == self._keys.leader for event in response.events):
                        self.leader_moved.set()

    def _removes_all(self, event: et.Event) -> bool:
        """Whether the event is part of `etcdctl del --prefix`, or begins a restore."""
        if event.type == et.Event.DELETE:
            return event.kv.key in (self._keys.schema, self._keys.record(Space.CLUSTER, CLUSTER))
        return (event.kv.key, event.kv.value) == (self._keys.schema, INCOMPLETE)

    async def _read_all(self, revision: int) -> None:
        log.info("reading all metadata from etcd")
        self._listeners = {}
        await self._do(partial(self._change, self._begin_incoming))
        async for page in self._client.pages(self._keys.all, revision):
            await self._do(partial(self._add, page.kvs))
        await self._do(partial(self._change, partial(self._use_incoming, revision)))
        self.revision, self._must_reload = revision, False
        self._move()

    def _move(self) -> None:
        """Whoever waits looks again."""
        self._missing_since_s = None
        self._moved.set()
        self._moved = asyncio.Event()

    # On the view's thread

    async def _do[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._worker, work)

    def _origin(self) -> Origin:
        try:
            return Origin.of_database(self._db)
        except sqlite3.Error as error:
            raise StorageError(
                "cannot read the local copy of the metadata", context={"reason": error}
            ) from error

    def _invalidate(self) -> None:
        """The view has to be read again. Its records stay until then."""
        self.revision = 0
        self._listeners = {}
        self._change(lambda: set_position(self._db, 0))

    def _begin_incoming(self) -> None:
        self._db.execute("DROP TABLE IF EXISTS incoming")
        create_records(self._db, "incoming")

    def _use_incoming(self, revision: int) -> None:
        self._db.execute("DROP TABLE kv")
        self._db.execute("ALTER TABLE incoming RENAME TO kv")
        set_position(self._db, revision)

    def _add(self, records: Iterable[et.KeyValue]) -> None:
        places = ((self._keys.place(record.key), record.value) for record in records)
        rows = [(int(place[0]), place[1], value) for place, value in places if place is not None]

        def add() -> None:
            for start in range(0, len(rows), ROWS):
                some = rows[start : start + ROWS]
                query = f"REPLACE INTO incoming VALUES {', '.join(['(?, ?, ?)'] * len(some))}"  # noqa: S608
                self._db.execute(query, [value for row in some for value in row])

        self._change(add)

    def _apply(self, events: Sequence[et.Event]) -> None:
        def apply() -> None:
            view = ViewTransaction(self._db)
            for event in events:
                place = self._keys.place(event.kv.key)
                if place is None:
                    continue
                if event.type == et.Event.PUT:
                    view.put(*place, event.kv.value)
                else:
                    view.delete(*place)
            set_position(self._db, events[-1].kv.mod_revision)

        self._change(apply)
        self._tell(events)
        self.revision = events[-1].kv.mod_revision

    def _tell(self, events: Sequence[et.Event]) -> None:
        keys = {event.kv.key for event in events}
        if self._keys.schema in keys:
            self._listeners = {}
            self._doubt()
        elif 0 < self._led_from < events[0].kv.mod_revision:
            self.is_current |= self._keys.record(Space.CLUSTER, MARK) in keys
        view = seal.SealedTransaction(ViewTransaction(self._db), seal.Damage())
        changed: defaultdict[Space, dict[bytes, bytes | None]] = defaultdict(dict)
        try:
            for space, key in filter(None, map(self._keys.place, keys)):
                if space in self._listeners:
                    changed[space][key] = view.get(space, key)
        except seal.DamagedRecordError:
            self._listeners = {}  # they are loaded again, which finds it, too
            return
        for space, listener in self._listeners.items():
            if space in changed:
                listener(changed[space])

    def _change(self, change: Callable[[], None]) -> None:
        """One transaction."""
        while True:
            try:
                self._db.execute("BEGIN IMMEDIATE")
                change()
                self._db.execute("COMMIT")
            except sqlite3.Error as error:
                with contextlib.suppress(sqlite3.Error):
                    self._db.execute("ROLLBACK")
                if not is_full(error) or not self._space.make_room(self._db):
                    raise StorageError(
                        "cannot update the local copy of the metadata", context={"reason": error}
                    ) from error
            else:
                break
        self._space.tend(self._db)
