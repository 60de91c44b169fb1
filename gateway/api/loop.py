# SPDX-License-Identifier: BSD-3-Clause
"""Runs the MDS client's coroutines for blocking callers.

All connections share one event loop in a background thread. A loop in the caller's thread would
fail inside a running loop, and gRPC logs spurious errors when several loops use it concurrently.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Coroutine
from typing import Any, TypeVar

_T = TypeVar("_T")

_lock = threading.Lock()
_loops: dict[int, asyncio.AbstractEventLoop] = {}
"""By process ID, because a forked child does not have the thread."""


def _loop() -> asyncio.AbstractEventLoop:
    with _lock:
        loop = _loops.get(os.getpid())
        if loop is None:
            loop = _loops[os.getpid()] = asyncio.new_event_loop()
            threading.Thread(target=loop.run_forever, name="copygate", daemon=True).start()
        return loop


def wait(call: Coroutine[Any, Any, _T]) -> _T:
    """Returns the coroutine's result. Cancels the coroutine if the caller is interrupted."""
    future = asyncio.run_coroutine_threadsafe(call, _loop())
    try:
        return future.result()
    finally:
        future.cancel()


async def shared(call: Coroutine[Any, Any, _T]) -> _T:
    """As `wait`, for a caller in another event loop."""
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call, _loop()))
