# SPDX-License-Identifier: BSD-3-Clause
"""Leases on the names of directories. A change waits until other mounts have dropped the names.

Leases are only in memory, so a new leader first lets those of its predecessor expire.
"""

import asyncio
import contextlib
import itertools
import math
import secrets
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field

from gateway.fs.service.sessions import Sessions
from gateway.proto import fs_pb2 as pb

LEASE_S = 1.2
"""Mounts count less."""
CONTENDED_S = 5.0
"""After two recalls within this time, a directory is not leased for as long."""
DIRECTORIES_MAX = 100_000

Changed = Mapping[int, Sequence[bytes]]
"""Names by directory."""


@dataclass(slots=True)
class _Directory:
    holders: dict[int, float] = field(default_factory=dict)
    """When each session's lease ends."""
    changers: list[int] = field(default_factory=list)
    recalled_s: float = -math.inf
    contended_until_s: float = 0
    needed_until_s: float = 0


def changed_names(kind: str, request: pb.Request) -> Changed:
    """The names that a request may change."""
    places: list[pb.Name] = []
    if kind in ("create", "link"):
        places = [getattr(request, kind).at]
    elif kind in ("unlink", "rmdir"):
        places = [getattr(request, kind)]
    elif kind == "rename":
        places = [request.rename.source, request.rename.target]
    changed: dict[int, list[bytes]] = {}
    for place in places:
        changed.setdefault(place.parent, []).append(place.name)
    return changed


class Leases:
    """Used on the event loop."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._directories: dict[tuple[str, int], _Directory] = {}
        self._suspended: list[str] = []
        self._recalls: dict[tuple[int, int], asyncio.Future[bool]] = {}
        self._serials = itertools.count(secrets.randbits(62))
        self._ready_s = time.monotonic() + (LEASE_S if sessions.mounts else 0)
        self._tidy_s = 0.0

    def grant(self, name: str, directory: int, session: int) -> bool:
        """Call this before the directory is read."""
        if name in self._suspended or len(self._directories) >= DIRECTORIES_MAX:
            self._tidy()
            return False
        known, now_s = self._find(name, directory), time.monotonic()
        if now_s < known.contended_until_s or any(one != session for one in known.changers):
            return False
        known.holders[session] = now_s + LEASE_S
        known.needed_until_s = max(known.needed_until_s, now_s + LEASE_S)
        return True

    @contextlib.asynccontextmanager
    async def changing(self, name: str, changed: Changed, session: int) -> AsyncIterator[None]:
        """Within this context, no other session has the names cached."""
        found = {directory: self._find(name, directory) for directory in changed}
        for known in found.values():
            known.changers.append(session)
        try:
            if (delay_s := self._ready_s - time.monotonic()) > 0:
                await asyncio.sleep(delay_s)
            recalls = [
                self._recall(known, holder, directory, changed[directory])
                for directory, known in found.items()
                for holder, until_s in known.holders.items()
                if holder != session and until_s > time.monotonic()
            ]
            if recalls:
                await asyncio.gather(*recalls)
            yield
        finally:
            for known in found.values():
                known.changers.remove(session)

    @contextlib.asynccontextmanager
    async def changing_any(self, name: str) -> AsyncIterator[None]:
        """For a change that is not made by a mount, and whose directories are not known."""
        self._suspended.append(name)
        try:
            everything = {number: () for other, number in self._directories if other == name}
            async with self.changing(name, everything, 0):
                yield
        finally:
            self._suspended.remove(name)

    def recalled(self, session: int, answer: pb.Notice) -> None:
        if (recall := self._recalls.pop((session, answer.id), None)) is not None:
            recall.set_result(answer.released)

    async def _recall(
        self, known: _Directory, session: int, directory: int, names: Sequence[bytes]
    ) -> None:
        now_s = time.monotonic()
        if now_s < known.recalled_s + CONTENDED_S:
            known.contended_until_s = now_s + CONTENDED_S
        known.recalled_s, known.needed_until_s = now_s, now_s + CONTENDED_S
        serial, delay_s = next(self._serials), known.holders.get(session, 0) - now_s
        if (mount := self._sessions.mounts.get(session)) is None or delay_s <= 0:
            return
        answer = self._recalls[session, serial] = asyncio.get_running_loop().create_future()
        try:
            notice = pb.Notice(kind=pb.Notice.RECALL, inode=directory, names=names, id=serial)
            mount.notices.send(notice)
            await asyncio.wait([answer], timeout=delay_s)
        finally:
            self._recalls.pop((session, serial), None)
        if answer.done() and answer.result():
            known.holders.pop(session, None)

    def _find(self, name: str, directory: int) -> _Directory:
        self._tidy()
        if (known := self._directories.get((name, directory))) is None:
            known = self._directories[name, directory] = _Directory()
            known.needed_until_s = time.monotonic() + LEASE_S
        return known

    def _tidy(self) -> None:
        if (now_s := time.monotonic()) > self._tidy_s:
            self._tidy_s = now_s + LEASE_S
            self._directories = {
                key: known
                for key, known in self._directories.items()
                if known.changers or known.needed_until_s > now_s
            }
