# SPDX-License-Identifier: BSD-3-Clause
"""A recovery accounts for chunkservers and copysets that are newer than the metadata."""

import pytest

from gateway.errors import BusyError, NotFitError
from gateway.health import health
from gateway.mds.copysets import copysets
from gateway.mds.rebuild import absent
from gateway.mds.security import users
from gateway.mds.volumes import segments, tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import security_pb2 as sec


def leads(numbers, member=1):
    return [
        cl.CopysetReport(
            logical_pool_id=1, copyset_id=n, leader=True, applied_index=1, last_index=1, term=1,
            member_id=member, members_index=0, members_committed=True,
            members=[cl.MemberReport(member_id=member, learner=False)],
        )
        for n in numbers
    ]  # fmt: skip


async def list_known(mds, beat, mark=None):
    """Begins a recovery, in which chunkserver 1 lists its eight empty copysets."""
    request = beat(copysets=leads(range(1, 9)), mds_mark=mark)
    await mds.client.recover_metadata()
    mds.clock.move(21)
    await mds.client.heartbeat(request)
    mds.clock.move(6)
    wanted = (await mds.client.heartbeat(request)).inventory
    for copyset in wanted.copysets:
        page = cl.InventoryPage(
            run=wanted.run, logical_pool_id=1, copyset_id=copyset.copyset_id, start=0, next=0
        )
        await mds.client.report_inventory(page)


async def test_newer_copysets_are_awaited_and_stop_the_server_when_they_appear(mds, beat):
    await mds.add_chunkserver()
    mark = (await mds.client.heartbeat(beat())).mds_mark
    assert dict(mark.counters) == {"chunkserver_id": 2, "copyset_id": 9}
    mark.revision += 5
    mark.counters.update({"chunkserver_id": 3, "copyset_id": 10, "copyset_id-2": 2})
    await list_known(mds, beat, mark)
    assert list((await mds.client.recover_metadata()).missing) == ["1-9", "2-1"]
    assert (await mds.client.recover_metadata(incomplete=True)).finished
    await mds.restart()
    await mds.client.heartbeat(beat(copysets=leads(range(1, 9))))
    assert (await mds.add_chunkserver(3)).chunkserver_id == 3
    status = await mds.client.status()
    assert not health.describe(status, "", {}).healthy
    assert (status.copysets.copysets, status.copysets.leaderless) == (10, 2)
    state = cl.ReplicaState(logical_pool_id=1, copyset_id=9, member_id=2, term=1, last_index=1)
    late = {"cluster_uuid": status.cluster_uuid, "chunkserver_id": 2, "has_replicas": True}
    with pytest.raises(NotFitError, match="1-9"):
        await mds.add_chunkserver(2, replicas=[state], **late)
    with pytest.raises(NotFitError, match="mds recover"):
        await mds.client.create_volume("v", 1 << 30)


@pytest.mark.parametrize(
    ("user", "remedy"),
    [
        (None, "cluster token"),
        (sec.UserRecord(name="node2", disabled=True), "user enable node2"),
        (sec.UserRecord(name="node2", credential_id=5), "user rotate node2"),
    ],
)
async def test_refused_chunkserver_is_awaited_with_a_remedy(mds, beat, user, remedy):
    await mds.add_chunkserver()
    context = mds.server.term.service.context
    if user is not None:
        await context.store.run(lambda txn: users.put(txn, user))
    await list_known(mds, beat)
    refusal = absent.Refusal("node2", "10.0.0.2", context.now_ms())
    context.age.absent.note_refusal(beat(2, 2, copysets=leads([1], 2)), refusal)
    step = await mds.client.recover_metadata()
    assert (step.finished, remedy in step.stage) == (False, True)
    step = await mds.client.recover_metadata(incomplete=True)
    assert (step.finished, remedy in step.unknown[0]) == (True, True)


async def test_copyset_of_a_lost_newer_machine_is_given_up_by_force(mds, beat):
    await mds.add_chunkserver()
    mark = (await mds.client.heartbeat(beat())).mds_mark
    mark.revision += 5
    mark.counters["copyset_id"] = 10
    await list_known(mds, beat, mark)
    assert (await mds.client.recover_metadata(incomplete=True)).finished
    mds.clock.move(31)
    with pytest.raises(BusyError, match="may have a replica"):
        await mds.client.force_copyset((1, 9))
    await mds.client.heartbeat(beat(copysets=leads(range(1, 9))))
    assert (await mds.client.force_copyset((1, 9))).survivor == 0
    assigned = (await mds.client.heartbeat(beat(copysets=leads(range(1, 9))))).copysets
    assert 9 not in [c.copyset_id for c in assigned], "an empty copyset would read as zeros"
    assert (await mds.client.status()).copysets.leaderless == 0


async def test_recovery_keeps_the_segments_of_given_up_copysets(mds, beat):
    """A released segment would read as zeros."""
    await mds.add_chunkserver()
    mark = (await mds.client.heartbeat(beat())).mds_mark
    context = mds.server.term.service.context
    await mds.client.create_volume("/v", 1 << 30)

    def lose_chunks(txn):
        info = tree.find_volume(txn, "/v", None).info
        segments.put(txn, info, segments.make(info, 0, 1, [(i, 9) for i in range(1, 65)]))
        copysets.put_new(txn, (1, 9), [1], copysets.raise_revision(txn))
        copysets.give_up(txn, copysets.find(txn, 1, 9))
        return info

    info = await context.store.run(lose_chunks)
    mark.revision += 50
    await list_known(mds, beat, mark)
    assert not (await mds.client.recover_metadata()).missing
    assert await context.store.run(lambda txn: segments.get(txn, info, 0))
