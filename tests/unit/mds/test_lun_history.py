# SPDX-License-Identifier: BSD-3-Clause
"""The MDS never passes an automatic LUN of a target name to another volume."""

import pytest
import pytest_asyncio

from gateway.errors import InvalidArgumentError, NotFoundError
from gateway.mds.shared import exports, lun_history
from gateway.proto import iscsi_pb2

IQN = "iqn.2026-11.io.copygate:t"


@pytest_asyncio.fixture(autouse=True)
async def volumes(mds):
    for name in "abcd":
        await mds.client.create_volume(name, 1 << 30)


async def export(mds, volume, lun=None, iqn=IQN):
    """Returns the volume's LUN, and whether it was reported as reused."""
    try:
        found = await mds.client.get_export(iqn)
        record, revision = found.record, found.revision
    except NotFoundError:
        record, revision = iscsi_pb2.ExportRecord(iqn=iqn), 0
    lowest = min(set(range(1, 256)) - {entry.lun for entry in record.luns})
    record.luns.add(lun=lowest if lun is None else lun, volume=volume)
    done = await mds.client.change_export(record, revision, volume if lun is None else None)
    stored = {entry.volume: entry.lun for entry in (await mds.client.get_export(iqn)).record.luns}
    assert stored[volume] == (done.chosen_lun if lun is None else lun)
    return stored[volume], list(done.reused_luns) == [stored[volume]]


async def unexport(mds, volume, iqn=IQN):
    found = await mds.client.get_export(iqn)
    kept = [entry for entry in found.record.luns if entry.volume != volume]
    if kept:
        await mds.client.change_export(iscsi_pb2.ExportRecord(iqn=iqn, luns=kept), found.revision)
    else:
        await mds.client.delete_export(iqn, found.revision)


async def test_number_stays_with_its_volume_after_removal_and_restart(mds):
    assert [await export(mds, volume) for volume in ("/a", "/b")] == [(1, False), (2, False)]
    await unexport(mds, "/b")
    assert await export(mds, "/c") == (3, False)
    await unexport(mds, "/a")
    await unexport(mds, "/c")
    await mds.stop()
    await mds.start()
    assert await export(mds, "/d") == (4, False)
    await mds.client.rename("b", "renamed")
    await mds.client.create_volume("b", 1 << 30)
    assert await export(mds, "/b") == (5, False)
    assert await export(mds, "/renamed") == (2, False)
    assert await export(mds, "/a", iqn=f"{IQN}2") == (1, False)


async def test_explicit_number_is_reported_and_passes_to_the_new_volume(mds):
    for volume, reused in (("/a", False), ("/a", False), ("/b", True)):
        assert await export(mds, volume, 0) == (0, reused)
        await unexport(mds, volume)
    assert await export(mds, "/a") == (1, False)
    await unexport(mds, "/a")
    assert await export(mds, "/a", 7) == (7, False)
    await unexport(mds, "/a")
    assert await export(mds, "/a") == (7, False)
    assert await export(mds, "/b") == (0, False)


async def test_export_is_refused_when_every_number_was_used(mds, monkeypatch):
    monkeypatch.setattr(lun_history, "AUTOMATIC", range(1, 3))
    for volume in ("/a", "/b"):
        await export(mds, volume)
        await unexport(mds, volume)
    with pytest.raises(InvalidArgumentError, match="--lun"):
        await export(mds, "/c")
    assert await export(mds, "/c", 1) == (1, True)


async def test_export_of_an_earlier_release_keeps_its_number(mds, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(exports, "_identify", lambda *_: None)
        earlier.setattr(lun_history, "save", lambda *_: None)
        await export(mds, "/a")
    await export(mds, "/b")
    luns = (await mds.client.get_export(IQN)).record.luns
    assert [bool(lun.uuid) for lun in luns] == [False, True]  # no gateway reopens the first
    await unexport(mds, "/a")
    assert await export(mds, "/c") == (3, False)
    assert await export(mds, "/a") == (1, False)


async def test_only_the_oldest_removed_targets_are_forgotten(mds, monkeypatch):
    monkeypatch.setattr(lun_history, "TARGETS_MAX", 3)
    monkeypatch.setattr(lun_history, "FORGET_STEP", 1)
    await export(mds, "/a")
    await export(mds, "/b")
    await unexport(mds, "/b")
    for name in "xyz":
        await export(mds, "/b", iqn=IQN + name)
        await unexport(mds, "/b", iqn=IQN + name)
    assert await export(mds, "/c") == (3, False)
    assert await export(mds, "/b", 1, iqn=IQN + "y") == (1, False)
    assert await export(mds, "/d", iqn=IQN + "x") == (1, False)
