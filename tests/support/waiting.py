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


def _attempts(condition, what, limits):
    """Yields until `limits` times the limit has passed. The last attempt starts after that."""
    deadline = time.monotonic() + limits * LIMIT_S
    while time.monotonic() < deadline:
        yield
    yield
    what = what or getattr(condition, "__qualname__", "the condition")
    raise TimeoutError(f"waited {limits * LIMIT_S:g} s for {what}")


def wait_until(condition, what=None, *, interval=0.01, limits=1):
    """Calls `condition` until it returns a true value, and returns that value.

    Raises TimeoutError after LIMIT_S. For work that takes minutes, `limits` multiplies the limit.
    """
    for _ in _attempts(condition, what, limits):
        if result := condition():
            return result
        time.sleep(interval)
    raise AssertionError("unreachable")


async def eventually(condition, what=None, *, interval=0.01, limits=1):
    """wait_until() for a running event loop. `condition` may return an awaitable."""
    for _ in _attempts(condition, what, limits):
        result = condition()
        if inspect.isawaitable(result):
            result = await result
        if result:
            return result
        await asyncio.sleep(interval)
    raise AssertionError("unreachable")
