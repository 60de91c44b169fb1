# SPDX-License-Identifier: BSD-3-Clause
"""Chunkservers keep the descriptions of volumes, and a recovery rebuilds the volumes from them.

The MDS and the chunkservers' copies are real. The test plays the heartbeats and the chunks.
"""

import asyncio
import contextlib
import random
import re
import sqlite3
import uuid

import pytest
from support.mds_requests import purge
from support.waiting import LIMIT_S, eventually

from gateway.chunkserver import description_file
from gateway.chunkserver.descriptions import Descriptions
from gateway.client.security import SecurityClient
from gateway.daemon import background
from gateway.errors import BusyError, CopygateError, NotFitError
from gateway.health import health
from gateway.mds.rebuild import descriptions, holders
from gateway.mds.security import users
from gateway.mds.store import Space, backup, changes, history, seal
from gateway.mds.volumes import recycle
from gateway.proto import attributes_pb2 as at
from gateway.proto import cluster_pb2 as cl
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import security_pb2 as sec

GIB = 1 << 30


class Holder:
    """A chunkserver that only lists its chunks."""

    def __init__(self, mds, beat, number, folder):
        self.mds, self.beat, self.number, self.folder = mds, beat, number, folder
        self.heard = None
        self.leads, self.members = range(8 * number - 7, 8 * number + 1), [number]
        self.epoch_revision, self.epochs, self.chunks = 0, {}, {}
        self.task = self.client = None
        folder.mkdir()

    def hear(self, mark):
        if self.heard is None or mark.revision > self.heard.revision:
            self.heard = mark

    async def start(self):
        self.client = self.mds.client_of("alice")
        self.copy = Descriptions(self.folder, self.client, self.hear)
        await self.copy.load()
        following = self.copy.follow(lambda: self.number, str(uuid.UUID(int=self.number)))
        self.task = background.start(following, "descriptions")

    async def stop(self):
        if self.task is not None:
            await background.stop(self.task)
            await self.copy.close()
            await self.client.close()
            self.task = None
            self.holders._drop(self.number)  # if it stopped between two calls

    async def report(self):
        leads = [
            cl.CopysetReport(
                logical_pool_id=1, copyset_id=n, leader=True, applied_index=1, last_index=1, term=1,
                member_id=self.number, members_index=0, members_committed=True,
                members=[cl.MemberReport(member_id=m, learner=False) for m in self.members],
            )
            for n in self.leads
        ]  # fmt: skip
        request = self.beat(
            self.number,
            self.number,
            copysets=leads,
            mds_mark=self.heard,
            descriptions=self.copy.mark,
            epoch_revision=self.epoch_revision,
        )
        response = await self.mds.client.heartbeat(request)
        self.epoch_revision = response.epoch_revision
        self.epochs |= {one.file_id: one.epoch for one in response.epochs}
        if response.HasField("mds_mark"):
            self.hear(response.mds_mark)
            self.copy.note_heartbeat(response)
        if response.inventory.descriptions:
            await self.copy.send()
        for wanted in response.inventory.copysets:
            page = cl.InventoryPage(
                run=response.inventory.run,
                logical_pool_id=1,
                copyset_id=wanted.copyset_id,
                start=0,
                next=0,
                chunks=self.chunks.get(wanted.copyset_id),
                epochs=[cl.FileEpoch(file_id=i, epoch=e) for i, e in self.epochs.items()],
            )
            await self.mds.client.report_inventory(page)

    @property
    def holders(self):
        return self.mds.server.term.service.context.holders

    @property
    def is_current(self):
        last = self.mds.server.store.history.last
        return self.copy.mark is not None and changes.same_descriptions(self.copy.mark, last)

    async def catch_up(self):
        await self.report()
        prompt = self.holders._prompt
        await eventually(lambda: self.is_current and self.number in prompt, "a current copy")

    async def records(self):
        await self.stop()
        with contextlib.closing(sqlite3.connect(self.folder / description_file.FILE)) as db:
            rows = db.execute("SELECT * FROM records WHERE name > x''")
            return {name: value[: -seal.SEAL_SIZE] for name, value in rows}


@pytest.fixture
async def add(mds, beat, tmp_path, monkeypatch):
    monkeypatch.setattr(holders, "WAIT_S", LIMIT_S / 4)
    monkeypatch.setattr(holders, "FIRST_WAIT_S", 0.05)
    made = []

    async def add():
        made.append(Holder(mds, beat, len(made) + 1, tmp_path / f"disk-{len(made)}"))
        await mds.add_chunkserver(len(made))
        await made[-1].start()
        await made[-1].catch_up()
        return made[-1]

    yield add
    for holder in made:
        await holder.stop()


@pytest.fixture
async def trio(mds, beat, tmp_path, add):
    """Three zones, and the first chunkserver leads every copyset."""
    await mds.remake(replicas=3, heartbeat_interval_s=0.1)
    made = [Holder(mds, beat, number, tmp_path / f"zone-{number}") for number in (1, 2, 3)]
    for holder in made:
        holder.leads, holder.members = range(1, 9) if holder.number == 1 else (), [1, 2, 3]
        await mds.add_chunkserver(holder.number, zone=f"z{holder.number}")
        await mds.client.heartbeat(beat(holder.number, holder.number))
    for holder in made:
        await holder.start()
        await holder.catch_up()
    yield made
    for holder in made:
        await holder.stop()


async def described(mds):
    return await mds.server.store.run(lambda txn: dict(descriptions._scan(txn, b"")))


async def state(mds):
    """The described records, without the numbers that a recovery raises."""
    records = {n: v for n, v in (await described(mds)).items() if n[0] != Space.COUNTERS}
    for name in [name for name in records if name[0] == Space.FILES]:
        records[name] = ns.FileInfo.FromString(records[name])
        records[name].ClearField("seqNum")
    return records


def back_up(mds):
    saved = mds.config.store.with_name("saved.db")
    backup.copy(mds.config.store, saved)
    return saved


async def restore(mds, saved, *servers):
    for holder in servers:
        await holder.stop()
    await mds.restart(store=saved)
    for holder in servers:
        await holder.start()
        with contextlib.suppress(NotFitError):
            await holder.report()


async def recover(mds, *servers, until=None, **options):
    for _ in range(12):
        step = await mds.client.recover_metadata(**options)
        if step.finished or (until and until in step.stage):
            assert step.finished == (until is None)
            return step
        mds.clock.move(7)
        for holder in servers:
            await holder.report()
    pytest.fail(f"the recovery does not end: {step.stage}")


async def allocate(mds, path, **fields):
    request = ns.GetOrAllocateSegmentRequest(
        fileName=path, offset=0, allocateIfNotExist=True, **fields
    )
    return await mds.call(request, ns.GetOrAllocateSegmentResponse)


def export(*paths):
    record = iscsi_pb2.ExportRecord(iqn="iqn.2026-11.io.copygate:v")
    for number, path in enumerate(paths, 1):
        record.luns.add(lun=number, volume=path)
    return record


async def test_recovery_restores_every_change_since_the_backup(mds, add):
    holder, client = await add(), mds.client
    for name in ("a", "b", "grown", "deleted", "purged", "undeleted", "golden"):
        await client.create_volume(name, GIB)
    await client.create_snapshot("golden@old")
    await client.delete("undeleted")
    await client.change_export(export("/a"), 0)
    saved = back_up(mds)
    for old, new in (("a", "x"), ("b", "a"), ("x", "b")):
        await client.rename(old, new)
    await client.create_folder("new")
    await client.create_volume("new/striped", GIB, stripe_unit=1 << 20, stripe_count=8)
    await client.resize("grown", 10 * GIB)
    await client.delete("purged")
    await purge(client, next(v.name for v in await client.list_deleted() if "purged" in v.name))
    await client.delete("deleted")
    await client.recover("undeleted")
    await client.create_snapshot("golden@base")
    await client.protect_snapshot("golden@base")
    await client.delete_snapshot("golden@old")
    await client.clone("golden@base", "clone")
    await client.change_export(export("/new/striped"), (await client.list_exports())[0])
    await mds.next_snapshot_check()
    assert (await allocate(mds, "/grown")).statusCode == ns.kOK  # and never written
    assert holder.is_current
    before = await state(mds)

    await restore(mds, saved, holder)
    with pytest.raises(NotFitError):
        await mds.client.create_volume("other", GIB)
    size = ns.GetFileSizeRequest(fileName="/grown")
    for look_up, argument in (
        *((mds.client.info, name) for name in ("clone", "grown")),
        *((mds.client.list, name) for name in ("/new", "/")),
        (mds.client.call, size),
    ):
        with pytest.raises(NotFitError):
            await look_up(argument)
    look = await recover(mds, holder, look=True)
    assert await state(mds) != before
    result = await recover(mds, holder)
    assert await state(mds) == before
    assert (list(result.unknown), list(result.unknown_volumes)) == ([], [])
    assert {"/a: rename to /b", "/new/striped: add"} <= set(result.done) == set(look.done)

    await holder.catch_up()
    await mds.client.rename("clone", "later")
    before = await state(mds)
    assert not (await recover(mds, holder)).done
    assert await state(mds) == before


async def test_change_is_durable_at_return_and_waits_for_no_dead_chunkserver(mds, add, monkeypatch):
    monkeypatch.setattr(holders, "WAIT_S", 2 * LIMIT_S)
    monkeypatch.setattr(holders, "POLL_S", 2 * LIMIT_S)
    hung, live = await add(), await add()
    with hung.copy._file._lock:
        for number in range(5):
            await mds.client.create_volume(f"v{number}", GIB)
            assert live.is_current
            await mds.client.rename(f"v{number}", f"w{number}")
            assert live.is_current
        assert not hung.is_current
    await hung.catch_up()
    await eventually(lambda: len(live.holders._polls) == 2, "two open calls")
    for holder in (hung, live):
        await background.stop(holder.task)
    await eventually(lambda: not live.holders._polls, "the end of the calls")
    await mds.client.create_volume("alone", GIB)


async def test_first_change_after_a_restart_is_durable_at_return(mds, add, monkeypatch):
    holder = await add()
    monkeypatch.setattr(holders, "FIRST_WAIT_S", 2 * LIMIT_S)
    await holder.stop()
    await mds.restart()
    await mds.client.heartbeat(holder.beat(descriptions=holder.copy.mark))
    creation = asyncio.create_task(mds.client.create_volume("first", GIB))
    await mds.next_sweep()
    await mds.next_sweep()
    assert not creation.done()
    await holder.start()
    await holder.report()
    await creation
    assert holder.is_current


async def test_only_chunkserver_that_hangs_delays_one_change(mds, add, monkeypatch):
    hung = await add()
    with hung.copy._file._lock:
        monkeypatch.setattr(holders, "WAIT_S", 0.05)
        await mds.client.create_volume("first", GIB)
        monkeypatch.setattr(holders, "WAIT_S", 2 * LIMIT_S)
        await mds.client.create_volume("second", GIB)
    await hung.catch_up()


async def test_full_disk_stops_no_change_and_keeps_the_last_copy(mds, add, monkeypatch):
    monkeypatch.setattr(holders, "WAIT_S", 0.1)
    monkeypatch.setattr("gateway.chunkserver.descriptions.RETRY_S", 0.05)
    holder = await add()
    file = holder.copy._file
    opened, mark = file._open, file.mark

    def limited():
        db = opened()
        db.execute("PRAGMA max_page_count = 1")  # no more than it has
        return db

    file.close()
    with monkeypatch.context() as patch:
        patch.setattr(file, "_open", limited)
        await mds.client.create_folder("d")
        await mds.client.set_attributes("d", [], [at.Attribute(key="large", value=bytes(60_000))])
        await eventually(lambda: holder.copy._failing and not holder.holders._prompt, "the error")
        patch.setattr(holders, "WAIT_S", 2 * LIMIT_S)
        await mds.client.create_volume("v", GIB)
        assert mark.revision <= file.mark.revision
        assert not holder.is_current
    await holder.catch_up()
    assert await holder.records() == await described(mds)


@pytest.mark.parametrize("seed", range(2))
async def test_copy_equals_the_store_after_paged_updates_and_gaps(mds, add, monkeypatch, seed):
    monkeypatch.setattr(descriptions, "PAGE_RECORDS", 3)
    monkeypatch.setattr(changes, "REVISIONS_KEPT", 12)
    monkeypatch.setattr(holders, "WAIT_S", 0.1)
    holder, chance, names = await add(), random.Random(seed), list("abcdefgh")
    for _ in range(80):
        one, other = chance.sample(names, 2)
        with contextlib.suppress(CopygateError):
            match chance.randrange(10):
                case 0:
                    await holder.stop()
                case 1 if holder.task is None:
                    await holder.start()
                    await holder.report()
                case 2:
                    await mds.client.delete(one)
                case 3 | 4:
                    await mds.client.rename(one, other)
                case 5:
                    await mds.client.resize(one, chance.randrange(1, 99) * GIB)
                case _:
                    await mds.client.create_volume(one, GIB)
    await holder.stop()
    await holder.start()
    await holder.catch_up()
    assert await holder.records() == await described(mds)
    assert await mds.server.store.run(lambda txn: txn.count(Space.DESCRIPTION_LOG)) <= 14


async def test_changes_of_an_earlier_version_reach_the_copy(mds, add):
    holder = await add()
    await mds.client.create_volume("old", GIB)
    await holder.stop()
    await mds.stop()
    with contextlib.closing(sqlite3.connect(mds.config.store)) as db, db:
        place = (int(Space.CLUSTER), history.MARK)
        [(mark,)] = db.execute("SELECT value FROM kv WHERE space = ? AND key = ?", place)
        short = seal.seal(Space.CLUSTER, history.MARK, mark[:24])
        db.execute("UPDATE kv SET value = ? WHERE space = ? AND key = ?", (short, *place))
        db.execute("DELETE FROM kv WHERE space = ?", (int(Space.PLACES),))
    await mds.start()
    await holder.start()
    await holder.catch_up()
    assert await holder.records() == await described(mds)


async def mark(mds, path, **fields):
    await mds.client.call(cl.MarkRollbackRequest(fileName=path, epoch=0, source="", **fields))


async def accept(mds, path):
    await mark(mds, path, incomplete=False, operation="recovery")


async def test_volumes_are_held_if_no_copy_is_current(mds, add):
    holder = await add()
    saved = back_up(mds)
    for name in ("known", "mixed", "deleted"):
        await mds.client.create_volume(name, GIB)
    await mds.client.create_snapshot("known@s")
    await mark(mds, "/mixed", incomplete=True)
    await mds.client.delete("deleted")
    opened = await mds.client.call(ns.OpenFileRequest(fileName="/known"))
    await holder.stop()
    await mds.client.resize("known", 2 * GIB)
    await holder.report()
    await restore(mds, saved, holder)
    result = await recover(mds, holder)
    assert [(list(v.unknown), v.held) for v in result.unknown_volumes] == [
        (["changes", "snapshots"], True),
        *[(["changes"], True)] * 2,
    ]
    assert any(line.startswith("/known: whether") for line in result.unknown)
    assert (await mds.client.list_snapshots("known"))[0].is_suspect
    assert holder.epochs[opened.fileInfo.id] > opened.fileInfo.epoch

    await mds.restart()
    await holder.report()
    renewal = ns.ReFreshSessionRequest(
        fileName="/known", sessionID=opened.protoSession.sessionID, allowsMixed=False
    )
    assert (await mds.call(renewal, ns.ReFreshSessionResponse)).statusCode == ns.kEpochTooOld
    for path in ("/known", "/known@s"):
        with pytest.raises(BusyError, match=r"held.*volume accept /known .*resized"):
            await mds.client.call(ns.OpenFileRequest(fileName=path))
    assert await mds.server.store.run(lambda txn: recycle.expire(txn, 0)[0]) is False
    status = health.describe(
        await mds.client.call(cl.ClusterStatusRequest(conditions=True)), "", {}
    )
    assert (status.healthy, status.volume_problems["held"]) == (False, 2)

    for volume in result.unknown_volumes[1:]:
        await accept(mds, volume.path)
    assert (await mds.client.info("mixed")).rewrite == "rollback"
    assert await mds.server.store.run(lambda txn: recycle.expire(txn, 0)[0])
    assert [v.path for v in (await recover(mds, holder)).unknown_volumes] == ["/known"]
    await accept(mds, "/known")
    await mds.client.call(ns.OpenFileRequest(fileName="/known"))


async def test_only_the_volume_with_a_newer_epoch_is_held(mds, add):
    holder = await add()
    saved = back_up(mds)
    taken = await mds.client.create_volume("taken", GIB)
    await mds.client.create_volume("idle", GIB)
    await restore(mds, saved, holder)
    holder.epochs[taken.id] = 5
    await recover(mds, holder)
    found = [(v.name, v.held, v.epoch) for v in await mds.client.list("/")]
    assert found == [("idle", (), 0), ("taken", ("changes",), 6)]


@pytest.mark.parametrize("is_described", [True, False])
async def test_chunk_that_is_newer_than_the_descriptions_holds_every_volume(mds, add, is_described):
    holder = await add()
    saved = back_up(mds)
    written = await mds.client.create_volume("written", GIB)
    await mds.client.create_volume("idle", GIB)
    if not is_described:
        await holder.stop()
    request = ns.GetOrAllocateSegmentRequest(fileName="/written", offset=0, allocateIfNotExist=True)
    first = (await mds.client.call(request)).pageFileSegment.chunks[0]
    chunk = {"chunk_id": first.chunkID, "file_id": written.id, "volume_offset": 0}
    holder.chunks[first.copysetID] = [chunk]
    await restore(mds, saved, holder)
    await recover(mds, holder)
    assert [bool(v.held) for v in await mds.client.list("/")] == [not is_described] * 2


@pytest.mark.parametrize("ending", ["one returns", "given up"])
async def test_recovery_waits_for_chunkservers_that_may_have_a_newer_copy(mds, trio, ending):
    first, second, third = trio
    saved = back_up(mds)
    await mds.client.create_volume("old", GIB)
    await first.catch_up()
    await first.stop()
    await mds.client.rename("old", "new")
    assert second.is_current
    assert third.is_current
    await second.stop()
    await third.stop()
    await restore(mds, saved, first)
    await recover(mds, first, until="chunkservers 2, 3, which")
    if ending == "one returns":
        await second.start()
        await recover(mds, first, second)
    else:
        await recover(mds, first, incomplete=True)
    expected = ("new", ()) if ending == "one returns" else ("old", ("changes",))
    assert [(v.name, v.held) for v in await mds.client.list("/")] == [expected]


async def test_recovery_waits_for_one_chunkserver_if_the_others_know_of_a_change(mds, trio):
    first, second, third = trio
    saved = back_up(mds)
    await first.stop()
    await second.stop()
    await mds.client.create_volume("new", GIB)
    await first.report()
    await third.stop()
    await restore(mds, saved, first, second)
    await recover(mds, first, second, until="chunkservers 3, which")
    await third.start()
    assert not (await recover(mds, *trio)).unknown
    await mds.client.info("new")


async def test_restored_backup_does_not_trust_one_chunkserver_of_three(mds, trio):
    saved = back_up(mds)
    await restore(mds, saved, trio[2])
    for _ in range(2):
        mds.clock.move(60)
        with pytest.raises(NotFitError, match="chunkservers 1, 2,"):
            await trio[2].report()
        await mds.restart()
    for holder in (trio[2], trio[1]):
        with contextlib.suppress(NotFitError):
            await holder.report()
    await mds.client.create_volume("v", GIB)
    await mds.restart()  # it is no longer a backup
    mds.clock.move(60)
    await trio[2].report()


@pytest.mark.parametrize("changes", [0, 12])
@pytest.mark.parametrize("majority", ["store", "copy"])
async def test_diverged_histories_are_named_and_held(mds, trio, monkeypatch, majority, changes):
    """A copy of the store that is not a backup serves with the chunkservers that were down."""
    before, after = (trio[:2], trio[2:]) if majority == "copy" else (trio[2:], trio[:2])
    for holder in after:
        await holder.stop()
    saved = mds.config.store.with_name("snapshot.db")
    backup.copy(mds.config.store, saved, verify=False)
    first = [await mds.client.create_volume(name, GIB) for name in ("first", "2", "3")]
    for holder in before:
        await holder.stop()
    await restore(mds, saved, *after)
    mds.clock.move(60)
    for holder in after:
        await holder.catch_up()
    assert (await mds.client.create_volume("second", GIB)).id == first[0].id
    for size in range(changes):
        await mds.client.resize("second", (2 + size) * GIB)
    for holder in before:
        await holder.start()
        with contextlib.suppress(NotFitError):
            await holder.report()
    monkeypatch.setattr(holders, "WAIT_S", 0.05)  # the refused chunkservers still have a place
    result = await recover(mds, *trio)
    kept, lost = ("first", "second") if majority == "copy" else ("second", "first")
    volumes = {volume.name: volume.held for volume in await mds.client.list("/")}
    assert volumes.pop(kept) == ("changes", "identity")
    assert volumes == dict.fromkeys("23" if majority == "copy" else "", ("changes",))
    assert any(f"/{lost} " in line and "lost" in line for line in result.unknown)
    assert not any("rename" in line or "purged" in line for line in result.done)


async def test_change_waits_for_both_remaining_zones(mds, trio):
    first, slow, dead = trio
    await dead.stop()
    with slow.copy._file._lock:
        creation = asyncio.create_task(mds.client.create_volume("v", GIB))
        await eventually(lambda: first.is_current and not slow.is_current, "the first copy")
        await eventually(lambda: len(first.holders._polls) == 1, "its confirmation")
        await mds.next_sweep()
        assert not creation.done()
    await creation
    assert slow.is_current


async def test_status_warns_of_descriptions_that_stay_behind(mds, trio, beat):
    async def warnings_after(seconds):
        for _ in range(seconds // 5):
            mds.clock.move(5)
            for holder in trio:
                await holder.report()
        status = health.describe(await mds.client.status(), "", {})
        return " ".join(text for text in status.warnings if "descri" in text)

    assert not await warnings_after(45)
    for holder in trio[1:]:
        await holder.stop()
    await mds.client.create_volume("v", GIB)
    assert not await warnings_after(15)
    assert re.search("1 of the 2 required zones.*chunkserver 2, 3 are", await warnings_after(30))
    await trio[1].start()
    await trio[1].catch_up()
    assert re.match("the volume descriptions on chunkserver 3 ", await warnings_after(5))


async def test_revocations_survive_but_a_copy_grants_nothing(mds, add, tmp_path):
    async def put(name, credential_id=1, scope=None, **fields):
        entries = [sec.ScopeEntry(path=path, write=write) for path, write in (scope or {}).items()]
        user = sec.UserRecord(name=name, credential_id=credential_id, scope=entries, **fields)
        await mds.server.store.run(lambda txn: users.put(txn, user))

    async def call(method, request):
        async with SecurityClient(mds.server.grpc_address, None) as client:
            await client.call(method, request, sec.UserResponse)

    await mds.restart(grpc_listen=(f"unix:{tmp_path}/grpc",))
    holder = await add()
    for name in ("deleted", "rotated", "disabled", "enabled"):
        await put(name, disabled=name == "enabled")
    await put("changed", scope={"/a": True, "/b": False, "/c": True}, roles=["client"])
    await put("late", disabled=True)
    saved = back_up(mds)
    for name in ("rotated", "new"):
        await put(name, 2)
    for name in ("disabled", "enabled"):
        await put(name, disabled=name == "disabled")
    await put("changed", scope={"/a/x": False, "/b": True, "/d": True}, roles=["admin", "client"])
    await call("DeleteUser", sec.DeleteUserRequest(name="deleted"))
    await restore(mds, saved, holder)
    await call("ChangeUser", sec.ChangeUserRequest(name="late", disabled=False))
    await mds.server.store.run(lambda txn: txn.put(Space.LOGINS, bytes(32), b""))
    await recover(mds, holder)
    changed, *others = await mds.server.store.run(lambda txn: list(users.scan(txn)))
    assert {user.name: users.is_active(user) for user in others} == {
        "disabled": False, "enabled": False, "late": True, "rotated": False,
    }  # fmt: skip
    assert [(one.path, one.write) for one in changed.scope] == [("/a/x", False), ("/b", False)]
    assert (changed.roles, users.is_active(changed)) == (["client"], True)
    assert not await mds.server.store.run(lambda txn: txn.count(Space.LOGINS))


async def test_damaged_copy_is_passed_over_and_fetched_again(mds, add):
    first, second = await add(), await add()
    saved = back_up(mds)
    await mds.client.create_volume("precious", GIB)
    for holder in (first, second):
        await holder.catch_up()
    await first.stop()
    path = first.folder / description_file.FILE
    path.write_bytes(path.read_bytes().replace(b"precious", b"previous"))
    await restore(mds, saved, first, second)
    assert not (await recover(mds, first, second)).unknown
    assert [volume.name for volume in await mds.client.list("/")] == ["precious"]
    await first.catch_up()
    assert await first.records() == await described(mds)


async def test_damaged_record_of_a_volume_is_restored(mds, add):
    holder = await add()
    await mds.client.create_volume("disk", GIB)
    before = await state(mds)
    await holder.stop()
    await mds.stop()
    with contextlib.closing(sqlite3.connect(mds.config.store)) as db, db:
        db.execute("UPDATE kv SET value = x'00' WHERE space = 2 AND key = ?", (bytes(8) + b"disk",))
    await mds.start()
    await holder.start()
    await holder.report()
    await mds.client.list("/")
    assert not (await recover(mds, holder)).unknown
    assert await state(mds) == before


async def test_chunkserver_of_another_cluster_gets_no_descriptions(mds, add):
    await add()
    request = cl.FollowDescriptionsRequest(chunkserver_id=1, uuid=str(uuid.UUID(int=9)))
    with pytest.raises(CopygateError, match="register"):
        await mds.client.call(request)


async def test_stale_server_does_not_overwrite_a_newer_copy(mds, add):
    holder = await add()
    saved = back_up(mds)
    await mds.client.create_volume("new", GIB)
    await holder.stop()
    await mds.restart(store=saved)
    await mds.client.heartbeat(holder.beat())  # as from a chunkserver that has heard nothing
    request = cl.FollowDescriptionsRequest(
        chunkserver_id=1, uuid=str(uuid.UUID(int=1)), have=holder.copy.mark
    )
    with pytest.raises(NotFitError, match="newer"):
        await mds.client.call(request)


async def test_requests_of_an_open_volume_follow_its_id(mds):
    await mds.add_chunkserver()
    volume = await mds.client.create_volume("old", GIB)
    await mds.client.create_snapshot("old@s")
    sessions = {}
    for suffix in ("", "@s"):
        opened = await mds.call(ns.OpenFileRequest(fileName=f"/old{suffix}"), ns.OpenFileResponse)
        sessions[suffix] = opened.protoSession.sessionID
    mds.clock.move(21)
    await mds.client.rename("old", "new")
    await mds.client.create_volume("old", GIB)

    async def renew(suffix="", owner="alice", **fields):
        path, session = f"/old{suffix}", sessions[suffix]
        request = ns.ReFreshSessionRequest(fileName=path, sessionID=session, **fields)
        return await mds.call(request, ns.ReFreshSessionResponse, owner=owner)

    assert (await renew()).statusCode == ns.kSessionNotExist
    assert (await renew(owner="bob", openedId=volume.id)).statusCode == ns.kOwnerAuthFail
    for suffix in sessions:
        assert (await renew(suffix, openedId=volume.id)).fileInfo.fileName == f"new{suffix}"
    await allocate(mds, "/old", openedId=volume.id)
    assert [(v.name, v.allocated) for v in await mds.client.list("/")] == [("new", GIB), ("old", 0)]
    mds.clock.move(21)
    await mds.client.delete("new", with_snapshots=True)
    assert (await allocate(mds, "/old", openedId=volume.id)).statusCode == ns.kFileNotExists
