# SPDX-License-Identifier: BSD-3-Clause
"""The trash keeps each deleted name, and its oldest entries give way when space is short."""

import errno
import stat
from types import SimpleNamespace

import pytest
from support.fs import raises_errno
from support.fs_records import Records, run_checks

from gateway.errors import NoSpaceError, UnavailableError
from gateway.fs import deletions
from gateway.fs.layout import CHUNK, ROOT
from gateway.fs.service import expiry, namespace, places, reclaim, trash
from gateway.fs.service.tree import Tree
from gateway.mds.store import Space, u64
from gateway.mds.store.sqlite import SqliteStore
from gateway.proto import cluster_pb2 as cl
from gateway.proto import fs_pb2 as pb

DAY = 86_400
GIB = 1 << 30


@pytest.fixture
async def store(tmp_path):
    opened = await SqliteStore.open(tmp_path / "store.sqlite")
    yield opened
    await opened.close()


def at(name):
    return pb.Name(parent=ROOT, name=name)


def make(records, name, chunks=1):
    number = records.create(name)
    for index in range(chunks):
        records.write(number, index * CHUNK, CHUNK)
    return number


def discard(records, name, chunks=1):
    number = make(records, name, chunks)
    records.run(namespace.unlink, at(name))
    return number


def listed(records):
    return {entry.path: entry for entry in records.run(trash.list_entries, pb.Page()).trash}


def fill_store(txn, monkeypatch):
    def require_space(*, urgent=False):
        raise NoSpaceError("full", context={"folder": "data"})

    monkeypatch.setattr(type(txn), "require_space", staticmethod(require_space))


async def test_a_file_stays_until_its_last_name_and_its_last_entry_are_gone(store):
    def run(txn):
        records = Records(txn, trash_s=DAY)
        number = make(records, b"a")
        for name in (b"b", b"c"):
            records.run(namespace.link, pb.Link(at=at(name), inode=number))
        for name in (b"a", b"b", b"c"):
            records.run(namespace.unlink, at(name))
            assert records.problems() == []
        found = listed(records)
        records.run(trash.expire, pb.TrashEntries(entries=[found[b"a"], found[b"a"]]))
        assert records.totals.trashed.used == CHUNK
        for _ in range(2):
            records.run(trash.restore, pb.Restore(entry=found[b"b"], path=b"b"))
        with raises_errno(errno.ENOENT):
            records.run(trash.restore, pb.Restore(entry=found[b"a"], path=b"a"))
        records.run(trash.expire, pb.TrashEntries(entries=[found[b"c"]]))
        assert (records.totals.linked.used, listed(records), records.problems()) == (CHUNK, {}, [])

    await run_checks(store, run)


async def test_removed_directories_are_listed_only_on_request(store, monkeypatch):
    def run(txn):
        records = Records(txn, trash_s=DAY)
        records.create(b"empty", mode=stat.S_IFDIR)
        records.run(namespace.rmdir, at(b"empty"))
        monkeypatch.setattr(trash, "PAGE", 1)
        page = records.run(trash.list_entries, pb.Page())
        assert (list(page.trash), bool(page.next), records.problems()) == ([], True, [])
        [entry] = records.run(trash.list_entries, pb.Page(with_directories=True)).trash
        records.run(trash.restore, pb.Restore(entry=entry, path=b"empty"))
        assert (records.totals.linked.inodes, records.problems()) == (2, [])

    await run_checks(store, run)


async def test_entries_of_earlier_releases_are_restored_and_expired(store):
    def run(txn):
        records = Records(txn, trash_s=DAY)
        for name in (b"a", b"b"):
            inode = records.run(Tree.inode, discard(records, name))
            inode.trash_entries = 0
            records.run(Tree.put, Space.FS_INODES, u64(inode.id), inode.SerializeToString())
        assert records.problems() == []
        found = listed(records)
        records.run(trash.restore, pb.Restore(entry=found[b"a"], path=b"a"))
        records.run(trash.expire, pb.TrashEntries(entries=[found[b"b"]]))
        totals = records.totals
        assert (totals.linked.used, totals.unlinked.used, records.problems()) == (CHUNK, CHUNK, [])

    await run_checks(store, run)


async def test_the_trash_and_a_growing_deleted_file_count_in_the_capacity(store):
    def run(txn):
        records = Records(txn, trash_s=DAY, capacity=3 * CHUNK)
        numbers = [discard(records, name) for name in (b"1", b"2", b"3")]
        assert list(listed(records)) == [b"1", b"2", b"3"]
        make(records, b"live", 2)
        assert (list(listed(records)), records.problems()) == ([b"3"], [])
        with raises_errno(errno.ENOSPC):
            records.write(numbers[0], CHUNK, 1)

    await run_checks(store, run)


async def test_a_write_at_the_capacity_waits_for_a_truncation(store):
    def run(txn):
        records = Records(txn, capacity=100 * 4096)
        number = records.create(b"sparse")
        for index in range(100):
            records.write(number, index * CHUNK, 4096)
        records.resize(number, CHUNK)
        with pytest.raises(UnavailableError):
            records.write(number, 4096, 90 * 4096)

    await run_checks(store, run)


async def test_room_is_made_from_the_oldest_files_in_the_same_place(store):
    def run(txn):
        elsewhere = Records(txn, "elsewhere", trash_s=DAY, pool="other")
        a, b = Records(txn, "a", trash_s=DAY), Records(txn, "b", trash_s=DAY, pool="default")
        for name in (b"1", b"2", b"3"):
            for records in (elsewhere, a, b):
                discard(records, name, 2)
        for _ in range(3):  # what is being freed counts
            a.run(expiry.make_room, pb.MakeRoom(bytes=5 * CHUNK))
        assert [b"".join(listed(one)) for one in (elsewhere, a, b)] == [b"123", b"3", b"23"]
        assert a.problems() == b.problems() == []

    await run_checks(store, run)


async def test_a_write_does_not_wait_for_deleted_files_that_stay_open(store):
    def run(txn):
        records = Records(txn)
        late = pb.MakeRoom(bytes=CHUNK, waited_ms=expiry.PATIENCE_MS)
        with raises_errno(errno.ENOSPC):
            records.run(expiry.make_room, pb.MakeRoom(bytes=CHUNK))
        number = discard(records, b"open")
        records.run(expiry.make_room, late)
        records.run(reclaim.hold, [number])
        records.run(expiry.make_room, pb.MakeRoom(bytes=CHUNK))
        with raises_errno(errno.ENOSPC):
            records.run(expiry.make_room, late)
        assert records.problems() == []
        records.run(reclaim.purge, [number])
        records.run(expiry.make_room, late)
        assert records.problems() == []

    await run_checks(store, run)


async def test_a_rename_on_a_full_store_keeps_the_file_whose_entry_it_evicts(store, monkeypatch):
    def run(txn):
        records = Records(txn, trash_s=DAY)
        number = make(records, b"former")
        records.run(namespace.link, pb.Link(at=at(b"new"), inode=number))
        records.run(namespace.unlink, at(b"former"))
        make(records, b"target")
        fill_store(txn, monkeypatch)
        records.run(namespace.rename, pb.Rename(source=at(b"new"), target=at(b"target")))
        assert (list(listed(records)), records.problems()) == ([b"target"], [])

    await run_checks(store, run)


@pytest.mark.parametrize(
    ("rooms", "lacking"),
    [
        ([5 * GIB, 5 * GIB, 5 * GIB], 0),
        ([0, 5 * GIB, 5 * GIB], 0),
        ([None, None, None], 0),
        ([0, GIB, 5 * GIB], GIB),
        ([0, 0, None], 2 * GIB),
        ([0, 5 * GIB, 5 * GIB] * 2, 0),  # both full disks are in one zone
        ([0, 5 * GIB, 5 * GIB, GIB, GIB, 5 * GIB], 2 * GIB),
    ],
)
def test_a_pool_is_short_if_a_majority_of_the_replicas_is(rooms, lacking):
    status = cl.ClusterStatusResponse(replicas=3)
    for number, room in enumerate(rooms):
        server = status.chunkservers.add(capacity_bytes=100 * GIB, online=room is not None)
        server.zone = f"zone{number % 3}"
        server.space.room_bytes = room or 0
    cluster = SimpleNamespace(status=lambda: status)
    assert places.lacking(cluster, pb.FileSystem(place="pool default")) == lacking


async def test_entries_of_an_earlier_version_are_separated_by_the_last_write(store):
    def run(txn):
        records = Records(txn, trash_s=DAY)
        top = records.create(b"top", mode=stat.S_IFDIR)
        for made, deleted in (
            ([b"lock"], [b"lock"]),
            ([b"db", b"db-journal"], [b"db-journal", b"db"]),
        ):
            for name in made:
                records.create(name, top)
            for name in deleted:
                records.run(namespace.unlink, pb.Name(parent=top, name=name))
        records.run(namespace.rmdir, at(b"top"))
        for key, value in records.run(Tree.scan, Space.FS_TRASH):
            entry = pb.TrashEntry.FromString(value)
            if entry.is_directory:
                continue
            entry.named_ns = entry.changed_ns = entry.directories[0].id = 0
            records.run(Tree.put, Space.FS_TRASH, key, entry.SerializeToString())
        entries = list(records.run(trash.list_entries, pb.Page()).trash)
        assert [entry.path for entry in deletions.state_before(b"top", entries)] == [b"top/db"]

    await run_checks(store, run)
