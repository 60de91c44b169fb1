# SPDX-License-Identifier: BSD-3-Clause
"""The model of Windows (tests/support/windows) against two gateways that fail."""

import asyncio
import contextlib
import logging
import os
import random
from dataclasses import replace

import pytest
from support.stack import hanging
from support.waiting import PATIENCE, eventually
from support.windows import gateways
from support.windows.gateways import FAULTS
from support.windows.timers import Timers
from support.windows.validation import STEPS, validate
from support.windows.workload import REGION, Workload

pytestmark = pytest.mark.skipif(gateways.missing() is not None, reason=str(gateways.missing()))

NEVER_S = 3600
# Shorter timers where Windows only waits. The deadlines that a gateway must meet are unchanged.
SHORT = Timers(link_down_s=1.5, reconnect_s=0.25, retry_s=0.1, defence_s=0.15)
# Only a timeout detects a paused gateway.
IMPATIENT = replace(SHORT, disk_s=2 * PATIENCE, timeout_delta_s=0, reset_s=PATIENCE)
TIMERS = {"kill": SHORT, "pause": IMPATIENT, "cut": SHORT}


def _pair(stack, caplog, *, shared):
    caplog.set_level(logging.INFO, "support.windows")
    with gateways.gateway_pair(stack, shared=shared) as made:
        yield made
        for gateway in made.both:
            gateway.assert_tgtd_never_exited()


@pytest.fixture
def pair(stack, caplog):
    yield from _pair(stack, caplog, shared=False)


@pytest.fixture
def shared_pair(request, stack, caplog):
    """An indirect parameter is the volume's limit in writes per second."""
    if write_iops := getattr(request, "param", None):
        stack.copygate("pool", "limit", "default", "--write-iops", str(write_iops))
    yield from _pair(stack, caplog, shared=True)


def _workload(node, seed=0):
    return Workload(node.disk, node.number * REGION, seed + node.number)


async def _recovered(pair, *nodes):
    await pair.roles()
    for node in nodes:
        await node.wait_for_paths()


async def _fail_over(pair, node, workload, fault):
    """Fails the active gateway under the running workload, and brings it back."""
    await workload.progress()
    roles = await pair.roles()
    completed, other = node.multipath.completed, roles["standby"].portal
    before = completed[other]
    async with roles["active"].fault(fault):
        await eventually(lambda: completed[other] > before, "IO on the other gateway", limits=2)
        await workload.progress()
    await _recovered(pair, node)
    await workload.progress()


async def _validate_with_fault(pair, workloads, fault, role, first_step):
    """The fault lasts from `first_step` until the second node in `workloads` owns the disk."""
    nodes = list(workloads)
    gateway = (await pair.roles())[role]
    async with contextlib.AsyncExitStack() as faults:

        async def before(step):
            if step == first_step:
                await faults.enter_async_context(gateway.fault(fault))
            elif step == "own":
                await faults.aclose()
                await _recovered(pair, *nodes)

        await validate(*nodes, workloads, before)


@pytest.mark.parametrize("fault", FAULTS)
async def test_io_resumes_on_the_other_gateway_without_a_lost_write(pair, fault):
    async with pair.node(1, TIMERS[fault]) as node:
        workload = _workload(node)
        async with workload.running():
            async with (await pair.roles())["standby"].fault(fault):
                await workload.progress()
            await _recovered(pair, node)
            await _fail_over(pair, node, workload, fault)
        await workload.verify(node.disk)
        assert (await pair.roles())["active"].number == 2, "the volume was taken back"


async def test_io_resumes_without_failover_if_the_gateway_restarts_within_link_down_time(pair):
    async with pair.node(1, replace(SHORT, link_down_s=NEVER_S)) as node:
        workload = _workload(node)
        async with workload.running():
            await workload.progress()
            async with pair.both[0].fault("kill"):
                pass
            await workload.progress()
        await workload.verify(node.disk)
        session = node.multipath.sessions[0]
        assert session.logins > 1 and session.removals == 0
        assert list(node.multipath.completed) == [session.portal]


async def test_io_resumes_if_the_standby_was_cut_off_when_the_active_gateway_died(pair):
    first, second = pair.both
    async with pair.node(1, SHORT) as node:
        workload = _workload(node)
        async with workload.running(), contextlib.AsyncExitStack() as dead:
            await workload.progress()
            async with second.fault("cut"):
                await dead.enter_async_context(first.fault("kill"))
                await eventually(lambda: node.multipath.refused_takeovers, "a refused takeover")
            await workload.progress()
        await workload.verify(node.disk)
        assert node.multipath.completed[second.portal]


async def _add_refused_path(node, gateway):
    session = node.add_path(gateway.portal)
    await eventually(lambda: node.multipath.refused_registrations, "a refused registration")
    return session


@pytest.mark.parametrize("sessions", ["open", "closed"])
async def test_new_path_is_registered_if_the_standby_returns_within_link_down_time(pair, sessions):
    standby = pair.both[1]
    async with pair.node(1, replace(SHORT, link_down_s=NEVER_S)) as node:
        await node.register()
        async with standby.fault("cut"):
            session = await _add_refused_path(node, standby)
            if sessions == "closed":
                await eventually(lambda: not session.connected, "the session to close")
        await node.wait_for_paths()


async def test_new_path_to_the_last_gateway_is_registered_after_an_mds_outage(pair, stack):
    active, standby = pair.both
    async with pair.node(1, SHORT) as node:
        await node.register()
        assert await node.reserve()
        workload = _workload(node)
        async with workload.running(), standby.fault("pause"):
            await workload.progress(10)
            with hanging(stack.mds):
                session = await _add_refused_path(node, active)
                await workload.progress(10)
            await node.wait_for_paths()
            await workload.progress(10)
        await workload.verify(node.disk)
        assert node.multipath.sessions[0].logins == session.logins == 1


@pytest.mark.parametrize(
    ("fault", "role", "step"),
    [
        ("kill", "active", "preempt"),
        ("kill", "standby", "defend"),
        ("pause", "active", "register"),
        ("pause", "standby", "reserve"),
        ("cut", "active", "defend"),
        ("cut", "standby", "preempt"),
    ],
)
async def test_cluster_validation_fences_the_preempted_node(shared_pair, fault, role, step):
    pair = shared_pair
    async with pair.node(1, TIMERS[fault]) as first, pair.node(2, TIMERS[fault]) as second:
        workloads = {node: _workload(node) for node in (first, second)}
        await _validate_with_fault(pair, workloads, fault, role, step)


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("shared_pair", [None, 20], ids=["unlimited", "limited"], indirect=True)
async def test_campaign_with_default_timers_loses_no_write(shared_pair):
    """Every fault in a seeded order: briefly, until the failover, and during validation."""
    pair = shared_pair
    seed = int(os.environ.get("COPYGATE_WINDOWS_SEED", "1"))
    pick = random.Random(seed)
    rounds = [(kind, fault, "active") for kind in ("brief", "failover") for fault in FAULTS]
    rounds += [("validate", fault, role) for fault in FAULTS for role in ("active", "standby")]
    pick.shuffle(rounds)
    async with pair.node(1, Timers()) as first, pair.node(2, Timers()) as second:
        workloads = {node: _workload(node, seed) for node in (first, second)}
        for kind, fault, role in rounds:
            nodes = pick.sample([first, second], 2)
            print(f"seed {seed}: {kind}, {fault} {role}, node {nodes[0].number} first")
            if kind == "validate":
                step = pick.choice(STEPS[: STEPS.index("own")])
                in_order = {node: workloads[node] for node in nodes}
                await _validate_with_fault(pair, in_order, fault, role, step)
                continue
            async with workloads[first].running(), workloads[second].running():
                if kind == "failover":
                    await _fail_over(pair, nodes[0], workloads[nodes[0]], fault)
                else:
                    async with (await pair.roles())[role].fault(fault):
                        await asyncio.sleep(pick.uniform(1, 20))
                await _recovered(pair, *nodes)
                for workload in workloads.values():
                    await workload.progress()
        await workloads[first].verify(second.disk)
        await workloads[second].verify(first.disk)
