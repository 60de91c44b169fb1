# SPDX-License-Identifier: BSD-3-Clause
"""Lets Ctrl-C and cancellation end the wait for an object store, whose requests last minutes."""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from itertools import islice

from gateway import cancellation
from gateway.backup.store import Found, Store

_BATCH = 1000


def detached[T](function: Callable[[], T]) -> T:
    """Calls the function in another thread, where it continues if the caller stops waiting."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - raised in the caller
            future.set_exception(error)

    began = time.monotonic()
    threading.Thread(target=run, name="backup target", daemon=True).start()
    while not wait([future], cancellation.POLL_S).done:
        cancellation.check()
        cancellation.check_call(time.monotonic() - began)
    return future.result()


class DetachedStore:
    """A `Store` whose requests are `detached`. Like a lost request, one may take effect late."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def put(self, name: str, data: bytes) -> None:
        detached(lambda: self._store.put(name, data))

    def put_first(self, name: str, data: bytes) -> bool:
        return detached(lambda: self._store.put_first(name, data))

    def get(self, name: str, *, first: bool = False) -> bytes:
        return detached(lambda: self._store.get(name, first=first))

    def has(self, name: str) -> bool:
        return detached(lambda: self._store.has(name))

    def is_archived(self, name: str) -> bool:
        return detached(lambda: self._store.is_archived(name))

    def list(self, prefix: str) -> Iterator[Found]:
        found = self._store.list(prefix)
        while batch := detached(lambda: tuple(islice(found, _BATCH))):
            yield from batch

    def delete(self, names: Sequence[str]) -> None:
        detached(lambda: self._store.delete(names))
