# SPDX-License-Identifier: BSD-3-Clause
"""A file system's space: limits, compaction, the trash, the cache, checks and backups."""

import errno
import os
import random
import shutil
import threading

import pytest
from support.advice import follow_advice
from support.csi import session_of
from support.forked import copygate_after
from support.fs import Shares, needs_fuse, opened, raises_errno
from support.fs_model import snapshot
from support.tools import run, same
from support.waiting import wait_until

from gateway.base.progress import Monitor
from gateway.errors import CopygateError
from gateway.fs.backup import Backups
from gateway.fs.data.slices import Slices
from gateway.fs.manage import open_link

pytestmark = needs_fuse

MIB = 1 << 20


@pytest.fixture
def shares(stack):
    with Shares(stack) as made:
        made.service().start()
        yield made


@pytest.fixture(params=["volume", "directory"])
def slices(request, shares, tmp_path):
    """The data of a new file system "shared" without a trash."""
    place = ["--data", tmp_path / "objects"] if request.param == "directory" else []
    shares.fs("create", "shared", "--trash", "none", *place)
    with session_of(shares.stack) as cluster, open_link(cluster, "shared") as link:
        opened = Slices.open(cluster, link.describe().file_system)
        yield opened
        opened.close()


def stored_bytes(slices):
    return sum(end - start for start, end in slices.backend.stored((0, 1 << 30)))


def fill(point):
    """Returns the content of the files that were written before ENOSPC. It ignores `close`."""
    closed = {}
    with raises_errno(errno.ENOSPC):
        for number in range(100):
            data = rest = random.randbytes(5 * MIB)
            with opened(point / str(number), os.O_CREAT | os.O_WRONLY) as file:
                while rest:
                    rest = rest[os.write(file, rest) :]
            closed[point / str(number)] = data
    return closed


def test_the_capacity_gives_enospc_until_files_are_deleted(shares):
    shares.fs("create", "shared", "--capacity", "12M")
    point = shares.mount("shared")
    assert os.statvfs(point).f_blocks * os.statvfs(point).f_frsize == 12 * MIB
    closed = fill(point)
    assert [same(path.read_bytes(), data) for path, data in closed.items()] == [True, True]
    (point / "0").unlink()
    (point / "2").write_bytes(bytes(5 * MIB))
    assert shares.fs("set", "shared", "--capacity", "none")["capacity"] is None
    (point / "3").write_bytes(bytes(20 * MIB))
    shares.fs("set", "shared", "--capacity", "12M")
    follow_advice(shares.stack, "fs set", SIZE="1G")
    wait_until(lambda: "is full" not in shares.stack.copygate("status", "--check").stdout)
    shares.assert_clean("shared")


NO_PERIODIC_MEASUREMENT = """
import asyncio
from gateway.fs.service import collector, room
collector.Collector._measure = lambda *_: asyncio.sleep(0)
room.MOUNT_WAIT_S = 600
"""


def test_a_full_pool_gives_enospc_and_loses_nothing(stack_factory, tmp_path):
    """A fast machine fills the pool before the service's first periodic measurement."""
    (disk := tmp_path / "small").mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=200m", "copygate-test", disk)
    try:
        options = ["--wal-size", "64M", "--reserve", "32M"]
        with Shares(stack_factory(data=disk / "disk", chunkserver_options=options)) as shares:
            service = shares.service()
            service.argv[:1] = copygate_after(NO_PERIODIC_MEASUREMENT)
            service.start()
            shares.fs("create", "shared", "--trash", "none")
            point, other = shares.mount("shared"), shares.mount("shared")
            closed = fill(point)
            assert len(closed) > 8
            for path, data in closed.items():
                assert same((other / path.name).read_bytes(), data)
            for path in list(closed)[:8]:
                path.unlink()
            shares.wait_for("shared", reclaimable_bytes=0)
            (point / "again").write_bytes(bytes(5 * MIB))
            shares.assert_clean("shared")
    finally:
        run("umount", "--lazy", disk)


def test_overwritten_and_deleted_data_gives_its_space_back(shares, slices):
    here, there = shares.mount("shared"), shares.mount("shared")
    rng, content = random.Random(1), bytearray(random.randbytes(4 * MIB))
    (here / "file").write_bytes(content)
    with (here / "file").open("r+b", buffering=0) as file, (there / "file").open("rb") as reader:
        for _ in range(150):
            offset, data = rng.randrange(4 * MIB - 90_000), rng.randbytes(90_000)
            content[offset : offset + len(data)] = data
            os.pwrite(file.fileno(), data, offset)
            os.fsync(file.fileno())
        wait_until(lambda: stored_bytes(slices) <= 6 * MIB, "compaction", interval=0.3)
        assert same(reader.read(), content)  # although its first slice is gone
    assert shares.metric(here, "compactions") > 0
    assert shares.fs("info", "shared")["live_bytes"] == len(content)
    (here / "file").unlink()
    wait_until(lambda: stored_bytes(slices) == 0, "deletion", interval=0.3)
    shares.wait_for("shared", live_bytes=0, reclaimable_bytes=0)


def test_check_reclaims_leaks_and_names_damaged_files(shares, slices):
    point = shares.mount("shared", "--cache-size", "none")
    (point / "dir").mkdir()
    for name in ("dir/lost", "changed", "fine"):  # at the addresses 0, 1 and 2 MiB
        (point / name).write_bytes(name[:1].encode() * MIB)
    shares.mounts[point].stop()
    shares.wait_for("shared", mounts=[])
    shares.mounts[point].start()
    (point / "gone").write_text("x")  # at 64 MiB, the next bundle
    (point / "gone").unlink()
    shares.wait_for("shared", reclaimable_bytes=0)
    slices.backend.write(64 * MIB, bytes(range(256)) * 16)
    assert shares.fs("check", "shared", "--dry-run")["leaked_bytes"] == 4096
    assert shares.fs("check", "shared")["reclaimed_bytes"] == 4096
    shares.assert_clean("shared")

    slices.backend.delete([(0, MIB), (MIB, 2 * MIB)])
    slices.backend.write(MIB, b"C" * MIB)
    assert shares.fs("check", "shared", status=10)["damaged_files"] == ["/dir/lost"]
    deep = shares.fs("check", "shared", "--deep", status=10)
    assert deep["damaged_files"] == ["/changed", "/dir/lost"]
    for name in ("dir/lost", "changed"):
        with raises_errno(errno.EIO):
            (point / name).read_bytes()
    assert same((point / "fine").read_bytes(), b"f" * MIB)
    saved = shares.fs("backup", "shared", shares.stack.folder / "backups", status=10)
    assert saved["damaged_files"] == ["/changed", "/dir/lost"]


def test_the_trash_keeps_files_for_its_time(shares):
    shares.fs("create", "shared")
    point = shares.mount("shared")
    (point / "dir/sub").mkdir(parents=True, mode=0o750)
    for content in ("older", "newer"):
        (point / "dir/sub/new").write_text(content)
        (point / "dir/sub/new").rename(point / "dir/sub/file")
    (point / "dir2").write_text("other")
    before = snapshot(point / "dir")
    run("rm", "-r", point / "dir", point / "dir2")
    info = shares.fs("info", "shared")
    assert (info["live_bytes"], info["trashed_files"], info["trashed_bytes"]) == (0, 5, 15)

    older, _ = shares.fs("trash", "list", "shared", "dir")
    shares.fs("trash", "restore", "shared", "/absent", status=3)
    assert shares.fs("trash", "restore", "shared", "dir")["restored"] == ["/dir/sub/file"]
    assert snapshot(point / "dir") == before
    by_id = ("trash", "restore", "shared", "--id", str(older["id"]))
    assert shares.fs(*by_id, status=4)["in_the_way"] == ["/dir/sub/file"]
    shares.fs(*by_id, "--to", "found")
    assert (point / "found/dir/sub/file").read_text() == "older"

    run("rm", "-r", point / "found")
    shares.fs("trash", "empty", "shared", status=2)
    assert len(shares.fs("trash", "empty", "shared", "--dry-run")["files"]) == 2
    shares.fs("trash", "empty", "shared", "found", "--yes")
    assert [one["path"] for one in shares.fs("trash", "list", "shared")] == ["/dir2"]
    shares.fs("set", "shared", "--trash", "1s")
    shares.wait_for("shared", trashed_files=0, unlinked_bytes=0, garbage_bytes=0)
    shares.assert_clean("shared")


def test_the_cache_is_bounded_survives_a_remount_and_discards_damage(shares, tmp_path):
    shares.fs("create", "shared", "--data", tmp_path / "objects")
    point = shares.mount("shared", "--cache-size", "3M")
    data = {str(number): random.randbytes(MIB) for number in range(5)}
    for name, content in data.items():
        (point / name).write_bytes(content)

    def read_after_remount(names):
        assert shares.mounts[point].stop() == 0
        shares.mounts[point].start()
        assert all(same((point / name).read_bytes(), data[name]) for name in names)
        return shares.metric(point, "cache_misses")

    assert read_after_remount("234") == 0
    assert read_after_remount("01234") == 5
    entries = [p for p in (shares.stack.folder / "cache").rglob("0*") if p.is_file()]
    assert sum(entry.stat().st_size for entry in entries) == 3 * MIB
    assert read_after_remount("234") == 0
    entries[0].write_bytes(bytes(MIB))
    os.truncate(entries[1], 100)
    assert read_after_remount("234") == 2

    shares.mounts[point].stop()
    for hiding in ([tmp_path / "objects"], [point, "--cache-dir", point / "cache"]):
        assert "would hide" in shares.fs("mount", "shared", *hiding, status=2)["error"]["message"]
    (tmp_path / "objects").rename(tmp_path / "elsewhere")
    (tmp_path / "objects").mkdir()
    refusal = shares.fs("mount", "shared", point, status=2)["error"]["message"]
    assert "does not contain the data" in refusal


def test_a_backup_of_all_volumes_saves_a_file_system_instead_of_its_volume(shares, tmp_path):
    shares.fs("create", "shared")
    shares.stack.create_volume("filesystems/shared/data-other", "1G")
    done = shares.stack.copygate_json("backup", "run", "--target", tmp_path / "to", "--all-volumes")
    assert [*done["file_systems"]] == ["shared"]
    saved = shares.stack.copygate_json("backup", "list", tmp_path / "to")
    assert [one["volume"] for one in saved] == ["/filesystems/shared/data-other"]


def test_pruning_spares_the_backups_of_another_file_system_of_that_name(shares, tmp_path):
    backup, kept = ("backup", "shared", tmp_path / "to", "--keep-last", "1"), []
    for _ in range(2):
        shares.fs("create", "shared")
        kept.append([shares.fs(*backup)["backup"]["id"] for _ in range(2)][-1])
        shares.fs("delete", "shared", "--yes")
    assert [one["id"] for one in shares.fs("backups", tmp_path / "to")] == kept
    shares.fs("restore", tmp_path / "to", "shared", status=2)
    assert shares.fs("restore", tmp_path / "to", kept[0])["name"] == "shared"


def test_a_backup_fails_if_its_parts_are_pruned_meanwhile(shares, tmp_path):
    shares.fs("create", "shared")

    def prune(progress):
        if progress.step == "data":
            shutil.rmtree(tmp_path / "to/filesystems")

    with session_of(shares.stack) as cluster:
        backups = Backups(cluster, str(tmp_path / "to"))
        with pytest.raises(CopygateError, match="deleted while"):
            backups.create("shared", Monitor(prune))
        assert backups.list() == ()


def test_a_backup_shows_one_moment_of_a_changing_file_system(shares, stack_factory, tmp_path):
    shares.fs("create", "shared", "--trash", "none", "--capacity", "1G")
    point, target, key, stop = shares.mount("shared"), tmp_path / "to", tmp_path / "key", []
    key.write_text("ab" * 32)
    (point / "still").mkdir()
    (point / "still/large").write_bytes(random.randbytes(20 * MIB))
    (point / "still/link").hardlink_to(point / "still/large")
    os.setxattr(point / "still", "user.a", b"secret words")

    def count():
        """At any moment, a has the number of b, or the next one."""
        number = 0
        while not stop:
            for name in "ab":
                (point / "new").write_text(f"{number:8}" * 1000)
                (point / "new").rename(point / name)
            number += 1

    (counter := threading.Thread(target=count)).start()
    try:
        wait_until((point / "b").exists)
        backup = ("backup", "shared", target, "--key-file", key, "--keep-last", "2")
        made = [shares.fs(*backup)["backup"]["id"] for _ in range(3)]
    finally:
        stop.append(True)
        counter.join()
    assert [one["id"] for one in shares.fs("backups", target)] == made[1:]
    assert not any(b"secret words" in p.read_bytes() for p in target.rglob("*") if p.is_file())
    shares.fs("restore", target, "shared", "--key-file", key, status=4)
    shares.stack.env["COPYGATE_KEYFILE"] = str(key)  # misspelt, so the backup would be plain
    shares.fs("backup", "shared", target, status=2)

    with Shares(stack_factory()) as other:
        other.service().start()
        other.fs("restore", target, "shared", status=2)
        restore = ("restore", target, made[1], "copy", "--key-file", key, "--data", tmp_path / "o")
        part = max(target.glob("*/*/parts-*/*-data"), key=lambda path: path.stat().st_size)
        whole = part.read_bytes()
        part.write_bytes(whole[:-1])
        other.fs(*restore, status=10)
        other.fs("mount", "copy", tmp_path / "o", status=5)
        part.write_bytes(whole)
        assert other.fs(*restore)["capacity"] == 1 << 30
        copy = other.mount("copy")
        assert snapshot(copy)["still"] == snapshot(point)["still"]
        a, b = (int((copy / name).read_text()[:8]) for name in "ab")
        assert a - b in (0, 1)
        (copy / "more").write_bytes(bytes(MIB))
        other.assert_clean("copy")
