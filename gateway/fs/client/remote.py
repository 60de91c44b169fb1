# SPDX-License-Identifier: BSD-3-Clause
"""A mount's way to the place for its data. Like a hard NFS mount, it waits through errors."""

import asyncio
import contextlib
import errno
import logging
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial

from gateway.errors import CopygateError, FencedError, NoSpaceError, NotFoundError
from gateway.fs.data import retries
from gateway.fs.data.backend import Backend, Bytes, Check, DamagedError
from gateway.fs.data.retries import Kind, Retries
from gateway.fs.data.threads import Threads
from gateway.fs.layout import BLOCK, Span
from gateway.proto import fs_pb2 as pb
lazy from gateway.fs.data.objects import Objects

log = logging.getLogger("gateway.fs")


GRACE_S = 4.0
"""Passing errors become a problem when a request has met them for so long."""
PROBE_S = 5.0
FREE_S = 2.0
LOGGED_MAX = 20
"""Different causes, until the store works again."""


@dataclass(frozen=True, slots=True)
class Problem:
    """Why requests fail. The texts contain no secrets."""

    cause: str
    hint: str
    since_s: float
    """As `time.time` counts."""


class _Threaded:
    """A volume with the methods of `Objects`. The IO core does the waiting."""

    doubts_writes = False

    def __init__(self, backend: Backend, reopen: Callable[[], Backend] | None) -> None:
        self._backend = backend
        self._reopen = reopen
        self._reopening = asyncio.Lock()
        self._run = Threads().run

    async def _use[T](self, work: Callable[[Backend], T]) -> T:
        """A handle that has lost its volume fails for good, so the next attempt gets a new one."""
        backend = self._backend
        try:
            return await self._run(work, backend)
        except FencedError, NotFoundError:
            async with self._reopening:
                if self._reopen is not None and backend is self._backend:
                    self._backend = await self._run(self._reopen)
                    await self._run(backend.close)
            raise

    async def write(self, address: int, data: Bytes) -> None:
        await self._use(lambda backend: backend.write(address, data))

    async def read(self, address: int, start: int, end: int, is_right: Check | None) -> Bytes:
        return await self._use(lambda backend: backend.read(address, start, end, is_right))

    async def delete(self, slices: Sequence[Span]) -> None:
        await self._use(lambda backend: backend.delete(slices))

    async def stored(self, span: Span) -> list[Span]:
        return await self._use(lambda backend: [*backend.stored(span)])

    async def free_bytes(self) -> int | None:
        return await self._run(self._backend.free_bytes)

    async def probe(self, kind: Kind) -> None:
        """The cluster watches its volumes, so this only finds out when a problem has ended."""
        if kind is not Kind.PROBE:
            await self.read(0, 0, BLOCK, None)

    async def refresh_keys(self) -> None:
        """It has none."""

    def follow(self, system: pb.FileSystem) -> None:
        """It has no endpoint."""

    async def close(self) -> None:
        await self._run(self._backend.close)


class Remote:
    """Calls retry without end, can be cancelled, and do not hold each other up.

    They raise only DamagedError, TakenError and OSError(ENOSPC).
    """

    def __init__(self, backend: Backend, reopen: Callable[[], Backend] | None = None) -> None:
        objects: Objects | None = getattr(backend, "objects", None)
        self._place = objects or _Threaded(backend, reopen)
        self._retries = Retries(can_cancel=objects is not None and objects.become_asynchronous())
        self._problems: dict[Kind, Problem] = {}
        self._failing: dict[Kind, set[object]] = {kind: set() for kind in Kind}
        """The requests that have a problem and still wait."""
        self._logged: set[str] = set()
        self._measuring: asyncio.Future[int | None] | None = None

    @property
    def problem(self) -> Problem | None:
        """The oldest one. It lasts until requests of the kind that had it succeed again."""
        return next(iter(self._problems.values()), None)

    def follow(self, system: pb.FileSystem) -> None:
        """Later attempts go to the endpoint and the region of this record."""
        self._place.follow(system)

    async def watch(self) -> None:
        """Runs until it is cancelled. Keeps `problem` and the keys up to date in an idle mount."""
        async with asyncio.TaskGroup() as group:
            for kind in Kind:
                group.create_task(self._probe(kind))
            while True:
                await asyncio.sleep(PROBE_S)
                await self._place.refresh_keys()

    async def _probe(self, kind: Kind) -> None:
        while True:
            await asyncio.sleep(PROBE_S)
            is_doubted = kind in self._problems or (
                kind is Kind.WRITE and self._place.doubts_writes
            )
            if kind is Kind.PROBE or (is_doubted and not self._failing[kind]):
                with contextlib.suppress(OSError, DamagedError):
                    await self.run(kind, partial(self._place.probe, kind))

    async def write(self, address: int, data: Bytes) -> None:
        """The slice is durable when this returns. After a cancellation it may still arrive."""
        await self.run(Kind.WRITE, partial(self._place.write, address, data), len(data))

    async def read(
        self, address: int, start: int, end: int, is_right: Check | None = None
    ) -> Bytes:
        """A part of a slice. With `is_right`, a reply that was garbled on its way is not used."""
        reading = partial(self._place.read, address, start, end, is_right)
        return await self.run(Kind.READ, reading, end - start)

    async def reclaim(self, garbage: Iterable[pb.Garbage]) -> list[Span]:
        """Deletes the slices, and returns them."""
        doomed: list[Span] = []
        for one in garbage:
            for span in ((found.start, found.end) for found in one.ranges):
                listing = partial(self._place.stored, span)
                doomed += await self.run(Kind.DELETE, listing, None) if one.reserved else [span]
        for batch, size in retries.deletions(doomed):
            await self.run(Kind.DELETE, partial(self._place.delete, batch), size)
        return doomed

    async def free_bytes(self) -> int | None:
        """None: not known, or not within FREE_S."""
        if self._measuring is None or self._measuring.done():
            self._measuring = asyncio.ensure_future(self._place.free_bytes())
        done, _ = await asyncio.wait([self._measuring], timeout=FREE_S)
        return done.pop().result() if done else None

    async def close(self) -> None:
        """Closes the back end."""
        await self._place.close()

    async def run[T](
        self, kind: Kind, attempt: Callable[[], Awaitable[T]], size: int | None = 0
    ) -> T:
        """As `Retries.run`, without end."""
        request, failed_s, is_answered = object(), None, True
        timer: asyncio.TimerHandle | None = None

        def report(error: CopygateError) -> None:
            self._failing[kind].add(request)
            self._begin(kind, error)

        def on_failure(error: CopygateError) -> None:
            nonlocal failed_s, timer
            if timer is not None:
                timer.cancel()
            failed_s = failed_s or time.monotonic()
            left_s = failed_s + GRACE_S - time.monotonic()
            if left_s > 0 and retries.is_passing(error):  # the next attempt may take longer
                timer = asyncio.get_running_loop().call_later(left_s, report, error)
            else:
                report(error)

        try:
            return await self._retries.run(kind, attempt, size, on_failure, report)
        except NoSpaceError as error:
            raise OSError(errno.ENOSPC, str(error)) from error
        except asyncio.CancelledError:
            is_answered = False
            raise
        finally:
            if timer is not None:
                timer.cancel()
            self._failing[kind].discard(request)
            if is_answered and not self._failing[kind]:
                self._end(kind)

    def _begin(self, kind: Kind, error: CopygateError) -> None:
        since_s = self._problems[kind].since_s if kind in self._problems else time.time()
        self._problems[kind] = Problem(error.message, error.hint, since_s)
        if error.message not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(error.message)
            hint = f"; {error.hint}" if error.hint else ""
            log.warning("waiting for the data store: %s%s", error, hint)

    def _end(self, kind: Kind) -> None:
        if self._problems.pop(kind, None) and not self._problems:
            self._logged.clear()
            log.warning("the data store works again")
