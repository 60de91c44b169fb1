# SPDX-License-Identifier: BSD-3-Clause
"""Calls that wait for something to happen, as futures of the running event loop."""

import asyncio
from collections.abc import Iterable


def now_s() -> float:
    """The loop's time, by which deadlines are."""
    return asyncio.get_running_loop().time()


def wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def wake_all(futures: Iterable[asyncio.Future[None]]) -> None:
    for future in futures:
        wake(future)


async def wait_among(waits: set[asyncio.Future[None]], timeout_s: float) -> bool:
    """Waits among these until woken; False: the time is over."""
    future = asyncio.get_running_loop().create_future()
    waits.add(future)
    try:
        await asyncio.wait([future], timeout=timeout_s)
        return future.done()
    finally:
        waits.discard(future)
