# SPDX-License-Identifier: BSD-3-Clause
"""Hosts that write and verify data at a floating address. The event loop must run on CLIENTS."""

import asyncio
import contextlib
import json
import random
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass

from support.waiting import PATIENCE, eventually
from support.windows.cluster import Node
from support.windows.session import Session
from support.windows.timers import WITH_TCP_LIMIT
from support.windows.workload import REGION, Workload

from chaos.floating.site import FLOATING, Site, portal
from gateway.iscsi.holder import LOOK_S, PEERS_S

REST_S = 0.05
UNUSED = 2 * REGION
"""The offset from which no host writes."""
_RANGE, _RANGES = 64 << 10, 16
_PROMPT = b"qemu-io> "


class Qemu:
    """qemu-io, which checks and overwrites ranges of the disk's first MiB. They must be zero."""

    def __init__(self, url: str) -> None:
        self.acknowledged = 0
        self.longest_s = 0.0
        self._url = url
        self._patterns = [0] * _RANGES
        self._stopping = False

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[Qemu]:
        pipe = asyncio.subprocess.PIPE
        argv = ["qemu-io", "--format=raw", "--cache=none", self._url]
        self._process = await asyncio.create_subprocess_exec(
            *argv, stdin=pipe, stdout=pipe, stderr=asyncio.subprocess.STDOUT
        )
        try:
            await self._output()
            self._stopping = False
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._work())
                yield self
                self._stopping = True
            for number in range(_RANGES):
                await self._transfer("read", number)
        finally:
            with contextlib.suppress(ProcessLookupError):
                self._process.kill()
            await self._process.communicate()

    @property
    def contents(self) -> bytes:
        return b"".join(bytes([pattern]) * _RANGE for pattern in self._patterns)

    async def progress(self) -> None:
        goal = self.acknowledged + 5
        await eventually(lambda: self.acknowledged >= goal, "QEMU's writes")

    async def _output(self) -> str:
        try:
            return (await self._process.stdout.readuntil(_PROMPT)).decode()
        except asyncio.IncompleteReadError as error:
            raise AssertionError(f"qemu-io has exited: {error.partial.decode()}") from None

    async def _transfer(self, verb: str, number: int) -> None:
        """QEMU also logs the errors that it retries, so only the command's own words count."""
        command = f"{verb} -P {self._patterns[number]} {number * _RANGE} {_RANGE}\n"
        self._process.stdin.write(command.encode())
        output = await self._output()
        assert f" {_RANGE}/{_RANGE} bytes" in output, f"{command}{output}"
        assert "verification failed" not in output, f"{command}{output}"

    async def _work(self) -> None:
        dice = random.Random(1)
        while not self._stopping:
            number, start = dice.randrange(_RANGES), time.monotonic()
            await self._transfer("read", number)
            self._patterns[number] = self._patterns[number] % 255 + 1
            await self._transfer("write", number)
            self.acknowledged += 1
            self.longest_s = max(self.longest_s, time.monotonic() - start)
            await asyncio.sleep(REST_S)


def url(target: str, lun: int = 1, *, ip: str = FLOATING, login: str = "") -> str:
    return f"iscsi://{login}{portal(ip)}/{target}/{lun}"


@contextlib.asynccontextmanager
async def windows(target: str, number: int = 1, ip: str = FLOATING) -> AsyncIterator[Node]:
    """The model without MPIO, with default timers. No command of it may fail or time out."""
    node = Node(number, [portal(ip)], target, WITH_TCP_LIMIT, mpio=False)
    async with node.multipath.running():
        yield node
    assert not node.multipath.sessions[0].timeouts, "a command has timed out"
    assert not node.failed_commands, "a reservation command has failed"


@dataclass
class Hosts:
    node: Node
    workload: Workload
    qemu: Qemu

    @property
    def session(self) -> Session:
        return self.node.multipath.sessions[0]

    async def progress(self) -> None:
        """Waits until both have completed writes that they began after the call."""
        await asyncio.gather(self.workload.progress(20), self.qemu.progress())


@contextlib.asynccontextmanager
async def writing(
    target: str, *, ip: str = FLOATING, qemu_url: str | None = None
) -> AsyncIterator[Hosts]:
    """Windows and QEMU write before, during and after the block, and then verify everything."""
    async with windows(target, ip=ip) as node:
        workload = Workload(node.disk, REGION, seed=1, rest_s=REST_S)
        async with workload.running(), Qemu(qemu_url or url(target, ip=ip)).running() as qemu:
            hosts = Hosts(node, workload, qemu)
            await hosts.progress()
            yield hosts
            await hosts.progress()
        await workload.verify(node.disk)


async def known_to_standbys(site: Site, volume: str) -> None:
    """Waits until the other gateways can reset the connections that exist now.

    They do not show what they know, so this waits for the MDS and then for two of their polls.
    """

    async def is_reported() -> bool:
        done = await asyncio.to_thread(site.copygate, "iscsi", "sessions", volume, "--json")
        return bool(json.loads(done.stdout)["sessions"])

    await eventually(is_reported, "the report of the sessions", interval=0.5)
    await asyncio.sleep((LOOK_S + 2 * PEERS_S) * PATIENCE)


async def boot(site: Site, machine: str) -> None:
    """Starts what does not run on the machine, and waits for a healthy cluster."""
    await asyncio.to_thread(site.boot(machine))
    await asyncio.to_thread(site.healthy)
