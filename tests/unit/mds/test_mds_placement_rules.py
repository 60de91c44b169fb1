# SPDX-License-Identifier: BSD-3-Clause
"""Commands and schedulers keep the placement rules, and the status tells when they are broken."""

import pytest
from support.disk_model import GIB, Model

from gateway.api import balance, copysets
from gateway.errors import CopygateError
from gateway.mds.copysets import changes, fencing
from gateway.mds.copysets import copysets as records
from gateway.mds.schedulers import scheduler
from gateway.proto import store_pb2 as st

FIRST = (1, 1)


@pytest.fixture
async def trio(mds):
    """Three replicas on three disks, and disk 4 in another pool."""
    model = await Model(mds).start(2, default=3, scratch=1)
    for zone in "abc":
        await model.add(zone)
    await model.add("d", "scratch")
    await model.settle()
    return model


@pytest.fixture
async def single(mds):
    """One replica on one disk that is 80 % full."""
    model = await Model(mds).start(4, default=1)
    await model.add("a")
    model.sizes.update(dict.fromkeys(model.groups, 20 * GIB))
    await model.settle()
    return model


async def faults(model):
    return "\n".join((await model.status()).placement_faults)


async def change_of(model, key=FIRST):
    [found] = await model.mds.client.list_copysets(copyset=key)
    return copysets.describe(found).change


async def test_commands_refuse_a_disk_of_another_pool(trio):
    with pytest.raises(CopygateError, match="add a chunkserver to pool default"):
        await trio.retire(trio.disks[3])
    with pytest.raises(CopygateError, match="belongs to pool scratch"):
        await trio.retire(trio.disks[3], trio.disks[4])
    with pytest.raises(CopygateError, match="belongs to pool scratch"):
        await trio.mds.client.move_replica(FIRST, 3, 4)
    assert (await trio.status()).healthy


@pytest.mark.parametrize("zones", ["abcc", "abcd", "abcda", "abcde"])
async def test_lost_disk_is_rebuilt_with_the_new_disk_as_target_in_any_zone(mds, zones):
    """Disk 3 is lost, and the last one is new. The balancer has given it replicas meanwhile."""
    model = await Model(mds).start(4, default=3)
    for zone in zones[:-1]:
        await model.add(zone)
    await model.settle()
    lost = model.disks[3]
    await model.lose(lost, seconds=60)
    new = await model.add(zones[-1])
    if zones[-1] not in zones[:-1]:
        key = next(key for key in sorted(model.groups) if lost in model.voters(key))
        source = next(disk for disk in model.voters(key) if disk is not lost)
        await mds.client.move_replica(key, source.id, new.id)
    await model.settle()
    await model.retire(lost, new)
    await model.settle()
    for key in model.groups:
        assert len({disk.zone for disk in model.voters(key) if disk.alive}) == 3


async def test_retire_names_the_zone_if_no_disk_can_stand_in_for_the_target(trio):
    beside_first = await trio.add("a")
    with pytest.raises(CopygateError, match="same zone"):
        await trio.retire(trio.disks[3], beside_first)


async def test_replica_in_another_pool_is_reported_and_repaired_after_a_restart(trio):
    def as_an_earlier_release_did(txn):
        changes.begin(txn, records.find(txn, *FIRST), (4, 3), st.ChangeRecord.ASKED, 1)

    await trio.mds.server.store.run(as_an_earlier_release_did)
    while trio.groups[FIRST].voters_at() != {1, 2, 4}:
        trio.disks[4].copy(GIB)
        await trio.beat()
    await trio.beat()
    await trio.mds.restart()
    trio.mds.end_start_wait()
    await trio.lose(trio.disks[3])
    await trio.settle()
    assert "chunkserver 4 of pool scratch holds copyset 1-1 of pool default" in await faults(trio)
    assert 4 in trio.service.context.table.holders(1), "it has to learn new epochs"
    await trio.add("c")
    await trio.settle()
    assert trio.groups[FIRST].voters_at() == {1, 2, 5}
    assert not await faults(trio)


async def test_two_replicas_in_one_zone_are_reported_and_repaired(trio):
    await trio.relocate(trio.disks[3], "b")
    await trio.settle()
    assert "zone b holds more than one replica of 2 copysets" in await faults(trio)
    await trio.add("c")
    await trio.settle()
    assert (await trio.status()).healthy


async def test_move_within_a_zone_is_no_fault_at_any_stage(trio):
    target = await trio.add("c")
    await trio.mds.client.move_replica(FIRST, 3, target.id)
    while await change_of(trio):
        target.copy(GIB)
        for disk in trio.disks.values():
            await disk.beat(disk)
            assert not await faults(trio)


async def test_commands_refuse_data_that_does_not_fit(single):
    small = await single.add("b", gib=50)
    with pytest.raises(CopygateError, match="do not have enough free space"):
        await single.retire(single.disks[1])
    assert not await single.mds.client.list_copysets(changing=True)
    for number in (1, 2):
        await single.mds.client.move_replica((1, number), 1, small.id)
    with pytest.raises(CopygateError, match="does not have enough free space"):
        await single.mds.client.move_replica((1, 3), 1, small.id)


async def test_retirement_stops_and_resumes_when_its_target_fills_up_and_is_freed(single):
    target = await single.add("b")
    await single.retire(single.disks[1])
    target.other_files = 50 * GIB
    await single.settle()
    assert target.usage == 0.9
    assert "cannot leave the retiring chunkserver 1: no disk of pool" in await faults(single)
    target.other_files = 0
    await single.settle()
    assert not single.disks[1].replicas
    assert not await faults(single)


async def test_new_disk_gets_data_until_the_usage_is_even(single):
    await single.add("b", gib=300)
    await single.settle()
    [pool] = balance.describe(await single.mds.client.schedule()).pools
    assert pool.usage == (0.2, 0.2)
    assert single.service.context.liveness.stored == {1: 80 * GIB}


async def test_slow_copies_do_not_make_the_balancer_overshoot(single):
    new = await single.add("b")
    single.copy_rate, seen = GIB, []
    single.after_tick = lambda: seen.append(new.used)
    await single.settle()
    assert max(seen) == new.used == 40 * GIB


async def test_little_data_stays_on_a_disk_that_other_files_fill(single):
    single.sizes.update(dict.fromkeys(single.groups, GIB // 8 - 20 * GIB))
    single.disks[1].other_files = 60 * GIB
    new = await single.add("b")
    await single.settle()
    assert not new.used


async def test_new_chunks_avoid_a_full_disk(single):
    new = await single.add("b")
    single.disks[1].other_files = 20 * GIB
    await single.beat()
    single.mds.clock.move(1)
    assert single.service.context.choose(1).ids == [number for _, number in sorted(new.replicas)]


async def test_move_shows_bytes_rate_time_left_and_why_it_stalls(single):
    target = await single.add("b")
    await single.mds.client.schedule(paused=True)
    await single.mds.client.move_replica(FIRST, 1, target.id)
    single.copy_rate = GIB // 8
    for _ in range(40):
        await single.tick()
    change = await change_of(single)
    assert (change.size, change.copied, change.rate) == (20 * GIB, target.used, GIB // 8)
    assert change.seconds_left == (20 * GIB - target.used) // change.rate
    assert " of 20 GiB, 128 MiB/s, 0:02:0" in str(change)
    assert not await faults(single)

    single.copy_rate = 0
    await single.tick(61)
    assert (await change_of(single)).stall.startswith("no progress for 60 s")
    assert not (await single.status()).healthy
    single.copy_rate = GIB
    await single.tick()
    assert not await faults(single)
    await single.lose(target, 31)
    assert "is stalled: chunkserver 2 is offline" in await faults(single)


async def test_failing_scheduler_is_reported_and_other_pools_are_served(trio, monkeypatch):
    recover = scheduler.recover

    def defective(cluster, *needs):
        if cluster.pool == 1:
            raise KeyError(4)
        return recover(cluster, *needs)

    await trio.add("e", "scratch")
    with monkeypatch.context() as patch:
        patch.setattr(scheduler, "recover", defective)
        await trio.set_replicas("scratch", 2)
        await trio.settle()
        assert "placing the replicas of pool default (KeyError: 4)" in await faults(trio)
    assert len(trio.voters((2, 1))) == 2
    await trio.tick()
    assert not await faults(trio)


async def test_replica_count_is_followed_in_both_directions(single):
    for zone in "bc":
        await single.add(zone)
    context = single.service.context

    def fewest_voters():
        return fencing.instructions(context.table, context.liveness, 1, context.now_ms()).replicas

    await single.set_replicas("default", 3)
    assert fewest_voters() == 1, "fencing must not count on replicas that do not exist yet"
    await single.settle()
    assert {len(group.voters) for group in single.groups.values()} == {3}
    assert fewest_voters() == 3
    await single.set_replicas("default", 1)
    await single.settle()
    assert {len(group.voters) for group in single.groups.values()} == {1}
    assert sorted(disk.used // GIB for disk in single.disks.values()) == [20, 20, 40]


async def test_return_of_a_machine_creates_no_copysets(mds):
    model = await Model(mds).start(8, default=3)
    for zone, gib in (("a", 400), ("b", 400), ("c", 400), ("d", 100), ("d", 100), ("e", 100)):
        await model.add(zone, gib=gib)
    await model.settle()
    before = len(await mds.client.list_copysets())
    for disk in model.disks.values():
        mds.clock.move(5)
        for other in model.disks.values():
            other.alive = other.zone != "a"
        await model.beat()
        await disk.register(disk)
    assert len(await mds.client.list_copysets()) == before
