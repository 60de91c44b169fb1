# SPDX-License-Identifier: BSD-3-Clause
"""The SQLite store on a disk that others fill: what is there can be changed and deleted."""

import contextlib
import os
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.mds_requests import raise_epoch

from gateway.errors import NoSpaceError, StorageError
from gateway.mds.store import Space
from gateway.mds.store.disk_space import StoreSpace
from gateway.mds.store.sqlite import SqliteStore
from gateway.proto import conditions_pb2 as co

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount a file system")

SPACE = Space.SESSIONS


class Disk:
    """A small disk, and another program that takes all that is free of it at any time."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.path = folder / "db"
        self._hog = folder / "hog"

    def fill(self) -> None:
        for piece in (1 << 16, 4096, 1):
            with contextlib.suppress(OSError), self._hog.open("ab", buffering=0) as file:
                while file.write(bytes(piece)) == piece:
                    pass

    def free(self) -> None:
        self._hog.unlink()


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    folder = tmp_path / "disk"
    folder.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=20m,nr_inodes=64", "copygate-test", folder]
    subprocess.run(command, check=True)
    yield Disk(folder)
    subprocess.run(["umount", "-l", folder], check=True)


def put(key, value):
    return lambda txn: txn.put(SPACE, key, value)


def everything(txn):
    return dict(txn.scan(SPACE))


async def renew(store: SqliteStore, disk: Disk, rounds: int) -> None:
    """More commits than the log has room for, with the disk full before each hundred."""
    for number in range(rounds):
        if number % 100 == 0:
            disk.fill()
        await store.run(put(f"session{number % 50}".encode(), number.to_bytes(200, "big")))


async def test_leases_are_renewed_for_any_time_on_a_full_disk(disk):
    store = await SqliteStore.open(disk.path)
    await renew(store, disk, 2500)
    await store.run(lambda txn: txn.delete(SPACE, b"session0"))
    await renew(store, disk, 100)
    await store.close()


async def test_what_grows_is_refused_until_there_is_space(disk):
    store = await SqliteStore.open(disk.path)
    disk.fill()
    with pytest.raises(NoSpaceError, match="the metadata store is full: 0 bytes free"):
        await store.run(lambda txn: txn.require_space())
    await store.run(lambda txn: txn.require_space(urgent=True))
    with pytest.raises(StorageError, match="is full"):
        await store.run(put(b"big", bytes(8 << 20)))
    await store.run(lambda txn: txn.require_space(urgent=True))  # what it took is free again
    assert await store.run(everything) == {}
    await renew(store, disk, 600)
    disk.free()
    await store.run(put(b"a", b"1"))  # takes the space back
    await store.run(lambda txn: txn.require_space())
    await store.close()


LIFE = """
import asyncio, os, pathlib, sys
from gateway.mds.store import Space
from gateway.mds.store.disk_space import StoreSpace
from gateway.mds.store.sqlite import SqliteStore

async def main():
    store = await SqliteStore.open(pathlib.Path(sys.argv[1]))
    await store.run(lambda txn: txn.put(Space.SESSIONS, b"a", b"1"))
    if sys.argv[2] == "killed":
        os.kill(os.getpid(), 9)
    await store.close()

asyncio.run(main())
"""


def live(disk: Disk, end: str) -> None:
    subprocess.run([sys.executable, "-P", "-c", LIFE, disk.path, end], check=False)


@pytest.mark.parametrize("end", ["stopped", "killed"])
async def test_opens_on_a_full_disk(disk, end):
    for _ in range(3):
        live(disk, end)
        disk.fill()
    store = await SqliteStore.open(disk.path)
    assert await store.run(everything) == {b"a": b"1"}
    await renew(store, disk, 1500)
    await store.close()


async def test_opens_under_an_exceeded_quota(disk, monkeypatch):
    """A quota refuses writes while the file system reports free space."""
    live(disk, "stopped")
    roomy = os.statvfs(disk.folder)
    disk.fill()
    monkeypatch.setattr(os, "fstatvfs", lambda fd: roomy)
    store = await SqliteStore.open(disk.path)
    assert await store.run(everything) == {b"a": b"1"}
    await renew(store, disk, 100)
    await store.close()


async def test_opens_and_renews_without_an_inode(disk):
    store = await SqliteStore.open(disk.path)
    await store.close()
    with contextlib.suppress(OSError):
        for number in range(64):
            (disk.folder / str(number)).touch()
    store = await SqliteStore.open(disk.path)
    await renew(store, disk, 600)
    with pytest.raises(NoSpaceError, match="no free inodes"):
        await store.run(lambda txn: txn.require_space())
    await store.close()


async def test_store_that_grows_takes_space_by_the_piece(disk):
    store = await SqliteStore.open(disk.path)
    for number in range(1200):
        await store.run(put(number.to_bytes(4, "big"), bytes(4000)))
    assert len(await store.run(everything)) == 1200
    disk.fill()
    await renew(store, disk, 600)
    await store.close()


async def test_volumes_are_used_and_deleted_but_not_made_on_a_full_disk(mds, monkeypatch):
    await mds.add_chunkserver()
    await mds.client.create_volume("disk", 1 << 30)
    monkeypatch.setattr(StoreSpace, "lack", lambda _: "0 bytes free")
    with pytest.raises(NoSpaceError, match="is full"):
        await mds.client.create_volume("other", 1 << 30)
    await raise_epoch(mds.client, "disk")
    failed = {"kind": "backup", "target": "/b", "max_age_s": 60, "error": "the disk is full"}
    await mds.client.call(co.RecordJobRequest(fileName="disk", **failed))
    assert "0 bytes free" in (await mds.client.status()).metadata_full
    await mds.client.delete("disk")


@pytest.mark.parametrize("name", ["SQLITE_IOERR_WRITE", "SQLITE_IOERR_FSYNC"])
async def test_store_resumes_after_an_io_error_on_a_full_disk(disk, name):
    """SQLite reports an exceeded quota and a sync without space in this way."""
    store = await SqliteStore.open(disk.path)
    await store.run(put(b"a", b"1"))
    disk.fill()

    def refused(txn):
        error = sqlite3.OperationalError("disk I/O error")
        error.sqlite_errorname = name
        raise error

    with pytest.raises(StorageError, match="full"):
        await store.run(refused)
    assert await store.run(everything) == {b"a": b"1"}
    disk.free()
    await store.run(put(b"b", b"2"))
    await store.close()
