# SPDX-License-Identifier: BSD-3-Clause
"""What the service has to tell one mount. The mount keeps a request waiting for it."""

import asyncio
from collections import deque

from gateway.proto import fs_pb2 as pb

WATCH_S = 10.0
NOTICES_MAX = 1024


class Notices:
    """A notice can be lost. That causes only a delay."""

    def __init__(self) -> None:
        self._queued: deque[pb.Notice] = deque(maxlen=NOTICES_MAX)
        self._watcher: asyncio.Future[None] | None = None

    def send(self, notice: pb.Notice) -> None:
        self._queued.append(notice)
        self.wake()

    def wake(self) -> None:
        """Has the waiting request answered."""
        if self._watcher is not None and not self._watcher.done():
            self._watcher.set_result(None)

    async def watch(self) -> pb.Response:
        """Only the latest request gets notices. An earlier one is of a broken connection."""
        self.wake()
        self._watcher = watcher = asyncio.get_running_loop().create_future()
        if not self._queued:
            await asyncio.wait([watcher], timeout=WATCH_S)
        if self._watcher is not watcher:
            return pb.Response()
        response = pb.Response(notices=self._queued)
        self._queued.clear()
        return response
