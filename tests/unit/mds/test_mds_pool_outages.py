# SPDX-License-Identifier: BSD-3-Clause
"""A change of a pool's replicas or minimum during an outage does what it says, or is refused."""

from itertools import product

import pytest
from gateway.proto.pools_pb2 import SetPoolReplicasRequest
from support.pair_model import PairModel

from gateway.api.pools import _remaining
from gateway.errors import BusyError
from gateway.mds.copysets import pool

MACHINES = ("node1", "node2", "node3")
POOLS = {
    "pair": [(2, 1)],
    "both": [(2, 1), (2, 2)],
    "grown": [(2, 1), (3, None)],
    "shrunk": [(2, 1), (1, None)],
    "two": [],
    "three": [(3, None)],
}
"""The changes that a pool of two replicas has had before. Only the last two have no grants."""
OUTAGES = (*MACHINES, "holder")
CHANGES = ((1, None), (1, 1), (2, None), (2, 1), (2, 2), (3, None), (3, 2))
SOME = {
    ("pair", "node2", 1, None): "complete",
    ("pair", "node1", 2, 2): "refused",
    ("pair", "node2", 3, None): "waiting",
    ("pair", "holder", 1, None): "refused",
    ("both", "node1", 1, None): "complete",
    ("both", "node2", 2, 1): "complete",
    ("grown", "node3", 2, 1): "complete",
}
ALL = [(name, down, *wanted) for name, down, wanted in product(POOLS, OUTAGES, CHANGES)]


async def change(model, replicas, minimum=None):
    request = SetPoolReplicasRequest(
        pool="default", replicas=replicas, min_replicas=minimum, reduce=True, ahead=True
    )
    await model.mds.client.call(request)


async def start(mds, name):
    model = await PairModel(mds).start_pair(disks=1, minimum=None)
    for replicas, minimum in POOLS[name]:
        if replicas == 3:
            await model.add("node3")
        await change(model, replicas, minimum)
        await model.settle()
    return model


async def check_promises(model):
    """Holds what `pool set` and `status` would say now against the copysets."""
    await model.mds.client.schedule()  # with the report of the balance
    status = await model.status()
    [shown], groups = status.pools, model.groups.values()
    alone = [group for group in groups if len(group.voters) == 1]
    if any(group.learners for group in alone):
        assert not [text for text in status.warnings if "IO stops" in text]
    if any(group.leader for group in alone) and len(alone) == len(groups):
        assert shown.free or not any(group.learners for group in alone)
    if _remaining(shown):
        return False
    for group in groups:
        assert len(group.voters | group.learners) == shown.replicas
        is_pair = (shown.replicas, shown.min_replicas) == (2, 1)
        assert not group.learners or (is_pair and shown.sole_copies)
    return True


async def run(model, ticks):
    for _ in range(ticks):
        await check_promises(model)
        await model.tick()
    return await check_promises(model)


async def check_end(model, replicas):
    await model.settle()
    assert await check_promises(model)
    assert {(len(g.voters), len(g.learners)) for g in model.groups.values()} == {(replicas, 0)}
    assert sum(len(disk.replicas) for disk in model.disks.values()) == replicas * len(model.groups)
    assert (await model.status()).faults == ()


async def change_during_outage(mds, name, down, replicas, minimum):
    model = await start(mds, name)
    if not model.of("node3") and (replicas == 3 or down == "node3"):
        await model.add("node3")
        await model.settle()
    before = (await model.status()).pools[0]
    if down == "holder":
        await model.switch("node2", on=False)
        await model.switch("node1", on=False, seconds=60)
        await model.switch("node2", on=True, seconds=60)
        down = "node1"
    else:
        await model.switch(down, on=False, seconds=60)
    try:
        await change(model, replicas, minimum)
    except BusyError:
        result, replicas, minimum = "refused", before.replicas, before.min_replicas
    else:
        result = "complete" if await run(model, 12) else "waiting"
    await model.switch(down, on=True)
    await check_end(model, replicas)
    assert minimum in (None, (await model.status()).pools[0].min_replicas)
    return result


@pytest.mark.parametrize("case", SOME, ids=lambda case: "-".join(map(str, case)))
async def test_change_is_made_or_refused_or_awaits_the_return(mds, case):
    assert await change_during_outage(mds, *case) == SOME[case]


@pytest.mark.parametrize(("name", "down", "replicas", "minimum"), ALL)
async def test_every_change_keeps_its_promise_in_every_outage(mds, name, down, replicas, minimum):
    await change_during_outage(mds, name, down, replicas, minimum)


@pytest.mark.parametrize("replicas", [1, 2])
async def test_pool_that_an_earlier_release_changed_during_an_outage_heals(mds, replicas):
    model = await PairModel(mds).start_pair(disks=1)
    await model.switch("node2", on=False, seconds=60)

    def store(txn):
        record = pool.get(txn, pool.POOL_ID)
        record.replicas, record.continues_alone = replicas, False
        pool.put(txn, record)

    await model.service.context.run(store)
    assert not await check_promises(model)
    if replicas == 1:
        await model.retire(model.of("node2")[0])
    await run(model, 3)
    await model.switch("node2", on=True)
    await check_end(model, replicas)
