# SPDX-License-Identifier: BSD-3-Clause
"""The metadata server's data are lost and an old backup is restored, under load: what was written,
made, grown, trimmed and deleted since is found again from the chunkservers."""

import contextlib
import json
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.advice import await_end, await_health, follow_advice
from support.stack import Stack
from support.tools import run
from support.waiting import LIMIT_S, wait_until

from gateway.core import Client
from gateway.errors import BusyError, FencedError
from gateway.mds.store import Space

GIB = 1 << 30
CHUNK = 16 << 20


class Load:
    """Writes numbers to a volume's blocks in rounds, and knows what was acknowledged. Each round
    meets chunks that were never written."""

    def __init__(self, client: Client, name: str, first: int) -> None:
        self._volume = client.open_volume(name, io_timeout=LIMIT_S)
        self._first = first
        self.written: dict[int, int] = {}
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.error: Exception | None = None
        self._thread.start()

    def _run(self) -> None:
        number = 0
        try:
            while not self._stopped.wait(0.02):
                number += 1
                # Blocks of the first chunks again and again, and now and then a new one.
                chunk = number // 100 if number % 100 == 0 else number % (1 + number // 100)
                offset = self._first + chunk % 60 * CHUNK + number % 7 * 4096
                self._volume.pwrite(number.to_bytes(8, "little") * 512, offset)
                self.written[offset] = number
        except Exception as error:  # noqa: BLE001 - the test tells it
            self.error = error

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()
        self._volume.close()
        if self.error is not None:
            raise self.error


@pytest.fixture
def stack(tmp_path: Path) -> Iterator[Stack]:
    with Stack(tmp_path / "stack") as running:
        yield running


def fill(client: Client, name: str, value: int, *offsets: int) -> None:
    volume = client.open_volume(name)
    for offset in offsets:
        volume.pwrite(bytes([value]) * 4096, offset)
    volume.close()


def read(client: Client, name: str, *offsets: int) -> list[int]:
    """The first byte of the blocks, which have to be of one value each."""
    volume = client.open_volume(name, read_only=True)
    blocks = [volume.pread(4096, offset) for offset in offsets]
    volume.close()
    assert all(len(set(block)) == 1 for block in blocks)
    return [block[0] for block in blocks]


def volume_id(stack: Stack, name: str) -> int:
    return stack.copygate_json("volume", "info", name)["id"]


def accept_held(stack: Stack, client: Client, lost: str, target: Path) -> None:
    with pytest.raises(BusyError, match=f"volume accept /{lost}"):
        client.open_volume(lost, read_only=True)
    assert "held" in stack.copygate("backup", "create", "copied", target, status=5).stderr
    assert "is held" in stack.copygate("status", "--check", status=1).stdout
    assert "striping" in stack.copygate("volume", "accept", lost).stdout
    follow_advice(stack, "volume accept /busy")
    await_end(stack, "volume accept /busy")
    accepted = stack.copygate("volume", "accept", "--all").stdout
    assert "/copied is no longer held" in accepted
    assert "/RecycleBin/binned" in accepted
    assert stack.copygate_json("volume", "accept", "--all") == []


@pytest.mark.parametrize("described", [True, False])
def test_a_restored_backup_is_brought_up_to_date_under_load(
    stack: Stack, tmp_path: Path, described: bool
) -> None:
    data = ("mds", "--data", stack.folder / "mds")
    with Client(stack.mds_address) as client:
        for name in ("busy", "grown", "gone", "trimmed"):
            stack.create_volume(name, "2G")
            fill(client, name, 1, 0, GIB)
        stack.create_volume("binned", "1G")
        stack.copygate("volume", "delete", "binned")
        stack.create_volume("copied", "1G")
        fill(client, "copied", 1, *range(0, CHUNK, 4096))
        stack.copygate("backup", "create", "copied", tmp_path / "volumes")
        stack.copygate("snapshot", "create", "copied@monday")
        stack.copygate("clone", "copied@monday", "flattened")
        stack.copygate(*data, "backup", tmp_path / "backup")
        volume = client.open_volume("copied")
        volume.write_zeroes(4096, 4096)
        volume.close()
        stack.copygate("flatten", "flattened")
        volume = client.open_volume("flattened")
        volume.write_zeroes(4096, 12288)
        volume.close()
        # With this the snapshot of the first one is deleted.
        stack.copygate("backup", "create", "copied", tmp_path / "volumes")
        stack.copygate("snapshot", "delete", "copied@monday")
        stack.copygate("snapshot", "create", "copied@tuesday")
        stack.copygate("clone", "copied@tuesday", "clone")
        stack.copygate("snapshot", "create", "clone@own")
        stack.copygate("clone", "clone@own", "second")
        fill(client, "second", 5, 8192)
        names = {
            name: name if described else f"recovered-{volume_id(stack, name)}"
            for name in ("clone", "second")
        }
        stack.copygate("volume", "resize", "busy", "4G")
        load = Load(client, "busy", first=3 * GIB)
        stack.copygate("volume", "resize", "grown", "6G")
        fill(client, "grown", 2, 0, 5 * GIB + 3 * CHUNK)
        stack.create_volume("later", "3G")
        fill(client, "later", 3, 7 * CHUNK, 2 * GIB)
        names["later"] = "later" if described else f"recovered-{volume_id(stack, 'later')}"
        newer = Load(client, "later", first=GIB)
        volume = client.open_volume("trimmed")
        volume.trim(GIB, GIB)
        volume.close()
        stack.copygate("volume", "delete", "gone", "--permanent")
        wait_until(lambda: "deleted 128 chunks" in stack.chunkserver.log.read_text(), "purge")
        wait_until(lambda: len(load.written) > 10, "load")

        stack.mds.kill()
        if not described:
            stack.chunkserver.stop()
            (stack.folder / "chunkserver" / "descriptions.sqlite").unlink()
        stack.copygate(*data, "restore", tmp_path / "backup", "--set-aside")
        stack.mds.start()
        if not described:
            stack.chunkserver.start()
        refused = stack.copygate("volume", "create", "new", "1G", status=8)
        assert "older than its chunkservers" in refused.stderr
        stack.copygate("status", "--check", status=1)
        before = len(load.written), len(newer.written)
        told = json.loads(follow_advice(stack, "mds recover", "--json")[0].stdout)
        await_end(stack, "mds recover")
        if described:
            wait_until(lambda: len(load.written) > before[0], "the load goes on")
            wait_until(lambda: len(newer.written) > before[1], "the newer volume's load goes on")
            load.stop()
            newer.stop()
        else:
            wait_until(lambda: load.error and newer.error, "the fence")
            for fenced in (load, newer):
                with pytest.raises(FencedError):
                    fenced.stop()
            accept_held(stack, client, names["later"], tmp_path / "volumes")

        assert read(client, "grown", 0, GIB, 5 * GIB + 3 * CHUNK, 3 * GIB) == [2, 1, 2, 0]
        assert read(client, names["later"], 7 * CHUNK, 2 * GIB, 0) == [3, 3, 0]
        assert read(client, "trimmed", 0, GIB) == [1, 0]
        volume = client.open_volume("busy", read_only=True)
        for offset, number in load.written.items():
            assert volume.pread(8, offset) == number.to_bytes(8, "little"), offset
        volume.close()
        assert any(line.startswith("/gone: ") for line in told["done"]), told
        unknown = {one["volume"]: one["unknown"] for one in told["unknown_volumes"]}
        if described:
            assert (unknown, told["unknown"]) == ({}, [])
        else:
            assert "snapshots" in unknown["/copied"]
            assert "striping" in unknown[f"/{names['later']}"]
        stack.copygate("backup", "create", "copied", tmp_path / "volumes")
        stack.copygate("backup", "restore", tmp_path / "volumes", "copied", "again")
        assert read(client, "again", 0, 4096, 8192) == [1, 0, 1]
        assert read(client, "flattened", 0, 4096, 12288) == [1, 1, 0]
        assert read(client, names["clone"], 0, 4096, 8192) == [1, 0, 1]
        assert read(client, names["second"], 0, 4096, 8192) == [1, 0, 5]
        fill(client, "copied", 6, 0)
        assert read(client, names["second"], 0, 4096, 8192) == [1, 0, 5]
        stack.copygate("snapshot", "create", "copied@friday")
        uri = stack.gateway("copied").uri
        run("nbdinfo", "--map=qemu:dirty-bitmap:friday", uri)
        run("nbdinfo", "--map=qemu:dirty-bitmap:monday", uri, status=1)
        stack.copygate("status", "--check")
        fill(client, "grown", 4, 4 * GIB)
        assert read(client, names["later"], 7 * CHUNK, 0) == [3, 0]


def test_damaged_record_is_recovered_as_advised(stack):
    stack.create_volume("disk", "1G")
    with Client(stack.mds_address) as client:
        fill(client, "disk", 1, 0)
    stack.mds.stop()
    with contextlib.closing(sqlite3.connect(stack.folder / "mds/metadata.sqlite")) as db, db:
        db.execute("UPDATE kv SET value = zeroblob(20) WHERE space = ?", (int(Space.SEGMENTS),))
    stack.mds.start()
    assert stack.copygate("export", "disk", stack.folder / "image", status=None).returncode
    follow_advice(stack, "mds recover")
    await_health(stack)
    with Client(stack.mds_address) as client:
        assert read(client, "disk", 0) == [1]
