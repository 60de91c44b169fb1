# SPDX-License-Identifier: BSD-3-Clause
"""Records that the disk or the memory has changed: found, put right or made anew, and
never taken for others; what remains costs one volume."""

import random
import sqlite3

import pytest
from support.mds_requests import raise_epoch

from gateway.errors import NotFoundError, StorageError
from gateway.mds.rebuild import repair
from gateway.mds.store import Space, seal
from gateway.mds.store.sqlite import SqliteStore
from gateway.mds.store.view import ViewTransaction
from gateway.mds.volumes import leases, segments, tree
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st

GIB = 1 << 30
KEY = (5).to_bytes(8, "big") + GIB.to_bytes(8, "big")


def damage(mds, space, *, key=None, number=0):
    """Changes some bytes of a record of a stopped server; returns its key."""
    db = sqlite3.connect(mds.config.store)
    found = db.execute("SELECT key, value FROM kv WHERE space = ? ORDER BY key", (int(space),))
    at, value = next(r for r in list(found)[number:] if key is None or r[0] == key)
    changed = bytes(b ^ 0x5A if i in (0, 2, 3) else b for i, b in enumerate(value))
    db.execute("UPDATE kv SET value = ? WHERE space = ? AND key = ?", (changed, int(space), at))
    db.commit()
    db.close()
    return at


async def segment(mds, path="/disk", *, allocate=True, offset=0):
    request = ns.GetOrAllocateSegmentRequest(
        fileName=path, offset=offset, allocateIfNotExist=allocate
    )
    return await mds.call(request, ns.GetOrAllocateSegmentResponse)


async def repair_all(mds):
    """What the server does in the background."""
    store = await SqliteStore.open(mds.config.store)
    for space in Space:
        await store.run(lambda txn, space=space: repair.check_some(txn, space, b""))
    assert store.damage
    clock = leases.Clock(0, mds.clock.now_us(), 20_000_000)
    while await store.run(lambda txn: repair.repair(txn, store.damage, clock)):
        pass
    assert not store.damage
    await store.close()


async def contents(mds):
    store = await SqliteStore.open(mds.config.store)
    found = await store.run(lambda txn: {space: dict(txn.scan(space)) for space in Space})
    await store.close()
    return found


def test_a_single_wrong_bit_is_put_right_and_two_are_found():
    value = random.Random(1).randbytes(200)
    sealed = seal.seal(Space.SEGMENTS, KEY, value)
    for bit in range(8 * len(sealed)):
        changed = bytearray(sealed)
        changed[bit // 8] ^= 1 << bit % 8
        assert seal.unseal(Space.SEGMENTS, KEY, bytes(changed)) is None
        if bit % 97 == 0:
            assert seal.correct(Space.SEGMENTS, KEY, bytes(changed)) == value
            changed[(bit // 8 + 50) % len(sealed)] ^= 4
            assert seal.correct(Space.SEGMENTS, KEY, bytes(changed)) is None


@pytest.mark.parametrize("value", [b"", b"\0", bytes(100)])
def test_a_record_in_another_s_place_is_found(value):
    sealed = seal.seal(Space.SEGMENTS, KEY, value)
    assert seal.unseal(Space.SEGMENTS, KEY, sealed) == value
    assert seal.unseal(Space.SEGMENTS, KEY[:-1], sealed) is None
    assert seal.unseal(Space.SEGMENTS, KEY[:-1] + b"\1", sealed) is None
    assert seal.unseal(Space.FILES, KEY, sealed) is None
    assert seal.unseal(Space.SEGMENTS, KEY, b"") is None


def test_a_sealed_record_can_be_parsed():
    info = ns.PageFileSegment(logicalPoolID=1, segmentSize=GIB, chunkSize=1 << 24, startOffset=GIB)
    sealed = seal.seal(Space.SEGMENTS, KEY, info.SerializeToString())
    parsed = ns.PageFileSegment.FromString(sealed)
    parsed.DiscardUnknownFields()
    assert parsed == info


async def test_a_damaged_segment_costs_its_volume_alone_and_shows(mds, beat):
    await mds.add_chunkserver()
    for name in ("disk", "other"):
        await mds.client.create_volume(name, GIB)
        assert (await segment(mds, f"/{name}")).statusCode == ns.kOK
    before = (await segment(mds, "/other")).pageFileSegment
    await mds.stop()
    damage(mds, Space.SEGMENTS)
    await mds.start()
    await mds.client.heartbeat(beat())
    for allocate in (False, True):
        assert (await segment(mds, allocate=allocate)).statusCode == ns.kStorageError
    assert (await segment(mds, "/other")).pageFileSegment == before
    [damaged] = (await mds.client.status()).damaged_records
    assert damaged == "the segment of volume 3 at byte 0"


@pytest.mark.parametrize("value", [7, 1.5, "text", None])
async def test_a_value_that_has_become_something_else_is_damage(mds, beat, value):
    """In the database a value's type and length are one number, of which a bit may change."""
    await mds.add_chunkserver()
    await mds.client.create_volume("disk", GIB)
    assert (await segment(mds)).statusCode == ns.kOK
    await mds.stop()
    db = sqlite3.connect(mds.config.store)
    db.execute("PRAGMA writable_schema = ON")
    db.execute("UPDATE sqlite_schema SET sql = replace(sql, 'value BLOB NOT NULL', 'value BLOB')")
    db.commit()
    db.close()
    db = sqlite3.connect(mds.config.store)
    db.execute("UPDATE kv SET value = ? WHERE space = ?", (value, int(Space.SEGMENTS)))
    db.commit()
    db.close()
    await mds.start()
    await mds.client.heartbeat(beat())
    for allocate in (False, True):
        assert (await segment(mds, allocate=allocate)).statusCode == ns.kStorageError
    [damaged] = (await mds.client.status()).damaged_records
    assert damaged == "the segment of volume 3 at byte 0"


async def test_a_segment_whose_key_is_damaged_does_not_read_as_zeros(mds, beat):
    await mds.add_chunkserver()
    await mds.client.create_volume("disk", 2 * GIB)
    assert (await segment(mds)).statusCode == ns.kOK
    await mds.stop()
    db = sqlite3.connect(mds.config.store)
    moved = (3).to_bytes(8, "big") + (1 << 60).to_bytes(8, "big")
    db.execute("UPDATE kv SET key = ? WHERE space = ?", (b"\7" + moved, int(Space.SEGMENTS)))
    db.commit()
    db.close()
    await mds.start()
    await mds.client.heartbeat(beat())
    for allocate in (False, True):
        assert (await segment(mds, allocate=allocate)).statusCode == ns.kStorageError


async def test_a_run_of_allocations_counts_the_segments_once(mds, monkeypatch):
    await mds.add_chunkserver()
    await mds.client.create_volume("disk", 100 * GIB)
    count, counts = ViewTransaction.count, []
    monkeypatch.setattr(
        ViewTransaction, "count", lambda *given: counts.append(given[1]) or count(*given)
    )
    for index in range(50):
        assert (await segment(mds, offset=index * GIB)).statusCode == ns.kOK
    assert counts.count(Space.SEGMENTS) == 1

    lost = (3).to_bytes(8, "big") + bytes(8)
    await mds.server.term.service.context.store.run(lambda txn: txn.delete(Space.SEGMENTS, lost))
    assert (await segment(mds, allocate=False)).statusCode == ns.kStorageError
    mds.clock.move(segments.RECOUNT_MS / 1000)
    for _ in range(2):
        assert (await segment(mds)).statusCode == ns.kStorageError


async def test_a_damaged_volume_does_not_hide_the_others(mds):
    for name in ("a", "b"):
        await mds.client.create_volume(name, GIB)
    await mds.stop()
    damage(mds, Space.FILES, number=1)  # the first is the recycle bin
    await mds.start()
    assert [v.name for v in await mds.client.list("/")] == ["b"]
    with pytest.raises(StorageError, match="the file 'a' in directory 0 is damaged"):
        await mds.client.create_volume("a", GIB)
    await mds.client.create_volume("c", GIB)


async def test_what_chunkservers_know_is_asked_of_them_again(mds, beat, lead):
    registered = await mds.add_chunkserver()
    await mds.client.heartbeat(beat(assignment_revision=registered.assignment_revision))
    await mds.client.create_volume("disk", GIB)
    before = (await segment(mds)).pageFileSegment
    await mds.stop()
    damage(mds, Space.CHUNKSERVERS)
    damage(mds, Space.COPYSETS)
    await repair_all(mds)
    await mds.start()
    with pytest.raises(NotFoundError, match="must register"):
        await mds.client.heartbeat(beat())
    again = await mds.add_chunkserver()
    assert again.chunkserver_id == registered.chunkserver_id
    assert not any(c.create for c in again.copysets), "a blank replica could vote again"
    [report] = lead(1)
    report.members.add(member_id=1, learner=False)
    report.members_index, report.members_committed = 0, True
    await mds.client.heartbeat(beat(copysets=[report]))
    status = await mds.client.status()
    assert status.copysets.copysets == 8
    assert [s.copysets for s in status.chunkservers] == [8]
    assert (await segment(mds)).pageFileSegment == before


async def test_damaged_totals_are_counted_anew(mds):
    await mds.add_chunkserver()
    for name in ("disk", "other"):
        await mds.client.create_volume(name, GIB)
        await segment(mds, f"/{name}")
    await mds.stop()
    before = (await contents(mds))[Space.COUNTERS]
    for key in (b"volumes", b"allocated_bytes"):
        damage(mds, Space.COUNTERS, key=key)
    await repair_all(mds)
    assert (await contents(mds))[Space.COUNTERS] == before
    assert not tree.is_total(b"chunk_id"), "ids wait for what the chunkservers know"


async def test_a_damaged_snapshot_has_its_number_for_a_name_unless_it_was_being_deleted(mds, beat):
    await mds.add_chunkserver()
    await mds.client.create_volume("disk", GIB)
    await segment(mds)
    for name in ("a", "b"):
        await mds.client.create_snapshot(f"disk@{name}")
    await mds.stop()
    damage(mds, Space.SNAPSHOTS)
    await repair_all(mds)
    await mds.start()
    await mds.client.heartbeat(beat())
    assert [s.name for s in await mds.client.list_snapshots("disk")] == ["1", "b"]
    await mds.client.delete_snapshot("disk@1")
    await mds.stop()
    for space in (Space.SNAPSHOTS, Space.UNSETTLED, Space.PRUNES):
        damage(mds, space)
    await repair_all(mds)
    await mds.start()
    await mds.client.heartbeat(beat())
    assert [s.name for s in await mds.client.list_snapshots("disk")] == ["b"]


async def test_a_damaged_session_is_renewed_by_who_has_it(mds):
    await mds.client.create_volume("disk", GIB)
    opened = await mds.call(ns.OpenFileRequest(fileName="/disk"), ns.OpenFileResponse)
    await mds.stop()
    damage(mds, Space.SESSIONS)
    await repair_all(mds)
    await mds.start()
    refresh = ns.ReFreshSessionRequest(fileName="/disk", sessionID=opened.protoSession.sessionID)
    assert (await mds.call(refresh, ns.ReFreshSessionResponse)).statusCode == ns.kOK
    assert len((await mds.client.status()).sessions) == 1


async def test_what_other_records_tell_is_made_anew(mds):
    await mds.add_chunkserver()
    for name in ("disk", "gone"):
        await mds.client.create_volume(name, GIB)
        await segment(mds, f"/{name}")
        await raise_epoch(mds.client, name)
    trimmed = ns.DeAllocateSegmentRequest(fileName="/gone", offset=0)
    assert (await mds.call(trimmed, ns.DeAllocateSegmentResponse)).statusCode == ns.kOK
    await mds.stop()
    before = await contents(mds)
    for space in (Space.ALLOCATED, Space.RECLAIM, Space.EPOCH_REVISIONS, Space.EPOCHS):
        damage(mds, space)
    await repair_all(mds)
    after = await contents(mds)
    assert after[Space.ALLOCATED] == before[Space.ALLOCATED]
    assert after[Space.RECLAIM].keys() == before[Space.RECLAIM].keys()
    told = [st.EpochRecord.FromString(v) for v in after[Space.EPOCHS].values()]
    assert {(e.file_id, e.epoch) for e in told} == {(3, 1), (4, 1)}
    assert len(after[Space.EPOCH_REVISIONS]) == 2
