# SPDX-License-Identifier: BSD-3-Clause
"""The logical block size follows a volume into its snapshots, clones and exports."""

import pytest
from gateway.proto.iscsi_pb2 import ExportRecord

from gateway.client._requests import get_former_export
from gateway.errors import BusyError, InvalidArgumentError
from gateway.mds.store import Space
from gateway.mds.volumes import tree
from gateway.proto import cluster_pb2 as cl

IQN = "iqn.2026-11.test:t"


@pytest.fixture
async def client(mds):
    mds.end_start_wait()
    await mds.client.create_volume("v", 1 << 30)
    return mds.client


async def export(client, *luns):
    """Replaces the target's LUNs, given as (volume, block size). Returns the recorded sizes."""
    entries = (await client.list_exports())[1]
    revision = entries[0].revision if entries else 0
    if not luns:
        return await client.delete_export(IQN, revision)
    record = ExportRecord(iqn=IQN)
    for number, (volume, size) in enumerate(luns):
        record.luns.add(lun=number, volume=volume, block_size=size, read_only=True)
    await client.change_export(record, revision)
    return [lun.block_size for lun in (await client.get_export(IQN)).record.luns]


async def sizes(client, *paths):
    return [(await client.info(path)).block_size for path in paths]


async def test_snapshots_and_clones_keep_the_size_that_the_volume_had(client):
    await client.create_snapshot("v@unused")
    await export(client, ("/v", 4096))
    await client.create_snapshot("v@4kn")
    await export(client, ("/v", 512))
    await client.create_snapshot("v@512e")
    await export(client, ("/v", 4096))
    await client.clone("v@4kn", "c")
    await client.clone("v@512e", "d")
    paths = "/v@unused", "/v@4kn", "/c", "/v@512e", "/d"
    assert await export(client, *((path, None) for path in paths)) == [4096] * 3 + [0] * 2
    assert await sizes(client, "v", *paths) == [4096] * 4 + [512] * 2


async def test_size_of_a_snapshot_export_changes_only_the_snapshot(client):
    await export(client, ("/v", None))
    await client.create_snapshot("v@a")
    await client.create_snapshot("v@b")
    await export(client, ("/v@a", 4096))
    assert await sizes(client, "v", "v@a", "v@b") == [512, 4096, 512]


@pytest.mark.parametrize("still_exported", [True, False])
async def test_size_is_taken_from_the_export_of_an_earlier_release(mds, client, still_exported):
    def forget(txn):
        info = tree.find(txn, "/v", None).info
        info.ClearField("logicalBlockSize")
        tree.put(txn, info)

    await export(client, ("/v", 4096))
    await client.create_snapshot("v@s")
    if not still_exported:
        await export(client)
    await mds.server.store.run(forget)
    await client.clone("v@s", "c")
    assert await sizes(client, "v", "v@s", "c") == [4096] * 3
    await export(client, ("/v", 512))
    assert await sizes(client, "v", "v@s") == [512, 4096]


async def test_damaged_former_export_does_not_hide_the_volume(mds, client):
    key = (await client.info("v")).id.to_bytes(8, "big")
    await mds.server.store.run(lambda txn: txn._raw.put(Space.FORMER_EXPORTS, key, b"nonsense"))
    assert await sizes(client, "v") == [0]


@pytest.mark.parametrize("still_exported", [True, False])
async def test_completed_rollback_restores_the_size(client, still_exported):
    await export(client, ("/v", 4096))
    await client.create_snapshot("v@s")
    await export(client, ("/v", 512))
    if not still_exported:
        await export(client)
    for incomplete, size in ((True, 512), (False, 4096)):
        await client.call(
            cl.MarkRollbackRequest(
                fileName="/v", epoch=0, source="/v@s", incomplete=incomplete, take_over=True
            )
        )
        found = (await client.get_export(IQN)).record if still_exported else None
        record = found or await get_former_export(client, "/v")
        assert await sizes(client, "v") == [record.luns[0].block_size] == [size]


async def test_size_is_not_set_if_invalid_or_exported(client):
    with pytest.raises(InvalidArgumentError):
        await client.call(cl.SetBlockSizeRequest(fileName="/v", block_size=520))
    await export(client, ("/v", None))
    with pytest.raises(BusyError):
        await client.call(cl.SetBlockSizeRequest(fileName="/v", block_size=4096))
    assert await sizes(client, "v") == [512]
