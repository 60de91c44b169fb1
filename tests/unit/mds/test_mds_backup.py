# SPDX-License-Identifier: BSD-3-Clause
"""Backups of the metadata: while the server runs, checked, and put back."""

import asyncio
import sqlite3

import pytest

from gateway.daemon.folder import exclusive
from gateway.errors import (
    BusyError,
    CopygateError,
    ExistsError,
    InvalidArgumentError,
    StorageError,
)
from gateway.mds.security import setup_records
from gateway.mds.store import Space, backup
from gateway.mds.store.sqlite import SqliteStore
from gateway.proto import security_pb2 as sec

GIB = 1 << 30


@pytest.fixture
async def served(mds, tmp_path):
    """A server in a folder as the command makes it, with a volume."""
    folder = tmp_path / "mds"
    folder.mkdir()
    await mds.restart(store=folder / backup.STORE)
    mds.folder = folder
    await mds.client.create_volume("disk", GIB)
    return mds


async def test_a_backup_of_a_running_server_can_be_restored(served, tmp_path):
    """Volumes are made all the time: a backup has those from before it began, and is whole."""
    made = []

    async def go_on():
        while True:
            name = f"v{len(made)}"
            await served.client.create_volume(name, GIB)
            made.append(name)

    for number in range(5):
        await served.client.create_volume(f"early{number}", GIB)
    task = asyncio.create_task(go_on())
    file = await asyncio.to_thread(backup.save, served.folder, tmp_path / "copy")
    task.cancel()
    assert oct(file.stat().st_mode & 0o777) == "0o600"
    await served.stop()
    new = tmp_path / "new"
    new.mkdir()
    (new / f"{backup.STORE}-wal").write_bytes(b"of a store that somebody has removed")
    assert backup.restore(file, new) is None
    assert not (new / f"{backup.STORE}-wal").exists()
    await served.start(store=new / backup.STORE)
    names = {v.name for v in await served.client.list("/")}
    assert {"disk", *(f"early{n}" for n in range(5))} <= names


async def test_backup_has_no_trace_of_the_secrets_of_setup(tmp_path):
    def write(txn, name, revision, secret):
        record = sec.SetupRecord(revision=revision, secret=secret)
        request = sec.SetSetupRequest(name=name, record=record, if_revision=revision - 1)
        setup_records.write(txn, request, 0)

    def read(txn, name):
        return setup_records.read(txn, sec.GetSetupRequest(name=name, with_secret=True), 0).record

    source = tmp_path / backup.STORE
    store = await SqliteStore.open(source)
    await store.run(lambda txn: write(txn, "cluster", 1, b"present-key" * 1000))
    await store.run(lambda txn: write(txn, "mail", 1, b"sent"))
    await store.close()
    with backup.opened(source) as db:  # some builds of SQLite leave deleted rows in the file
        db.executescript("PRAGMA secure_delete = 0; CREATE TABLE old (value)")
        db.execute("INSERT INTO old VALUES (?)", (b"former-key" * 10000,))
        db.executescript("DROP TABLE old")
    data = (file := backup.save(tmp_path, tmp_path / "copy")).read_bytes()
    for secret in (b"present-key", b"former-key"):
        assert secret in source.read_bytes()
        assert secret not in data
    backup.restore(file, tmp_path, set_aside=True)
    store = await SqliteStore.open(source)
    records = await store.run(lambda txn: [read(txn, name) for name in setup_records.NAMES])
    await store.close()
    assert [(one.revision, one.secret) for one in records] == [(0, b""), (1, b"sent")]


async def test_what_is_there_is_replaced_only_when_told_to(served, tmp_path):
    file = backup.save(served.folder, tmp_path / "copy")
    await served.client.create_volume("later", GIB)
    await served.stop()
    with pytest.raises(ExistsError, match="already"):
        backup.restore(file, served.folder)
    aside = backup.restore(file, served.folder, set_aside=True)
    await served.start()
    assert [v.name for v in await served.client.list("/")] == ["disk"]
    await served.restart(store=aside)
    assert len(await served.client.list("/")) == 2


async def test_nothing_is_restored_under_a_running_server(served):
    with pytest.raises(BusyError, match="in use"), exclusive(served.folder, "the MDS's folder"):
        pass
    await served.stop()
    with exclusive(served.folder, "the MDS's folder"):
        pass
    await served.start()


async def test_what_is_there_stays_if_the_backup_cannot_be_put_beside_it(
    served, tmp_path, monkeypatch
):
    file = backup.save(served.folder, tmp_path / "copy")
    await served.stop()

    def full(source, target):
        raise CopygateError("no space")

    with monkeypatch.context() as patched:
        patched.setattr(backup, "copy", full)
        with pytest.raises(CopygateError, match="no space"):
            backup.restore(file, served.folder, set_aside=True)
    await served.start()
    assert [v.name for v in await served.client.list("/")] == ["disk"]


async def test_a_damaged_store_makes_no_backup_and_a_damaged_backup_is_not_restored(
    served, tmp_path
):
    file = backup.save(served.folder, tmp_path / "copy")
    await served.stop()
    for path in (file, served.folder / backup.STORE):
        db = sqlite3.connect(path)
        db.execute("UPDATE kv SET value = value || 'x' WHERE space = ?", (int(Space.FILES),))
        db.commit()
        db.close()
    with pytest.raises(StorageError, match="directory 0 is damaged"):
        backup.save(served.folder, tmp_path / "other")
    with pytest.raises(StorageError, match="directory 0 is damaged"):
        backup.restore(file, tmp_path)
    assert {p.name for p in tmp_path.iterdir()} & {"other", backup.STORE} == set()
    await served.start()


def test_the_newest_are_kept(tmp_path):
    names = [f"mds-2026010{day}T000000Z.sqlite" for day in range(1, 6)]
    for name in (*names, "mds-mine.sqlite"):
        (tmp_path / name).touch()
    assert [p.name for p in backup.prune(tmp_path, 2)] == names[2::-1]
    assert {p.name for p in tmp_path.iterdir()} == {*names[3:], "mds-mine.sqlite"}


async def test_a_backup_is_the_newest_though_the_clock_was_set_back(served, tmp_path):
    folder = tmp_path / "backups"
    folder.mkdir()
    (folder / "mds-20760101T235959Z.sqlite").touch()
    made = backup.save(served.folder, folder)
    assert made.name == "mds-20760102T000000Z.sqlite"
    backup.prune(folder, 1)
    assert list(folder.iterdir()) == [made]


def test_files_that_are_no_store_are_refused(tmp_path):
    with pytest.raises(InvalidArgumentError, match="the metadata store does not exist"):
        backup.save(tmp_path, tmp_path / "copy")
    other = tmp_path / "other"
    other.write_bytes(b"words " * 1000)
    with pytest.raises(StorageError, match="cannot read"):
        backup.restore(other, tmp_path)
