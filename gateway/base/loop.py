# SPDX-License-Identifier: BSD-3-Clause
"""Runs the MDS client's coroutines for blocking callers.

All connections share one event loop in a background thread. A loop in the caller's thread would
fail inside a running loop, and gRPC logs spurious errors when several loops use it concurrently.
"""

import asyncio
import threading
import time
from collections.abc import Coroutine
from concurrent.futures import Future
from typing import Any

from gateway import cancellation, forking

_lock = threading.Lock()
_loops: list[asyncio.AbstractEventLoop] = []


def _submit[T](call: Coroutine[Any, Any, T]) -> Future[T]:
    try:
        forking.check_grpc()
        with _lock:
            if not _loops:
                loop = asyncio.new_event_loop()
                threading.Thread(target=loop.run_forever, name="copygate", daemon=True).start()
                _loops.append(loop)
    except BaseException:  # also Ctrl-C, after which Python would warn about the coroutine
        call.close()
        raise
    return asyncio.run_coroutine_threadsafe(call, _loops[0])


def wait[T](call: Coroutine[Any, Any, T], loop: asyncio.AbstractEventLoop | None = None) -> T:
    """Returns the coroutine's result. Cancels it if the caller is interrupted or cancelled."""
    began = time.monotonic()
    future = asyncio.run_coroutine_threadsafe(call, loop) if loop else _submit(call)
    try:
        while True:
            try:
                future.exception(cancellation.POLL_S)
                break
            except TimeoutError:
                pass
            cancellation.check_call(time.monotonic() - began)
        return future.result()
    finally:
        future.cancel()


async def shared[T](call: Coroutine[Any, Any, T]) -> T:
    """As `wait`, for a caller in another event loop."""
    return await asyncio.wrap_future(_submit(call))
