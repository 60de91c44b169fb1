# SPDX-License-Identifier: BSD-3-Clause
"""An empty metadata server takes the place of one that is lost: the steps of the command, with
chunkservers that the test plays."""

import pytest

from gateway.errors import BusyError, ForeignError, NotFitError
from gateway.mds.store import Space
from gateway.mds.volumes import layout, segments
from gateway.proto import cluster_pb2 as cl
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.client import CallError

GIB = 1 << 30
CLUSTER = "11111111-2222-3333-4444-555555555555"
CHUNK = layout.derive(8 << layout.SPREAD_SHIFT | 1, 0, 64)[5]


async def knock(mds, number=4):
    """The registration of a chunkserver that belongs to the lost server's cluster."""
    return await mds.add_chunkserver(
        7, cluster_uuid=CLUSTER, chunkserver_id=number, has_replicas=True, start_id=5, incarnation=3
    )


def report(beat, **changes):
    copysets = [
        cl.CopysetReport(
            logical_pool_id=1, copyset_id=number, leader=True, applied_index=9, last_index=9,
            term=2, member_id=4, members_index=1, members_committed=True,
            members=[cl.MemberReport(member_id=4, learner=False)],
        )
        for number in range(1, 9)
    ]  # fmt: skip
    return beat(
        7, 4, cluster_uuid=CLUSTER, start_id=5, incarnation=4, copysets=copysets,
        mds_mark=cl.MdsMark(revision=70, nonce=1), highest_chunk=CHUNK[0], **changes,
    )  # fmt: skip


async def listed(mds, wanted, chunk_id=CHUNK[0]):
    """The chunkserver sends what is asked for: one chunk of volume 9, and its epoch."""
    for copyset in wanted.copysets:
        page = cl.InventoryPage(
            run=wanted.run, logical_pool_id=1, copyset_id=copyset.copyset_id, start=0, next=0
        )
        if copyset.copyset_id == CHUNK[1]:
            page.chunks.add(chunk_id=chunk_id, file_id=9, volume_offset=3 * GIB + 5 * (16 << 20))
            page.epochs.add(file_id=9, epoch=6)
        assert not await mds.client.report_inventory(page)


async def finish_after_fence(mds, beat):
    """The volume without a description is held, so its epoch is raised and all is listed again."""
    assert "fencing" in (await mds.client.recover_metadata()).stage
    raised = report(beat, epoch_revision=(await mds.client.heartbeat(report(beat))).epoch_revision)
    await listed(mds, (await mds.client.heartbeat(raised)).inventory)
    return await mds.client.recover_metadata()


async def finish_alone(mds, beat, chunk=None, offset=0):
    """The rest of the command, with one chunkserver; it has this chunk of volume 3, or none."""
    leads = [
        cl.CopysetReport(
            logical_pool_id=1, copyset_id=n, leader=True, applied_index=1, last_index=1, term=1,
            member_id=1, members_index=0, members_committed=True,
            members=[cl.MemberReport(member_id=1, learner=False)],
        )
        for n in range(1, 9)
    ]  # fmt: skip
    mds.clock.move(21)
    wanted = (await mds.client.heartbeat(beat(copysets=leads))).inventory
    for copyset in wanted.copysets:
        page = cl.InventoryPage(
            run=wanted.run, logical_pool_id=1, copyset_id=copyset.copyset_id, start=0, next=0
        )
        if chunk is not None and copyset.copyset_id == chunk.copysetID:
            page.chunks.add(chunk_id=chunk.chunkID, file_id=3, volume_offset=offset)
        await mds.client.report_inventory(page)
    assert (await mds.client.recover_metadata()).finished


async def test_an_empty_server_takes_over_a_cluster_when_told_to(mds, beat):
    with pytest.raises(BusyError, match="are contacting this metadata server: none"):
        await mds.client.recover_metadata()
    with pytest.raises(ForeignError):
        await knock(mds)
    assert CLUSTER in (await mds.client.status()).not_fit
    assert not (await mds.client.recover_metadata()).finished
    assert (await knock(mds)).chunkserver_id == 4
    with pytest.raises(NotFitError, match="during metadata recovery"):
        await mds.client.create_volume("new", GIB)
    assert not (await mds.client.heartbeat(report(beat))).HasField("inventory"), "not yet"
    mds.clock.move(21)
    await listed(mds, (await mds.client.heartbeat(report(beat))).inventory)
    told = await finish_after_fence(mds, beat)
    assert told.finished
    assert [(v.id, "striping" in v.unknown) for v in told.unknown_volumes] == [(9, True)]
    [volume] = await mds.client.list("/")
    assert (volume.name, volume.id, volume.size, volume.epoch) == ("recovered-9", 9, 4 * GIB, 7)
    assert "striping" in volume.held
    response = await mds.client.heartbeat(report(beat))
    assert not any(c.create for c in response.copysets)
    assert response.mds_mark.revision > 70
    status = await mds.client.status()
    assert (status.cluster_uuid, status.copysets.copysets, status.not_fit) == (CLUSTER, 8, "")
    assert (await mds.client.create_volume("new", GIB)).id > 9
    await mds.restart()
    await mds.client.heartbeat(report(beat))
    await mds.client.delete("new")


async def test_a_server_with_volumes_takes_nobody_over(mds):
    await mds.client.create_volume("mine", GIB)
    with pytest.raises(ForeignError):
        await knock(mds)
    with pytest.raises(BusyError, match="already has volumes"):
        await mds.client.recover_metadata()
    await mds.client.create_volume("another", GIB)


async def test_a_chunkserver_of_another_cluster_has_no_say_in_what_there_is(mds, beat):
    with pytest.raises(ForeignError):
        await knock(mds)
    await mds.client.recover_metadata()
    await knock(mds)
    mds.clock.move(21)
    await listed(mds, (await mds.client.heartbeat(report(beat))).inventory)
    stray = report(beat)
    stray.cluster_uuid = CLUSTER.replace("1", "6")
    for copyset in stray.copysets:
        copyset.term = 99
        copyset.members[0].member_id = 8
    with pytest.raises(ForeignError):
        await mds.client.heartbeat(stray)
    assert (await finish_after_fence(mds, beat)).finished
    described = await mds.client.list_copysets()
    assert {m.member_id for c in described for m in c.members} == {4}


async def test_volumes_are_taken_from_clients_that_could_write_where_nobody_looks(mds, beat):
    with pytest.raises(ForeignError):
        await knock(mds)
    await mds.client.recover_metadata()
    await knock(mds)
    await mds.client.heartbeat(report(beat))
    mds.clock.move(21)
    old_id = layout.number_of(CHUNK[0])  # of a segment whose other chunks do not follow from it
    await listed(mds, (await mds.client.heartbeat(report(beat))).inventory, old_id)
    step = await mds.client.recover_metadata()
    assert (step.finished, step.stage) == (False, "fencing the clients of changed volumes")
    response = await mds.client.heartbeat(report(beat))
    assert [(e.file_id, e.epoch) for e in response.epochs] == [(9, 7)]
    assert not response.HasField("inventory"), "first the epoch has to be everywhere"
    raised = report(beat, epoch_revision=response.epoch_revision)
    await listed(mds, (await mds.client.heartbeat(raised)).inventory, old_id)
    assert (await mds.client.recover_metadata()).finished
    assert (await mds.client.info("recovered-9")).epoch == 7


async def test_copysets_without_a_leader_do_not_keep_it_waiting_for_epochs(mds, beat):
    with pytest.raises(ForeignError):
        await knock(mds)
    await mds.client.recover_metadata()
    await knock(mds)
    await mds.client.heartbeat(report(beat))
    mds.clock.move(21)
    old_id = layout.number_of(CHUNK[0])
    await listed(mds, (await mds.client.heartbeat(report(beat))).inventory, old_id)
    await mds.client.recover_metadata(incomplete=True)
    for _ in range(2):
        step = await mds.client.recover_metadata(incomplete=True)
        assert step.stage.startswith("sending the new epochs to the chunkservers 4")
        mds.clock.move(16)
        await mds.client.heartbeat(report(beat))
    await mds.client.recover_metadata(incomplete=True)
    await listed(mds, (await mds.client.heartbeat(report(beat))).inventory, old_id)
    assert (await mds.client.recover_metadata(incomplete=True)).finished


async def test_a_copyset_that_is_written_to_is_listed_all_the_same(mds, beat):
    """Once it has in its files what was logged when it was to be listed."""
    with pytest.raises(ForeignError):
        await knock(mds)
    await mds.client.recover_metadata()
    await knock(mds)
    mds.clock.move(21)
    asked = []
    for applied in (7, 8, 9):
        busy = report(beat)
        for copyset in busy.copysets:
            copyset.applied_index, copyset.last_index = applied, applied + 2
        asked.append(len((await mds.client.heartbeat(busy)).inventory.copysets))
    assert asked == [0, 0, 8]


async def test_nothing_is_brought_up_to_date_before_anybody_has_reported(mds, beat):
    with pytest.raises(ForeignError):
        await knock(mds)
    await mds.client.recover_metadata()
    await knock(mds)
    mds.clock.move(21)
    step = await mds.client.recover_metadata()
    assert (step.finished, step.stage) == (False, "no chunkserver has reported yet")


async def test_what_was_listed_for_a_command_that_has_ended_does_not_count_for_the_next(mds, beat):
    with pytest.raises(ForeignError):
        await knock(mds)
    await mds.client.recover_metadata()
    await knock(mds)
    mds.clock.move(21)
    await listed(mds, (await mds.client.heartbeat(report(beat))).inventory)
    mds.clock.move(31)
    await mds.client.recover_metadata()
    await mds.client.heartbeat(report(beat))
    assert not (await mds.client.recover_metadata()).finished


async def test_a_damaged_segment_comes_back_and_a_damaged_export_lets_go(mds, beat):
    await mds.add_chunkserver()
    await mds.client.create_volume("disk", GIB)
    await mds.client.create_volume("exported", GIB)
    export = iscsi_pb2.ExportRecord(iqn="iqn.2026-11.io.copygate:v")
    export.luns.add(lun=1, volume="/exported")
    await mds.client.change_export(export, 0)
    request = ns.GetOrAllocateSegmentRequest(fileName="/disk", offset=0, allocateIfNotExist=True)
    before = (await mds.call(request, ns.GetOrAllocateSegmentResponse)).pageFileSegment
    key = segments.segment_key(3, 0)

    def damage(txn):
        txn._raw.put(Space.SEGMENTS, key, b"nonsense")
        txn._raw.put(Space.EXPORTS, export.iqn.encode(), b"nonsense")

    await mds.server.store.run(damage)
    assert (await mds.call(request, ns.GetOrAllocateSegmentResponse)).statusCode != ns.kOK
    assert [e.damaged for e in (await mds.client.list_exports())[1]] == [True]
    await mds.client.recover_metadata()
    await finish_alone(mds, beat, before.chunks[9], 9 * (16 << 20))
    after = (await mds.call(request, ns.GetOrAllocateSegmentResponse)).pageFileSegment
    assert after == before
    await mds.client.delete("exported")


async def test_a_command_that_ends_in_the_middle_stops_nobody_for_good(mds, beat):
    await mds.add_chunkserver()
    for restart in (False, True):
        await mds.client.recover_metadata()
        with pytest.raises(NotFitError):
            await mds.client.create_volume("new", GIB)
        if restart:
            await mds.restart()
        else:
            mds.clock.move(31)
            await mds.next_sweep()
        await mds.client.heartbeat(beat())
        await mds.client.create_volume(f"new{restart}", GIB)


async def test_volume_counts_as_open_until_clients_whose_sessions_were_lost_are_back(mds, beat):
    await mds.add_chunkserver()
    for name in ("lost", "known", "idle"):
        await mds.client.create_volume(name, GIB)
    opened = await mds.call(ns.OpenFileRequest(fileName="/known"), ns.OpenFileResponse)
    await mds.client.recover_metadata()
    known = opened.protoSession.sessionID
    for path, session in (("/lost", "01"), ("/known", known), ("/no/such", "02"), ("", "")):
        with pytest.raises(CallError, match="during metadata recovery"):
            request = ns.ReFreshSessionRequest(fileName=path, sessionID=session)
            await mds.call(request, ns.ReFreshSessionResponse)
    await finish_alone(mds, beat)
    with pytest.raises(BusyError, match=r"may not know all .* of /lost yet; try again in \d+ s"):
        await mds.client.create_snapshot("lost@x")
    with pytest.raises(BusyError, match="just been recovered"):
        await mds.client.rename("lost", "renamed")
    with pytest.raises(BusyError, match="just been recovered"):
        await mds.client.delete("lost")
    for name in ("known", "idle"):
        await mds.client.create_snapshot(f"{name}@x", wait_s=0)
    mds.clock.move(21)
    await mds.client.create_snapshot("lost@x")
