# SPDX-License-Identifier: BSD-3-Clause
"""The MDS's records of volumes that are linked to Ceph images. These tests need no Ceph."""

import asyncio
import contextlib
import re
import sqlite3

import pytest
import pytest_asyncio
from support.mds_requests import change_owner, purge
from support.tools import ROOT
from support.waiting import eventually

from gateway.errors import (
    BusyError,
    CopygateError,
    ExistsError,
    FencedError,
    InvalidArgumentError,
    NotFoundError,
)
from gateway.mds.rebuild import repair
from gateway.mds.security import rules, trail
from gateway.mds.store import Space
from gateway.mds.volumes import links
from gateway.proto import iscsi_pb2, limits_pb2
from gateway.proto import nameserver2_pb2 as ns

GIB = 1 << 30
IMAGE = {"fsid": "f" * 36, "poolId": 0, "imageId": "10ab", "user": "admin", "name": "rbd/disk"}
FIRST, SECOND = "127.0.0.1:0/12345", "[::1]:0/4294967295"


async def link(mds, name="v", length=GIB, used_by="", **changes):
    request = ns.CreateLinkRequest(
        fileName=name, link=IMAGE | changes, length=length, usedBy=used_by
    )
    return (await mds.client.call(request)).fileInfo


@pytest_asyncio.fixture
async def update(mds):
    """Links /v. Returns a function that sends UpdateLink for it."""
    volume = {"fileName": "v", "fileId": (await link(mds)).id}

    async def send(**fields):
        return (await mds.client.call(ns.UpdateLinkRequest(**volume | fields))).writer

    return send


async def take_over(mds):
    opened = await mds.client.call(ns.OpenFileRequest(fileName="v", links=True))
    assert opened.fileInfo.chunkSize == 16 << 20
    request = ns.IncreaseFileEpochRequest(fileName="v", sessionID=opened.protoSession.sessionID)
    reply = await mds.client.call(request)
    assert not reply.csLocs
    return reply.fileInfo.epoch


async def test_writer_stays_until_it_is_released(mds, update):
    old = await take_over(mds)
    assert await update(writer=FIRST, epoch=old) == FIRST
    await mds.restart()
    new = await take_over(mds)
    assert await update(writer=SECOND, epoch=new) == FIRST
    assert await update(released=SECOND) == FIRST
    for _ in range(2):
        assert await update(released=FIRST, writer=SECOND, epoch=new) == SECOND
    for epoch in (old, new + 1):
        with pytest.raises(FencedError):
            await update(released=SECOND, writer=FIRST, epoch=epoch)
    assert await update() == SECOND


async def test_only_the_address_of_one_client_becomes_the_writer(update):
    ends = ("", ":0/0", ":0/00", ":0", "/8", ":6800/1", ":0/4294967296", ":0/1\n", ":0/1 x")
    hosts = ("", "127.0.0.256", "127.1", "[127.0.0.1]", "::1", "[:::]", "localhost", "v2:127.0.0.1")
    for address in [f"127.0.0.1{end}" for end in ends] + [f"{host}:0/1" for host in hosts]:
        with pytest.raises(InvalidArgumentError, match="address"):
            await update(writer=address)


async def test_length_follows_the_image_only_for_that_link(mds, update):
    for length in (2 * GIB, 512):
        await update(length=length)
        assert (await mds.client.info("v")).size == length
    with pytest.raises(NotFoundError):
        await update(length=GIB, fileId=99)
    own = await mds.client.create_volume("own", GIB)
    with pytest.raises(InvalidArgumentError):
        await update(fileName="own", fileId=own.id, length=4096)


async def test_invalid_link_creates_nothing(mds):
    options = (ROOT / "gateway/proto/nameserver2.options").read_text()
    limits = {key: int(n) for key, n in re.findall(r"RbdLink\.(\w+) max_length:(\d+)", options)}
    assert limits == links.BYTES_MAX
    wrong = [{key: "é" * (limit // 2 + 1)} for key, limit in limits.items()]
    wrong += [{"imageId": ""}, {"user": "a\0b"}, {"poolId": None}, {"writer": FIRST}]
    for changes in wrong:
        with pytest.raises(InvalidArgumentError):
            await mds.client.call(
                ns.CreateLinkRequest(fileName="v", link=IMAGE | changes, length=GIB)
            )
    with pytest.raises(InvalidArgumentError, match="512"):
        await link(mds, length=GIB + 1)
    with pytest.raises(BusyError, match=FIRST):
        await link(mds, used_by=FIRST)
    assert not await mds.client.list()


async def test_image_has_one_link_until_that_is_purged(mds):
    results = await asyncio.gather(*(link(mds, name) for name in "abc"), return_exceptions=True)
    [made] = [result for result in results if not isinstance(result, ExistsError)]
    await mds.client.rename(made.fileName, "v")
    assert (await link(mds, used_by=FIRST)).uuid == made.uuid
    with pytest.raises(ExistsError, match="user"):
        await link(mds, user="other")
    await mds.client.delete("v")
    with pytest.raises(ExistsError, match="deleted"):
        await link(mds)
    await purge(mds.client, (await mds.client.list_deleted())[0].name)
    assert (await link(mds)).uuid != made.uuid

    async def is_purged():
        return not await mds.client.list_deleted()

    await eventually(is_purged, "the purge")
    with pytest.raises(ExistsError):
        await link(mds, "again")
    for field, value in {"snapshotId": 0, "poolNamespace": "n", "poolId": 1, "fsid": "e"}.items():
        await link(mds, field, **{field: value})


async def test_name_follows_the_image_and_stays_printable(mds, update):
    for name, shown in {
        b"p/new": "p/new",
        b"p/\n\xff": "p/?\ufffd",
        b"\xc3\xa9" * 300: "é" * 255,
    }.items():
        await update(name=name)
        assert (await mds.client.info("v")).link.name == shown


async def replace(mds, seen, **changes):
    request = ns.CreateLinkRequest(
        fileName="v", link=IMAGE | changes, length=2 * GIB, fileId=seen.id, replaces=seen.link
    )
    return (await mds.client.call(request)).fileInfo


@pytest.mark.parametrize("mixed", [False, True])
async def test_client_of_a_replaced_image_never_returns(mds, update, *, mixed):
    first = await mds.client.info("v")
    await update(writer=FIRST, epoch=await take_over(mds))
    opened = await mds.client.call(ns.OpenFileRequest(fileName="v", links=True))
    session = {"fileName": "v", "sessionID": opened.protoSession.sessionID, "allowsMixed": mixed}
    seen = await mds.client.info("v")
    with pytest.raises(BusyError, match="open"):
        await replace(mds, seen, imageId="new")
    mds.clock.move(3600)
    with pytest.raises(BusyError, match="changed"):
        await replace(mds, first, imageId="new")
    with pytest.raises(InvalidArgumentError, match="snapshot"):
        await replace(mds, seen, snapshotId=1)
    made = await replace(mds, seen, imageId="new")
    assert (made.id, made.length, made.link.writer) == (seen.id, 2 * GIB, FIRST)
    assert await replace(mds, seen, imageId="new") == made
    with pytest.raises(BusyError, match="changed"):
        await replace(mds, seen, imageId="third")
    for request in (ns.ReFreshSessionRequest(**session), ns.IncreaseFileEpochRequest(**session)):
        with pytest.raises(FencedError):
            await mds.client.call(request)
    for report in ({"name": b"rbd/old", "generation": 0}, {"writer": FIRST, "epoch": seen.epoch}):
        with pytest.raises(FencedError):
            await update(**report)
    assert await take_over(mds) > made.epoch
    await link(mds, "old")
    with pytest.raises(ExistsError):
        await link(mds, "again", imageId="new")


async def test_damaged_index_is_rebuilt(mds):
    await link(mds)
    await mds.stop()
    with contextlib.closing(sqlite3.connect(mds.config.store)) as db, db:
        db.execute("UPDATE kv SET value = zeroblob(16) WHERE space = ?", (int(Space.LINKS),))
    await mds.start()
    store, clock = mds.server.store, mds.server.term.service.context.clock()
    await store.run(lambda txn: repair.check_some(txn, Space.LINKS, b""))
    await store.run(lambda txn: repair.repair(txn, store.damage, clock))
    with pytest.raises(ExistsError):
        await link(mds, "again")


async def test_writer_prevents_deletion_after_rename_and_change_of_owner(mds, update):
    await update(writer=FIRST, epoch=await take_over(mds))
    mds.clock.move(3600)
    await mds.client.rename("v", "w")
    async with mds.client_of("root", mds.config.root_password) as root:
        for owner in ("bob", "alice"):
            await change_owner(root, "w", owner)
    with pytest.raises(CopygateError, match=FIRST):
        await mds.client.delete("w")
    await update(fileName="w", released=FIRST)
    await mds.client.delete("w")


async def test_older_client_neither_opens_nor_fences(mds):
    await link(mds)
    for request in (
        ns.OpenFileRequest(fileName="v", clones=True),
        ns.IncreaseFileEpochRequest(fileName="v"),
        ns.ReFreshSessionRequest(fileName="v", sessionID=""),
    ):
        with pytest.raises(InvalidArgumentError, match="upgrade"):
            await mds.client.call(request)
    assert (await mds.client.info("v")).epoch == 0


async def test_operations_on_chunks_are_refused(mds):
    await mds.add_chunkserver()
    made, client = await link(mds), mds.client
    await client.create_volume("own", GIB)
    schedule = {"everyS": 60, "keep": [{"count": 1, "periodS": 60}]}
    for request in (
        ns.GetOrAllocateSegmentRequest(fileName="v", offset=0, allocateIfNotExist=False),
        ns.GetOrAllocateSegmentRequest(fileName="v", offset=0, allocateIfNotExist=True),
        ns.DeAllocateSegmentRequest(fileName="v", offset=0),
        ns.ExtendFileRequest(fileName="v", newSize=2 * GIB),
        ns.CreateSnapShotRequest(fileName="v"),
        ns.CreateSnapShotRequest(fileName="own@s", others=["/v@s"]),
        ns.ScheduleSnapshotsRequest(fileName="v", schedule=schedule),
        ns.CloneFileRequest(fileName="v@s", newFileName="clone"),
        ns.DetachCloneRequest(fileName="v", fileId=made.id),
        ns.SetCloneFileStatusRequest(fileName="v", fileStatus=ns.kFileBeingCloned),
        ns.RenameFileRequest(oldFileName="own", newFileName="v", newFileID=made.id),
    ):
        with pytest.raises(InvalidArgumentError, match="rbd:rbd/disk"):
            await client.call(request)
    with pytest.raises(InvalidArgumentError, match="rbd migration"):
        await client.move_step("BeginMove", "v", pool="default")
    assert not await client.list_snapshots("own")


async def test_link_belongs_to_no_pool(mds):
    await mds.add_chunkserver()
    await link(mds)
    change = limits_pb2.LimitChange(put=[{"type": ns.IOPS_TOTAL, "limit": 100}])
    await mds.client.pool_limits("default", change)
    assert not (await mds.client.info("v")).limits
    assert (await mds.client.set_limits("v", change)).limits[0].limit == 100
    assert not any(pool.volumes for pool in await mds.client.list_pools())
    mds.clock.move(3600)  # the chunkserver is offline
    assert await take_over(mds) == 1


async def test_link_to_a_snapshot_is_exported_only_read_only(mds):
    await link(mds, snapshotId=4)
    export = iscsi_pb2.ExportRecord(iqn="iqn.2026-01.test:v", luns=[{"lun": 1, "volume": "/v"}])
    with pytest.raises(InvalidArgumentError, match="read-only"):
        await mds.client.change_export(export, 0)
    export.luns[0].read_only = True
    await mds.client.change_export(export, 0)
    with pytest.raises(BusyError, match="export"):
        await mds.client.delete("v")


def test_audit_record_names_the_image():
    request = ns.CreateLinkRequest(fileName="/v", link=IMAGE)
    rule = rules.rule_for("curve.mds.CurveFSService", "CreateLink", request)
    assert trail.describe(rule, request)["arguments"]["link"]["name"] == "rbd/disk"
