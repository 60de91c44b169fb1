# SPDX-License-Identifier: BSD-3-Clause
"""Two `copygate iscsi serve` for one volume, and their faults. Not a part of the model."""

import asyncio
import contextlib
import logging
import re
from collections.abc import AsyncIterator, Iterator

from support import iscsi, isolation, scsi
from support.iscsi_service import PREFIX, Iscsi
from support.process import free_port, runs
from support.raw_iscsi import RawSession
from support.stack import Stack, hanging
from support.waiting import eventually
from support.windows.cluster import Node
from support.windows.timers import Timers

log = logging.getLogger(__name__)

FAULTS = ("kill", "pause", "cut")
VOLUME = "disk"
TARGET = f"{PREFIX}:{VOLUME}"


def missing() -> str | None:
    """Why the gateways cannot run here, or None."""
    return iscsi.missing() or isolation.missing()


def _storage_ports(stack: Stack) -> list[int]:
    if stack.ceph is None:
        return stack.chunkserver_ports
    addresses = stack.ceph.conf.read_text() + stack.ceph.ceph("osd", "dump")
    return sorted({int(port) for port in re.findall(r"v2:127\.0\.0\.1:(\d+)", addresses)})


class Gateway:
    """Runs in a network namespace of its own. Its number is its port group."""

    def __init__(self, stack: Stack, number: int, cleanup: contextlib.ExitStack) -> None:
        port = free_port()
        self.number = number
        self.portal = f"127.0.0.1:{port}"
        cluster = [*stack.mds_ports, *stack.grpc_ports, *_storage_ports(stack)]
        self._host = isolation.Host(cluster, port)
        cleanup.callback(self._host.close)
        self._service = Iscsi(stack, f"g{number}")
        cleanup.callback(self._service.close)
        self._service.daemon.argv[:0] = self._host.wrapper
        self._service.daemon.launch()
        self._tgtd: int | None = None  # None while the gateway is meant to be down

    def export(self, *options: str) -> None:
        self._service.daemon.wait_ready()
        self._service.export(VOLUME, "--portal", self.portal, "--group", str(self.number), *options)
        [self._tgtd] = self._service.tgtds()

    def assert_tgtd_never_exited(self) -> None:
        assert self._tgtd is None or runs(self._tgtd), f"tgtd of gateway {self.number} has exited"

    def states(self) -> dict[int, int]:
        """The access state of each port group, as reported here. Empty if the login fails."""
        with contextlib.suppress(OSError), RawSession(self.portal, TARGET) as session:
            answer = session.run(scsi.report_target_port_groups(), in_length=4096)
            if answer.status == scsi.GOOD:
                return {group.group: group.state for group in scsi.port_groups_of(answer.data)}
        return {}

    @contextlib.asynccontextmanager
    async def fault(self, kind: str) -> AsyncIterator[None]:
        """The gateway is dead, stopped by SIGSTOP, or cut off from the cluster inside the block."""
        self.assert_tgtd_never_exited()
        log.info("gateway %d: %s", self.number, kind)
        if kind == "kill":
            [tgtd], self._tgtd = self._service.tgtds(), None
            self._service.daemon.kill()
            await eventually(lambda: not runs(tgtd), "tgtd to exit with its gateway")
            yield
            self._service.daemon.launch()
            await eventually(lambda: asyncio.to_thread(self.states), "the portal", interval=0.1)
            [self._tgtd] = self._service.tgtds()
        elif kind == "pause":
            with hanging(self._service.daemon):
                yield
        else:
            assert kind == "cut", kind
            self._host.cut()
            try:
                yield
            finally:
                self._host.rejoin()
        log.info("gateway %d: end of %s", self.number, kind)


class GatewayPair:
    def __init__(self, first: Gateway, second: Gateway) -> None:
        self.both = (first, second)

    async def roles(self) -> dict[str, Gateway]:
        """Waits until both gateways agree which is "active" and which is "standby"."""

        async def agreed() -> dict[str, Gateway] | None:
            reports = [await asyncio.to_thread(gateway.states) for gateway in self.both]
            for active, standby in (self.both, self.both[::-1]):
                states = {active.number: scsi.ACTIVE_OPTIMIZED, standby.number: scsi.STANDBY}
                if reports == [states, states]:
                    return {"active": active, "standby": standby}
            return None

        roles: dict[str, Gateway] = await eventually(agreed, "one active gateway", interval=0.1)
        return roles

    @contextlib.asynccontextmanager
    async def node(self, number: int, timers: Timers) -> AsyncIterator[Node]:
        """A running node. Its newest path leads to the second gateway."""
        await self.roles()
        node = Node(number, [gateway.portal for gateway in self.both], TARGET, timers)
        async with node.multipath.running():
            yield node


@contextlib.contextmanager
def gateway_pair(stack: Stack, *, shared: bool = False) -> Iterator[GatewayPair]:
    """Creates the volume and exports it. The first gateway starts as the active one."""
    with contextlib.ExitStack() as cleanup:
        pair = GatewayPair(Gateway(stack, 1, cleanup), Gateway(stack, 2, cleanup))
        stack.create_volume(VOLUME, "64M")
        for gateway in pair.both:
            gateway.export(*["--shared"] * shared)
        yield pair
