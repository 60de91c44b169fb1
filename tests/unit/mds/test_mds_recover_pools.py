# SPDX-License-Identifier: BSD-3-Clause
"""`copygate mds recover` restores named pools, with chunkservers that the test plays."""

import pytest

from gateway.errors import CopygateError, ForeignError
from gateway.mds.copysets import changes, chunkservers, pool, topology
from gateway.proto import cluster_pb2 as cl

CLUSTER = "11111111-2222-3333-4444-555555555555"


def knock(mds, number, name, **more):
    fields = {"cluster_uuid": CLUSTER, "chunkserver_id": number, "has_replicas": True}
    return mds.add_chunkserver(number, pool=name, **(fields | more))


async def begin(mds, options):
    with pytest.raises(ForeignError):
        await knock(mds, 1, options[1])
    await mds.client.recover_metadata()
    for number, name in options.items():
        await knock(mds, number, name)


async def finish(mds, beat, holders):
    """``holders`` has the chunkservers of each pool's only copyset; the first is its leader."""
    await mds.client.recover_metadata()
    mds.clock.move(21)
    for pool_id, numbers in holders.items():
        report = cl.CopysetReport(
            logical_pool_id=pool_id, copyset_id=1, leader=True, applied_index=9, last_index=9,
            term=2, member_id=numbers[0], members_index=1, members_committed=True,
            members=[cl.MemberReport(member_id=n, learner=False) for n in numbers],
        )  # fmt: skip
        answer = await mds.client.heartbeat(beat(numbers[0], numbers[0], copysets=[report]))
        await mds.client.report_inventory(
            cl.InventoryPage(
                run=answer.inventory.run, logical_pool_id=pool_id, copyset_id=1, start=0, next=0
            )
        )
    result = await mds.client.recover_metadata()
    assert result.finished
    return result


def declare(mds, *names):
    wanted = cl.Topology(pools=[cl.Topology.Pool(name=name) for name in names])
    return mds.server.store.run(lambda txn: topology.apply(txn, wanted))


def pools(mds):
    return mds.server.store.run(
        lambda txn: {pool.name_of(p): (p.logical_pool_id, p.replicas) for p in pool.scan(txn)}
    )


@pytest.mark.parametrize("declared", [(), ("slow", "idle", "fast")])
async def test_pools_get_the_names_that_their_chunkservers_give(mds, beat, declared):
    await declare(mds, *declared)
    await begin(mds, {1: "", 2: "fast", 3: "fast", 4: "slow", 5: "idle"})
    await mds.restart()  # the chunkservers do not register again
    await finish(mds, beat, {1: [1], 2: [2, 3], 3: [4]})
    await declare(mds, "later")
    found = await pools(mds)
    assert [found[name] for name in ("default", "fast", "slow")] == [(1, 1), (2, 2), (3, 1)]
    assert len(found) == 5
    placed = await mds.server.store.run(lambda t: list(map(changes.pool_of, chunkservers.scan(t))))
    assert placed == [1, 2, 2, 3, found["idle"][0]]


async def test_unnamed_pool_and_refused_chunkserver_are_reported(mds, beat):
    await begin(mds, {1: ""})
    with pytest.raises(CopygateError):
        await knock(mds, 2, "", chunkserver_id=1)
    unknown = "\n".join((await finish(mds, beat, {2: [1]})).unknown)
    assert "the name of pool recovered-2" in unknown
    assert "the chunkserver at 127.0.0.1:8202, which was refused" in unknown


async def test_replicas_that_were_added_after_the_backup_are_kept(mds, beat):
    await mds.remake(copysets_per_chunkserver=1)
    await mds.add_chunkserver()
    await finish(mds, beat, {1: [1, 2, 3]})
    assert await pools(mds) == {"default": (1, 3)}
