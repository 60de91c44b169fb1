# SPDX-License-Identifier: BSD-3-Clause
"""Writing clients as the metadata server sees them: they open a volume and watch its number."""

import asyncio
import contextlib

from gateway.proto import nameserver2_pb2 as ns


class Writer:
    """A client that writes a volume and does as it is told; ``breaks``: it goes on too early."""

    def __init__(self, mds, path, *, breaks=0):
        self.mds, self.path, self.breaks = mds, path, breaks
        self.number, self.held, self.holding = 1, 0, False
        self.was_held = 0
        self.stuck = False
        """It does not say that it knows a new number."""
        self.when_held = None
        """What it does before it says that it holds still."""

    async def open(self, *, watches=True, shares=False):
        request = ns.OpenFileRequest(fileName=self.path, numbered=not shares, watches=watches)
        request.process.program = "test"
        self.session = (await self.mds.call(request, ns.OpenFileResponse)).protoSession.sessionID
        if shares:
            return self
        request = ns.IncreaseFileEpochRequest(
            fileName=self.path, sessionID=self.session, numbered=True
        )
        assert (await self.mds.call(request, ns.IncreaseFileEpochResponse)).statusCode == ns.kOK
        return self

    async def watch(self):
        while True:
            request = ns.WatchFileRequest(
                fileName=self.path, sessionID=self.session, seqNum=self.number,
                held=self.held or None, holding=self.holding or None,
            )  # fmt: skip
            told = await self.mds.call(request, ns.WatchFileResponse)
            if told.statusCode != ns.kOK:
                return
            if told.HasField("fileInfo"):
                self.number, self.holding = told.fileInfo.seqNum, False
                if self.stuck:
                    return
                if self.breaks:
                    self.breaks, self.held = self.breaks - 1, 0
            elif told.hold:
                if self.when_held:
                    await self.when_held()
                self.held, self.holding = told.hold, True
                self.was_held += 1
            elif self.holding:
                self.held, self.holding = 0, False


@contextlib.asynccontextmanager
async def watching(writers):
    tasks = [asyncio.create_task(writer.watch()) for writer in writers]
    yield writers
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
