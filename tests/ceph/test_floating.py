# SPDX-License-Identifier: BSD-3-Clause
"""The model of Windows, at its default timers, uses a linked image through a floating address."""

import asyncio
import json
import time

import pytest
from chaos.floating import site as sites
from chaos.floating.site import CHEAP, CLIENTS, FLOATING, STORE
from support.ceph import POOL, USER, Ceph
from support.iscsi_service import PREFIX
from support.tools import CLEAN_ENV
from support.windows.cluster import Node
from support.windows.timers import Timers
from support.windows.workload import Workload

pytestmark = [
    pytest.mark.timeout(400),
    pytest.mark.skipif(bool(sites.missing()), reason=str(sites.missing())),
]


@pytest.fixture(autouse=True)
def _ceph_conf(tmp_path, monkeypatch):
    """The gateways cannot reach the shared cluster on this machine's loopback."""
    monkeypatch.setitem(CLEAN_ENV, "CEPH_CONF", str(tmp_path / "ceph/ceph.conf"))


async def _longest_pause(workload, failure):
    """Runs `failure` in a thread, and waits for writes after it."""

    async def fail():
        await asyncio.to_thread(failure)
        await workload.progress()

    task = asyncio.create_task(fail())
    longest, count, since = 0.0, workload.acknowledged, time.monotonic()
    while not task.done():
        await asyncio.sleep(0.02)
        longest = max(longest, time.monotonic() - since)
        if workload.acknowledged != count:
            count, since = workload.acknowledged, time.monotonic()
    await task
    return longest


async def _survive_failures(site, ceph, image):
    async def lock_owner():
        listed = await asyncio.to_thread(ceph.rbd, "lock", "ls", "--format=json", image)
        [lock] = json.loads(listed)
        return lock["address"]

    node = Node(1, [sites.portal()], f"{PREFIX}:disk", Timers())
    async with node.multipath.running():
        workload = Workload(node.disk, 0, 1)
        async with workload.running():
            await workload.progress()
            first, dead = site.holder(), await lock_owner()
            off = await _longest_pause(
                workload, lambda: site.power_off(first, after_acknowledging=True)
            )
            assert dead in await asyncio.to_thread(ceph.ceph, "osd", "blocklist", "ls")
            second = site.holder()
            planned = await _longest_pause(workload, lambda: site.shut_down(second))
            assert (await lock_owner()).startswith(f"{site.network.address(site.holder())}:")
        await workload.verify(node.disk)
    print(f"pauses: power-off {off:.1f} s, planned stop {planned:.1f} s")


def test_image_survives_a_power_off_and_a_planned_stop_of_the_holder(tmp_path):
    with (
        sites.running(tmp_path / "site", CHEAP) as site,
        site.network.entered(STORE),
        Ceph(tmp_path / "ceph", address=site.network.address(STORE)) as ceph,
        site.network.entered(CLIENTS),
    ):
        image = ceph.create_image("1G")
        site.copygate("volume", "link", "disk", f"rbd:{POOL}/{image}", "--ceph-user", USER)
        address = sites.with_prefix(FLOATING)
        site.copygate("iscsi", "export", "disk", "--floating", address, "--anyone")
        asyncio.run(_survive_failures(site, ceph, image))
