# SPDX-License-Identifier: BSD-3-Clause
"""Volumes, snapshots, clones and open volumes in the Python library."""

import array
import errno
import hashlib
import io
import json
import random
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from support.tools import copygate_json, printed, same
from support.up import Up
from support.waiting import LIMIT_S, wait_until

from gateway.api.clones import Clones
from gateway.api.snapshots import ByteRange, KeepRule, Snapshots
from gateway.api.volume_file import REQUEST_MAX
from gateway.api.volumes import Volumes
from gateway.base.results import to_json
from gateway.base.session import Session
from gateway.errors import (
    BusyError,
    ExistsError,
    FencedError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    OperationCancelledError,
)
from gateway.proto import nameserver2_pb2 as ns

MIB = 1 << 20
DATA = random.Random(1).randbytes(4 * MIB)


@pytest.fixture(scope="module")
def session(tmp_path_factory):
    with (
        Up(tmp_path_factory.mktemp("api") / "up") as up,
        Session(up.ready["mds"], up.ready["mds_grpc"]) as connected,
    ):
        yield connected


@pytest.fixture
def volumes(session):
    return Volumes(session)


@pytest.fixture
def snapshots(session):
    return Snapshots(session)


@pytest.fixture
def clones(session):
    return Clones(session)


def fill(volumes, name, data=DATA):
    volumes.create(name, len(data))
    write(volumes, name, data)


def write(volumes, name, data, offset=0):
    with volumes.open(name, "r+b") as file:
        file.seek(offset)
        assert file.write(data) == len(data)


def read(volumes, name):
    with volumes.open(name) as file:
        return file.read()


def test_volume_is_created_resized_renamed_deleted_and_recovered(volumes):
    before = datetime.now(UTC)
    created = volumes.create("life", "8M")
    assert (created.path, created.type, created.size) == ("/life", "volume", 8 * MIB)
    assert before <= created.created <= datetime.now(UTC)
    with pytest.raises(ExistsError):
        volumes.create("life", 8 * MIB)
    assert volumes.resize("life", "+1M").size == 9 * MIB
    assert volumes.resize("life", 10 * MIB).size == 10 * MIB
    volumes.rename("life", "afterlife")
    volumes.delete("afterlife")
    with pytest.raises(NotFoundError):
        volumes.get("afterlife")
    assert ("/afterlife", created.id) in [(v.path, v.id) for v in volumes.list_deleted()]
    assert volumes.recover("afterlife").id == created.id


@pytest.mark.parametrize("size", ["4M", "1P", -1, "10GB", None])
def test_resize_refuses_a_smaller_implausible_or_invalid_size(volumes, size):
    name = f"resize{size}"
    volumes.create(name, "8M")
    with pytest.raises(InvalidArgumentError):
        volumes.resize(name, size)
    assert volumes.get(name).size == 8 * MIB


def test_id_of_a_deleted_volume_never_deletes_the_live_volume(volumes):
    old = volumes.create("twice", "8M")
    volumes.delete("twice")
    live = volumes.create("twice", "8M")
    for arguments in ({"volume_id": old.id}, {"volume_id": 0, "permanent": True}):
        with pytest.raises(InvalidArgumentError):
            volumes.delete("twice", **arguments)
    with pytest.raises(BusyError):
        volumes.recover("twice")
    volumes.delete("twice", permanent=True, volume_id=old.id)
    assert volumes.get("twice").id == live.id


def test_directory_is_listed_in_pages_and_recursively(volumes):
    for name in ("dir", "dir/b"):
        volumes.create_directory(name)
    for name in ("dir/a", "dir/b/inner", "dir/c"):
        volumes.create(name, "8M")
    assert [e.type for e in volumes.list("dir")] == ["volume", "folder", "volume"]
    assert [e.path for e in volumes.list("dir", after="a", limit=1)] == ["/dir/b"]
    paths = [e.path for e in volumes.list("dir", recursive=True)]
    assert paths == ["/dir/a", "/dir/b", "/dir/b/inner", "/dir/c"]


def test_details_and_location_describe_written_data(volumes):
    volumes.create("details", "2G")
    with volumes.open("details", "r+b") as file:
        file.write(DATA)
        details = volumes.details("details")
    assert (details.used, len(details.clients)) == (len(DATA), 1)
    assert volumes.details("details").clients == ()
    found = volumes.locate("details", "17M")
    assert (found.chunk_offset, found.copyset.members[0].role) == (MIB, "leader")
    assert volumes.locate("details", "1G").chunk is None


def test_json_has_iso_times_and_only_the_keys_that_apply(session, volumes, snapshots):
    volume, snapshot = volumes.create("json", "8M"), snapshots.create("json@s")
    shown = copygate_json("--mds", session.mds, "volume", "info", "json")
    assert shown["created"] == volume.created.isoformat()
    assert list(shown)[-5:] == ["uuid", "condition", "used", "sessions", "limits"]
    shown = json.loads(json.dumps(to_json(snapshot), default=str))
    assert shown["created"] == snapshot.created.isoformat()


def test_file_works_with_the_standard_library(volumes):
    data = random.Random(2).randbytes(REQUEST_MAX + MIB + 1000)
    volumes.create("stdlib", len(data))
    with volumes.open("stdlib", "r+b") as file:
        shutil.copyfileobj(io.BytesIO(data[::-1]), file, MIB + 1)
        assert file.tell() == file.size == len(data)
        file.seek(0)
        assert same(file.read(), data[::-1])
        file.seek(0)
        assert file.write(data) == len(data)
        file.seek(0)
        buffer = bytearray(len(data) + 1)
        assert file.readinto(buffer) == len(data)
        assert same(bytes(buffer[:-1]), data)
    with volumes.open("stdlib") as file:
        assert hashlib.file_digest(file, "sha256").digest() == hashlib.sha256(data).digest()
    with io.BufferedReader(volumes.open("stdlib")) as reader:
        assert reader.read(3) == data[:3]
        assert same(reader.read(), data[3:])
    with io.BufferedRandom(volumes.open("stdlib", "r+b")) as both:
        both.write(b"abc")
        assert both.read(2) == data[3:5]
    assert read(volumes, "stdlib")[:5] == b"abc" + data[3:5]


def test_file_counts_bytes_when_a_buffer_has_larger_items(volumes):
    volumes.create("items", "8M")
    numbers, copy = array.array("Q", range(100)), array.array("Q", [0] * 100)
    with volumes.open("items", "r+b") as file:
        assert file.write(numbers) == 800
        file.seek(-800, io.SEEK_CUR)
        assert file.readinto(copy) == 800
    assert copy == numbers


def test_file_ends_like_a_block_device(volumes):
    fill(volumes, "end")
    with volumes.open("end", "r+b") as file:
        assert file.seek(-4, io.SEEK_END) == len(DATA) - 4
        assert file.read(1 << 60) == DATA[-4:]
        assert (file.read(1), file.readinto(bytearray(1)), file.write(b"")) == (b"", 0, 0)
        with pytest.raises(NoSpaceError):
            file.write(b"x")
        for position in (-1, len(DATA) + 1):
            with pytest.raises(OSError, match="outside the volume"):
                file.seek(position)
        file.seek(-4, io.SEEK_END)
        with pytest.raises(OSError, match="only 4 of 6 bytes") as raised:
            shutil.copyfileobj(io.BytesIO(b"abcdef"), file)
        assert raised.value.errno == errno.ENOSPC
        assert file.read() == b"abcd"
    assert volumes.get("end").size == len(DATA)


def test_file_refuses_what_its_mode_or_state_does_not_allow(volumes, snapshots):
    fill(volumes, "modes")
    snapshots.create("modes@s")
    with pytest.raises(InvalidArgumentError, match="mode"):
        volumes.open("modes", "wb")
    with pytest.raises(InvalidArgumentError, match="read-only"):
        volumes.open("modes@s", "r+b")
    with pytest.raises(NotFoundError):
        volumes.open("missing")
    with volumes.open("modes@s") as file:
        assert same(file.read(), DATA)
        with pytest.raises(io.UnsupportedOperation):
            file.write(b"x")
    file.close()
    with pytest.raises(ValueError, match="closed"):
        file.read(1)


def test_second_writer_is_refused_unless_it_takes_over(volumes):
    fill(volumes, "writers")
    with volumes.open("writers", "r+b") as first:
        with pytest.raises(BusyError):
            volumes.open("writers", "r+b")
        assert same(read(volumes, "writers"), DATA)
        first.write(b"first")
        with volumes.open("writers", "r+b", take_over=True) as second:
            second.write(b"second")
            with pytest.raises(FencedError):
                first.write(b"late")
    assert read(volumes, "writers")[:10] == b"second" + DATA[6:10]


def test_snapshots_are_compared_measured_protected_and_deleted(volumes, snapshots):
    fill(volumes, "snap")
    volumes.create("snap-log", "8M")
    group = snapshots.create_group("snap@one", "snap-log")
    assert [s.path for s in group] == ["/snap@one", "/snap-log@one"]
    write(volumes, "snap", b"x" * MIB, MIB)
    snapshots.create("snap@two")
    assert snapshots.diff("snap@one", "snap@two").ranges == (ByteRange(MIB, MIB),)
    assert snapshots.diff("snap@two").changed == 0
    with pytest.raises(InvalidArgumentError, match="newer"):
        snapshots.diff("snap@two", "snap@one")
    assert [(s.name, s.exclusive) for s in snapshots.usage("snap")] == [("one", MIB), ("two", 0)]
    assert group[1] in snapshots.list()
    snapshots.protect("snap@one")
    with pytest.raises(BusyError):
        snapshots.delete("snap@one")
    snapshots.protect("snap@one", protected=False)
    snapshots.delete("snap@one")
    with pytest.raises(NotFoundError):
        snapshots.get("snap@one")


def test_schedule_is_set_and_removed(volumes, snapshots):
    volumes.create("timed", "8M")
    for every in ("1h", 3600):
        snapshots.set_schedule("timed", every=every, keep="24h,7d")
        found = snapshots.get_schedule("timed")
        assert (found.every_s, found.keep) == (3600, (KeepRule(24, 3600), KeepRule(7, 86400)))
        snapshots.remove_schedule("timed")
        assert snapshots.get_schedule("timed").every_s is None


def test_rollback_refuses_a_volume_in_use_and_saves_the_current_state(volumes, snapshots):
    fill(volumes, "back")
    snapshots.create("back@s")
    notices = []
    with volumes.open("back", "r+b") as file:
        file.write(b"new")
        with pytest.raises(BusyError):
            snapshots.rollback("back@s")
        done = snapshots.rollback("back@s", take_over=True, notice=notices.append)
    assert done.written == 4096
    assert notices == [f"current state of /back saved as {done.kept}"]
    assert same(read(volumes, "back"), DATA)
    assert read(volumes, done.kept)[:3] == b"new"


def test_rollback_that_is_cancelled_in_advance_fences_no_client(volumes, snapshots):
    fill(volumes, "early")
    snapshots.create("early@s")
    cancel = threading.Event()
    cancel.set()
    with volumes.open("early", "r+b") as file:
        with pytest.raises(OperationCancelledError):
            snapshots.rollback("early@s", take_over=True, cancel=cancel)
        assert file.write(b"still mine") == 10
    assert len(snapshots.list("early")) == 1


def test_cancelled_rollback_explains_how_to_resume(volumes, snapshots):
    fill(volumes, "halt", DATA * 8)
    snapshots.create("halt@s")
    write(volumes, "halt", DATA[::-1] * 8)
    cancel, seen = threading.Event(), []
    with pytest.raises(OperationCancelledError) as raised:
        snapshots.rollback("halt@s", progress=lambda _: cancel.set(), cancel=cancel)
    assert "partially rolled back" in raised.value.__notes__[0]
    done = snapshots.rollback("halt@s", keep_current=False, progress=seen.append)
    assert done.kept is None
    assert 0 < done.written < 32 * MIB
    assert seen[-1].done == seen[-1].total
    assert same(read(volumes, "halt"), DATA * 8)


def test_full_clone_is_created_silently_in_a_worker_thread(volumes, snapshots, clones, capfd):
    fill(volumes, "base")
    snapshots.create("base@s")
    with ThreadPoolExecutor(1) as pool:
        full = pool.submit(clones.create, "base@s", "full", full=True).result()
    assert (full.parent, full.copied) == (None, len(DATA))
    snapshots.delete("base@s")
    assert same(read(volumes, "full"), DATA)
    with pytest.raises(InvalidArgumentError, match="not a clone"):
        clones.flatten("full")
    assert printed(capfd) == ""


def test_throttled_flatten_is_cancelled_and_resumed(volumes, snapshots, clones):
    fill(volumes, "parent")
    snapshots.create("parent@s")
    assert clones.create("parent@s", "child").parent == "/parent@s"
    cancel = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        # After its first MiB, the copy waits for a quarter of an hour.
        slow = pool.submit(clones.flatten, "child", rate="1K", cancel=cancel)
        try:
            wait_until(lambda: volumes.details("child").used == MIB)
        finally:
            cancel.set()
        with pytest.raises(OperationCancelledError):
            slow.result(LIMIT_S)
    assert volumes.get("child").parent == "/parent@s"
    assert clones.flatten("child").copied == len(DATA) - MIB
    assert volumes.get("child").parent is None
    assert same(read(volumes, "child"), DATA)


def test_all_snapshots_are_listed_without_a_call_per_volume(volumes, snapshots, monkeypatch):
    volumes.create_directory("listed")
    for name in ("listed/a", "listed/b", "listed/c"):
        volumes.create(name, MIB)
    made = [snapshots.create(name) for name in ("listed/a@y", "listed/a@x", "listed/c@x")]
    monkeypatch.setattr("gateway.client.mds.PAGE", 2)
    with monkeypatch.context() as patch:
        patch.delattr("gateway.volumes.snapshots.of_volume")
        found = snapshots.list()
    assert [s for s in found if s.path.startswith("/listed/")] == made

    request = ns.ListDirRequest  # an earlier release ignores the field
    monkeypatch.setattr(ns, "ListDirRequest", lambda **k: request(**k | {"withSnapshots": None}))
    assert [s.path for s in snapshots.list() if s.volume.startswith("/listed/")] == [
        s.path for s in made
    ]
