# SPDX-License-Identifier: BSD-3-Clause
"""Moves a LUN to the gateway that its hosts use (decision 71).

A host with one path cannot activate it. So a standby takes a LUN from the active gateway if that
helps a host and harms none: every host of the active gateway must be logged in here too. The other
gateway then fails the same test, so it does not take the LUN back.
"""

import asyncio
import contextlib
import logging
import math
import time
from collections.abc import Iterator, Mapping, Sequence

from gateway.client._requests import clients_request, logins_request
from gateway.client.mds import MdsClient
from gateway.errors import CopygateError
from gateway.iscsi import luns
from gateway.iscsi.target import Target
from gateway.proto.export_pb2 import GatewayReport

log = logging.getLogger("gateway.iscsi")

CHECK_S = 2.0
SETTLE_S = 6.0
"""A multipath host logs in to its gateways one by one, and their sessions are polled every 5 s."""
PAUSE_S = 30.0
"""Between attempts for one volume. A takeover that fails can still fence the active gateway."""


class Placement:
    """Decides for the standby LUNs of one gateway."""

    def __init__(self, client: MdsClient, gateway: str, targets: Mapping[str, Target]) -> None:
        self._client = client
        self._gateway = gateway
        self._targets = targets
        self._wanted_s: dict[tuple[str, str], float] = {}
        """Since when a move has been justified, by volume and active gateway."""
        self._tried_s: dict[str, float] = {}

    async def run(self) -> None:
        """Runs until it is cancelled."""
        while True:
            await asyncio.sleep(CHECK_S)
            with contextlib.suppress(CopygateError):
                await self.check()

    async def check(self) -> None:
        """Begins the takeovers that are due. Raises a CopygateError."""
        before, self._wanted_s = self._wanted_s, {}
        exported = {lun.volume for target in self._targets.values() for lun in target.wanted.luns}
        self._tried_s = {volume: s for volume, s in self._tried_s.items() if volume in exported}
        if not any(target.standby() for target in self._targets.values()):
            return
        asked_s = time.monotonic()
        for target, volume, peer, active in list(self._pairs(await self._client.list_gateways())):
            with contextlib.suppress(CopygateError):
                if await self._is_better_here(target, volume, peer.gateway, active):
                    key = volume, peer.gateway
                    since_s = self._wanted_s[key] = before.get(key, time.monotonic())
                    if asked_s - peer.heard_ms_ago / 1000 >= since_s + SETTLE_S:
                        await self._move(target, volume, peer.gateway)

    def _pairs(
        self, reports: Sequence[GatewayReport]
    ) -> Iterator[tuple[Target, str, GatewayReport, GatewayReport.Target]]:
        """Each standby LUN, with a gateway that reports it as active."""
        for peer in reports:
            for entry in peer.targets if peer.gateway != self._gateway else ():
                if (target := self._targets.get(entry.iqn)) and entry.HasField("recent_hosts"):
                    active = {lun.lun for lun in entry.luns if lun.state == luns.ACTIVE}
                    standby = target.standby()
                    for lun in target.wanted.luns:
                        if lun.number in active and lun.volume in standby:
                            yield target, lun.volume, peer, entry

    async def _is_better_here(
        self, target: Target, volume: str, peer: str, active: GatewayReport.Target
    ) -> bool:
        tried_s, hosts = self._tried_s.get(volume, -math.inf), target.hosts
        if time.monotonic() < tried_s + PAUSE_S:
            return False
        if active.recent_hosts == 0:
            is_needed = bool(hosts.admitted(target.wanted.numbers))
            return is_needed or active.open_portals == 0 < target.open_portals
        if active.recent_hosts >= len(hosts.connected):
            return False
        # A multipath host may activate the other gateway again, so each login earns only one move.
        there = await self._hosts_of(peer, volume)
        return bool(
            there and there <= hosts.connected.keys() and hosts.connected_after(tried_s) - there
        )

    async def _hosts_of(self, peer: str, volume: str) -> set[str]:
        """Empty if they are not known."""
        reply = await self._client.call(logins_request(volume))
        found = (t.logins for one in reply.gateways if one.gateway == peer for t in one.targets)
        return {h for one in found for h in (*(s.initiator for s in one.sessions), *one.departed)}

    async def _move(self, target: Target, volume: str, peer: str) -> None:
        """The report may be outdated, and no other writer must be fenced."""
        reply = await self._client.call(clients_request(volume, writers=True))
        if {writer.process.gateway for writer in reply.clientInfo} == {peer}:
            log.info(
                "[%s] taking %s from %s, which not all hosts reach", target.wanted.iqn, volume, peer
            )
            self._tried_s[volume] = time.monotonic()
            await target.begin_take(volume)
