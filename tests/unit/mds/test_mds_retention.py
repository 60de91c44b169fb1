# SPDX-License-Identifier: BSD-3-Clause
"""`mds backup --keep` does not replace good backups with worse ones."""

import asyncio

import pytest

from gateway.errors import OutdatedError
from gateway.mds.store import backup, directory

GIB = 1 << 30


@pytest.fixture
async def served(mds, tmp_path):
    async def use(name):
        mds.folder = tmp_path / name
        mds.folder.mkdir(exist_ok=True)
        await mds.restart(store=mds.folder / backup.STORE)

    mds.use, mds.target = use, tmp_path / "backups"
    mds.back_up = lambda keep: asyncio.to_thread(
        directory.back_up, mds.folder, mds.target, keep=keep
    )
    mds.target.mkdir()
    await use("first")
    await mds.client.create_volume("payroll", GIB)
    return mds


async def test_backups_of_a_lost_cluster_are_kept(served):
    good = await served.back_up(1)
    await served.use("empty")
    with pytest.raises(OutdatedError, match="metadata is empty"):
        await served.back_up(1)
    await served.client.create_volume("other", GIB)
    await served.back_up(1)
    last = await served.back_up(1)
    assert "another cluster" in last.warnings[0]
    assert backup.dated(served.target) == [last.file, good.file]


async def test_restored_store_does_not_replace_a_newer_backup(served, tmp_path):
    old = await served.back_up(5)
    await served.client.create_volume("later", GIB)
    new = await served.back_up(5)
    served.folder = directory.restore(old.file, tmp_path / "restored").folder
    with pytest.raises(OutdatedError, match="older than the backup"):
        await served.back_up(1)
    assert backup.dated(served.target) == [new.file, old.file]


async def test_stopped_server_does_not_displace_earlier_states(served):
    early = await served.back_up(2)
    await served.client.create_volume("later", GIB)
    await served.stop()
    await served.back_up(2)
    last = await served.back_up(2)
    await served.start()
    assert last.warnings == ("the metadata server is not running",)
    assert backup.dated(served.target) == [last.file, early.file]
