# SPDX-License-Identifier: BSD-3-Clause
"""A cluster becomes healthy again after data is lost, and lost ranges never read as zeros."""

import contextlib
import json
import os
import re
import signal

import pytest
from support.advice import await_health, follow_advice
from support.fs import Shares, needs_fuse
from support.s3_faults import S3
from support.tools import same
from support.waiting import wait_until

from gateway.api.backups import Backups
from gateway.api.clones import Clones
from gateway.api.copysets import Copysets
from gateway.api.images import Images
from gateway.api.snapshots import Snapshots
from gateway.api.volumes import Volumes
from gateway.core import Client
from gateway.errors import BusyError, StorageError
from gateway.health import health, scrub

pytestmark = pytest.mark.timeout(300)

MIB = 1 << 20
CHUNK = 16 * MIB
DATA = os.urandom(4096)


def readable(volume):
    """The offsets of the first four chunks that have their data. All IO to the others fails."""
    found = []
    for offset in range(0, 4 * CHUNK, CHUNK):
        try:
            assert same(volume.pread(len(DATA), offset), DATA)
            found.append(offset)
        except StorageError:
            with pytest.raises(StorageError):
                volume.block_status(CHUNK, offset)
    return found


def check_salvage(stack, name, path, blocks, lost):
    """The export has DATA at the offsets `blocks`, and zeros elsewhere."""
    assert "--skip-damaged" in stack.copygate("export", name, path, status=10).stderr
    assert not path.exists()
    done = json.loads(
        stack.copygate("--json", "export", name, path, "--skip-damaged", status=10).stdout
    )
    expected = bytearray(4 * CHUNK)
    for offset in blocks:
        expected[offset : offset + len(DATA)] = DATA
    assert same(path.read_bytes(), expected)
    listed = {
        at for r in done["lost"] for at in range(r["offset"], r["offset"] + r["length"], 4096)
    }
    assert listed == {at for start in lost for at in range(start, start + CHUNK, 4096)} - {*blocks}


def test_copysets_of_a_lost_disk_are_given_up(stack_factory, tmp_path):
    stack = stack_factory(
        mds_options=["--copysets", "2", "--unstable-after", "5s"],
        chunkserver_options=["--wal-size", "32M"],
    )
    lost = stack.add_chunkserver()
    with stack.new_session() as session, Client(stack.mds_address) as client:
        volumes, snapshots = Volumes(session), Snapshots(session)
        backups = Backups(session, str(tmp_path / "backups"))
        wait_until(lambda: health.status(session).healthy, "both chunkservers", interval=0.2)
        for name in ("disk", "empty"):
            volumes.create(name, 4 * CHUNK)
        with client.open_volume("disk") as volume:
            for offset in range(0, 4 * CHUNK, CHUNK):
                volume.pwrite(DATA, offset)
        backups.create("disk")
        for name in ("old", "base"):
            snapshots.create(f"disk@{name}")
        Clones(session).create("disk@base", "copy")
        opened = client.open_volume("disk", read_only=True)
        assert len(readable(opened)) == 4

        lost.send_signal(signal.SIGSTOP)
        unfinished_scrub = scrub.start(session)
        lost.kill()
        stack.mds.stop()
        stack.mds.start()  # for 5 s, it counts no chunkserver as lost
        with contextlib.suppress(BusyError):
            assert Copysets(session).losses(give_up=True)
        wait_until(lambda: "no majority" in {one.state for one in Copysets(session).list()})
        [dry] = follow_advice(stack, "--give-up", "--dry-run")
        assert re.findall(r"^/\S+", dry.stdout, re.M) == ["/copy", "/disk"]
        with pytest.raises(BusyError, match="--give-up"):
            Copysets(session).losses()
        unconfirmed = stack.copygate("copyset", "force", "--all", "--give-up", status=2)
        assert "--yes" in unconfirmed.stderr
        assert health.status(session).copysets.without_majority == 2
        follow_advice(stack, "--give-up", "--yes")
        assert not Copysets(session).losses(give_up=True)

        assert len(scrub.wait(session, unfinished_scrub)) == 1

        left = readable(opened)
        assert len(left) == 2
        opened.close()
        stack.restart_mds()
        for name in ("disk", "disk@base", "copy"):
            with client.open_volume(name, read_only=True) as volume:
                assert readable(volume) == left
        [gap, *_] = gaps = {*range(0, 4 * CHUNK, CHUNK)} - {*left}
        with client.open_volume("copy") as volume:
            volume.pwrite(DATA, own := gap + 5 * len(DATA))
        check_salvage(stack, "disk", tmp_path / "disk.raw", left, gaps)
        check_salvage(stack, "disk@base", tmp_path / "base.raw", left, gaps)
        check_salvage(stack, "copy", tmp_path / "copy.raw", [*left, own], gaps)
        with client.open_volume("disk") as volume:
            volume.pwrite(DATA, left[0])
            with pytest.raises(StorageError):
                volume.pwrite(DATA, gap)
        (tmp_path / "image").write_bytes(DATA)
        for operation in (
            lambda: backups.create("disk"),
            lambda: backups.create("copy"),
            lambda: Clones(session).flatten("copy"),
            lambda: snapshots.rollback("disk@base"),
            lambda: Images(session).import_image(tmp_path / "image", "disk", overwrite=True),
        ):
            with pytest.raises(StorageError):
                operation()
        status = health.status(session)
        assert (status.ready, status.volume_problems["data_lost"]) == (True, 2)
        assert all(one.condition.consistent for one in status.volume_conditions)

        snapshots.delete("disk@old")
        wait_until(lambda: "old" not in [s.name for s in snapshots.list("disk")], "the deletion")
        backups.restore("disk", "restored")
        with client.open_volume("restored") as volume:
            assert len(readable(volume)) == 4
        assert (
            stack.copygate_json("export", "restored", tmp_path / "all", "--skip-damaged")["lost"]
            == []
        )
        assert len(follow_advice(stack, "volume delete")) == 2
        assert health.status(session).healthy


def test_export_skips_only_the_damaged_block_of_a_striped_volume(stack, tmp_path):
    stack.copygate("volume", "create", "disk", "64M", "--stripe-unit", "64K", "--stripe-count", "4")
    data, bad = bytearray(os.urandom(2 * MIB)), MIB + 17 * len(DATA)
    data[bad : bad + len(DATA)] = DATA
    with Client(stack.mds_address) as client, client.open_volume("disk") as volume:
        volume.pwrite(data, 0)
    stack.chunkserver.stop()
    for path in stack.folder.rglob("chunk_*"):
        if (at := path.read_bytes().find(DATA)) >= 0:
            with path.open("r+b") as file:
                os.pwrite(file.fileno(), bytes([DATA[0] ^ 1]), at)
    stack.chunkserver.start()
    done = stack.copygate("export", "disk", tmp_path / "raw", "--skip-damaged", status=10)
    assert re.findall(r"(\d+) bytes at offset (\d+)", done.stdout) == [("4096", str(bad))]
    data[bad : bad + len(DATA)] = bytes(len(DATA))
    assert same((tmp_path / "raw").read_bytes(), data.ljust(64 * MIB, b"\0"))


@needs_fuse
def test_file_system_on_a_lost_disk_is_checked_and_deleted(stack_factory):
    stack = stack_factory(
        mds_options=["--copysets", "2", "--unstable-after", "5s"],
        chunkserver_options=["--wal-size", "32M"],
    )
    with Shares(stack) as shares:
        shares.service().start()
        shares.fs("create", "shared")
        point = shares.mount("shared")
        for name in ("file", "garbage"):
            (point / name).write_bytes(DATA)
        lost = stack.chunkservers[0]
        stack.add_chunkserver()
        (point / "garbage").write_bytes(b"")
        assert shares.mounts[point].stop() == 0
        lost.kill()
        follow_advice(stack, "--give-up", "--yes")
        assert shares.fs("check", "shared", status=10)["damaged_files"] == ["/file"]
        assert "volume delete" not in stack.copygate("status").stdout
        follow_advice(stack, "fs delete", "--yes")
        await_health(stack)


@needs_fuse
def test_stage_on_a_lost_disk_is_removed_as_advised(stack_factory, tmp_path):
    stack = stack_factory(
        mds_options=["--copysets", "2", "--unstable-after", "3s"],
        chunkserver_options=["--wal-size", "32M"],
    )
    with S3(tmp_path / "s3") as s3, Shares(stack) as shares:
        stack.env |= s3.environment
        shares.service().start()
        place = "--data", s3.url("data"), "--endpoint", s3.endpoint
        shares.fs("create", "shared", *place, "--stage", "8M")
        held = s3.inject("error", on="PUT", name=r"/[0-9a-f]{13}$", times=None, code="AccessDenied")
        point = shares.mount("shared")
        (point / "file").write_bytes(DATA)
        shares.mounts[point].stop()
        lost = stack.chunkservers[0]
        stack.add_chunkserver()
        lost.kill()
        follow_advice(stack, "--give-up", "--yes")
        held.remove()
        [checked] = follow_advice(stack, "fs check", status=10)
        assert "/file" in checked.stdout
        point = shares.mount("shared")
        (point / "file").unlink()
        shares.mounts[point].stop()
        follow_advice(stack, "fs trash empty", "--yes")
        follow_advice(stack, "--stage none")
        await_health(stack)


@needs_fuse
def test_mount_writes_new_files_after_its_chunks_were_given_up(stack_factory):
    stack = stack_factory(
        mds_options=["--copysets", "2", "--unstable-after", "5s"],
        chunkserver_options=["--wal-size", "32M"],
    )
    with Shares(stack) as shares:
        shares.service().start()
        shares.fs("create", "shared")
        point = shares.mount("shared")
        (point / "old").write_bytes(DATA)
        lost = stack.chunkservers[0]
        stack.add_chunkserver()
        lost.kill()
        follow_advice(stack, "--give-up", "--yes")
        (point / "new").write_bytes(DATA * 3)
        assert (shares.mount("shared") / "new").read_bytes() == DATA * 3
