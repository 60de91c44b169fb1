# SPDX-License-Identifier: BSD-3-Clause
"""Several things at once, and not faster than is wanted."""

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor

from gateway import cancellation


@contextlib.contextmanager
def workers[Result, Item](
    function: Callable[[Item], Result], count: int
) -> Iterator[Callable[[Item], Future[Result]]]:
    """Yields a function that runs `function` in one of so many threads.

    At the end, calls that have not finished are cancelled, also in their waits, and are awaited.
    """
    stop = threading.Event()
    run = cancellation.worker(function, stop)
    with ThreadPoolExecutor(count) as pool:
        try:
            yield lambda item: pool.submit(run, item)
        finally:
            stop.set()
            pool.shutdown(wait=False, cancel_futures=True)


def parallel[Item, Result](
    function: Callable[[Item], Result], items: Iterable[Item], streams: int, *, early: bool = False
) -> Generator[Result]:
    """The function's results, in order; it runs in so many threads, and never far ahead. The first
    error ends it. With `early`, a result does not wait until further items have arrived."""
    waiting: deque[Future[Result]] = deque()
    with workers(function, streams) as submit:
        for item in items:
            waiting.append(submit(item))
            if len(waiting) > 2 * streams or (early and waiting[0].done()):
                yield waiting.popleft().result()
        while waiting:
            yield waiting.popleft().result()


class Rate:
    """So many bytes a second over all threads; 0: as fast as it goes. ``sleep`` does the waiting,
    and can raise to cancel it."""

    def __init__(self, per_second: int, sleep: Callable[[float], None] = time.sleep) -> None:
        self._per_second = per_second
        self._sleep = sleep
        self._lock = threading.Lock()
        self._next = 0.0

    def take(self, count: int) -> None:
        """Waits until ``count`` more bytes may be read."""
        if not self._per_second:
            return
        with self._lock:
            begin = max(self._next, time.monotonic())
            self._next = begin + count / self._per_second
        self._sleep(max(0.0, begin - time.monotonic()))
