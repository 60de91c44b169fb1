# SPDX-License-Identifier: BSD-3-Clause
"""Copies staged slices to the objects. All writable mounts share this work."""

import asyncio
import contextlib
import errno
import logging

from gateway.fs import layout
from gateway.fs.client.session import MountSession
from gateway.fs.client.staging import Staging
from gateway.fs.client.storage import Storage
from gateway.fs.data.backend import Bytes, DamagedError, TakenError
from gateway.fs.data.slices import matches
from gateway.fs.layout import MOVE_BYTES, MOVES_MAX
from gateway.proto import fs_pb2 as pb
from gateway.units import format_size

log = logging.getLogger("gateway.fs")

PERIOD_S = 0.25
IDLE_S = 2.0
"""The pause when other mounts have taken all slices, and when the store is full."""
SMALL = 256 << 10
FINISH_S = 10.0
"""The last writable mount goes on for so long after it is unmounted."""


class Mover:
    def __init__(self, session: MountSession, storage: Storage, staging: Staging) -> None:
        self._session = session
        self._storage = storage
        self._staging = staging
        self._uploads: dict[asyncio.Task[bool], pb.Staged] = {}
        """Until their outcomes are reported."""
        self._full = asyncio.Lock()
        self._is_full = False
        session.on_end.append(self._cancel)

    async def run(self) -> None:
        """Runs until it is cancelled."""
        problem = ""
        try:
            while not self._session.read_only:
                try:
                    await self._exchange()
                    problem = ""
                except OSError as error:
                    if problem != (problem := str(error.strerror)):
                        log.warning("cannot move staged data: %s", problem)
                    await asyncio.sleep(IDLE_S)
        finally:
            self._cancel()

    def _cancel(self) -> None:
        while self._uploads:
            self._uploads.popitem()[0].cancel()

    async def finish(self) -> None:
        """Staged data is safe, so an unmount does not wait long, and not through an outage."""
        if self._session.read_only or not self._staging.state.queued:
            return
        with contextlib.suppress(TimeoutError, OSError):
            async with asyncio.timeout(FINISH_S):
                while self._storage.remote.problem is None and not self._is_full:
                    reply = await self._session.call(pb.Request(describe=pb.Empty()))
                    found = reply.descriptions[0]
                    has_others = sum(not one.read_only for one in found.sessions) > 1
                    if has_others or not found.totals.staged:
                        return
                    await asyncio.sleep(PERIOD_S)
        log.warning(
            "%s stay in the stage until a writable mount or `fs check` uploads them",
            format_size(self._staging.state.queued),
        )

    async def _exchange(self) -> None:
        """Reports uploads, begins others, and waits until that is worth repeating."""
        request, reported = pb.MoveStaged(), [t for t in self._uploads if t.done()][:MOVES_MAX]
        running = [one.slice for task, one in self._uploads.items() if not task.done()]
        for task in reported:
            if (error := task.exception()) is None:
                (request.moved if task.result() else request.stuck).append(self._uploads[task])
            else:  # the service gives the slice out again
                log.error("cannot move a slice of inode %d: %s", self._uploads[task].inode, error)
        if self._staging.state.queued and sum(part.length for part in running) < MOVE_BYTES:
            request.count = min(MOVES_MAX, 2 * MOVES_MAX - len(self._uploads) + len(reported))
        if not reported and not request.count:
            await (
                asyncio.wait(self._uploads, timeout=PERIOD_S)
                if running
                else asyncio.sleep(PERIOD_S)
            )
            return
        request.busy.extend(one.slice.address for one in self._uploads.values())
        response = await self._session.call(pb.Request(move_staged=request))
        for task in reported:
            self._uploads.pop(task, None)
        small = [one.slice for one in response.staged if one.slice.length <= SMALL]
        reading = asyncio.create_task(self._read_together(small))
        for one in response.staged:
            self._uploads[asyncio.create_task(self._upload(one.slice, reading))] = one
        size = sum(one.slice.length for one in response.staged)
        if len(response.staged) == MOVES_MAX or size >= MOVE_BYTES:
            await asyncio.wait(self._uploads, timeout=PERIOD_S)
        else:
            await asyncio.sleep(PERIOD_S if self._uploads or reported else IDLE_S)

    async def _read_together(self, parts: list[pb.Slice]) -> dict[int, bytes]:
        """Neighbors take one request. Returns the intact slices by their addresses."""
        found = {}

        async def read(start: int, end: int) -> None:
            with contextlib.suppress(DamagedError, OSError):
                data = memoryview(await (await self._staging.remote()).read(start, 0, end - start))
                for part in (one for one in parts if start <= one.address < end):
                    content = bytes(data[part.address - start :][: part.length])
                    if matches(part, content, 0, part.length):
                        found[part.address] = content

        await asyncio.gather(*(read(*span) for span in layout.merged(map(layout.span_of, parts))))
        return found

    async def _upload(self, part: pb.Slice, reading: asyncio.Task[dict[int, bytes]]) -> bool:
        """Returns whether the object has the slice's content."""
        try:
            known = (await reading).pop(part.address, None)
            data = known or await self._storage.download(part, 0, part.length)
        except DamagedError:  # it may have been deleted, or another mount may have moved it
            return await self._is_object(part)
        try:
            if not await self._fits(part.address, data):
                async with self._full:  # only one upload keeps trying
                    while not await self._fits(part.address, data):  # noqa: ASYNC110
                        await asyncio.sleep(IDLE_S)
        except TakenError:
            return False
        return True

    async def _fits(self, address: int, data: Bytes) -> bool:
        try:
            await self._storage.put(address, data)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            if not self._is_full:
                log.warning("staged data waits, because the data store is full")
            self._is_full = True
        else:
            self._is_full = False
        return not self._is_full

    async def _is_object(self, part: pb.Slice) -> bool:
        moved = pb.Slice(address=part.address, length=part.length, checksums=part.checksums)
        try:
            await self._storage.download(moved, 0, part.length)
        except DamagedError:
            return False
        return True
