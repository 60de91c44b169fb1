# SPDX-License-Identifier: BSD-3-Clause
"""Threads for calls that may never return. Unlike an executor's, they do not delay the exit."""

import asyncio
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

IDLE_S = 10.0
BRIEF_S = 3.0


class Threads:
    """No call waits for another. The caller limits their number."""

    def __init__(self) -> None:
        self._calls: queue.SimpleQueue[tuple[Future[Any], Callable[[], Any]]] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)

    async def run[**P, T](self, work: Callable[P, T], *args: P.args, **options: P.kwargs) -> T:
        """If this is cancelled, the call goes on."""
        if not self._idle.acquire(blocking=False):
            threading.Thread(target=self._serve, name="fs-data", daemon=True).start()
        future: Future[T] = Future()
        self._calls.put((future, partial(work, *args, **options)))
        return await asyncio.wrap_future(future)

    def _serve(self) -> None:
        while True:
            try:
                _call(*self._calls.get(timeout=IDLE_S))
                self._idle.release()
            except queue.Empty:
                if self._idle.acquire(blocking=False):
                    return


def call_briefly[T](work: Callable[[], T]) -> T:
    """Raises TimeoutError after BRIEF_S, and leaves the call behind."""
    future: Future[T] = Future()
    threading.Thread(target=_call, args=(future, work), daemon=True).start()
    return future.result(BRIEF_S)


def _call[T](future: Future[T], work: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(work())
        except BaseException as error:  # noqa: BLE001 - raised in the caller
            future.set_exception(error)
