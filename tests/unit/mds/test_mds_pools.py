# SPDX-License-Identifier: BSD-3-Clause
"""Pools as operators see and change them, and the health verdict."""

import asyncio
import io
import threading

import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.groups import World

from gateway.api import problems, topology
from gateway.api.pools import Pools
from gateway.base.session import Session
from gateway.errors import (
    BusyError,
    ConfigError,
    InvalidArgumentError,
    NotFoundError,
    OperationCancelledError,
)
from gateway.health import health, reachability
from gateway.mds import metrics
from gateway.mds.volumes import provisioned
from gateway.proto import cluster_pb2 as cl
from gateway.redundancy import usable_bytes
from gateway.volumes.space import free_bytes

MIB, GIB, TIB = 1 << 20, 1 << 30, 1 << 40


@pytest.fixture(autouse=True)
def no_probes(monkeypatch):
    """The simulated chunkservers have no data path."""
    monkeypatch.setattr(reachability, "probe", lambda *_: reachability.Unreachable())


async def call(mds, operation):
    """Runs blocking library code against the server."""

    def run():
        with Session(mds.server.address, mds.server.grpc_address, "alice") as session:
            return operation(session)

    return await asyncio.to_thread(run)


async def set_replicas(mds, number, pool="default", **options):
    options = {"wait": False} | options
    return await call(mds, lambda session: Pools(session).set_replicas(pool, number, **options))


async def apply(mds, text):
    return await call(mds, lambda session: topology.apply(session, io.BytesIO(text.encode())))


def warnings_of(status):
    """Without the one that every open cluster has."""
    return [text for text in status.warnings if "the cluster is open" not in text]


async def verdict(mds):
    """The status, after checking that `cluster check` and the metrics agree with it."""
    status, report = await call(mds, lambda s: (health.status(s), problems.check(s)))
    page = metrics.describe(await mds.client.status(), await mds.client.schedule())
    values = {m.name: m.samples for m in text_string_to_metric_families(page)}
    assert report.healthy == status.healthy == values["copygate_mds_healthy"][0].value
    assert status.healthy == (not any(problem.serious for problem in report.problems))
    assert status.healthy == (not status.faults) == (not status.next)
    return status


def space(room):
    return cl.SpaceReport(
        shortage=cl.SpaceReport.NONE, nearly_full=room < TIB // 10, room_bytes=room,
        free_inodes=0, total_inodes=0,
    )  # fmt: skip


@pytest.fixture
async def single(mds):
    """One replica on one chunkserver, created with --replicas 1."""
    await mds.remake(replicas=1, copysets_per_chunkserver=1, schedule_interval_s=0.02)
    made = World(mds)
    await made.add(1)
    await made.beat(2)
    return made


@pytest.mark.parametrize(
    ("zones", "replicas", "usable"),
    [([1, 1, 4], 3, 1), ([1, 1, 4], 2, 2), ([1, 1, 4], 1, 6), ([3] * 4, 3, 4), ([9, 9], 3, 0)],
)
def test_usable_space_is_limited_by_the_zones(zones, replicas, usable):
    assert usable_bytes(zones, replicas) == usable


async def test_silent_follower_is_a_fault_after_three_heartbeats(world, mds):
    assert (await verdict(mds)).healthy
    mds.clock.move(3)
    await world.beat(without=[3])
    status = await verdict(mds)
    assert (status.state, status.pools[0].state) == ("degraded", "degraded")
    assert [server.state for server in status.chunkservers] == ["online", "online", "unstable"]
    await world.beat()
    assert (await verdict(mds)).healthy


async def test_replica_that_has_stopped_is_a_fault(world, mds):
    world.groups[1, 1].silent.add(3)
    await world.beat()
    assert (await verdict(mds)).copysets.degraded == 1
    assert (await world.copyset()).state == cl.CopysetStatus.DEGRADED


@pytest.mark.parametrize(("room", "healthy"), [(3 * MIB, False), (GIB, False), (50 * GIB, True)])
async def test_disk_is_a_fault_shortly_before_it_is_full(world, mds, room, healthy):
    await world.servers[1].beat(mds.client, space=space(room))
    status = await verdict(mds)
    assert status.healthy == healthy == (status.pools[0].state == "healthy")
    [text] = warnings_of(status) if healthy else status.faults
    assert "chunkserver 2 is nearly full" in text


async def test_empty_pool_is_a_warning_until_it_has_a_volume(world, mds):
    await apply(mds, '[[pool]]\nname = "fast"')
    status = await verdict(mds)
    assert status.healthy
    assert "pool fast has no chunkserver" in warnings_of(status)[0]
    await mds.client.create_volume("/v", GIB, pool="fast")
    status = await verdict(mds)
    assert [pool.state for pool in status.pools] == ["healthy", "unavailable"]
    assert "pool fast is short of zones" in status.faults[0]


async def test_named_pool_with_too_few_zones_is_unavailable(world, mds, beat):
    await apply(mds, '[[pool]]\nname = "fast"')
    joined = await mds.add_chunkserver(4, pool="fast")
    await mds.client.heartbeat(beat(4, joined.chunkserver_id))
    status = await verdict(mds)
    assert status.state == "unavailable"
    assert "--pool fast in 2 more zones" in status.next[0]


@pytest.mark.parametrize(
    ("fields", "state"),
    [
        ({"etcd": [{"address": "a", "problem": "refuses writes: denied"}]}, "unavailable"),
        ({"etcd": [{"address": "a", "problem": "no answer"}, {"address": "b"}]}, "degraded"),
        ({"placement_faults": ["a move is stalled"]}, "degraded"),
    ],
)
async def test_faults_of_etcd_and_placement_are_not_healthy(world, mds, fields, state):
    report = await mds.client.status()
    report.MergeFrom(cl.ClusterStatusResponse(**fields))
    status = health.describe(report, "", {})
    assert (status.state, len(status.faults)) == (state, 1)


async def test_list_counts_the_space_and_volumes_of_each_pool(world, mds, monkeypatch):
    monkeypatch.setattr(provisioned, "STEP", 2)
    await apply(mds, '[[pool]]\nname = "fast"')
    for name, size, pool in (("a", 1, ""), ("b", 2, "default"), ("c", 4, "fast"), ("d", 8, "")):
        await mds.client.create_volume(f"/{name}", size * GIB, pool=pool)
    await mds.client.delete("/d")
    for server, room in zip(world.servers, (200, 300, 900), strict=True):
        await server.beat(mds.client, space=space(room * GIB))
    default, fast = await call(mds, lambda session: Pools(session).list())
    assert (default.raw, default.usable, default.free) == (3 * TIB, TIB, 200 * GIB)
    assert (default.volumes, default.provisioned) == (2, 3 * GIB)
    assert (fast.name, fast.raw, fast.volumes, fast.provisioned) == ("fast", 0, 1, 4 * GIB)


async def report_data(world, size, *, without=(), rooms=(TIB // 2,) * 3):
    """Heartbeats in which every replica has this size."""
    for server, room in zip(world.servers, rooms, strict=True):
        if server.number not in without:
            reports = server._reports()
            for report in reports:
                report.stored_bytes = size
            request = cl.HeartbeatRequest(
                chunkserver_id=server.id, uuid=server.uuid, capacity_bytes=TIB,
                used_bytes=TIB - room, copysets=reports, space=space(room),
                installation={"knows_grants": True},
            )  # fmt: skip
            await world.mds.client.heartbeat(request)


async def test_lost_chunkserver_raises_neither_used_nor_free_space(world, mds):
    await report_data(world, 10 * GIB)
    [before] = (await verdict(mds)).pools
    mds.clock.move(3600)
    await report_data(world, 10 * GIB, without=[3])
    [after] = (await verdict(mds)).pools
    assert (before.used, after.used) == (20 * GIB, 20 * GIB)
    assert (before.free, after.free, after.zones_missing) == (TIB // 2, TIB // 2, 1)


async def test_free_space_leaves_out_a_full_disk_while_a_majority_has_room(world, mds):
    for rooms, free in (
        ((0, 200, 300), 200),
        ((1, 200, 300), 200),
        ((0, 1, 300), 1),
        ((0, 0, 300), 0),
    ):
        await report_data(world, GIB, rooms=[room * GIB for room in rooms])
        assert (await verdict(mds)).pools[0].free == await call(mds, free_bytes) == free * GIB


async def test_free_space_is_known_after_a_failover_while_a_machine_is_down(world, mds):
    await mds.restart()
    mds.end_start_wait()
    await report_data(world, GIB, without=[3])
    mds.clock.move(10)
    await report_data(world, GIB, without=[3])
    assert (await verdict(mds)).pools[0].free == await call(mds, free_bytes) == TIB // 2


async def test_growth_needs_space_for_the_new_replicas(single, mds):
    for number in (2, 3):
        await single.add(number)
    await single.beat(2)
    await report_data(single, 100 * GIB, rooms=(TIB // 2, TIB // 2, 100 * GIB))
    with pytest.raises(BusyError, match="the pool holds 300 GiB"):
        await set_replicas(mds, 3)
    await report_data(single, 100 * GIB)
    assert not (await set_replicas(mds, 3)).complete
    assert (await verdict(mds)).pools[0].missing_bytes == 600 * GIB


async def test_two_replicas_get_a_warning_by_every_route(mds, caplog):
    await mds.remake(replicas=2)
    assert "pool default has two replicas" in caplog.text
    result = await apply(mds, '[[pool]]\nname = "a"\n[[pool]]\nname = "b"\nreplicas = 1')
    assert [text[:12] for text in result.warnings] == ["pool a has t"]
    assert "pool b has two replicas" in (await set_replicas(mds, 2, "b")).warnings[0]
    assert sum("two replicas" in text for text in (await verdict(mds)).warnings) == 3


async def test_bad_changes_are_refused_and_change_nothing(world, mds):
    for number, pool, error, text in (
        (0, "default", InvalidArgumentError, "between 1 and 7"),
        (8, "default", InvalidArgumentError, "between 1 and 7"),
        (3, "none", NotFoundError, "available pools: default"),
        (4, "default", BusyError, "are in only 3"),
        (1, "default", InvalidArgumentError, "must be confirmed"),
    ):
        with pytest.raises(error, match=text):
            await set_replicas(mds, number, pool)
    mds.clock.move(3)
    await world.beat(without=[3])
    with pytest.raises(BusyError, match="chunkserver 3 has just stopped responding"):
        await set_replicas(mds, 1, allow_fewer=True)
    assert (await mds.client.status()).replicas == 3


async def test_growth_is_refused_while_a_replica_has_a_local_address(single, mds):
    await mds.add_chunkserver(2, ip="192.0.2.2")
    with pytest.raises(BusyError, match=r"chunkserver 1 listens at 127\.0\.0\.1"):
        await set_replicas(mds, 2)


async def test_change_continues_after_cancellation_and_can_be_reversed(single, mds):
    for number in (2, 3):
        await single.add(number)
    mds.clock.move(30)
    await single.beat(2)
    await mds.client.schedule(paused=True)
    cancel, notices = threading.Event(), []

    def notice(text):
        notices.append(text)
        cancel.set()

    with pytest.raises(OperationCancelledError):
        await set_replicas(mds, 3, wait=True, cancel=cancel, notice=notice)
    assert "paused" in notices[0]
    assert (await verdict(mds)).pools[0].missing_replicas == 2 * len(single.groups)
    await mds.client.schedule(paused=False)
    for number, previous in ((3, 3), (1, 3)):
        steps = []
        options = {"wait": True, "allow_fewer": True, "progress": steps.append}
        task = asyncio.create_task(set_replicas(mds, number, **options))
        await single.until(task.done, "the change")
        assert (task.result().previous_replicas, task.result().complete) == (previous, True)
        for copyset in await mds.client.list_copysets():
            moves = copyset.change.add and copyset.change.remove  # the balancer may have begun
            assert moves or sum(not member.learner for member in copyset.members) == number
        assert steps[-1].done == steps[-1].total


async def test_reversal_is_not_complete_while_a_replica_is_still_being_added(single, mds):
    for number in (2, 3):
        await single.add(number)
    await single.beat(2)
    await set_replicas(mds, 3)
    await mds.next_scheduler_round()
    await mds.client.schedule(paused=True)
    assert await mds.client.list_copysets(changing=True)
    assert not (await set_replicas(mds, 1, allow_fewer=True)).complete


async def test_server_restarts_with_a_former_number_but_not_with_another(single, mds, caplog):
    for number in (2, 3):
        await single.add(number)
    await set_replicas(mds, 3)
    await mds.restart(replicas=1)
    assert mds.server.replicas == 3
    assert "ignoring --replicas 1" in caplog.text
    await mds.stop()
    with pytest.raises(ConfigError, match="created with 1 replica and now has 3"):
        await mds.start(replicas=5)
    await mds.start(replicas=3)
