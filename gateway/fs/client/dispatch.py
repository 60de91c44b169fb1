# SPDX-License-Identifier: BSD-3-Clause
"""Runs a task for each request of the kernel, and ends those whose caller no longer waits."""

import asyncio
import errno
import logging
import os
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from gateway.fs.client import callers
from gateway.fs.client.lowlevel import Connection, Request

log = logging.getLogger("gateway.fs")

WATCH_S = 0.25
PATIENCE_S = 1.0
"""A signal does not end a request that completes within this time."""
_SYNCING = {"flush", "fsync", "setlk", "flock"}
"""These can still take effect after they were interrupted, so no caller may see them fail."""


@dataclass
class Counters:
    requests: Counter[str] = field(default_factory=Counter)
    io_errors: int = 0
    read_bytes: int = 0
    written_bytes: int = 0


class Dispatcher:
    """`operations` has a coroutine method for each operation, which takes the request and its
    arguments. It replies, or raises OSError, or returns to report plain success. `if_stale` gives
    the error number that takes the place of ESTALE."""

    def __init__(
        self,
        connection: Connection,
        operations: object,
        counters: Counters,
        if_stale: Callable[[Request], int],
    ) -> None:
        self._if_stale = if_stale
        self.initialised = asyncio.Event()
        self._connection = connection
        self._operations = operations
        self._counters = counters
        self._running: dict[Request, tuple[asyncio.Task[None], float]] = {}
        self._ended = asyncio.Event()
        self._loop = asyncio.get_running_loop()

    async def serve(self) -> None:
        """Returns when the kernel has ended the connection. If it is cancelled, requests fail from
        then on: the process may have to stay for its data."""
        self._loop.add_reader(self._connection.fileno(), self._receive)
        ended = asyncio.ensure_future(self._ended.wait())
        try:
            while not (await asyncio.wait([ended], timeout=WATCH_S))[0]:
                self._interrupt()
        finally:
            # uvloop has closed its watcher if the connection has ended, and cannot change it.
            self._loop.remove_reader(self._connection.fileno())
            self._loop.add_reader(self._connection.fileno(), self._refuse)
            ended.cancel()
            for task, _ in self._running.values():
                task.cancel()

    def _refuse(self) -> None:
        try:
            for request in self._connection.receive():
                request.reply_error(errno.ENOTCONN)
        except EOFError:
            self._loop.remove_reader(self._connection.fileno())

    def _receive(self) -> None:
        try:
            requests = self._connection.receive()
        except EOFError:
            self._ended.set()
            return
        if not self.initialised.is_set() and self._connection.is_initialised:
            self.initialised.set()
        for request in requests:
            self._running[request] = self._loop.create_task(self._run(request)), time.monotonic()

    async def _run(self, request: Request) -> None:
        self._counters.requests[request.operation] += 1
        number = 0
        try:
            await getattr(self._operations, request.operation)(request, *request.arguments)
        except OSError as error:
            number = error.errno or errno.EIO
            if number == errno.ESTALE:
                number = self._if_stale(request)
        except asyncio.CancelledError:
            number = errno.EINTR
        except Exception:
            log.exception("%s failed", request.operation)
            number = errno.EIO
        del self._running[request]
        if not request.is_answered:
            self._counters.io_errors += number == errno.EIO
            request.reply_error(number)

    def _interrupt(self) -> None:
        """The kernel reports any signal, but only the first, and none for asynchronous requests."""
        limit_s = time.monotonic() - PATIENCE_S
        for request, (task, began_s) in self._running.items():
            if began_s > limit_s:
                break
            if _is_abandoned(request):
                task.cancel()


def _is_abandoned(request: Request) -> bool:
    if request.operation in ("release", "releasedir", "write_back"):
        return False
    is_syncing = request.operation in _SYNCING or (
        request.operation == "write" and request.arguments[-1] & os.O_DSYNC
    )
    caller = callers.find(request.pid)
    if caller is None:
        # The kernel allows only a few read-aheads at a time, and repeats one if it is still needed.
        if request.operation == "read" and callers.is_gone(request.pid):
            return True
        return request.is_interrupted and not is_syncing
    return caller.is_killed or (request.is_interrupted and caller.must_end and not is_syncing)
