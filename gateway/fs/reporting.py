# SPDX-License-Identifier: BSD-3-Clause
"""The reports of a file metadata service to the MDS, for status, discovery and `cluster secure`."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable

from gateway.base.session import Session
from gateway.daemon import installation
from gateway.errors import CopygateError
from gateway.proto.daemons_pb2 import FileServiceReport

log = logging.getLogger("gateway.fs")

PERIOD_S = 2.0
FINISH_S = 5.0


class Reporter:
    """The service works without the reports, so their failures are not errors."""

    def __init__(self, cluster: Session, report: FileServiceReport) -> None:
        self.report = report
        self._cluster = cluster
        self._wake = asyncio.Event()
        self._sending: asyncio.Future[None] | None = None

    def set_leading(self, leads: bool) -> None:
        self.report.leads = leads
        self._wake.set()

    async def run(self, update: Callable[[FileServiceReport], Awaitable[None]]) -> None:
        """`update` fills in the numbers of a report."""
        while True:
            self._wake.clear()
            await update(self.report)
            self._sending = asyncio.ensure_future(self._send())
            await asyncio.shield(self._sending)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PERIOD_S):
                    await self._wake.wait()

    async def finish(self) -> None:
        """Reports that the service is stopping, after any report that is still in flight."""
        self.report.leads, self.report.stopped = False, True
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(FINISH_S):
                if self._sending is not None:
                    await self._sending
                await self._send()

    async def _send(self) -> None:
        report = FileServiceReport()
        report.CopyFrom(self.report)
        report.installation.CopyFrom(installation.THIS.describe())
        try:
            await asyncio.to_thread(lambda: self._cluster.call(report))
        except CopygateError as error:
            log.debug("cannot report to the cluster's metadata server: %s", error)
