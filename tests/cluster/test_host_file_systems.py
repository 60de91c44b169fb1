# SPDX-License-Identifier: BSD-3-Clause
"""File systems on which an overwrite or a sync needs space: the disk is full, and never failed."""

import contextlib
import errno
import os
import random
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.libnbd import close, connect, nbd
from support.tools import run, same, which
from support.waiting import wait_until

pytestmark = [
    pytest.mark.timeout(180),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount a file system"),
]

MIB = 1 << 20
PIECE = 32 << 10
OPTIONS = ["--wal-size", "32M", "--reserve", "16M"]
SHARED = ("wal", "chunks", "local.map")


@pytest.fixture
def mount(tmp_path):
    """Mounts a new file system on a loop device, and returns its directory."""
    with contextlib.ExitStack() as undo:

        def mounted(kind, mib, *, image=tmp_path / "image", options="loop"):
            if not which(f"mkfs.{kind}"):
                pytest.skip(f"mkfs.{kind} is not installed")
            run("truncate", "-s", f"{mib}M", image)
            run(f"mkfs.{kind}", "-q", *(["-m0", "-b4096"] if kind == "ext4" else []), image)
            folder = tmp_path / kind
            folder.mkdir()
            if run("mount", "-o", options, image, folder, status=None).returncode != 0:
                pytest.skip(f"no {kind} on loop devices here")
            undo.callback(run, "umount", "-l", folder)
            return folder

        yield mounted


def fill(folder: Path) -> Path:
    """Another program takes every free block. Returns its file."""
    hog = folder / "hog"
    for size in (MIB, 4096):
        data = os.urandom(size)
        with contextlib.suppress(OSError), hog.open("ab", buffering=0) as file:
            while file.write(data) == size:
                pass
        run("sync", "-f", folder, status=None)
    return hog


class Volume:
    """A volume, and what it must contain."""

    def __init__(self, stack, mib):
        self.stack = stack
        stack.create_volume("disk", "1G")
        self.handle = connect(stack.gateway("disk").uri)
        self.content = bytearray(mib * MIB)
        self.random = random.Random(1)
        for at in range(0, len(self.content), MIB):
            self.write(at, MIB)

    def write(self, at, length):
        data = self.random.randbytes(length)
        self.handle.pwrite(data, at)
        self.content[at : at + length] = data

    def overwrite(self, mib):
        for _ in range(mib * MIB // PIECE):
            self.write(self.random.randrange(len(self.content) // PIECE) * PIECE, PIECE)

    def _start_write(self, at):
        """Returns a function that gives the write's outcome: "written", "refused" or None."""
        data = self.random.randbytes(PIECE)
        cookie = self.handle.aio_pwrite(nbd.Buffer.from_bytearray(bytearray(data)), at)
        outcome = None

        def poll():
            nonlocal outcome
            try:
                while outcome is None and not self.handle.aio_command_completed(cookie):
                    if not self.handle.poll(1000):
                        return None
            except nbd.Error as error:
                assert error.errnum == errno.ENOSPC
                outcome = "refused"
            if outcome is None:
                self.content[at : at + PIECE] = data
                outcome = "written"
            return outcome

        return poll

    def overwrite_until_full(self):
        """Stops at a write that is refused or waits, and returns its `_start_write` function."""
        for at in range(0, len(self.content) - MIB, 2 * PIECE):
            poll = self._start_write(at)
            while poll() is None and self.state() != "full":
                pass
            if poll() != "written":
                return poll
        pytest.fail("the overwrites needed no space")

    def accepts(self):
        try:
            self.write(0, PIECE)
        except nbd.Error as error:
            assert error.errnum == errno.ENOSPC
            return False
        return True

    def check(self):
        for at in range(0, len(self.content), MIB):
            assert same(self.handle.pread(MIB, at), self.content[at : at + MIB])

    def state(self):
        status = self.stack.copygate_json("status", status=None)
        assert not status["chunkservers"][0]["disk_error"]
        return status["state"]

    def check_after_crash(self):
        self.stack.chunkserver.kill()
        self.stack.chunkserver.start()
        self.check()
        close(self.handle)
        assert "retired" not in self.stack.logs()


def move_to(stack, folder, *copy):
    """Puts a copy of the stopped chunkserver's directory in its place."""
    stack.chunkserver.stop()
    run(*copy, stack.data, folder / "data")
    shutil.rmtree(stack.data)
    stack.data.symlink_to(folder / "data")


def test_overwrites_need_no_space_on_btrfs(mount, stack_factory):
    folder = mount("btrfs", 256, options="loop,compress-force=zstd")
    stack = stack_factory(data=folder / "data", chunkserver_options=OPTIONS)
    volume = Volume(stack, 32)
    fill(folder)
    volume.overwrite(48)  # more than the log and the reserve
    volume.check_after_crash()


def test_overwrites_need_no_space_after_sparse_copy(mount, stack_factory):
    folder = mount("ext4", 160)
    stack = stack_factory(chunkserver_options=OPTIONS)
    volume = Volume(stack, 8)
    move_to(stack, folder, "cp", "-a", "--sparse=always")
    assert (folder / "data" / "reserve").stat().st_blocks == 0
    stack.chunkserver.start()
    assert (folder / "data" / "reserve").stat().st_blocks * 512 >= 12 * MIB
    fill(folder)
    volume.overwrite(40)
    volume.check_after_crash()


def test_exceeded_quota_is_a_full_disk(mount, stack_factory):
    folder = mount("btrfs", 512)
    run("btrfs", "quota", "enable", folder)
    run("btrfs", "qgroup", "limit", "80M", folder)
    stack = stack_factory(data=folder / "data", chunkserver_options=OPTIONS)
    volume = Volume(stack, 8)
    with pytest.raises(nbd.Error) as refused:
        while len(volume.content) < 80 * MIB:
            volume.write(len(volume.content), MIB)
    assert refused.value.errnum == errno.ENOSPC
    wait_until(lambda: volume.state() == "full", "the status says that the disk is full")
    assert same(volume.handle.pread(MIB, 0), volume.content[:MIB])
    run("btrfs", "qgroup", "limit", "none", folder)
    wait_until(lambda: volume.state() == "healthy", "the status says that there is space")
    volume.write(len(volume.content), MIB)
    volume.check_after_crash()


def _share_by_reflinks(stack, folder):
    move_to(stack, folder, "cp", "-a")
    stack.chunkserver.start()
    (folder / "copy").mkdir()
    run("cp", "-a", "--reflink=always", *(folder / "data" / n for n in SHARED), folder / "copy")


def _share_by_snapshot(stack, folder):
    move_to(stack, folder, "cp", "-a")
    stack.chunkserver.start()
    run("btrfs", "subvolume", "snapshot", folder, folder / "snapshot")


def _keep_copy_on_write(stack, folder):
    move_to(stack, folder, "cp", "-r")  # as an earlier release has left its files
    stack.chunkserver.start()
    assert "copy-on-write files" in stack.logs()


@pytest.mark.parametrize(
    ("kind", "prepare"),
    [("xfs", _share_by_reflinks), ("btrfs", _share_by_snapshot), ("btrfs", _keep_copy_on_write)],
)
def test_service_resumes_after_overwrites_found_no_space(mount, stack_factory, kind, prepare):
    folder = mount(kind, 320)
    stack = stack_factory(chunkserver_options=OPTIONS)
    volume = Volume(stack, 32)
    prepare(stack, folder)
    volume.overwrite(1)
    hog = fill(folder)
    has_ended = volume.overwrite_until_full()
    wait_until(lambda: volume.state() == "full", "the status says that the disk is full")
    assert same(volume.handle.pread(MIB, 31 * MIB), volume.content[31 * MIB :])
    hog.unlink()
    wait_until(has_ended, "the last write ends", limits=2)
    wait_until(volume.accepts, "a write after space was freed", interval=0.1, limits=2)
    wait_until(lambda: volume.state() != "full", "the status says that there is space")
    volume.check_after_crash()


def test_blocked_log_allows_a_stop_and_the_start_waits_for_space(mount, stack_factory):
    folder = mount("btrfs", 320)
    stack = stack_factory(data=folder / "data", chunkserver_options=OPTIONS)
    volume = Volume(stack, 16)
    run("btrfs", "subvolume", "snapshot", folder, folder / "snapshot")
    hog = fill(folder)
    has_ended = volume.overwrite_until_full()
    assert "writes wait for free space" in stack.logs()
    stack.chunkserver.stop()

    def free_space():
        wait_until(lambda: "waiting for free space" in stack.logs(), "the start waits")
        hog.unlink()

    with ThreadPoolExecutor() as threads:
        freed = threads.submit(free_space)
        stack.chunkserver.start()
        freed.result()
    wait_until(has_ended, "the last write ends", limits=2)
    volume.check_after_crash()


def test_nothing_is_lost_when_a_sync_finds_no_space(tmp_path, mount, stack_factory):
    """The device is thinly provisioned: its file system has space, and its pool has none."""
    pool = tmp_path / "pool"
    pool.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=200m", "copygate-test", pool)
    try:
        folder = mount("ext4", 160, image=pool / "image")
        run("fallocate", "-l", "160M", pool / "image")
        stack = stack_factory(data=folder / "data", chunkserver_options=OPTIONS)
        volume = Volume(stack, 8)
        volume.overwrite(32)  # the log has grown to its size
        stack.chunkserver.stop()
        run("sync", "-f", folder)
        run("fstrim", "-m", "1M", folder)
        stack.chunkserver.start()
        volume.overwrite(1)
        hog = fill(pool)
        volume.content += bytes(2 * MIB)
        for at in range(8 * MIB, 10 * MIB, 16 << 10):  # these go through the page cache
            volume.write(at, 16 << 10)
        run("sync", "-f", folder, status=None)  # the kernel drops them
        run("fallocate", "-l", str(shutil.disk_usage(folder).free - MIB), folder / "hog")
        wait_until(lambda: "found no space" in stack.logs(), "a checkpoint's sync fails")

        def is_reported():
            """If a checkpoint has failed among the writes, the disk can still await its replay."""
            log = stack.chunkserver.log.read_text()
            awaits_replay = "must be replayed" in log.rpartition("in service again")[2]
            return volume.state() in ("full", *["unavailable"] * awaits_replay)

        wait_until(is_reported, "the status says that the disk is full")
        hog.unlink()
        (folder / "hog").unlink()
        wait_until(lambda: volume.state() == "healthy", "service resumes", limits=2)
        volume.overwrite(32)  # the log is recycled
        volume.check()
        stack.chunkserver.stop()
        for chunk in (folder / "data").glob("chunks/*/chunk_*"):
            run("dd", f"if={chunk}", "iflag=nocache", "count=0")
        stack.chunkserver.start()
        volume.check_after_crash()
    finally:
        run("umount", "-l", pool)
