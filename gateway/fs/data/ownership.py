# SPDX-License-Identifier: BSD-3-Clause
"""Keeps a copy of the cluster from writing and deleting a file system's objects.

The service decides (service/ownership.py), from the claims that this client finds and leaves as
empty objects. Each call is one attempt. It raises FencedError if another cluster owns the objects.
"""

import asyncio
import contextlib
import errno
import math
import re
import time
from collections.abc import Awaitable, Callable

from gateway.base.session import Session
from gateway.errors import CopygateError, FencedError, NoSpaceError
from gateway.fs.data.store import Store
from gateway.fs.layout import BUNDLE
from gateway.fs.link import Link, error_of
from gateway.fs.service.ownership import hint_for
from gateway.proto import fs_pb2 as pb

CLAIMS = "claims"
FOUND_MAX = 64
TRUSTED_S = 15.0
"""For so long after a check, a client writes to the bundles that it had by then."""
BUSY_S, IDLE_S = 2.0, 60.0
"""A mount renews the claim so soon after a write or a deletion, and otherwise so often. A copy
that was made before a renewal is refused after it."""
BRIEF_S, ATTEMPT_S = 3.0, 10.0
SERVICE_S = 4.0
RECONNECT_S = 1.0
"""The connection may be one to a former leader."""
TIDY_S = 1.0
_CLAIM = re.compile(rf"{CLAIMS}/([0-9a-f]{{64}})")


class Ownership:
    """Used on one event loop. `confirm` raises unless `store` is the right place."""

    def __init__(
        self,
        cluster: Session,
        system: pb.FileSystem,
        store: Store,
        confirm: Callable[[], Awaitable[None]],
    ) -> None:
        self._link = Link(cluster, system.name)
        self._uuid = system.uuid
        self._confirm = confirm
        self._hint = hint_for(system)
        self._store = store
        self._checking = asyncio.Lock()
        self._checked_s = self._renewed_s = self._used_s = -math.inf
        self._bundle = -1
        self.has_failed = False
        """The last renewal of `keep` has neither succeeded nor been refused."""

    async def close(self) -> None:
        await self._link.close()

    async def admit(self, address: int | None) -> None:
        """Must precede each attempt to write at an address, or with None any other change."""
        asked_s = self._used_s = _now_s()
        if self._is_covered(address, asked_s):
            return
        async with self._checking:
            if not self._is_covered(address, asked_s):
                # A clone from before this claim could give out the same bundle.
                bundle = max(self._bundle, (address or 0) // BUNDLE)
                await (self.renew() if bundle > self._bundle else self._check())
                self._bundle = bundle

    def _is_covered(self, address: int | None, asked_s: float) -> bool:
        if address is None:
            return self._checked_s > asked_s
        return address // BUNDLE <= self._bundle and self._checked_s > _now_s() - TRUSTED_S

    async def begin(self) -> None:
        """For a new mount, which fails if it is refused, but does not wait for the store."""
        try:
            await asyncio.wait_for(self.renew(), BRIEF_S)
        except FencedError:
            raise
        except CopygateError, TimeoutError:
            return

    async def keep(self) -> None:
        """For a writable mount. Runs until it is cancelled. The service shows a refusal."""
        while True:
            await asyncio.sleep(BUSY_S)
            if self._used_s > self._renewed_s or _now_s() > self._renewed_s + IDLE_S:
                try:
                    await asyncio.wait_for(self.renew(), ATTEMPT_S)
                except (CopygateError, TimeoutError) as error:
                    self.has_failed = not isinstance(error, FencedError)

    async def finish(self) -> None:
        """After a mount's last change, which a copy from before it must not undo."""
        if self._used_s > self._renewed_s:
            with contextlib.suppress(CopygateError, TimeoutError):
                await asyncio.wait_for(self.renew(), BRIEF_S)

    async def renew(self) -> None:
        """Leaves a new claim. Of two clusters that do so at once, one or both see the other's."""
        began_s = _now_s()
        if claim := await self._ask(pb.Claim(renew=True)):
            with contextlib.suppress(NoSpaceError):  # deleting must work in a full store
                await self._store.create(_name(claim), b"")
            await self._check()
            self._renewed_s, self.has_failed = began_s, False
        else:
            self._checked_s, self.has_failed = began_s, False

    async def take_over(self, end: int) -> None:
        """Call `renew` next, which fences the former owner. It has written up to address `end`."""
        await self._ask(pb.Claim(take_over=True, end=end))

    async def _check(self) -> None:
        began_s = _now_s()
        await self._ask(pb.Claim())
        self._checked_s = began_s

    async def _ask(self, request: pb.Claim) -> bytes:
        await self._confirm()
        request.uuid = self._uuid
        names = (_CLAIM.fullmatch(name) for name, _ in await self._store.list(CLAIMS))
        request.found.extend(sorted(bytes.fromhex(one[1]) for one in names if one)[-FOUND_MAX:])
        try:
            reply = await self._link.call(
                pb.Request(claim=request), patience_s=RECONNECT_S, try_s=SERVICE_S
            )
        except OSError as error:
            if error.errno == errno.ENOSYS and not request.found and not request.take_over:
                return b""  # only earlier releases have served this file system
            raise error_of(error) from error
        if reply.message:
            self._checked_s = -math.inf
        if reply.names:
            with contextlib.suppress(CopygateError, TimeoutError):
                await asyncio.wait_for(self._store.delete([*map(_name, reply.names)]), TIDY_S)
        if reply.message:
            raise FencedError(reply.message, hint=self._hint)
        return reply.value


def _name(claim: bytes) -> str:
    return f"{CLAIMS}/{claim.hex()}"


def _now_s() -> float:
    """Includes the time in which the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)
