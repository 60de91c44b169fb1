# SPDX-License-Identifier: BSD-3-Clause
"""Writes that have found the place for data full."""

import asyncio
import contextlib
import errno
import logging
import math
import time
from collections.abc import Awaitable, Callable

from gateway.fs.client.remote import Problem
from gateway.fs.client.session import MountSession
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

RETRY_S = 0.3
WARN_S = 30.0
DELETE_S = 10.0
"""A write does not wait longer for deletions before it tries again."""
REPORT_S, SHORT_S = 300.0, 30.0
_FULL, _HINT = "it is full, and writes fail", "add space to the data store, or delete files"


class Room:
    """`reclaim` deletes garbage, and tells the service."""

    def __init__(
        self, session: MountSession, reclaim: Callable[[list[pb.Garbage]], Awaitable[None]]
    ) -> None:
        self._session = session
        self._reclaim = reclaim
        self._asking = asyncio.Lock()
        self._waiting_bytes = 0
        self._asked_s = self._warned_s = -math.inf
        self._is_hopeful = False
        self._problem: Problem | None = None
        self._refused_s = -math.inf

    @property
    def problem(self) -> Problem | None:
        """Set from a write that has failed until one succeeds, or for REPORT_S."""
        return self._problem if time.monotonic() < self._refused_s + REPORT_S else None

    @property
    def is_short(self) -> bool:
        """Whether writes are likely to fail. One that has succeeded may just have been small."""
        return time.monotonic() < self._refused_s + (REPORT_S if self._problem else SHORT_S)

    async def insist(self, write: Callable[[], Awaitable[None]], length: int) -> None:
        """Repeats a write after ENOSPC for as long as trash or garbage can make room."""
        try:
            await self._insist(write, length)
        except OSError as error:
            if error.errno == errno.ENOSPC:
                self._problem = self.problem or Problem(_FULL, _HINT, time.time())
                self._refused_s = time.monotonic()
            raise
        self._problem = None

    async def _insist(self, write: Callable[[], Awaitable[None]], length: int) -> None:
        if await _fits(write):
            return
        began_s = time.monotonic()
        self._waiting_bytes += length
        try:
            while await self._may_free(began_s):
                if await _fits(write):
                    return
                if time.monotonic() > max(began_s, self._warned_s) + WARN_S:
                    log.warning("writes wait for space; a backup or a killed mount may hold it")
                    self._warned_s = time.monotonic()
                await asyncio.sleep(RETRY_S)
            await write()
        finally:
            self._waiting_bytes -= length

    async def _may_free(self, began_s: float) -> bool:
        """One write at a time asks for room. Those that wait meanwhile share a hopeful answer."""
        wanted_s = time.monotonic()
        async with self._asking:
            if not (self._is_hopeful and self._asked_s > wanted_s):
                self._is_hopeful = await self._ask(time.monotonic() - began_s)
                self._asked_s = time.monotonic()
            return self._is_hopeful

    async def _ask(self, waited_s: float) -> bool:
        call = self._session.call
        # This mount may be the one that deletes objects.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DELETE_S if waited_s < DELETE_S else RETRY_S):
                while garbage := (await call(pb.Request(get_work=pb.Page()))).garbage:
                    await self._reclaim(list(garbage))
        wanted = pb.MakeRoom(bytes=self._waiting_bytes, waited_ms=int(1000 * waited_s))
        try:
            while (await call(pb.Request(make_room=wanted))).next:
                pass
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.ENOSYS):
                raise
            return False
        return True


async def _fits(write: Callable[[], Awaitable[None]]) -> bool:
    try:
        await write()
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        return False
    return True
