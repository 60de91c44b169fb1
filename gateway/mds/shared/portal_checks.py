# SPDX-License-Identifier: BSD-3-Clause
"""Relays the question whether a portal can be served to its gateway, and the answer back.

The MDS cannot call a gateway, so a question travels in the response to the gateway's long poll.
"""

import asyncio
import secrets
from collections.abc import Callable, Sequence

from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto.export_pb2 import GatewayReport, PortalCheck

WAIT_S = 2.0
CHECKS_MAX = 128
"""Of one request: 16 gateways with 8 portals each."""
OPEN_MAX = 1024
PORTAL_MAX = 128


class PortalChecks:
    """`wake` ends the gateways' long polls."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._open: dict[int, tuple[PortalCheck, asyncio.Future[None]]] = {}

    async def ask(self, checks: Sequence[PortalCheck]) -> None:
        """Sets the `problem` of each check that is answered in time."""
        if len(checks) > CHECKS_MAX or any(len(one.portal) > PORTAL_MAX for one in checks):
            raise ClusterRefusalError("INVALID_ARGUMENT", "too many or too long portals")
        if len(self._open) + len(checks) > OPEN_MAX:
            raise ClusterRefusalError("RESOURCE_EXHAUSTED", "too many portals are being checked")
        if not checks:
            return
        for check in checks:
            check.id = secrets.randbits(64)  # a gateway can still hold an answer for another MDS
            self._open[check.id] = check, asyncio.get_running_loop().create_future()
        self._wake()
        try:
            await asyncio.wait([self._open[one.id][1] for one in checks], timeout=WAIT_S)
        finally:
            for check in checks:
                del self._open[check.id]

    def waiting_for(self, report: GatewayReport) -> list[PortalCheck]:
        """The unanswered checks of the gateway that has sent the report."""
        found = (check for check, answer in self._open.values() if not answer.done())
        return [one for one in found if one.gateway == report.gateway and report.checks_portals]

    def hear(self, report: GatewayReport) -> None:
        problems = {one.id: one.problem for one in report.checked}
        for check in self.waiting_for(report):
            if check.id in problems:
                check.problem = problems[check.id]
                self._open[check.id][1].set_result(None)
