# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots as their users have them: the commands, on a store with one replica and with three."""

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Event, Thread
from typing import Any

import pytest
from support.tools import copygate, copygate_json, run
from support.up import Up
from support.waiting import wait_until

from gateway.client.mds import MdsClient
from gateway.core import Client, Volume
from gateway.mds.volumes.snapshot_room import SNAPSHOTS_MAX
from gateway.proto import chunk_pb2
from gateway.rpc.client import BaiduClient
from gateway.rpc.endpoint import parse_endpoint

MIB = 1 << 20
SIZE = 64 * MIB


class Store:
    """A running store and its commands."""

    def __init__(self, up: Up) -> None:
        self.mds = up.ready["mds"]
        self.mds_grpc = up.ready["mds_grpc"]
        self.chunkservers = [server["address"] for server in up.ready["chunkservers"]]
        self._where = ("--mds", self.mds, "--mds-grpc", self.mds_grpc)

    def run(self, *arguments: str, **kwargs: Any) -> Any:
        return copygate(*self._where, *arguments, **kwargs)

    def ask(self, *arguments: str) -> Any:
        return copygate_json(*self._where, *arguments)

    def names(self) -> list[str]:
        return [s["name"] for s in self.ask("snapshot", "list", "disk")]


@pytest.fixture(params=[1, 3])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Store]:
    with Up(tmp_path / "up", "--replicas", str(request.param)) as up:
        yield Store(up)


@contextmanager
def volume(store: Store, name: str = "disk", **options: Any) -> Iterator[Volume]:
    with Client(store.mds) as client, client.open_volume(name, **options) as opened:
        yield opened


@contextmanager
def writing(opened: Volume) -> Iterator[None]:
    """Writes here and there behind the first 65 MiB meanwhile."""
    done = Event()

    def write(seed: int) -> None:
        pick = random.Random(seed)
        while not done.is_set():
            opened.pwrite(pick.randbytes(4096), SIZE + MIB + 4096 * pick.randrange(4096))

    threads = [Thread(target=write, args=(seed,)) for seed in range(4)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        done.set()
        for thread in threads:
            thread.join()


def test_a_volume_in_use_is_kept_as_it_was_read_compared_and_rolled_back(
    store: Store, tmp_path: Path
) -> None:
    first, second = random.Random(1).randbytes(SIZE), bytearray(SIZE)
    with volume(store) as opened, writing(opened):
        opened.pwrite(first, 0)
        made = store.ask("snapshot", "create", "disk@monday")
        assert (made["path"], made["pending"]) == ("/disk@monday", False)
        second[:] = first
        for offset in (0, 20 * MIB + 4096, SIZE - 4096):
            second[offset : offset + 4096] = random.Random(offset).randbytes(4096)
            opened.pwrite(second[offset : offset + 4096], offset)
        opened.trim(MIB, 30 * MIB)
        second[30 * MIB : 31 * MIB] = bytes(MIB)
        store.run("snapshot", "create", "disk@tuesday")
        opened.pwrite(bytes(MIB), 40 * MIB)
        for name, content in (("monday", first), ("tuesday", second)):
            with volume(store, f"disk@{name}") as snapshot:
                assert snapshot.info().read_only
                assert snapshot.pread(SIZE, 0) == content
    changes = store.ask("snapshot", "diff", "disk@monday", "disk@tuesday")["ranges"]
    assert [c for c in changes if c["offset"] < SIZE] == [
        {"offset": 0, "length": 4096},
        {"offset": 20 * MIB + 4096, "length": 4096},
        {"offset": 30 * MIB, "length": MIB},
        {"offset": SIZE - 4096, "length": 4096},
    ]
    image = tmp_path / "monday.raw"
    store.run("export", "disk@monday", str(image))
    rolled = store.ask("snapshot", "rollback", "disk@monday")
    with volume(store, read_only=True) as opened:
        assert opened.pread(2 * SIZE, 0) == image.read_bytes()[: 2 * SIZE]
    with volume(store, rolled["kept"]) as before:
        assert before.pread(MIB, 40 * MIB) == bytes(MIB)
    assert store.ask("snapshot", "rollback", "--no-snapshot", "disk@monday")["written"] == 0


def test_a_volume_that_has_grown_is_zero_behind_what_is_rolled_back(store: Store) -> None:
    """Neither length is in whole blocks."""
    size = 3 * MIB + 1000
    store.run("volume", "create", "odd", str(size))
    with volume(store, "odd") as opened:
        opened.pwrite(b"a" * 9000, size - 20_000)
    store.run("snapshot", "create", "odd@a")
    store.run("volume", "resize", "odd", str(2 * size))
    with volume(store, "odd") as opened:
        opened.pwrite(b"b" * size, size - 30_000)
    store.run("snapshot", "rollback", "odd@a")
    with volume(store, "odd", read_only=True) as opened:
        found = opened.pread(2 * size, 0)
    assert found == (bytes(size - 20_000) + b"a" * 9000).ljust(2 * size, b"\0")


def test_a_deleted_snapshot_goes_and_leaves_the_others(store: Store) -> None:
    contents = [random.Random(i).randbytes(MIB) for i in range(4)]
    with volume(store) as opened:
        for number, content in enumerate(contents):
            opened.pwrite(content, 0)
            store.run("snapshot", "create", f"disk@s{number}")
        opened.pwrite(bytes(MIB), 0)
        store.run("snapshot", "delete", "disk@s1", "disk@s3")
        wait_until(lambda: store.names() == ["s0", "s2"], interval=0.2)
        for number in (0, 2):
            with volume(store, f"disk@s{number}") as snapshot:
                assert snapshot.pread(MIB, 0) == contents[number]
        assert opened.pread(MIB, 0) == bytes(MIB)


def test_what_each_snapshot_holds_alone_is_told(store: Store) -> None:
    with volume(store) as opened:
        opened.pwrite(b"a" * 8 * MIB, 0)
        store.run("snapshot", "create", "disk@a")
        opened.pwrite(b"b" * 3 * MIB, 0)
        store.run("snapshot", "create", "disk@b")
        opened.pwrite(b"c" * MIB, 0)
        opened.trim(MIB, 4 * MIB)
        store.run("snapshot", "create", "disk@c")
    told = store.ask("snapshot", "list", "disk", "--used")
    assert {s["name"]: s["alone"] for s in told} == {"a": 3 * MIB, "b": MIB, "c": 0}


def test_snapshots_are_protected_and_taken_by_a_schedule(tmp_path: Path) -> None:
    with Up(tmp_path / "up") as up:
        store = Store(up)
        store.run("snapshot", "create", "disk@a")
        store.run("snapshot", "protect", "disk@a")
        assert "protected" in store.run("snapshot", "delete", "disk@a", status=5).stderr
        store.run("snapshot", "protect", "disk@a", "--off")
        store.run("snapshot", "delete", "disk@a")
        wait_until(lambda: store.names() == [], interval=0.2)
        wrong = store.run("snapshot", "schedule", "disk", "--every", "1h", "--keep", "x", status=2)
        assert "24h,7d,6mo" in wrong.stderr
        wrong = store.run("snapshot", "schedule", "disk", "--every=1d", "--keep=12m", status=2)
        assert "ambiguous" in wrong.stderr
        store.run("snapshot", "schedule", "disk", "--every", "1h", "--keep", "24h,7d,4w")
        wait_until(lambda: len(store.names()) == 1, interval=0.2)
        assert store.names()[0].startswith("auto-")
        told = store.run("snapshot", "schedule", "disk").stdout
        assert told == "/disk: every 1h, keeps 24h,7d,4w\n"
        store.run("snapshot", "schedule", "disk", "--off")
        assert store.ask("snapshot", "schedule", "disk")["every_s"] is None


async def _fill(store: Store) -> None:
    """With as many snapshots as a volume can have."""
    async with MdsClient(store.mds_grpc) as client:
        for number in range(SNAPSHOTS_MAX):
            await client.create_snapshot(f"/disk@s{number}")


def test_a_schedule_that_cannot_be_kept_is_told(tmp_path: Path) -> None:
    with Up(tmp_path / "up") as up:
        store = Store(up)
        asyncio.run(_fill(store))
        store.run("snapshot", "schedule", "disk", "--every", "1h", "--keep", "1h")
        wait_until(lambda: store.ask("snapshot", "schedule", "disk")["problem"], interval=0.2)
        told = store.run("snapshot", "schedule", "disk").stdout
        assert "scheduled snapshots are not being created: /disk has 200 snapshots" in told
        assert "volume /disk missed a scheduled snapshot" in store.run("status").stdout
        store.run("snapshot", "delete", "disk@s7")
        wait_until(
            lambda: store.ask("snapshot", "schedule", "disk")["problem"] is None, interval=0.2
        )
        left = store.ask("status")["warnings"]
        assert [warning for warning in left if "nearly full" not in warning] == []


def test_a_snapshot_is_read_over_nbd(tmp_path: Path) -> None:
    content = random.Random(1).randbytes(MIB)
    with Up(tmp_path / "up") as up:
        store, image = Store(up), tmp_path / "image"
        with volume(store) as opened:
            opened.pwrite(content, 0)
            store.run("snapshot", "create", "disk@a")
            opened.pwrite(bytes(MIB), 0)
        uri = up.uri.replace("disk", "disk@a", 1)
        assert "is_read_only: true" in run("nbdinfo", uri).stdout
        run("nbdcopy", uri, image)
        assert image.read_bytes()[:MIB] == content


def test_who_does_not_know_of_snapshots_does_not_write_over_them(store: Store) -> None:
    """As CurveBS's clients: they only say the volume's number."""
    with volume(store) as opened:
        opened.pwrite(b"a" * 4096, 0)
    store.run("snapshot", "create", "disk@kept")

    async def write() -> int:
        async with MdsClient(store.mds_grpc) as mds:
            info = await mds.info("disk")
            place = await mds.chunk("disk", 0, info)
            assert place is not None
            statuses = []
            for address in store.chunkservers:
                request = chunk_pb2.ChunkRequest(
                    opType=chunk_pb2.CHUNK_OP_WRITE, logicPoolId=place[0], copysetId=place[1],
                    chunkId=place[2], offset=0, size=4096, sn=2,
                )  # fmt: skip
                async with BaiduClient(parse_endpoint(address, "")) as chunkserver:
                    response, _ = await chunkserver.call(
                        "curve.chunkserver.ChunkService", "WriteChunk", request,
                        chunk_pb2.ChunkResponse, attachment=b"b" * 4096,
                    )  # fmt: skip
                    statuses.append(response.status)
            return statuses.count(chunk_pb2.CHUNK_OP_STATUS_SUCCESS)

    assert asyncio.run(write()) == 1, "the leader takes it"
    with volume(store, read_only=True) as opened, volume(store, "disk@kept") as kept:
        assert opened.pread(4096, 0) == b"b" * 4096
        assert kept.pread(4096, 0) == b"a" * 4096


def test_list_covers_all_volumes_without_an_argument(tmp_path: Path) -> None:
    with Up(tmp_path / "up") as up:
        store = Store(up)
        assert store.ask("snapshot", "list") == []
        store.run("volume", "create", "--folder", "vms")
        for name in ("vms/a", "plain", "gone"):
            store.run("volume", "create", name, "1G")
        with volume(store, "/vms/a") as opened:
            opened.pwrite(b"a" * MIB, 0)
            for name in ("disk@z", "vms/a@z", "disk@b", "gone@z"):
                store.run("snapshot", "create", name)
            opened.pwrite(b"b" * MIB, 0)
        store.run("volume", "delete", "gone", "--with-snapshots")
        for options in ((), ("--used",)):
            listed = store.ask("snapshot", "list", *options)
            assert [s["path"] for s in listed] == ["/disk@z", "/disk@b", "/vms/a@z"]
            each = [store.ask("snapshot", "list", name, *options) for name in ("disk", "vms/a")]
            assert listed == each[0] + each[1]
        assert [s["alone"] for s in listed] == [0, 0, MIB]
        assert "/vms/a@z" in store.run("snapshot", "list").stdout
