# SPDX-License-Identifier: BSD-3-Clause
"""The trash keeps hard links, and never causes ENOSPC."""

import contextlib
import errno
import os
import random
import shutil

import pytest
from support.csi import session_of
from support.fs import Shares, needs_fuse, raises_errno
from support.fs_model import snapshot
from support.stack import temporary_stack
from support.tools import run, same
from support.waiting import LIMIT_S, wait_until

from gateway.fs import trash
from gateway.library.filesystems import FileSystems
from gateway.volumes import space

pytestmark = needs_fuse

MIB = 1 << 20


@contextlib.contextmanager
def small_disk(path, size):
    path.mkdir()
    run("mount", "-t", "tmpfs", "-o", f"size={size}", "copygate-test", path)
    try:
        yield path
    finally:
        run("umount", "--lazy", path)


@pytest.fixture
def shares(tmp_path_factory):
    """The pool has room for about 195 MiB, of which 65 are headroom. Each test has its own,
    because a pool that another test has filled would evict the trash."""
    folder, options = tmp_path_factory.mktemp("fs"), ["--wal-size", "64M", "--reserve", "32M"]
    with (
        small_disk(folder / "small", "260m") as disk,
        temporary_stack(folder, data=disk / "disk", chunkserver_options=options) as stack,
        Shares(stack, 20 * LIMIT_S) as made,
    ):
        made.service().start()
        yield made


def trashed(shares, name):
    return [one["path"] for one in shares.fs("trash", "list", name)]


def discard(point, count, size):
    for number in range(count):
        (point / str(number)).write_bytes(b"x" * size)
        (point / str(number)).unlink()


def test_restoring_keeps_hard_links_and_the_trash_counts_in_the_capacity(shares):
    shares.fs("create", "shared", "--capacity", "10M")
    point = shares.mount("shared")
    (point / "dir").mkdir()
    for name, other in (("dir/one", "dir/two"), ("outside", "dir/three")):
        (point / name).write_text(name)
        (point / other).hardlink_to(point / name)
    before = snapshot(point / "dir")
    shutil.rmtree(point / "dir")
    with session_of(shares.stack) as session:
        assert len(FileSystems(session).list_trash("shared")) == 3
        assert len(FileSystems(session).restore_files("shared", ["dir"]).restored) == 3
    assert snapshot(point / "dir") == before
    assert (point / "dir/one").samefile(point / "dir/two")
    assert (point / "dir/three").samefile(point / "outside")

    number = (point / "dir/one").stat().st_ino
    shutil.rmtree(point / "dir")
    restored = shares.fs("trash", "restore", "shared", "--id", str(number))["restored"]
    assert sorted(restored) == ["/dir/one", "/dir/two"]
    shares.assert_clean("shared")

    discard(point, 5, 3 * MIB)
    assert trashed(shares, "shared") == ["/2", "/3", "/4"]
    usage = shutil.disk_usage(point)
    assert (usage.total // 4096, usage.used // MIB) == (10 * MIB // 4096, 9)
    run("fallocate", "--length", "9M", point / "large")
    shares.fs("trash", "empty", "shared", "--yes")

    discard(point, 1, 4096)
    with session_of(shares.stack) as session:
        shown = set(trash.empty(session, "shared", dry_run=True))
        discard(point, 2, 4096)  # during the prompt
        assert set(trash.empty(session, "shared", only=shown)) == shown
    assert trashed(shares, "shared") == ["/0", "/1"]


def test_the_trash_gives_way_to_volumes_and_other_file_systems(shares):
    for name in ("old", "new"):
        shares.fs("create", name)
    old, new = shares.mount("old"), shares.mount("new")
    discard(old, 15, 10 * MIB)
    wait_until(lambda: len(trashed(shares, "old")) < 15, "eviction", interval=0.3)
    with session_of(shares.stack) as cluster:
        wait_until(lambda: space.free_bytes(cluster) >= 64 * MIB, "headroom", interval=0.3)
    assert trashed(shares, "old")[-2:] == ["/13", "/14"]
    data = random.randbytes(10 * MIB) * 14
    (new / "large").write_bytes(data)
    assert same((new / "large").read_bytes(), data)
    (new / "large").unlink()
    shares.assert_clean("old")


def test_the_trash_gives_way_to_a_file_system_of_another_service(stack, tmp_path):
    with small_disk(tmp_path / "small", "40m") as disk, Shares(stack) as shares:
        for name in ("old", "new"):
            shares.service("--service", name).start()
            shares.fs("create", name, "--service", name, "--data", disk / "objects")
        old, new, data = shares.mount("old"), shares.mount("new"), random.randbytes(32 * MIB)
        discard(old, 3, 8 * MIB)
        (new / "large").write_bytes(data)
        assert same((new / "large").read_bytes(), data)


def test_a_write_to_a_full_directory_waits_for_the_trash_only(shares, tmp_path):
    with small_disk(tmp_path / "small", "40m") as disk:
        shares.fs("create", "objects", "--data", disk / "objects")
        point, data = shares.mount("objects"), random.randbytes(32 * MIB)
        discard(point, 3, 8 * MIB)
        run("fallocate", "--length", "32M", point / "large")
        (point / "large").write_bytes(data)
        assert same((point / "large").read_bytes(), data)
        with raises_errno(errno.ENOSPC):
            (point / "excess").write_bytes(data)
        assert trashed(shares, "objects") == []


def test_the_trash_gives_way_in_a_full_metadata_store(stack, tmp_path):
    with small_disk(stack.folder / "small", "16m") as disk, Shares(stack) as shares:
        shares.service(name="small/fs").start()
        shares.fs("create", "shared", "--data", tmp_path / "objects")
        point = shares.mount("shared")
        (disk / "other").write_bytes(bytes(shutil.disk_usage(disk).free - MIB - MIB // 8))
        for number in range(70):  # more than the store can hold
            (point / "file").write_text(str(number))
            os.setxattr(point / "file", "user.large", bytes(60_000))
            (point / "file").unlink()
        assert 0 < len(trashed(shares, "shared")) < 70
        shares.assert_clean("shared")


def test_a_stage_leaves_a_short_pool_to_volumes(tmp_path):
    options = ["--wal-size", "64M", "--reserve", "32M"]
    with (
        small_disk(tmp_path / "small", "260m") as disk,
        temporary_stack(tmp_path, data=disk / "disk", chunkserver_options=options) as stack,
        Shares(stack) as shares,
    ):
        shares.service().start()
        shares.fs("create", "staged", "--data", tmp_path / "objects", "--stage", "1G")
        point = shares.mount("staged")
        assert not shares.fs("info", "staged")["stage_short"]
        run("fallocate", "--length", "100M", disk / "other")
        shares.wait_for("staged", stage_short=True)
        (point / "first").write_bytes(b"its commit tells the mount")
        (point / "second").write_bytes(data := random.randbytes(100))
        assert data in [path.read_bytes() for path in tmp_path.glob("objects/*/000000/*")]
        (disk / "other").unlink()
        shares.wait_for("staged", stage_short=False)
