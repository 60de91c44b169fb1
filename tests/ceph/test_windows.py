# SPDX-License-Identifier: BSD-3-Clause
# ruff: noqa: F401, F811
"""The model of Windows against two gateways of a linked volume."""

import asyncio
import json

import pytest
from interop import test_windows_mpio as mpio
from interop.conftest import targets
from interop.test_iscsi_windows_replay import (
    target,
    test_replay_of_a_windows_cluster_node_from_discovery_to_quick_format,
)
from interop.test_windows_mpio import pair, pytestmark, shared_pair
from support.waiting import eventually
from support.windows.gateways import VOLUME
from support.windows.timers import Timers
from support.windows.workload import Workload


async def test_io_resumes_after_ceph_blocklists_the_active_gateway(pair, stack, ceph):
    """tcmu-runner#642. No path fails, so Windows activates none."""

    async def owners():
        listed = await asyncio.to_thread(
            ceph.rbd, "lock", "ls", "--format=json", stack.images[VOLUME]
        )
        return {lock["address"] for lock in json.loads(listed)}

    async def replaced():
        return await owners() - {evicted}

    async with pair.node(1, Timers()) as node:
        workload = Workload(node.disk, 0, 1)
        async with workload.running():
            await workload.progress()
            [evicted] = await owners()
            await asyncio.to_thread(ceph.ceph, "osd", "blocklist", "add", evicted)
            await eventually(replaced, "a new owner of the lock", interval=1)
            await workload.progress()
        await workload.verify(node.disk)


@pytest.mark.timeout(3600)
async def test_campaign_with_default_timers_loses_no_write(shared_pair):
    await mpio.test_campaign_with_default_timers_loses_no_write(shared_pair)
