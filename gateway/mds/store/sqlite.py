# SPDX-License-Identifier: BSD-3-Clause
"""The store: a view, which is one SQLite file, and a journal.

A lock file keeps other metadata servers away; SQLite's own locks let an operator read and back up
the file meanwhile. All access is on one thread of the store's own, so that a slow disk never holds
up the event loop. Transactions that wait at the same time share one commit (each in its own
savepoint), which goes to the journal (gateway/mds/store/journal.py). On one machine that is the
file itself, as SQLite's WAL with synchronous=FULL syncs once a commit.
"""

import asyncio
import contextlib
import logging
import os
import queue
import sqlite3
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter
from typing import Any, Protocol

from gateway.daemon.folder import hold
from gateway.errors import StorageError
from gateway.mds.store import Listener, Space, Transaction, seal
from gateway.mds.store.disk_space import StoreSpace
from gateway.mds.store.file import NO_UPGRADES, Upgrades, is_full, open_view
from gateway.mds.store.history import History
from gateway.mds.store.journal import Batch, Journal, JournalError, LocalJournal, Writes
from gateway.mds.store.refusal import NotLeaderError
from gateway.mds.store.view import ViewTransaction, open_reader

log = logging.getLogger(__name__)


BATCH_MAX = 128


class Quota(Protocol):
    """A further limit on a store's growth. Its methods are called on the store's thread."""

    def count(self, writes: Writes) -> None:
        """Is told of each commit."""

    def require(self, *, urgent: bool) -> None:
        """See Transaction.require_space."""


@dataclass(slots=True)
class _Job:
    function: Callable[[Transaction], Any]
    future: asyncio.Future[Any]
    loop: asyncio.AbstractEventLoop
    result: Any = None
    error: BaseException | None = None


class SqliteStore:
    """Open it with ``await SqliteStore.open(path)``; one process at a time."""

    def __init__(
        self,
        path: Path,
        db: sqlite3.Connection,
        space: StoreSpace,
        lock_fd: int,
        journal: Journal,
    ) -> None:
        self._path = path
        self._db = db
        self._space = space
        self._lock_fd = lock_fd
        self._jobs: queue.SimpleQueue[_Job | None] = queue.SimpleQueue()
        self._listeners: tuple[tuple[Space, Listener], ...] = ()
        self.committed: Callable[[float], object] = lambda _: None
        """Is told of each commit how many seconds the journal took; on the store's thread."""
        self.quota: Quota | None = None
        self.failure: Exception | None = None
        """Nothing is answered any more."""
        self._closed = False
        self._journal = journal
        self._reader: sqlite3.Connection | None = None
        self.damage = seal.Damage()
        self.history = History(self._on(self._view()))
        self._thread = threading.Thread(target=self._work, name="mds-store", daemon=True)
        self._thread.start()

    @classmethod
    async def open(
        cls,
        path: Path,
        upgrades: Upgrades = NO_UPGRADES,
        journal: Callable[[sqlite3.Connection], Journal] = LocalJournal,
        lock_fd: int | None = None,
    ) -> SqliteStore:
        """Opens the file, creating it if there is none, and takes its folder, unless ``lock_fd``
        has it; that descriptor is the store's then.

        Raises BusyError when another process has it, InvalidArgumentError for a folder that this
        user may not write, StorageError when the file cannot be used.
        """
        return await asyncio.to_thread(cls._open, path, upgrades, journal, lock_fd)

    @classmethod
    def _open(
        cls,
        path: Path,
        upgrades: Upgrades,
        journal: Callable[[sqlite3.Connection], Journal],
        lock_fd: int | None,
    ) -> SqliteStore:
        path = path.absolute()
        with contextlib.ExitStack() as undo:
            if lock_fd is None:
                lock_fd = hold(path.parent, "the MDS's data directory")
            undo.callback(os.close, lock_fd)
            db, space = open_view(path, upgrades)
            undo.callback(space.close)
            undo.callback(db.close)
            store = cls(path, db, space, lock_fd, journal(db))
            undo.pop_all()
        return store

    def _view(self) -> ViewTransaction:
        return ViewTransaction(self._db, self._require_space)

    def _require_space(self, *, urgent: bool) -> None:
        self._space.require(urgent=urgent)
        if self.quota is not None:
            self.quota.require(urgent=urgent)
        if not urgent:
            self._journal.require_space()

    def _on(self, view: ViewTransaction) -> seal.SealedTransaction:
        return seal.SealedTransaction(view, self.damage)

    async def run[T](self, function: Callable[[Transaction], T]) -> T:
        """See Store.run."""
        if self._closed:  # the request has outlived the term, and its client must ask elsewhere
            raise NotLeaderError(in_doubt=True)
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()
        self._jobs.put(_Job(function, future, loop))
        # A caller that gives up does not undo the transaction: it may be done already.
        return await future

    async def read[T](self, function: Callable[[Transaction], T]) -> T:
        """As `run` for a short function that only reads, and faster: it runs in the caller's thread
        on the last commit. `run` deals with every failure, and with a record that needs repair."""
        if not self._closed and self.failure is None:
            with contextlib.suppress(sqlite3.Error, JournalError):
                if self._reader is None:
                    self._reader = open_reader(self._path)
                self._reader.execute("BEGIN")
                try:
                    return function(self._on(ViewTransaction(self._reader)))
                finally:
                    self._reader.rollback()
                    self._journal.check()
        return await self.run(function)

    def follow(self, space: Space, listener: Listener) -> None:
        """See Store.follow."""
        self._listeners += ((space, listener),)

    def listen(self, space: Space, listener: Listener) -> None:
        """See Store.listen."""
        loop = asyncio.get_running_loop()

        def tell(changed: Mapping[bytes, bytes | None]) -> None:
            with contextlib.suppress(RuntimeError):  # the loop was closed
                loop.call_soon_threadsafe(listener, changed)

        self.follow(space, tell)

    async def close(self) -> None:
        """Finishes what is queued, folds the log into the file, gives the lock back."""
        if self._closed:
            return
        self._closed = True
        if self._reader is not None:
            self._reader.close()
        self._jobs.put(None)
        await asyncio.to_thread(self._thread.join)

    def _work(self) -> None:
        waiting: list[_Job] = []
        running = True
        while running or waiting:
            running = running and self._take(waiting)
            if waiting:
                done = self._run_batch(waiting)
                _deliver(waiting[:done])
                del waiting[:done]
        self._space.keep_log()
        try:
            self._journal.close(damaged=bool(self.damage))
            self._db.close()
        except sqlite3.Error as error:
            log.error("closing the metadata store failed: %s", error)
        self._space.close()
        os.close(self._lock_fd)

    def _take(self, waiting: list[_Job]) -> bool:
        """Takes what is queued, or waits for something if there is nothing to do. False: nothing
        will come any more."""
        while len(waiting) < BATCH_MAX:
            try:
                job = self._jobs.get(block=not waiting)
            except queue.Empty:
                return True
            if job is None:
                return False
            waiting.append(job)
        return True

    def _run_batch(self, waiting: Sequence[_Job]) -> int:
        """Runs the first of those that wait; returns how many."""
        if self.failure is None:
            try:
                return self._run_some(waiting)
            except Exception as error:
                log.critical(
                    "the metadata store has stopped after an unexpected error", exc_info=error
                )
                self.failure = StorageError(
                    "the metadata store failed",
                    context={"reason": str(error) or type(error).__name__},
                    hint="check the metadata server's log, then restart the server",
                )
        for job in waiting:
            job.result, job.error = None, self.failure
        return len(waiting)

    def _run_some(self, waiting: Sequence[_Job]) -> int:
        done, error = self._try_batch(waiting)
        while error is not None and is_full(error) and self._space.make_room(self._db):
            done, error = self._try_batch(waiting)
        if error is not None:
            failure = self._failure(error)
            for job in waiting[:done]:
                job.result, job.error = None, failure
        if self.failure is None:
            self._space.tend(self._db)
        return done

    def _try_batch(
        self, waiting: Sequence[_Job]
    ) -> tuple[int, sqlite3.Error | JournalError | None]:
        """Runs as many as one commit takes; returns how many, and why all of them failed."""
        batch, done = Batch(), 0
        try:
            self._db.execute("BEGIN IMMEDIATE")
            for job in waiting:
                done += 1
                self._db.execute("SAVEPOINT job")
                fits = batch.add(self._run_job(job))
                if not fits:
                    self._db.execute("ROLLBACK TO job")
                    done -= 1
                self._db.execute("RELEASE job")
                if not fits:
                    break
            self._commit(batch)
        except (sqlite3.Error, JournalError) as error:
            with contextlib.suppress(sqlite3.Error):
                self._db.execute("ROLLBACK")
            return done or len(waiting), error
        return done, None

    def _run_job(self, job: _Job) -> Writes:
        """Returns what it wrote."""
        view = self._view()
        job.result, job.error = None, None
        try:
            job.result = job.function(self._on(view))
        except sqlite3.Error:
            raise  # the whole batch is in doubt
        except Exception as error:  # noqa: BLE001 - the caller's: _deliver hands it over
            job.error = error
            self._db.execute("ROLLBACK TO job")
            return {}
        return view.writes

    def _commit(self, batch: Batch) -> None:
        mark = None
        if batch.writes:
            view = self._view()
            mark = self.history.advance(self._on(view), batch.writes)
            batch.writes.update(view.writes)
            began = perf_counter()
            self._journal.commit(batch.writes)
            self.committed(perf_counter() - began)
            if self.quota is not None:
                self.quota.count(batch.writes)
        else:
            self._journal.check()
        if self._db.in_transaction:
            self._db.execute("COMMIT")
        if mark is not None:
            self.history.add(mark)
        for space, listener in self._listeners:
            changed = {
                key: value if value is None else value[: -seal.SEAL_SIZE]
                for (where, key), value in batch.writes.items()
                if where == space
            }
            if changed:
                listener(changed)

    def _failure(self, error: sqlite3.Error | JournalError) -> Exception:
        if isinstance(error, JournalError):
            if error.final:
                # Of what is asked for from now on nothing is done.
                led = isinstance(error.failure, NotLeaderError)
                self.failure = NotLeaderError() if led else error.failure
            return error.failure
        name = getattr(error, "sqlite_errorname", "")
        context = {"file": self._path, "reason": f"{error} {name}".strip()}
        # The next commit writes the same part of SQLite's log again, so no dropped page matters.
        if is_full(error) or self._space.explains(error):
            return StorageError(
                "the disk of the metadata store is full",
                context=context,
                hint="free space on that disk",
            )
        failure = StorageError(
            "the metadata store failed",
            context=context,
            hint="check the disk and restart the metadata server; if that does not help, restore "
            "a backup: copygate mds restore",
        )
        if name.startswith(("SQLITE_IOERR", "SQLITE_CORRUPT", "SQLITE_NOTADB")):
            # After a failed sync the kernel may have dropped the pages: a later success would lie.
            self.failure = failure
            log.critical("the metadata store has stopped: %s", failure)
        return failure


def _deliver(batch: list[_Job]) -> None:
    by_loop: dict[asyncio.AbstractEventLoop, list[_Job]] = {}
    for job in batch:
        by_loop.setdefault(job.loop, []).append(job)
    for loop, jobs in by_loop.items():
        with contextlib.suppress(RuntimeError):  # the loop was closed: nobody waits any more
            loop.call_soon_threadsafe(_resolve, jobs)


def _resolve(jobs: list[_Job]) -> None:
    for job in jobs:
        if job.future.done():
            continue
        if job.error is not None:
            job.future.set_exception(job.error)
        else:
            job.future.set_result(job.result)
