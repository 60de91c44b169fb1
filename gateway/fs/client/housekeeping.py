# SPDX-License-Identifier: BSD-3-Clause
"""The work that the service gives to one mount: deleting objects, and compacting chunks."""

import asyncio
import contextlib
import errno
import logging
from collections.abc import Awaitable

from gateway.fs.client.compaction import compact
from gateway.fs.client.files import Files
from gateway.fs.data.backend import DamagedError
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

POLL_S = 2.0
CHUNK_S = 300.0
"""The compaction of one chunk holds up that of others for no longer."""


class Housekeeping:
    """Deleting and compacting do not wait for each other."""

    def __init__(self, files: Files) -> None:
        self.compactions = 0
        self._files = files
        self._session = files.shared.session
        self._storage = files.shared.storage
        self._problems: dict[str, str] = {}

    async def run(self) -> None:
        """Returns when the mount cannot write."""
        deleting = compacting = None
        async with asyncio.TaskGroup() as group:
            while not self._session.read_only:
                await asyncio.sleep(POLL_S)
                try:
                    await self._session.report_losses()
                    await self._session.return_abandoned()
                    work = await self._work()
                except OSError as error:
                    self._note("ask for work", str(error.strerror))
                    continue
                if work.garbage and (deleting is None or deleting.done()):
                    deleting = group.create_task(self._try("free space", self._delete(work)))
                if (work.fragmented or work.next) and (compacting is None or compacting.done()):
                    compacting = group.create_task(self._try("compact", self._compact_all(work)))

    async def _work(self, after: bytes = b"") -> pb.Response:
        return await self._session.call(pb.Request(get_work=pb.Page(after=after)))

    async def _try(self, what: str, job: Awaitable[None]) -> None:
        try:
            await job
            self._note(what, "")
        except OSError as error:
            self._note(what, str(error.strerror))

    def _note(self, what: str, problem: str) -> None:
        if problem and problem != self._problems.get(what):
            log.warning("cannot %s: %s", what, problem)
        self._problems[what] = problem

    async def _delete(self, work: pb.Response) -> None:
        while work.garbage:
            await self._storage.reclaim(list(work.garbage))
            work = await self._work()

    async def _compact_all(self, work: pb.Response) -> None:
        while True:
            for place in work.fragmented:
                with contextlib.suppress(DamagedError, TimeoutError):
                    async with asyncio.timeout(CHUNK_S):
                        await self._compact(place)
            if not work.next:
                return
            work = await self._work(work.next)

    async def _compact(self, place: pb.ChunkRange) -> None:
        try:
            found = await self._session.call(pb.Request(read_chunks=place))
        except OSError as error:
            if error.errno == errno.ESTALE:
                return
            raise
        for chunk in found.chunks if found.inodes[0].state != pb.Inode.UNLINKED else ():
            response = await compact(self._session, self._storage, found.inodes[0], chunk)
            self.compactions += 1
            if response.inodes and (file := self._files.open.get(place.inode)) is not None:
                file.maps.learn(response.inodes[0], response.chunks)
