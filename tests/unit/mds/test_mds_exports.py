# SPDX-License-Identifier: BSD-3-Clause
"""Records of exports: compare-and-set, who sees what, waiting for a change, a restart."""

import asyncio

import pytest
import pytest_asyncio
from gateway.proto.export_pb2 import PutExportRequest
from support.mds_requests import change_owner
from support.process import free_address
from support.waiting import LIMIT_S, eventually

from gateway.errors import (
    AccessError,
    BusyError,
    ForeignError,
    InvalidArgumentError,
    NotFoundError,
    StorageError,
)
from gateway.iscsi.gateway import Gateway
from gateway.iscsi.records import Access
from gateway.mds.shared import exports
from gateway.mds.store import Space
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns

IQN = "iqn.2026-11.io.copygate:v"


def record(iqn: str = IQN, **fields: object) -> iscsi_pb2.ExportRecord:
    made = iscsi_pb2.ExportRecord(iqn=iqn, **fields)
    made.luns.add(lun=1, volume="/v")
    return made


@pytest_asyncio.fixture(autouse=True)
async def volumes(mds):
    """The volumes that records name."""
    for name in ("v", "w"):
        await mds.client.create_volume(name, 1 << 30)


SECRET = {"chap_user": "u", "chap_secret": b"123456789012"}


async def test_an_export_is_kept_over_a_restart_and_listed_without_secrets(mds):
    assert await mds.client.list_exports() == (0, [])
    revision = (await mds.client.change_export(record(**SECRET), 0)).revision
    await mds.stop()
    await mds.start()
    found = await mds.client.get_export(IQN)
    expected = record(**SECRET)
    expected.luns[0].uuid = (await mds.client.info("v")).uuid
    assert found.record == expected
    assert (found.owner, found.revision) == ("alice", revision)
    total, listed = await mds.client.list_exports()
    assert total == revision
    assert [e.record.chap_user for e in listed] == ["u"]
    assert not listed[0].record.HasField("chap_secret")


async def test_it_changes_only_from_the_expected_revision(mds):
    first = (await mds.client.change_export(record(), 0)).revision
    with pytest.raises(BusyError, match="changed it concurrently"):
        await mds.client.change_export(record(), 0)
    second = (await mds.client.change_export(record(acl=["iqn.a:b"]), first)).revision
    assert second > first
    with pytest.raises(BusyError):
        await mds.client.change_export(record(), first)
    with pytest.raises(BusyError):
        await mds.client.delete_export(IQN, first)
    await mds.client.delete_export(IQN, second)
    with pytest.raises(NotFoundError):
        await mds.client.get_export(IQN)
    with pytest.raises(NotFoundError):
        await mds.client.delete_export(IQN, second)
    with pytest.raises(BusyError):
        await mds.client.change_export(record(), second)


async def test_others_neither_see_nor_change_it_and_root_does(mds):
    revision = (await mds.client.change_export(record(**SECRET), 0)).revision
    async with mds.client_of("bob") as bob, mds.client_of("root", "correct horse") as root:
        assert (await bob.list_exports())[1] == []
        for call in (
            bob.get_export(IQN),
            bob.change_export(record(), revision),
            bob.delete_export(IQN, revision),
        ):
            with pytest.raises(AccessError):
                await call
        assert len((await root.list_exports())[1]) == 1
        await root.change_export(record(**SECRET), revision)
    assert (await mds.client.get_export(IQN)).owner == "alice"


@pytest.fixture
def long_poll(mds, monkeypatch):
    """Starts a ListExports that outlasts the test unless the server wakes it. Returns its task
    after the server has read the unchanged exports."""
    wait_s, listing, reads = 10 * LIMIT_S, exports.listing, []

    def counted(txn, caller):
        reads.append(caller)
        return listing(txn, caller)

    async def start(revision):
        monkeypatch.setattr(exports, "WAIT_MAX_MS", 1000 * wait_s)
        monkeypatch.setattr(exports, "listing", counted)
        call = mds.client.list_exports(revision, wait_s=wait_s)
        waiting = asyncio.create_task(asyncio.wait_for(call, LIMIT_S))
        await eventually(lambda: reads, "the long poll")
        await mds.client.info("v")  # the store runs transactions in order
        return waiting

    return start


async def test_who_waits_sees_a_change_at_once(mds, long_poll):
    revision, _ = await mds.client.list_exports()
    waiting = await long_poll(revision)
    assert not waiting.done()
    await mds.client.change_export(record(), 0)
    changed, listed = await waiting
    assert changed > revision
    assert [e.record.iqn for e in listed] == [IQN]


async def test_a_wait_ends_without_a_change_and_with_the_server(mds, long_poll):
    revision, _ = await mds.client.list_exports()
    assert await mds.client.list_exports(revision, wait_s=0.05) == (revision, None)
    waiting = await long_poll(revision)
    await mds.server.stop()
    assert await waiting == (revision, None)


async def test_what_cannot_be_a_record_is_refused(mds, monkeypatch):
    twice = record()
    twice.luns.add(lun=1, volume="/w")
    long = record(acl=["iqn.a:" + "x" * 200] * 200)
    for bad in (twice, long, record(iqn=""), record(iqn="i" * 224)):
        with pytest.raises(InvalidArgumentError):
            await mds.client.change_export(bad, 0)
    monkeypatch.setattr(exports, "EXPORTS_MAX", 1)
    revision = (await mds.client.change_export(record(), 0)).revision
    with pytest.raises(InvalidArgumentError, match=r"limit of \d+ exports has been reached"):
        await mds.client.change_export(record(iqn=f"{IQN}2"), 0)
    await mds.client.change_export(record(), revision)


# The volumes of a record


async def test_a_volume_that_is_not_there_or_somebody_elses_is_not_exported(mds):
    async with mds.client_of("bob") as bob, mds.client_of("root", "correct horse") as root:
        with pytest.raises(AccessError, match="belongs to 'alice'"):
            await bob.change_export(record(), 0)
        gone = record()
        gone.luns.add(lun=2, volume="/gone")
        with pytest.raises(NotFoundError, match="/gone does not exist"):
            await mds.client.change_export(gone, 0)
        assert await mds.client.list_exports() == (0, [])
        await root.change_export(record(), 0)


async def test_a_volume_has_one_target_and_one_lun(mds):
    twice = record()
    twice.luns.add(lun=2, volume="v")
    with pytest.raises(BusyError, match="already"):
        await mds.client.change_export(twice, 0)
    revision = (await mds.client.change_export(record(), 0)).revision
    other = record(f"{IQN}2")
    with pytest.raises(BusyError, match=f"already exported by {IQN},"):
        await mds.client.change_export(other, 0)
    moved = iscsi_pb2.ExportRecord(iqn=IQN)
    moved.luns.add(lun=1, volume="/w")
    revision = (await mds.client.change_export(moved, revision)).revision
    await mds.client.change_export(other, 0)
    with pytest.raises(BusyError, match=f"already exported by {IQN}2,"):
        await mds.client.change_export(record(), revision)


async def test_an_exported_volume_is_neither_deleted_nor_replaced_nor_given_away(mds):
    revision = (await mds.client.change_export(record(), 0)).revision
    replace = ns.RenameFileRequest(
        oldFileName="/w",
        newFileName="/v",
        oldFileID=(await mds.client.info("w")).id,
        newFileID=(await mds.client.info("v")).id,
    )
    async with mds.client_of("root", "correct horse") as root:
        for refused in (mds.client.delete("v"), change_owner(root, "v", "bob")):
            with pytest.raises(BusyError, match="unexport it first"):
                await refused
        assert (await mds.call(replace, ns.RenameFileResponse)).statusCode == ns.kFileOccupied
        await mds.client.delete_export(IQN, revision)
        await change_owner(root, "v", "bob")
        await root.delete("v")


async def test_a_record_follows_the_rename_of_its_volume(mds, long_poll):
    two = record(**SECRET)
    two.luns.add(lun=2, volume="w")
    revision = (await mds.client.change_export(two, 0)).revision
    waiting = await long_poll(revision)
    await mds.client.rename("v", "new")
    changed, listed = await waiting
    assert changed > revision
    assert [lun.volume for lun in listed[0].record.luns] == ["/new", "w"]
    found = await mds.client.get_export(IQN)
    assert (found.revision, found.record.chap_secret) == (changed, SECRET["chap_secret"])
    with pytest.raises(BusyError, match="changed it concurrently"):
        await mds.client.change_export(two, revision)
    await mds.client.create_volume("v", 1 << 30)
    await mds.client.delete("v")  # another one, which is not exported
    with pytest.raises(BusyError, match="unexport it first"):
        await mds.client.delete("new")
    await mds.restart()
    with pytest.raises(BusyError, match="unexport it first"):
        await mds.client.delete("new")


async def test_another_clusters_server_does_not_end_what_is_exported(mds):
    """An empty one was started in the place of the right one, by mistake: it has no exports."""
    await mds.restart(grpc_listen=(free_address(),))
    await mds.client.change_export(record(), 0)
    follower = mds.client_of("alice")
    await follower.list_exports()
    right = mds.config
    await mds.stop()
    wrong = right.store.with_name("empty.db")
    await mds.start(store=wrong)
    with pytest.raises(ForeignError, match="belongs to another cluster"):
        await follower.list_exports()
    await mds.restart(store=right.store)
    assert len((await follower.list_exports())[1]) == 1
    await follower.close()


async def test_a_damaged_record_stops_no_gateway_and_ends_no_target(mds, tmp_path):
    async def known(gateway):
        await gateway.settled((await mds.client.list_exports())[0])
        status = await gateway.status()
        assert status["mds"]["reachable"], status
        return [target["iqn"] for target in status["targets"]]

    def gateway(name):
        (tmp_path / name).mkdir()
        return Gateway(mds.client, Access("g", mds.client.address, "alice"), tmp_path / name)

    of_gateway = {"gateways": [iscsi_pb2.GatewayPortals(gateway="g", group=1)]}
    await mds.client.change_export(record(**of_gateway), 0)
    runs, starts = gateway("runs"), gateway("starts")
    await runs.start()
    assert await known(runs) == [IQN]
    await mds.server.store.run(lambda txn: txn._raw.put(Space.EXPORTS, IQN.encode(), b"nonsense"))
    other = record(IQN + "2", **of_gateway)
    other.luns[0].volume = "/w"
    await mds.client.change_export(other, 0)
    await starts.start()
    assert await known(starts) == [IQN + "2"]
    assert await known(runs) == [IQN, IQN + "2"]
    with pytest.raises(StorageError, match="is damaged"):
        await mds.client.get_export(IQN)
    await runs.stop()
    await starts.stop()


async def test_a_snapshot_is_exported_beside_its_volume_read_only_and_stays_meanwhile(mds):
    await mds.client.create_snapshot("v@monday")
    both = record()
    both.luns.add(lun=2, volume="/v@monday")
    with pytest.raises(InvalidArgumentError, match="can only be exported read-only"):
        await mds.client.change_export(both, 0)
    both.luns[1].read_only = True
    await mds.client.change_export(both, 0)
    with pytest.raises(BusyError, match="/v@monday is exported over iSCSI"):
        await mds.client.delete_snapshot("v@monday")
    await mds.client.rename("v", "w2")
    renamed = (await mds.client.get_export(IQN)).record
    assert [lun.volume for lun in renamed.luns] == ["/w2", "/w2@monday"]
    del renamed.luns[1]
    revision = (await mds.client.get_export(IQN)).revision
    await mds.client.change_export(renamed, revision)
    await mds.client.delete_snapshot("w2@monday")


async def test_further_accounts_are_listed_without_secrets_and_kept_from_old_clients(mds):
    several = record(**SECRET, more_accounts=[{"user": "v", "secret": b"another-secret"}])
    revision = (await mds.client.change_export(several, 0)).revision
    [listed] = (await mds.client.list_exports())[1]
    assert [(one.user, one.secret) for one in listed.record.more_accounts] == [("v", b"")]
    several.ClearField("chap_user")
    with pytest.raises(InvalidArgumentError, match="upgrade"):
        await mds.client.call(PutExportRequest(record=several, expected_revision=revision))
    assert (await mds.client.get_export(IQN)).record.more_accounts == several.more_accounts
