# SPDX-License-Identifier: BSD-3-Clause
"""What a store makes of its chunkservers' lists."""

from dataclasses import replace

import pytest
from support.memory_store import MemoryStore

from gateway.mds.copysets import changes, copysets, pool
from gateway.mds.copysets.liveness import Leader
from gateway.mds.rebuild import rebuild
from gateway.mds.rebuild.inventory import Chunk, Inventory, Knowledge
from gateway.mds.shared import exports
from gateway.mds.store import Space, get_record, get_u64, put_record, u64
from gateway.mds.volumes import (
    epochs,
    exported,
    files,
    layout,
    leases,
    parents,
    recycle,
    rules,
    segments,
    tree,
)
from gateway.proto import cluster_pb2 as cl
from gateway.proto import export_pb2 as ex
from gateway.proto import store_pb2 as st

GIB = 1 << 30
CHUNK = rules.CHUNK_SIZE
COPYSETS = 5


def leader_of(number):
    report = cl.CopysetReport(
        logical_pool_id=1, copyset_id=number, leader=True, applied_index=9, member_id=1, term=2,
        members=[cl.MemberReport(member_id=m, learner=False) for m in (1, 2, 3)],
        members_index=4, members_committed=True,
    )  # fmt: skip
    return Leader(1, report)


def known_of(chunks, *, epochs=None, in_use=(), unlisted=()):
    """What five copysets on three chunkservers tell."""
    inventory = Inventory()
    reports = [leader_of(n).report for n in range(1, COPYSETS + 1)]
    inventory.ask(reports, 10_000)
    for report in reports:
        page = cl.InventoryPage(
            run=inventory.run, logical_pool_id=1, copyset_id=report.copyset_id, start=0, next=0
        )
        for chunk in chunks:
            if chunk.copyset_id == report.copyset_id:
                page.chunks.add(
                    chunk_id=chunk.id, file_id=chunk.file_id, volume_offset=chunk.volume_offset
                )
        inventory.take(page, 10_000)
    keys = frozenset((1, n) for n in range(1, COPYSETS + 1))
    return Knowledge(
        inventory, {key: leader_of(key[1]) for key in keys}, keys, frozenset(unlisted), 50,
        3, epochs or {}, frozenset(in_use),
    )  # fmt: skip


def chunks_of(segment, file_id, *places):
    """The segment's chunks at these places as the chunkservers know them."""
    return [
        Chunk(
            segment.chunks[i].chunkID, 1, segment.chunks[i].copysetID, file_id,
            segment.startOffset + i * CHUNK,
        )
        for i in places
    ]  # fmt: skip


@pytest.fixture
def store():
    """With the recycle bin alone."""
    made = MemoryStore()
    made.run(lambda txn: tree.initialise(txn, 1))
    return made


def volume(store, file_id, name="disk", length=4 * GIB):
    def make(txn):
        info = files.new_volume(name, file_id, "alice", 1)
        info.length = length
        tree.insert(txn, info)
        return info

    return store.run(make)


def segment_at(info, offset, first, *, spread=COPYSETS):
    """A segment as it was allocated; spread 0: not over all copysets."""
    chunks = layout.derive(spread << layout.SPREAD_SHIFT | first, 0, 64)
    return segments.make(info, offset, 1, chunks or [(first + i, 2 + i % 3) for i in range(64)])


def run(store, known, damaged=()):
    return store.run(lambda txn: rebuild.rebuild(txn, known, list(damaged), "bob", 7))


def stored(store, file_id, offset):
    _, info = store.run(tree.volumes)[file_id]
    return store.run(lambda txn: segments.get(txn, info, offset))


def test_one_chunk_tells_where_all_of_its_segment_are(store):
    info = volume(store, 3)
    lost = segment_at(info, 2 * GIB, first=65)
    result = run(store, known_of(chunks_of(lost, 3, 17)))
    assert stored(store, 3, 2 * GIB) == lost
    assert not result.fenced
    again = run(store, known_of(chunks_of(lost, 3, 17)))
    assert not again.done
    assert not again.unknown


def test_what_was_purged_after_the_backup_is_purged_again(store):
    info = volume(store, 3)
    volume(store, 5, "other")
    left = chunks_of(segment_at(info, 0, first=65), 3, 17) + chunks_of(
        segment_at(info, 0, first=129), 8, 2
    )
    known = replace(known_of(left), purged=[(2, 4), (7, 900)])
    assert known.is_purged(2)
    assert not known.is_purged(5)
    assert len([line for line in run(store, known).done if "purged" in line]) == 2
    purges = store.run(lambda txn: [key for key, _ in txn.scan(Space.PURGES)])
    assert purges == [u64(3), u64(8)]
    assert store.run(lambda txn: get_u64(txn, Space.COUNTERS, b"file_id")) > 900
    assert not run(store, known).done


def test_purged_clone_has_no_parent_to_announce_and_no_export(store):
    """Chunkservers would never confirm the parent, and the LUN would serve the next /vm."""
    volume(store, 3)
    volume(store, 4, "vm")
    store.run(lambda txn: parents.link(txn, (4, 0), (3, 1)))
    request = ex.PutExportRequest(expected_revision=0)
    request.record.iqn = "iqn.2026-11.io.copygate:v"
    request.record.luns.add(lun=1, volume="/vm")
    request.record.luns.add(lun=2, volume="/disk")
    alice = rules.authenticate("alice", "", 1, now_us=1, root_password=None)
    store.run(lambda txn: exports.put(txn, alice, request))
    run(store, replace(known_of([]), purged=[(4, 4)]))
    assert not store.run(lambda txn: epochs.told(txn, 4 | epochs.PARENT_BIT))
    entry = store.run(lambda txn: exports.lookup(txn, alice, request.record.iqn))
    assert [lun.volume for lun in entry.record.luns] == ["/disk"]


def test_data_behind_the_end_of_the_last_segment_extends_and_names_the_volume(store):
    info = volume(store, 3, length=1500 << 20)
    segment = segment_at(info, GIB, first=65)
    assert not run(store, known_of(chunks_of(segment, 3, 29))).volumes
    assert run(store, known_of(chunks_of(segment, 3, 30))).volumes == {3: ("/disk", {"size"})}
    assert store.run(tree.volumes)[3][1].length == 2 * GIB


def test_volume_is_named_if_its_chunks_are_newer_than_its_description(store):
    info = volume(store, 3)
    volume(store, 4, "taken")
    volume(store, 5, "idle")
    known = known_of(chunks_of(segment_at(info, 0, first=65), 3, 1), epochs={4: 2})
    named = run(store, replace(known, outdated=True, described=True)).volumes
    assert named == {3: ("/disk", {"changes"}), 4: ("/taken", {"changes"})}


def test_where_it_does_not_follow_the_client_has_to_open_again(store):
    info = volume(store, 3)
    lost = segment_at(info, 0, first=129, spread=0)
    known = known_of(chunks_of(lost, 3, 0, 5), epochs={3: 8})
    assert run(store, known).fenced == {3}
    found = stored(store, 3, 0)
    assert [found.chunks[i] for i in (0, 5)] == [lost.chunks[i] for i in (0, 5)]
    assert not {c.chunkID for c in found.chunks[6:]} & {c.chunkID for c in lost.chunks}
    assert store.run(tree.volumes)[3][1].epoch == 9
    assert not run(store, known).fenced, "once is enough"
    assert stored(store, 3, 0) == found


def test_who_began_to_write_after_the_backup_is_known_as_the_writer(store):
    """Else snapshots would not wait for him."""
    volume(store, 3)
    clock = leases.Clock(now_us=1, date_us=1, lease_us=20_000_000)

    def begin(txn):
        found = tree.find_volume(txn, "/disk", None)
        return leases.begin(txn, found, "host:1", clock, numbered=True, watches=True)

    writer, reader = store.run(begin), store.run(begin)
    run(store, known_of([], epochs={3: writer.number}))
    writes = {s.number: leases.may_write(s) for s in store.run(leases.everything)}
    assert writes == {writer.number: True, reader.number: False}


def test_of_two_chunks_at_one_place_the_later_one_counts(store):
    info = volume(store, 3)
    old, new = segment_at(info, 0, first=1), segment_at(info, 0, first=641)
    store.run(lambda txn: segments.put(txn, info, old))
    run(store, known_of(chunks_of(old, 3, 1, 2) + chunks_of(new, 3, 2)))
    found = stored(store, 3, 0)
    assert found.chunks[2] == new.chunks[2]
    assert found.chunks[9] == new.chunks[9]


def test_what_was_given_up_is_recognised_unless_the_volume_is_in_use(store):
    for file_id, name in ((3, "gone"), (4, "used")):
        info = volume(store, file_id, name)
        segment = segment_at(info, 0, first=64 * file_id + 1)
        store.run(lambda txn, info=info, segment=segment: segments.put(txn, info, segment))
    result = run(store, known_of([], in_use=["/used"]))
    assert [line[:6] for line in result.done if line.startswith("/")] == ["/gone:"]
    assert stored(store, 3, 0) is None
    assert stored(store, 4, 0) is not None
    assert store.run(tree.totals) == (2, GIB)
    assert result.fenced == {3}, (
        "a client that is cut off from the metadata server may have it open"
    )


def test_what_may_be_in_a_copyset_that_nobody_could_list_is_not_given_up(store):
    info = volume(store, 3)
    for number, spread in ((0, COPYSETS), (1, 2)):
        segment = segment_at(info, number * GIB, first=64 * number + 1, spread=spread)
        store.run(lambda txn, segment=segment: segments.put(txn, info, segment))
    run(store, known_of([], unlisted=[(1, 4)]))
    assert stored(store, 3, 0) is not None
    assert stored(store, 3, GIB) is None, "it has nothing there"


@pytest.mark.parametrize("file_id", [3, 0])
def test_chunks_that_do_not_know_their_place_keep_their_segment(store, file_id):
    """Those that earlier versions wrote, and those with damaged metadata."""
    info = volume(store, 3)
    segment = segment_at(info, GIB, first=1)
    store.run(lambda txn: segments.put(txn, info, segment))
    chunk = segment.chunks[7]
    result = run(store, known_of([Chunk(chunk.chunkID, 1, chunk.copysetID, file_id, None)]))
    assert stored(store, 3, GIB) == segment
    assert all(line.startswith("the state of chunkserver ") for line in result.unknown)


def test_members_that_are_not_committed_may_turn_out_to_be_others(store):
    known = known_of([])
    known.leaders[1, 2].report.members_committed = False
    run(store, known)
    after = leader_of(2).report
    after.members.pop()
    after.members_index -= 1

    def observe(txn):
        record = copysets.get(txn, 1, 2)
        copysets.observe(txn, record, after)
        return copysets.voters_of(record)

    assert store.run(observe) == [1, 2]


def test_learners_whose_moves_were_lost_with_the_server_go_one_after_the_other(store):
    known, strays = known_of([]), [77 << 32 | 4, 78 << 32 | 5]
    report = known.leaders[1, 2].report
    report.members.extend(cl.MemberReport(member_id=m, learner=True) for m in strays)
    run(store, known)

    def follow(txn):
        pending = changes.Pending()
        pending.changed(dict(txn.scan(Space.CHANGES)))
        return changes.follow(txn, [report], [report], pending=pending, now_us=8)

    for stray in strays:
        [step] = store.run(follow)
        assert (step.kind, step.member_id) == (cl.ConfigurationStep.REMOVE, stray)
        del report.members[3]
        report.members_index += 1
        assert not store.run(follow)
    assert not store.run(changes.scan)


def test_a_move_that_is_under_way_does_not_make_the_pool_one_of_four_replicas(store):
    known = known_of([])
    known.leaders[1, 2].report.members.add(member_id=77 << 32 | 4, learner=False)
    run(store, known)
    assert store.run(lambda txn: pool.get(txn, 1)).replicas == 3


def test_members_can_be_added_however_much_the_lost_server_has_done(store):
    """A member's id has 32 bits for the configuration epoch."""
    run(store, replace(known_of([]), revision=1 << 40))
    before = store.run(copysets.revision)
    run(store, known_of([]))
    assert store.run(copysets.revision) > before, "or chunkservers would not look at what is new"

    def add(txn):
        return copysets.add_member(txn, copysets.get(txn, 1, 2), 9)

    assert 3 < copysets.epoch_of(store.run(add)) < 1 << 32


def test_revisions_that_the_lost_server_gave_do_not_come_again(store):
    """Who has seen one would take what is here for what was there."""
    key = u64(3)

    def make(txn):
        txn.put(Space.COUNTERS, exported.REVISION, u64(7))
        state = st.SharedStateRecord(revision=5, state=b"reserved", token=1, owner_epoch=1)
        put_record(txn, Space.SHARED_STATES, key, state)

    store.run(make)
    run(store, known_of([]))
    assert store.run(lambda txn: get_u64(txn, Space.COUNTERS, exported.REVISION)) > 1000
    state = store.run(lambda txn: get_record(txn, Space.SHARED_STATES, key, st.SharedStateRecord))
    assert (state.revision > 1000, state.state) == (True, b"reserved")


def test_a_volume_s_number_is_above_what_its_chunks_may_have(store):
    """They refuse to be written with a lower one."""
    info = volume(store, 3)
    run(store, known_of(chunks_of(segment_at(info, 0, first=65), 3, 17)))
    run(store, known_of(chunks_of(segment_at(info, 0, first=65), 4, 17)))
    volumes = store.run(tree.volumes)
    assert all(volumes[file_id][1].seqNum > rebuild.SLACK for file_id in (3, 4))


def test_snapshots_are_suspect_if_the_store_is_older_than_its_chunkservers(store):
    """They may have been deleted since."""
    volume(store, 3)
    key = u64(3) + u64(1)
    record = st.SnapshotRecord(
        number=1, name="monday", length=GIB, created_us=1, uuid=b"1" * 16, token=0
    )
    store.run(lambda txn: put_record(txn, Space.SNAPSHOTS, key, record))

    def suspect():
        found = store.run(lambda txn: get_record(txn, Space.SNAPSHOTS, key, st.SnapshotRecord))
        return found.suspect

    run(store, known_of([]))
    assert not suspect()
    told = run(store, replace(known_of([]), outdated=True)).unknown
    assert "/disk: which snapshots were deleted after the backup and lack data: monday" in told
    assert suspect()


def test_a_clone_that_was_lost_gets_its_parent_back(store):
    """With a snapshot of it, whether the clone was written or not; one that was flattened needs
    none, and a parent that nobody has is named."""
    info = volume(store, 3)
    known = known_of(chunks_of(segment_at(info, 0, first=65), 3, 17))
    told = run(store, replace(known, parents={7: (3, 9), 8: (7, 2), 9: None, 10: (5, 1)}))
    assert "/recovered-7: mark as a clone of /disk@9" in told.done
    assert "/recovered-10: the data of its parent, the lost volume 5" in told.unknown
    volumes = store.run(tree.volumes)
    assert volumes[3][1].newestSnapshot == 9
    assert volumes[8][1].length == info.length

    def lineage(txn):
        return list(parents.lineage(txn, volumes[8][1]))

    assert store.run(lineage) == [(7, 2), (3, 9)]
    run(store, replace(known, parents={7: None, 8: (7, 2)}))
    assert store.run(tree.volumes)[7][1].complete
    assert store.run(lineage) == [(7, 2), (3, 9)]


def test_a_deleted_volume_stays_if_it_was_cloned_since(store):
    """It had been recovered after the backup."""
    info = volume(store, 3)
    store.run(lambda txn: tree.move(txn, info, tree.RECYCLE_BIN_ID, "disk-3-5"))

    def expire():
        return store.run(lambda txn: recycle.expire(txn, keep_h=0))[0]

    run(store, replace(known_of([]), parents={4: (3, 2)}))
    assert not expire()
    run(store, replace(known_of([]), parents={4: None}))
    assert expire()


def test_an_empty_store_learns_everything(store):
    info = files.new_volume("x", 7, "", 1)
    lost = segment_at(info, GIB, first=257)
    result = run(store, known_of(chunks_of(lost, 7, 3), epochs={7: 5, 9: 1}))
    path, found = store.run(tree.volumes)[7]
    assert (path, found.length, found.epoch, found.owner) == ("/recovered-7", 2 * GIB, 6, "bob")
    assert stored(store, 7, GIB) == lost
    assert store.run(pool.replicas) == 3
    record = store.run(lambda txn: copysets.get(txn, 1, 4))
    assert copysets.voters_of(record) == [1, 2, 3]
    assert "the state of chunkserver 2: it has not reported" in result.unknown

    def counters(txn):
        names = (b"chunk_id", b"file_id", b"copyset_id", b"chunkserver_id")
        return [get_u64(txn, Space.COUNTERS, name) for name in names]

    chunk_id, file_id, copyset_id, chunkserver_id = store.run(counters)
    assert chunk_id > 257 + 63
    assert file_id > 9
    assert (copyset_id, chunkserver_id) == (6, 4)


def test_what_cannot_be_told_is_said(store):
    volume(store, 3)
    chunks = [Chunk(11, 1, 1, 0, None), Chunk(12, 1, 2, 3, None), Chunk(13, 1, 2, 8, None)]
    told = run(store, known_of(chunks)).unknown
    assert "which volume 1 chunks belong to: 11" in told
    assert "/disk: the offsets of 1 chunks: 12" in told
    assert "the offsets of the 1 chunks of volume 8" in told


def test_chunks_that_were_to_be_deleted_do_not_come_back(store):
    info = volume(store, 3)
    lost = segment_at(info, 0, first=1)
    store.run(lambda txn: segments.put(txn, info, lost))
    store.run(tree.recount)
    store.run(lambda txn: segments.release_some(txn, info.id, 0, 1))
    run(store, known_of(chunks_of(lost, 3, 4)))
    assert stored(store, 3, 0) is None


def test_a_replica_that_is_no_member_is_removed(store):
    lost, newer = 77 << 32 | 4, 78 << 32 | 5
    known = replace(known_of([]), replicas={(1, 1): {1: 2, 2: 2, 3: 2, lost: 1, newer: 3}})
    run(store, known)
    found = store.run(lambda txn: [value for _, value in txn.scan(Space.REMOVALS)])
    assert [st.RemovalRecord.FromString(value).member_id for value in found] == [lost]
