# SPDX-License-Identifier: BSD-3-Clause
"""The machine that serves a volume goes away and returns, on a site with the layout FULL.
Or the link between the machines of a PAIR fails."""

import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator

from support.iscsi_service import PREFIX
from support.waiting import eventually
from support.windows.cluster import Node
from support.windows.disk import SECTOR, Disk
from support.windows.timers import WITH_TCP_LIMIT

from chaos.floating.hosts import REST_S, UNUSED, boot, known_to_standbys, writing
from chaos.floating.site import CLIENTS, GATEWAYS, Site, portal

POWER_OFF, SILENT, REBOOT = "power-off", "power-off after acknowledging", "planned reboot"
_PLACES = range(UNUSED, 1 << 30, 32 << 20)


class _Sweep:
    """Checks and overwrites sectors all over the disk, so that it needs every machine's disks."""

    def __init__(self, disk: Disk) -> None:
        self.longest_s = 0.0
        self._disk = disk
        self._rounds = 0

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[_Sweep]:
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(self._work())
            await self.progress()
            self.longest_s = 0.0
            yield self
            await self.progress()
            task.cancel()

    async def progress(self) -> None:
        goal = self._rounds + 2
        await eventually(lambda: self._rounds >= goal, "a whole sweep", limits=2)

    async def _work(self) -> None:
        for self._rounds in itertools.count():
            for offset in _PLACES:
                start = time.monotonic()
                found = int.from_bytes(await self._disk.read(offset, SECTOR), "big")
                assert found == self._rounds, f"offset {offset} has the write {found}"
                await self._disk.write(offset, (found + 1).to_bytes(SECTOR, "big"))
                self.longest_s = max(self.longest_s, time.monotonic() - start)
                await asyncio.sleep(REST_S / 5)


async def _fail(site: Site, machine: str, fault: str) -> None:
    if fault == REBOOT:
        await asyncio.to_thread(site.shut_down, machine)
    else:
        await asyncio.to_thread(site.power_off, machine, after_acknowledging=fault == SILENT)


async def lose_holder(site: Site, volume: str, fault: str, *, leads: bool) -> dict[str, float]:
    """The longest pause of each host in seconds. With `leads` the holder of the floating address
    also leads the MDS and etcd; otherwise it leads neither."""
    target = site.export(volume)
    leader = site.mds_leader()
    holder = leader if leads else next(other for other in GATEWAYS if other != leader)
    site.move_address(holder)
    async with writing(target) as hosts, _Sweep(hosts.node.disk).running() as sweep:
        await known_to_standbys(site, volume)
        await asyncio.to_thread(site.lead_etcd, leader)
        assert (site.holders(), site.mds_leader()) == ([holder], leader)
        await _fail(site, holder, fault)
        await asyncio.gather(hosts.progress(), sweep.progress())
        await eventually(lambda: asyncio.to_thread(_is_degraded, site), "an MDS", interval=1)
        await boot(site, holder)
    site.copygate("iscsi", "unexport", volume, "--force")
    return {"Windows": max(hosts.workload.longest_s, sweep.longest_s), "QEMU": hosts.qemu.longest_s}


async def cut_link(site: Site, volume: str, *, leads_mds: bool, leads_etcd: bool) -> float:
    """The longest pause of Windows while the hosts and the witness reach both data machines, and
    during the repair. The arguments say what the holder of the floating address leads."""
    target = site.export(volume)
    leader = site.mds_leader()
    [other] = {*site.layout.stores} - {leader}
    holder, standby = (leader, other) if leads_mds else (other, leader)
    site.move_address(holder)
    async with writing(target) as hosts, _Sweep(hosts.node.disk).running() as sweep:
        await known_to_standbys(site, volume)
        await asyncio.to_thread(site.lead_etcd, holder if leads_etcd else standby)
        assert (site.holders(), site.mds_leader()) == ([holder], leader)
        site.network.partition(holder, standby)
        await eventually(lambda: len(site.holders()) == 2, "a second holder", interval=0.2)
        remaining = await asyncio.to_thread(site.holder)
        await asyncio.to_thread(site.run, CLIENTS, "ip", "neighbour", "flush", "dev", "eth0")
        await asyncio.gather(hosts.progress(), sweep.progress())
        await eventually(lambda: asyncio.to_thread(_is_degraded, site), "an MDS", interval=1)
        logins = hosts.session.logins
        site.network.heal()
        await asyncio.to_thread(site.healthy)
        assert (site.holders(), hosts.session.logins) == ([remaining], logins)
    site.copygate("iscsi", "unexport", volume, "--force")
    return max(hosts.workload.longest_s, sweep.longest_s)


def _is_degraded(site: Site) -> bool:
    return site.status().get("state") == "degraded"


async def lose_active_path(site: Site, volume: str, fault: str) -> float:
    """The longest pause of Windows with MPIO, a fixed portal on each machine and default timers.
    The lost machine leads neither the MDS nor etcd."""
    site.copygate("volume", "create", volume, "1G")
    site.copygate("iscsi", "export", volume, "--all-gateways", "--anyone")
    site.healthy()
    leader = site.mds_leader()
    site.lead_etcd(leader)
    active = next(other for other in GATEWAYS if other != leader)
    portals = {machine: portal(site.network.address(machine)) for machine in GATEWAYS}
    node = Node(1, [*portals.values()], f"{PREFIX}:{volume}", WITH_TCP_LIMIT)
    async with node.multipath.running(), _Sweep(node.disk).running() as sweep:
        take = ["iscsi", "take", volume, "--run-dir", site.sockets / active]
        await asyncio.to_thread(site.copygate, *take, on=active)
        await sweep.progress()
        before = node.multipath.completed[portals[active]]
        await sweep.progress()
        assert node.multipath.completed[portals[active]] > before, "another path is active"
        await _fail(site, active, fault)
    await boot(site, active)
    site.copygate("iscsi", "unexport", volume, "--force")
    return sweep.longest_s
