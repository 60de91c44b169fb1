# SPDX-License-Identifier: BSD-3-Clause
"""The model of Windows uses a path that arrived while its gateway could not serve it."""

import asyncio
import contextlib
import os
import signal

from support import raw_iscsi, scsi
from support.iscsi_service import PREFIX, Iscsi
from support.raw_iscsi import RawSession
from support.stack import hanging
from support.waiting import eventually
from support.windows.cluster import Node
from support.windows.session import Command
from support.windows.timers import Timers

NEVER = "3600"
TIMERS = Timers(reconnect_s=0.1, busy_pause_s=0.01)


@contextlib.asynccontextmanager
async def _registered_node(target):
    node = Node(1, [target.portal()], target.name, TIMERS)
    async with node.multipath.running():
        await node.register()
        yield node


def _connect(target, isid=1):
    session = RawSession(target.portal(), target.name, isid=isid)
    session.run(scsi.test_unit_ready())
    return session


async def test_path_is_used_if_it_arrived_before_the_volume_was_open(targets):
    targets.volume(size="64M")
    with contextlib.closing(Iscsi(targets.stack)) as service:
        service.daemon.start()
        [portal] = service.export("disk")["portals"]
        [tgtd] = service.tgtds()
        node = Node(1, [], f"{PREFIX}:disk", TIMERS)
        async with node.multipath.running():
            with hanging(targets.stack.mds):
                os.kill(tgtd, signal.SIGKILL)
                await eventually(lambda: set(service.tgtds()) - {tgtd}, "a new tgtd")
                node.add_path(portal)
                await eventually(lambda: node.multipath.refused_reports, "a refused report")
            await node.wait_for_paths()


async def test_path_is_registered_after_another_host_has_reset_the_lun(targets):
    targets.volume(size="64M")
    target = targets.gateway("g1", 1)
    async with _registered_node(target) as node:
        with _connect(target) as other, hanging(targets.stack.mds):
            session = node.add_path(target.portal())
            await eventually(lambda: len(node.multipath.paths) == 2, "the new path")
            # The response shows that the gateway has received the REGISTER before it.
            await session.execute(Command(scsi.inquiry(), in_length=255))
            reset = other.manage(raw_iscsi.LUN_RESET)
            assert await asyncio.to_thread(other.wait, [reset])
            await eventually(lambda: node.multipath.refused_registrations, "an aborted REGISTER")
        await node.wait_for_paths()


async def test_path_is_registered_after_the_task_set_was_full(targets):
    targets.volume(size="64M")
    target = targets.gateway("g1", 1, timeout=NEVER)
    async with _registered_node(target) as node:
        with contextlib.ExitStack() as stalled:
            others = [stalled.enter_context(_connect(target, isid)) for isid in (1, 2, 3)]
            stalled.enter_context(hanging(targets.storage))
            for other in others:
                writes = [other.submit(scsi.write16(8 * n, 8), bytes(4096)) for n in range(100)]
                other.execute(scsi.inquiry(), in_length=255)
            assert writes[-1].answer.status == scsi.TASK_SET_FULL
            node.add_path(target.portal())
            await eventually(lambda: node.multipath.refused_registrations, "a refused REGISTER")
        await node.wait_for_paths()


async def test_path_is_registered_after_more_timeouts_than_windows_retries(targets):
    targets.volume(size="64M")
    target = targets.gateway("g1", 1, timeout="1")
    async with _registered_node(target) as node:
        with hanging(targets.stack.mds):
            node.add_path(target.portal())
            # The initiator hides BUSY from MPIO until it has used up its retries.
            await eventually(lambda: node.multipath.refused_registrations, "a refused REGISTER")
        await node.wait_for_paths()
