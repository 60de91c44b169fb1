# SPDX-License-Identifier: BSD-3-Clause
"""A mount's use of the stage: the volume that has slices until they are objects."""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from gateway.base.session import Session
from gateway.errors import CopygateError, NotFoundError
from gateway.fs import layout
from gateway.fs.client.remote import Problem, Remote
from gateway.fs.client.session import MountSession
from gateway.fs.data.backend import Backend, Bytes, DamagedError
from gateway.fs.data.volume import VolumeBackend
from gateway.fs.report import stage_of, volume_of
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

STAGE_S = 5.0
"""A write that the stage has not taken by then also tries the objects."""
RETRY_S = 1.0
"""So often, a write that waits for the objects looks for room in the stage."""
PAUSE_S = 5.0
"""After an error, the stage is left alone for so long."""

_Staging = asyncio.Task[int | None]


class Staging:
    """The replies of the service tell whether there is a stage, and how much room it has."""

    def __init__(self, cluster: Session, session: MountSession) -> None:
        self.state = pb.StageState()
        self._cluster = cluster
        self._session = session
        self._remote: Remote | None = None
        self._stage_id = 0
        self._opening: asyncio.Task[Remote] | None = None
        self._closed: Problem | None = None
        self._uncommitted: dict[int, int] = {}
        self._promised = 0
        """Bytes that this mount has put into the stage, and that the service does not count yet."""
        self._paused_s = -math.inf
        self._tasks: set[asyncio.Task[Any]] = set()
        self._overdue: set[_Staging] = set()
        session.on_reply = self._learn

    @property
    def problem(self) -> Problem | None:
        return self._closed or (self._remote.problem if self._remote else None)

    async def write(
        self, data: Bytes, direct: Callable[[Bytes], Coroutine[Any, Any, int]]
    ) -> tuple[int, bool]:
        """Returns the address, and whether the slice is staged. `direct` stores it as an object.
        Each attempt has its own address, so that the loser can be abandoned."""
        staging, storing = self._begin(data), None
        try:
            if staging and not (await asyncio.wait([staging], timeout=STAGE_S))[0]:
                self._overdue.add(staging)
                staging.add_done_callback(self._overdue.discard)
            while True:
                if staging and staging.done():
                    address, staging = staging.result(), None
                    if address is not None:
                        return address, True
                storing = storing or asyncio.create_task(direct(data))
                attempts = [storing, staging] if staging else [storing]
                await asyncio.wait(attempts, timeout=RETRY_S, return_when=asyncio.FIRST_COMPLETED)
                if storing.done():
                    stored, storing = storing, None
                    return stored.result(), False
                staging = staging or self._begin(data)
        finally:
            if storing:
                storing.cancel()
            for loser in filter(None, (staging, storing)):  # a write to a volume cannot be stopped
                loser.add_done_callback(lambda task: self._abandon(task, len(data)))

    def forget(self, address: int) -> None:
        """The slice is committed or abandoned."""
        self._promised -= self._uncommitted.pop(address, 0)

    async def remote(self) -> Remote:
        """Opens the volume on first use. Raises DamagedError if it is gone, and OSError."""
        if self._remote is not None:
            return self._remote
        if self._opening is None or self._opening.done():
            self._opening = self._start(self._open())
        return await asyncio.shield(self._opening)

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        if self._remote is not None:
            await self._remote.close()

    def _learn(self, request: pb.Request, response: pb.Response) -> None:
        if request.HasField("open_session"):  # the stage may have been replaced since the last one
            self.state.Clear()
            if self._remote and response.descriptions[0].file_system.stage_id != self._stage_id:
                self._start(self._remote.close())
                self._remote = None
        if response.HasField("stage"):
            self.state.CopyFrom(response.stage)
            for chunk in (*request.commit.chunks, request.compact.chunk):
                for part in chunk.slices:
                    self.forget(part.address)

    def _begin(self, data: Bytes) -> _Staging | None:
        size = layout.padded(len(data))
        is_well = not self._overdue and time.monotonic() > self._paused_s
        if not is_well or self._promised + size > self.state.room:
            return None
        self._promised += size
        return self._start(self._stage(data, size))

    async def _stage(self, data: Bytes, size: int) -> int | None:
        address = None
        try:
            remote = await self.remote()
            address = await self._session.new_address(len(data))
            await remote.write(address, data)
        except (OSError, CopygateError) as error:
            if time.monotonic() > self._paused_s + PAUSE_S:
                log.warning("cannot stage writes: %s", error)
            self._paused_s = time.monotonic() + PAUSE_S
            self._promised -= size
            if address is not None and isinstance(error, DamagedError):
                self._session.abandon_bundle(address, len(data))
            elif address is not None:
                self._session.abandon(address, len(data))
            return None
        self._uncommitted[address] = size
        return address

    def _abandon(self, task: asyncio.Task[Any], length: int) -> None:
        if not task.cancelled() and not task.exception() and task.result() is not None:
            self._session.abandon(task.result(), length)
            self.forget(task.result())

    async def _open(self) -> Remote:
        """The volume of a stage does not change while the file system has a session."""
        described = await self._session.call(pb.Request(describe=pb.Empty()))
        system = described.descriptions[0].file_system
        stage, self._stage_id = stage_of(system), system.stage_id
        while True:
            try:
                backend = await asyncio.to_thread(self._backend, stage)
            except CopygateError as error:
                cause = f"cannot open the stage {volume_of(stage)}: {error.message}"
                if self._closed is None:
                    log.warning("%s", cause)
                    self._closed = Problem(cause, error.hint, time.time())
                if isinstance(error, NotFoundError):
                    raise DamagedError(cause) from error
                await asyncio.sleep(RETRY_S)
            else:
                self._remote, self._closed = Remote(backend, partial(self._backend, stage)), None
                self._start(self._remote.watch())
                return self._remote

    def _backend(self, stage: pb.FileSystem) -> Backend:
        read_only = self._session.read_only
        return VolumeBackend(self._cluster, stage, read_only=read_only, timeout_s=math.inf)

    def _start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(self._tasks.discard)
        return task
