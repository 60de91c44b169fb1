# SPDX-License-Identifier: BSD-3-Clause
"""Readers remember for a moment that nothing is allocated somewhere.

Who writes a volume knows by itself what it allocates. Others would have to ask for each GiB of a
hole that they read or map. So they are promised that nothing is allocated for ``PROMISE_MS``, and
an allocation waits until the promises to others have run out. As long as somebody allocates, no
new ones are made: a write waits once at most. All of this is memory: a new run keeps what the one
before may have promised.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

PROMISE_MS = 300
"""Shorter than clients wait for an answer."""
QUIET_MS = 10_000
"""No promises for so long after an allocation."""
VOLUMES_MIN = 1000
"""Fewer are remembered although their promises are over."""


class HeldError(Exception):
    """The allocation has to wait for ``ms`` milliseconds."""

    def __init__(self, ms: int) -> None:
        super().__init__(f"held for {ms} ms")
        self.ms = ms


@dataclass
class _Volume:
    promised: dict[str, int] = field(default_factory=dict)
    """Session -> when the promise to it ends."""
    quiet_until: int = 0


class Promises:
    """All volumes' promises. ``now_ms`` is monotonic. Inside the store's transactions only, which
    run one after the other."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._started_ms = now_ms()
        self._volumes: dict[int, _Volume] = {}
        self._forget_at = VOLUMES_MIN

    def promise(self, file_id: int, session_id: str) -> int:
        """For how many milliseconds, from when its request left, a reader may remember what it was
        told; 0: not at all."""
        now = self._now_ms()
        volume = self._volume(file_id, now)
        if now < volume.quiet_until or not session_id:
            return 0
        volume.promised[session_id] = now + PROMISE_MS
        return PROMISE_MS

    def hold(self, file_id: int, session_id: str) -> None:
        """Before the owner of this session allocates something. Raises HeldError."""
        now = self._now_ms()
        volume = self._volume(file_id, now)
        volume.quiet_until = now + QUIET_MS
        others = [until for session, until in volume.promised.items() if session != session_id]
        end = max([self._started_ms + PROMISE_MS, *others])
        if end > now:
            raise HeldError(end - now)

    def _volume(self, file_id: int, now: int) -> _Volume:
        if len(self._volumes) >= self._forget_at:
            self._volumes = {
                number: volume
                for number, volume in self._volumes.items()
                if now < max([volume.quiet_until, *volume.promised.values()])
            }
            self._forget_at = max(VOLUMES_MIN, 2 * len(self._volumes))
        return self._volumes.setdefault(file_id, _Volume())
