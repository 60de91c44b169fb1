# SPDX-License-Identifier: BSD-3-Clause
"""How long the model of Windows (tests/support/windows) waits when an iSCSI gateway fails."""

import asyncio
import shutil
import time
from pathlib import Path

from chaos import network
from chaos.availability import power
from loads import say
from support import scsi
from support.raw_iscsi import RawSession
from support.stack import Stack
from support.waiting import eventually
from support.windows import gateways
from support.windows.gateways import TARGET, GatewayPair
from support.windows.timers import Timers
from support.windows.workload import REGION, Workload
from targets import Target

_TARGETS = (
    ("cut_off_s", "Windows model, IO pause after the active gateway is cut off", 25.0),
    ("register_dead_standby_s", "iSCSI, registration beside a dead standby gateway", 5.0),
    ("register_dead_active_s", "iSCSI, registration beside a dead active gateway", 5.0),
    ("power_off_s", "iSCSI, a standby becomes active when the leading MDS dies too", 15.0),
    ("power_off_asked_s", "iSCSI, the same when a host activates it after 4 s", 10.0),
)


async def _failover_pause(pair: GatewayPair) -> float:
    """Seconds from the cut until the other gateway completes IO, with Windows' default timers."""
    async with pair.node(1, Timers()) as node:
        roles = await pair.roles()
        workload = Workload(node.disk, REGION, seed=1)
        async with workload.running():
            await workload.progress()
            async with roles["active"].fault("cut"):
                start = time.monotonic()
                await eventually(lambda: node.multipath.completed[roles["standby"].portal], "IO")
                pause_s = time.monotonic() - start
        await workload.verify(node.disk)
    return pause_s


async def _registration(pair: GatewayPair, dead: str, key: int) -> float:
    """Seconds of a REGISTER on the surviving gateway, directly after the kill of the other.

    Windows would also hold the REGISTER on the dead path for LinkDownTime. That is not included.
    """
    roles = await pair.roles()
    victim = roles.pop(dead)
    [survivor] = roles.values()
    cdb = scsi.persistent_out(scsi.REGISTER_AND_IGNORE)
    with RawSession(survivor.portal, TARGET) as session:
        async with victim.fault("kill"):
            start = time.monotonic()
            answer = session.run(cdb, scsi.reserve_parameters(0, key))
            seconds = time.monotonic() - start
    if answer.status != scsi.GOOD:
        raise RuntimeError(f"REGISTER beside a dead {dead} gateway failed: {answer}")
    return seconds


async def _measure(pair: GatewayPair) -> dict[str, float]:
    return {
        "cut_off_s": await _failover_pause(pair),
        "register_dead_standby_s": await _registration(pair, "standby", key=1),
        "register_dead_active_s": await _registration(pair, "active", key=2),
    }


def measure_windows(folder: Path) -> dict[str, float]:
    """Measures each figure once, because timers determine them. Empty if it cannot run here."""
    if reason := gateways.missing():
        say(f"windows: skipped: {reason}")
        return {}
    say("windows: failover and registrations")
    with Stack(folder / "windows") as stack, gateways.gateway_pair(stack, shared=True) as pair:
        found = asyncio.run(_measure(pair))
    shutil.rmtree(stack.folder)
    if reason := network.missing():
        say(f"windows: power-off: skipped: {reason}")
        return found
    for name, request_s in (("power_off_s", None), ("power_off_asked_s", 4.0)):
        say("windows: power-off of the machine that leads")
        found[name] = power.measure(folder / name, request_s)
        shutil.rmtree(folder / name)
    return found


def judge_windows(found: dict[str, float]) -> list[Target]:
    """The targets that were measured."""
    return [
        Target(what, limit, found[name], False, "s", "")
        for name, what, limit in _TARGETS
        if name in found
    ]
