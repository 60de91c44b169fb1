# SPDX-License-Identifier: BSD-3-Clause
"""Which cluster this is, and which start of a folder may take part in it."""

import asyncio
from typing import Any
from uuid import UUID

import pytest
from support.waiting import LIMIT_S, eventually

from gateway.errors import ExistsError, ForeignError, NotFoundError, OutdatedError
from gateway.mds.volumes import segments, tree
from gateway.proto import cluster_pb2 as cl

ELSEWHERE = "another place"


class Folder:
    """A chunkserver's folder, as gateway/chunkserver/identity.py keeps it."""

    def __init__(self, mds: Any, number: int = 1) -> None:
        self.mds = mds
        self.number = number
        self.cluster: str | None = None
        self.incarnation = 0
        self.starts: list[int] = []
        self.position = 0
        self.place = "a place"

    def copy(self, place: str = ELSEWHERE) -> Folder:
        other = Folder(self.mds, self.number)
        vars(other).update(vars(self) | {"starts": list(self.starts), "place": place})
        return other

    async def start(self, number: int, *, answer_lost: bool = False, **changes: Any) -> Any:
        previous, self.starts = list(self.starts), [*self.starts, number]
        response = await self.mds.add_chunkserver(
            self.number, cluster_uuid=self.cluster, incarnation=self.incarnation, start_id=number,
            previous_start_ids=previous, log_position=self.position, place=self.place,
            has_replicas=bool(self.cluster), **changes,
        )  # fmt: skip
        if not answer_lost:
            self.cluster, self.incarnation = response.cluster_uuid, response.incarnation
            self.starts = [number]
        return response

    async def beat(self, beat: Any, position: int = 0) -> cl.HeartbeatResponse:
        self.position = max(position, self.position)
        request = beat(
            self.number, cluster_uuid=self.cluster, incarnation=self.incarnation,
            start_id=self.starts[-1], log_position=self.position,
        )  # fmt: skip
        response: cl.HeartbeatResponse = await self.mds.client.heartbeat(request)
        return response


async def test_a_cluster_keeps_the_uuid_it_was_made_with(mds):
    first = (await mds.client.status()).cluster_uuid
    assert str(UUID(first)) == first
    await mds.restart()
    assert (await mds.client.status()).cluster_uuid == first
    assert (await mds.add_chunkserver(1)).cluster_uuid == first
    await mds.remake()
    assert (await mds.client.status()).cluster_uuid != first


async def test_each_start_has_a_higher_incarnation_and_a_lost_answer_does_no_harm(mds):
    folder = Folder(mds)
    await folder.start(11)
    await folder.start(12, answer_lost=True)
    await folder.start(13, answer_lost=True)
    await folder.start(13)
    assert folder.incarnation == 3
    await mds.restart()
    await folder.start(14)
    assert folder.incarnation == 4


async def test_an_old_copy_is_refused_however_often_it_is_started(mds, clock):
    folder = Folder(mds)
    await folder.start(11)
    old = folder.copy(folder.place)
    await folder.start(12)
    clock.move(60)
    for start in range(20, 30):
        with pytest.raises(OutdatedError, match="outdated copy"):
            await old.start(start, answer_lost=True)
    [shown] = (await mds.client.status()).chunkservers
    assert "outdated copy" in shown.refused
    await folder.start(13)


async def test_a_copy_of_a_running_one_lacks_what_was_reported(mds, beat, clock):
    folder = Folder(mds)
    await folder.start(11)
    await folder.beat(beat, 4096)
    snapshot = folder.copy()
    await folder.beat(beat, 8192)
    clock.move(60)
    with pytest.raises(OutdatedError, match="ends at 4096 but had reached 8192"):
        await snapshot.start(21)
    await mds.restart()
    clock.move(60)
    with pytest.raises(OutdatedError, match="had reached 8192"):
        await snapshot.start(21)
    await folder.start(12)


async def test_a_double_waits_until_the_other_one_is_silent(mds, beat, clock):
    folder = Folder(mds)
    await folder.start(11)
    clock.move(60)
    await folder.beat(beat)
    double = folder.copy()
    with pytest.raises(ExistsError, match="in use by chunkserver 1"):
        await double.start(21)
    clock.move(5)
    await double.start(21)  # it was moved
    with pytest.raises(OutdatedError, match="has since been started"):
        await folder.beat(beat)


async def test_a_double_waits_while_a_leader_hears_the_other_one(mds, beat, clock):
    folder = Folder(mds)
    await folder.start(11)
    await mds.add_chunkserver(2)
    clock.move(60)
    report = cl.CopysetReport(
        logical_pool_id=1, copyset_id=1, leader=True, applied_index=1, term=1, member_id=2,
        progress=[cl.MemberProgress(member_id=1, match_index=1, heard_ms_ago=20, copying=False)],
    )  # fmt: skip
    await mds.client.heartbeat(beat(2, 2, copysets=[report]))
    with pytest.raises(ExistsError, match="in use by chunkserver 1"):
        await folder.copy().start(21)


async def test_a_restart_at_the_same_place_does_not_wait(mds, beat):
    folder = Folder(mds)
    await folder.start(11)
    await folder.beat(beat)
    await folder.start(12)


async def test_after_a_start_of_the_mds_nobody_is_taken_for_dead_at_once(mds):
    folder = Folder(mds)
    await folder.start(11)
    await mds.restart()
    with pytest.raises(ExistsError):
        await folder.copy().start(21)


async def test_the_others_are_told_which_start_is_the_last_one(mds, beat):
    await mds.remake(replicas=3, copysets_per_chunkserver=2)
    for number in (1, 2, 3):
        await mds.add_chunkserver(number, zone=f"z{number}", start_id=10 + number)
        await mds.client.heartbeat(beat(number, number, start_id=10 + number))
    before = await mds.client.heartbeat(beat(1, 1, start_id=11))
    moved = {"ip": "127.0.0.2", "start_id": 22, "previous_start_ids": [12]}
    await mds.add_chunkserver(2, zone="z2", **moved)
    known = before.assignment_revision
    after = await mds.client.heartbeat(beat(1, 1, start_id=11, assignment_revision=known))
    for response, expected in ((before, 1), (after, 2)):
        members = [m for c in response.copysets for m in c.members if m.chunkserver_id == 2]
        assert members
        assert {m.incarnation for m in members} == {expected}


def led(match: int) -> list[cl.CopysetReport]:
    """Of chunkserver 2, which leads in term 5: member 1 has the entries up to ``match``."""
    progress = [cl.MemberProgress(member_id=1, match_index=match, copying=False)]
    return [
        cl.CopysetReport(
            logical_pool_id=1, copyset_id=1, leader=True, applied_index=1, term=5, member_id=2,
            progress=progress,
        )
    ]  # fmt: skip


def replica(last_index: int, **changes: Any) -> cl.ReplicaState:
    fields = {"logical_pool_id": 1, "copyset_id": 1, "member_id": 1, "term": 5}
    return cl.ReplicaState(**(fields | {"last_index": last_index} | changes))


async def test_a_log_that_lacks_what_its_leader_was_told_is_refused(mds, beat, monkeypatch):
    """A copy of the folder that was made a moment before its chunkserver ended: the MDS has not
    heard of what came since, and the leader's report of it is still to come."""
    # The registration waits for the leader's report, however late that is.
    monkeypatch.setattr("gateway.mds.heartbeat.LEADERS_WAIT_MAX_S", LIMIT_S)
    await mds.restart(heartbeat_interval_s=LIMIT_S)
    folder = Folder(mds)
    await folder.start(11)
    await mds.add_chunkserver(2)
    await mds.client.heartbeat(beat(2, 2, copysets=led(90)))
    start = asyncio.create_task(folder.start(12, replicas=[replica(95)]))

    async def answered():
        if not start.done():
            await mds.client.heartbeat(beat(2, 2, copysets=led(100)))
        return start.done()

    await asyncio.sleep(0.05)  # the registration comes first
    await eventually(answered, interval=0.05)
    with pytest.raises(OutdatedError, match="ends at entry 95, but it had acknowledged entry 10"):
        await start


@pytest.mark.parametrize(
    "state",
    [
        replica(100),
        pytest.param(replica(40, term=6), id="cut in a later term"),
        pytest.param(replica(0, incomplete=True), id="half copied"),
        pytest.param(replica(40, member_id=1 | 7 << 32), id="another member"),
    ],
)
async def test_a_log_that_may_be_shorter_is_taken(mds, beat, state):
    await mds.restart(heartbeat_interval_s=0.1)
    folder = Folder(mds)
    await folder.start(11)
    await mds.add_chunkserver(2)
    await mds.client.heartbeat(beat(2, 2, copysets=led(100)))
    await folder.start(12, replicas=[state])


async def test_another_clusters_folder_is_refused_by_both_calls(mds, beat):
    folder = Folder(mds)
    await folder.start(11)
    await mds.remake()
    with pytest.raises(ForeignError, match="belongs to cluster"):
        await folder.start(12)
    with pytest.raises(ForeignError, match="belongs to cluster"):
        await folder.beat(beat)
    assert not (await mds.client.status()).chunkservers


async def test_a_folder_of_an_earlier_version_joins_where_its_disk_is_known(mds):
    await mds.add_chunkserver(1)
    folder = Folder(mds)
    await folder.start(11)
    assert folder.cluster == (await mds.client.status()).cluster_uuid
    with pytest.raises(ForeignError, match="unknown to this MDS"):
        await mds.add_chunkserver(2, start_id=5, has_replicas=True)
    await mds.add_chunkserver(2, start_id=5, has_replicas=False)


async def test_a_running_start_that_the_mds_does_not_know_registers_again(mds, beat):
    """The MDS is of an earlier version, then of this one; or it is restored from a backup."""
    await mds.add_chunkserver(1)
    folder = Folder(mds)
    folder.starts = [11]
    with pytest.raises(NotFoundError, match="must register"):
        await folder.beat(beat)
    await folder.start(11)
    await folder.beat(beat)
    folder.incarnation, folder.starts = 9, [12]
    with pytest.raises(NotFoundError, match="must register"):
        await folder.beat(beat)
    await folder.start(12)
    assert folder.incarnation == 10


async def test_the_only_replicas_are_kept_if_that_is_said(mds):
    folder = Folder(mds)
    await folder.start(11)
    old = folder.copy(folder.place)
    await folder.start(12)
    with pytest.raises(OutdatedError, match="--keep-data"):
        await old.start(21, answer_lost=True)
    await mds.client.create_volume("/disk", 1 << 30)
    await mds.client.create_snapshot("/disk@before")
    await mds.add_chunkserver(
        1, start_id=22, incarnation=1, previous_start_ids=[11, 21], place=old.place, keeps=True
    )
    await mds.client.create_snapshot("/disk@after")
    found = await mds.client.list_snapshots("/disk")
    assert [snapshot.is_suspect for snapshot in found] == [True, False]


async def test_kept_data_holds_the_volumes_on_that_disk_once(mds):
    store, folder = mds.server.term.service.context.store, Folder(mds)
    await folder.start(11)
    for name in ("/disk", "/empty"):
        await mds.client.create_volume(name, 1 << 30)

    def allocate(txn):
        info = tree.find_volume(txn, "/disk", None).info
        segments.put(txn, info, segments.make(info, 0, 1, [(i, 1) for i in range(1, 65)]))

    async def held():
        return {path for path, info in (await store.run(tree.volumes)).values() if info.held}

    def release(txn):
        info = tree.find_volume(txn, "/disk", None).info
        info.ClearField("held")
        tree.put(txn, info)

    await store.run(allocate)
    await folder.start(12, keeps=True)
    assert await held() == {"/disk"}
    await store.run(release)
    await folder.start(12, keeps=True)
    assert await held() == set()


async def test_an_emptied_folder_gets_the_replicas_of_the_disk_that_it_was(mds, beat, clock):
    await mds.remake(replicas=3, copysets_per_chunkserver=2)
    for number in (1, 2, 3):
        await mds.add_chunkserver(number, zone=f"z{number}")
        await mds.client.heartbeat(beat(number, number))
    clock.move(60)
    for number in (2, 3):
        await mds.client.heartbeat(beat(number, number))
    new = await mds.add_chunkserver(
        4, zone="z1", start_id=5, has_replicas=False, replaces=str(UUID(int=1))
    )
    assert not new.copysets
    await mds.client.heartbeat(beat(4, new.chunkserver_id, start_id=5, incarnation=1))
    again = await mds.client.heartbeat(beat(4, new.chunkserver_id, start_id=5, incarnation=1))
    assert again.copysets
    assert [s.retiring for s in (await mds.client.status()).chunkservers] == [
        True,
        False,
        False,
        False,
    ]
