# SPDX-License-Identifier: BSD-3-Clause
"""Polling for a condition, with the one time limit that all tests share.

The limit detects a hang. It does not measure speed, so it is far longer than any wait should take.
COPYGATE_TEST_PATIENCE multiplies it, here and in tests/c/patience.h.
"""

import asyncio
import inspect
import math
import os
import time


def _patience():
    text = os.environ.get("COPYGATE_TEST_PATIENCE") or "1"
    try:
        factor = float(text)
    except ValueError:
        factor = math.nan
    if not 0 < factor < math.inf:
        raise SystemExit(f"COPYGATE_TEST_PATIENCE must be a positive number, not {text!r}")
    return factor


PATIENCE = _patience()
LIMIT_S = 120 * PATIENCE
INTERVAL_S = 0.01


def _attempts(condition, what, limits):
    """Yields until `limits` times the limit has passed. The last attempt starts after that."""
    deadline = time.monotonic() + limits * LIMIT_S
    while time.monotonic() < deadline:
        yield
    yield
    what = what or getattr(condition, "__qualname__", "the condition")
    raise TimeoutError(f"waited {limits * LIMIT_S:g} s for {what}")


def pause_s(waited_s, attempt_s):
    """A condition that runs a command or asks a server would otherwise keep a core busy."""
    return max(INTERVAL_S, min(4 * attempt_s, waited_s / 5, 0.5))


def wait_until(condition, what=None, *, interval=None, limits=1):
    """Calls `condition` until it returns a true value, and returns that value.

    A slow condition is called less often as the wait goes on. Set `interval` if the condition does
    the work that it waits for, or holds only briefly.

    Raises TimeoutError after LIMIT_S. For work that takes minutes, `limits` multiplies the limit.
    """
    start = time.monotonic()
    for _ in _attempts(condition, what, limits):
        before = time.monotonic()
        if result := condition():
            return result
        now = time.monotonic()
        time.sleep(pause_s(now - start, now - before) if interval is None else interval)
    raise AssertionError("unreachable")


async def eventually(condition, what=None, *, interval=INTERVAL_S, limits=1):
    """Like wait_until(), for a running event loop. `condition` may return an awaitable."""
    for _ in _attempts(condition, what, limits):
        result = condition()
        if inspect.isawaitable(result):
            result = await result
        if result:
            return result
        await asyncio.sleep(interval)
    raise AssertionError("unreachable")
