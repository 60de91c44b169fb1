# SPDX-License-Identifier: BSD-3-Clause
"""Keeps the chunkserver's copy of the volume descriptions current, and sends it to a recovery."""

import asyncio
import logging
import sqlite3
from collections.abc import Callable
from pathlib import Path

from gateway.chunkserver.description_file import DescriptionFile
from gateway.client.mds import MdsClient
from gateway.errors import CopygateError
from gateway.proto import cluster_pb2 as cl

log = logging.getLogger("gateway.chunkserver")

RETRY_S = 5.0
"""After a failure of the file. It never takes the disk out of service."""


class Descriptions:
    """`hear` is told each mark at which the copy is durable."""

    def __init__(self, folder: Path, mds: MdsClient, hear: Callable[[cl.MdsMark], None]) -> None:
        self._file = DescriptionFile(folder)
        self._mds = mds
        self._hear = hear
        self._busy = asyncio.Lock()
        """Held during an update and while the copy is sent."""
        self._served = asyncio.Event()
        self._failing = False

    @property
    def mark(self) -> cl.MdsMark | None:
        return self._file.mark

    async def load(self) -> None:
        try:
            await asyncio.to_thread(self._file.load)
        except (sqlite3.Error, OSError) as error:
            log.warning("cannot read the volume descriptions: %s", error)
        if self.mark is not None:
            self._hear(self.mark)

    def snapshots(self, file_id: int) -> list[int] | None:
        """The numbers of a volume's snapshots, ascending; None if they are not known. Blocks."""
        if not file_id or self._failing:
            return None
        try:
            return self._file.snapshots(file_id)
        except (sqlite3.Error, OSError) as error:
            log.debug("cannot read the volume descriptions: %s", error)
            return None

    def note_heartbeat(self, response: cl.HeartbeatResponse) -> None:
        """Only an MDS that serves, and that keeps descriptions, is asked for them."""
        if response.mds_mark.HasField("described"):
            self._served.set()

    async def follow(self, chunkserver_id: Callable[[], int], disk: str) -> None:
        """Runs until it is cancelled."""
        while True:
            await self._served.wait()
            request = cl.FollowDescriptionsRequest(
                chunkserver_id=chunkserver_id(), uuid=disk, have=self.mark, failing=self._failing
            )
            try:
                pause_s = await self._update(request)
            except CopygateError as error:
                log.debug("cannot fetch the volume descriptions: %s", error)
                self._served.clear()  # the heartbeats report what is wrong
                continue
            except (sqlite3.Error, OSError) as error:
                if not self._failing:
                    log.warning("cannot store the volume descriptions: %s; retrying", error)
                self._failing, pause_s = True, RETRY_S
            await asyncio.sleep(pause_s)

    async def _update(self, request: cl.FollowDescriptionsRequest) -> float:
        """Returns how long to pause before the next update."""
        page = await self._mds.call(request)
        async with self._busy:
            try:
                while page.HasField("reached"):
                    await asyncio.to_thread(self._file.store, page)
                    if page.complete:
                        self._hear(page.reached)
                        self._failing = False
                        break
                    await asyncio.sleep(page.pause_ms / 1000)
                    request.reached.CopyFrom(page.reached)
                    request.ClearField("after")
                    if page.HasField("after"):
                        request.after = page.after
                    page = await self._mds.call(request)
            finally:
                if request.HasField("reached"):
                    await asyncio.to_thread(self._file.abandon)
        return page.pause_ms / 1000

    async def send(self) -> None:
        """Sends the copy to an MDS that is being recovered. Raises CopygateError."""
        async with self._busy:
            after, more = b"", self.mark is not None
            while more:
                try:
                    page = await asyncio.to_thread(self._file.page, after)
                except (sqlite3.Error, OSError) as error:
                    log.error("cannot read the volume descriptions: %s", error)
                    self._file.mark = None  # so that the recovery asks another chunkserver
                    return
                more = (await self._mds.call(page)).more
                after = page.records[-1].name if page.records else after

    async def close(self) -> None:
        await asyncio.to_thread(self._file.close)
