# SPDX-License-Identifier: BSD-3-Clause
"""Repeats requests to the place for slices: how often, how many at once, and for how long."""

import asyncio
import enum
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress

from gateway.daemon.backoff import Backoff
from gateway.errors import CopygateError, NoSpaceError, UnavailableError
from gateway.fs.data.backend import DamagedError, PassingError, TakenError, ThrottledError
from gateway.fs.layout import Span

SMALL = 256 << 10
"""Requests of up to so many bytes never queue behind larger ones."""
SMALL_SLOTS, LARGE_SLOTS, SLOTS_MIN = 32, 16, 2
REPLY_S, REPLY_MAX_S = 5.0, 40.0
"""An attempt has so long for its reply, besides the time for its bytes. Timeouts double it."""
BYTES_PER_S = 512 << 10
STRETCH_MAX = 64.0
"""On a slow link, bytes may take up to so many times as long as at BYTES_PER_S."""
STUCK_S = 15.0
"""An attempt that cannot be cancelled is reported after so long, besides the time for its bytes."""
DELETED_MAX, DELETION_BYTES = 1000, 16 << 10
"""The slices of one request, and the bytes that take about as long as deleting one."""
PAUSES_S = {"passing": (0.05, 2.0), "throttled": (0.5, 10.0), "lasting": (0.5, 4.0)}


class Kind(enum.Enum):
    """Requests of different kinds do not queue behind each other, and fail independently."""

    WRITE = "write"
    READ = "read"
    DELETE = "delete"
    PROBE = "probe"


def is_passing(error: CopygateError) -> bool:
    """Whether the error can end without anybody's action."""
    return isinstance(error, PassingError | UnavailableError)


def timed_out(kind: Kind) -> PassingError:
    action = "reach" if kind is Kind.PROBE else f"{kind.value} at"
    return PassingError(
        f"cannot {action} the data store: the request timed out",
        hint="check the server and the network",
    )


def deletions(slices: Sequence[Span]) -> Iterator[tuple[Sequence[Span], int]]:
    """Divides slices into requests, each with its size for `Retries.run`."""
    for first in range(0, len(slices), DELETED_MAX):
        batch = slices[first : first + DELETED_MAX]
        yield batch, len(batch) * DELETION_BYTES


class _Lane:
    """Admits requests in order, and fewer at once while they time out or are throttled."""

    def __init__(self, slots: int) -> None:
        self._most = self._slots = slots
        self._running = 0
        self._waiting: deque[asyncio.Future[None]] = deque()
        self.stretch = 1.0

    async def enter(self) -> None:
        if self._running < self._slots and not self._waiting:
            self._running += 1
            return
        self._waiting.append(turn := asyncio.get_running_loop().create_future())
        try:
            await turn
        except asyncio.CancelledError:
            if not turn.cancelled():
                self.leave()
            with suppress(ValueError):
                self._waiting.remove(turn)
            raise

    def leave(self) -> None:
        self._running -= 1
        while self._waiting and self._running < self._slots:
            if not (turn := self._waiting.popleft()).done():
                self._running += 1
                turn.set_result(None)

    def narrow(self) -> None:
        self._slots = max(SLOTS_MIN, self._slots // 2)

    def learn(self, share: float) -> None:
        """A request has succeeded in this share of the time that a fast link is given."""
        self.stretch = min(max(1.0, 2 * share), STRETCH_MAX)
        if share < 0.5:
            self._slots = min(self._slots + 1, self._most)


class Retries:
    """Belongs to one event loop. With `can_cancel`, an attempt that takes too long is replaced."""

    def __init__(
        self, *, can_cancel: bool, bytes_per_s: float = BYTES_PER_S, reply_s: float | None = None
    ) -> None:
        self._can_cancel = can_cancel
        self._bytes_per_s = bytes_per_s
        self._reply_s = reply_s
        self._lanes = {
            (kind, is_small): _Lane(SMALL_SLOTS if is_small else LARGE_SLOTS)
            for kind in Kind
            for is_small in (False, True)
        }
        self._answered_s = -math.inf

    async def run[T](
        self,
        kind: Kind,
        attempt: Callable[[], Awaitable[T]],
        size: int | None,
        on_failure: Callable[[CopygateError], None],
        on_stuck: Callable[[CopygateError], None] = lambda _: None,
    ) -> T:
        """Repeats until the store gives an answer about the data, or `on_failure` raises.

        An attempt transfers `size` bytes. None: it has many requests, and limits their time itself.
        """
        lane = self._lanes[kind, size is not None and size <= SMALL]
        pauses = {name: Backoff(*limits, spread=0.5) for name, limits in PAUSES_S.items()}
        reply_s, stretch = self._reply_s or REPLY_S, 1.0
        transfer_s = (size or 0) / self._bytes_per_s
        while True:
            await lane.enter()
            began_s, stretch = time.monotonic(), max(stretch, lane.stretch)
            try:
                if not self._can_cancel:
                    stuck_s = None if size is None else STUCK_S + transfer_s
                    return await _outlasting(
                        lane, attempt, stuck_s, lambda: on_stuck(timed_out(kind))
                    )
                try:
                    limit_s = None if size is None else reply_s + stretch * transfer_s
                    async with asyncio.timeout(limit_s):
                        result = await attempt()
                    self._answered_s = time.monotonic()
                    lane.learn((self._answered_s - began_s) / (REPLY_S + transfer_s))
                    return result
                finally:
                    lane.leave()
            except DamagedError, TakenError:
                raise
            except CopygateError as error:
                if isinstance(error, NoSpaceError) and kind is Kind.WRITE:
                    raise
                failure = error
            except TimeoutError:
                failure, reply_s = timed_out(kind), min(2 * reply_s, REPLY_MAX_S)
                lane.narrow()
                # An outage must not lengthen attempts, or they would miss its end.
                if self._answered_s > began_s:
                    stretch = min(2 * stretch, STRETCH_MAX)
                    lane.stretch = max(lane.stretch, stretch)
            on_failure(failure)
            how = "passing" if is_passing(failure) else "lasting"
            if isinstance(failure, ThrottledError):
                how = "throttled"
                lane.narrow()
            await asyncio.sleep(pauses[how].take())


async def _outlasting[T](
    lane: _Lane,
    attempt: Callable[[], Awaitable[T]],
    stuck_s: float | None,
    on_stuck: Callable[[], None],
) -> T:
    """An attempt in a thread goes on after a cancellation, and keeps its slot."""

    def finish(done: asyncio.Future[T]) -> None:
        lane.leave()
        if not done.cancelled():
            done.exception()

    running = asyncio.ensure_future(attempt())
    running.add_done_callback(finish)
    if not (await asyncio.wait([running], timeout=stuck_s))[0]:
        on_stuck()
        await asyncio.wait([running])
    return running.result()
