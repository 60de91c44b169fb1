# SPDX-License-Identifier: BSD-3-Clause
"""Names between two mounts that cache them, and positions in directories."""

import contextlib
import ctypes
import errno
import os
import random
import signal
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.forked import copygate_after
from support.fs import needs_fuse, new_directory, opened, raises_errno, two_mounts
from support.waiting import wait_until

pytestmark = needs_fuse

NOBODY = 65534
LIBC = ctypes.CDLL(None)
DELAY_REMOVALS = """
import asyncio, pathlib
from gateway.fs.client.fuse import Operations

def delayed(operation, gate=pathlib.Path({gate!r})):
    async def run(*arguments):
        gate.touch()
        while gate.exists():
            await asyncio.sleep(0.01)
        await operation(*arguments)
    return run

Operations.rename, Operations.rmdir = delayed(Operations.rename), delayed(Operations.rmdir)
"""


@pytest.fixture(scope="module")
def shares(tmp_path_factory):
    with two_mounts(tmp_path_factory.mktemp("fs"), "--cache-seconds=60") as made:
        yield made


@pytest.fixture
def pair(shares, request):
    return new_directory(shares, request.node.name)


@pytest.fixture
def fresh(shares, pair):
    """The directory through a new mount. One that has delayed another mount, as in an earlier
    test, does not use the kernel's cache for a minute."""
    point = shares.mount("shared", "--cache-seconds=60")
    yield point / pair[0].name
    shares.mounts[point].stop()


def entries(directory, size=1 << 16):
    """One batch: the following position and the name of each entry."""
    buffer, found, start = ctypes.create_string_buffer(size), [], 0
    end = LIBC.getdents64(directory, buffer, size)
    while start < end:
        position, length = struct.unpack_from("qH", buffer, start + 8)
        found.append((position, ctypes.string_at(ctypes.addressof(buffer) + start + 19).decode()))
        start += length
    return found


def rest(directory):
    return [entry for batch in iter(lambda: entries(directory), []) for entry in batch]


def test_a_write_does_not_reach_a_directory_that_was_renamed(pair, fresh):
    here, there = pair[0], fresh
    (there / "a").mkdir()
    (there / "a/report").write_text("old")
    (there / "a").rename(there / "b")  # the kernel keeps its entry under the new name
    (here / "b").rename(here / "c")
    (here / "b").mkdir()
    (there / "b/report").write_text("new")
    assert [(here / name / "report").read_text() for name in "bc"] == ["new", "old"]


def test_the_working_directory_survives_renames_back_and_forth(pair, fresh, monkeypatch):
    here, there = fresh, pair[1]
    (there / "a").mkdir()
    monkeypatch.chdir(here / "a")
    with ThreadPoolExecutor(1) as other_thread:
        other_thread.submit((here / "a").rename, here / "b").result()
    (here / "b").rename(here / "a")
    time.sleep(1.1)  # the kernel's entry expires
    assert (here / "a").is_dir()
    assert Path.cwd() == here / "a"


@pytest.mark.parametrize("change", ["write", "truncate", "chmod", "link"])
def test_a_path_does_not_lead_to_a_file_that_was_renamed(pair, change):
    here, there = pair
    (here / "report").write_text("old")
    before = (there / "report").stat()
    (here / "report").rename(here / "report.old")
    assert os.listdir(there) == ["report.old"]  # noqa: PTH208
    with contextlib.suppress(FileNotFoundError):
        {
            "write": lambda path: path.write_text("newer"),
            "truncate": lambda path: os.truncate(path, 0),
            "chmod": lambda path: path.chmod(0o600),
            "link": (there / "link").hardlink_to,
        }[change](there / "report")
    with opened(here / "report.old", os.O_RDONLY) as file:
        after = os.fstat(file)
    assert (after.st_mode, after.st_nlink, after.st_size) == (before.st_mode, 1, 3)


def test_a_name_that_was_absent_appears_at_once(pair):
    here, there = pair
    assert not (there / "file").exists()
    assert not (here / "file").exists()
    (there / "file").touch()
    assert (here / "file").exists()


def test_a_stopped_mount_does_not_keep_others_from_renaming(shares, pair):
    here, there = pair
    (here / "old").touch()
    assert (there / "old").exists()
    daemon = list(shares.mounts.values())[1]
    daemon.send_signal(signal.SIGSTOP)
    try:
        (here / "old").rename(here / "new")
    finally:
        daemon.send_signal(signal.SIGCONT)
    assert not (there / "old").exists()


def test_a_file_that_leaves_the_trash_is_found_at_once(shares, pair):
    shares.fs("set", "shared", "--trash", "1h")
    (pair[0] / "file").touch()
    (pair[0] / "file").unlink()
    with ThreadPoolExecutor(1) as pool:
        restoring = pool.submit(shares.fs, "trash", "restore", "shared", f"/{pair[0].name}")
        while not restoring.done():
            (pair[0] / "file").exists()
    assert (pair[0] / "file").exists(), restoring.result()
    shares.fs("set", "shared", "--trash", "none")


def test_create_opens_what_another_mount_has_just_created(pair):
    def create(side):
        for _ in range(150):
            os.close(os.open(side / "marker", os.O_WRONLY | os.O_CREAT))
            (side / "marker").unlink(missing_ok=True)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(create, 2 * pair))
    assert not (pair[0] / "marker").exists()


def test_only_one_mount_claims_a_name_by_renaming_it(pair):
    def claim(side, number):
        time.sleep(random.random() / 150)
        with contextlib.suppress(FileNotFoundError):
            return (side / f"job{number}").rename(side / f"taken{number}")

    with ThreadPoolExecutor(2) as pool:
        for number in range(100):
            (os.mkdir if number % 2 else os.mknod)(pair[0] / f"job{number}")
            assert list(pool.map(claim, pair, [number] * 2)).count(None) == 1


def test_create_does_not_open_a_file_that_the_caller_may_not_write(pair):
    here, there = pair
    here.chmod(0o777)

    def as_nobody(directory):
        LIBC.setfsuid(NOBODY)  # of this thread
        owners = set()
        while not done.done():
            with contextlib.suppress(PermissionError):
                file = os.open("marker", os.O_WRONLY | os.O_CREAT, 0o600, dir_fd=directory)
                owners.add(os.fstat(file).st_uid)
                os.close(file)
            with contextlib.suppress(FileNotFoundError):
                os.unlink("marker", dir_fd=directory)
        return owners

    def as_root():
        for _ in range(200):
            with contextlib.suppress(FileExistsError):
                os.mknod(there / "marker", 0o600)

    with opened(here, os.O_RDONLY) as directory, ThreadPoolExecutor(2) as pool:
        done = pool.submit(as_root)
        assert pool.submit(as_nobody, directory).result() <= {NOBODY}


def test_a_directory_that_another_mount_has_moved_can_be_renamed(pair):
    here, there = pair
    for name in ("a/moved/inner", "b", "c"):
        (here / name).mkdir(parents=True)
    with opened(there / "a/moved", os.O_RDONLY) as held:
        (here / "a/moved").rename(here / "b/moved")
        (there / "b/moved").rename(there / "c/moved")
        assert [name for _, name in rest(held)] == [".", "..", "inner"]
    assert (here / "c/moved/inner").is_dir()


@pytest.mark.parametrize("removal", ["rename", "rmdir"])
def test_a_directory_stays_usable_if_it_was_renamed_during_its_removal(
    shares, pair, tmp_path, removal
):
    here, gate = pair[0], tmp_path / "gate"
    point = shares.mount("shared")
    daemon, slow = shares.mounts[point], point / here.name
    daemon.stop()
    daemon.argv[:1] = copygate_after(DELAY_REMOVALS.format(gate=str(gate)))
    daemon.start()
    for name in ("a/inner", "b"):
        (here / name).mkdir(parents=True)
    arguments = {"rename": (slow / "b", slow / "a"), "rmdir": (slow / "a",)}[removal]
    with opened(slow / "a", os.O_RDONLY), ThreadPoolExecutor(1) as pool:
        removing = pool.submit(getattr(os, removal), *arguments)
        wait_until(gate.exists, "the request")
        (here / "a").rename(here / "b")
        if removal == "rmdir":
            (here / "a").mkdir()
        gate.unlink()
        removing.result()
        assert (slow / ("a" if removal == "rename" else "b") / "inner").is_dir()
    daemon.stop()


def test_a_position_stays_valid_while_entries_come_and_go(pair):
    here, there = pair
    names = [f"{number:03}" for number in range(300)]
    for name in names:
        os.mknod(here / name)
    with opened(there, os.O_RDONLY) as directory:
        listed = rest(directory)
        assert [name for _, name in listed] == [".", "..", *names]
        for name in names[:51]:
            (here / name).unlink()
        os.mknod(here / "010a")
        for index in (52, 290, 257, 301, 100):
            os.lseek(directory, listed[index][0], os.SEEK_SET)
            assert [name for _, name in rest(directory)] == names[index - 1 :]
        os.lseek(directory, 0, os.SEEK_SET)
        assert [name for _, name in rest(directory)] == [".", "..", "010a", *names[51:]]


def test_a_listing_in_progress_does_not_bring_back_old_attributes(pair):
    here, _ = pair
    (here / "file").touch()
    with opened(here, os.O_RDONLY) as directory:
        assert len(entries(directory, 48)) == 2
        (here / "file").write_text("longer")
        assert [name for _, name in rest(directory)] == ["file"]
    assert (here / "file").stat().st_size == 6


def test_the_service_decides_whether_an_attribute_exists(pair):
    here, there = (side / "file" for side in pair)
    here.touch()
    assert os.listxattr(there) == []
    with raises_errno(errno.ENODATA):
        os.setxattr(here, "user.owner", b"none", os.XATTR_REPLACE)
    os.setxattr(here, "user.owner", b"here", os.XATTR_CREATE)
    with raises_errno(errno.EEXIST):
        os.setxattr(there, "user.owner", b"there", os.XATTR_CREATE)
    os.setxattr(there, "user.owner", b"replaced", os.XATTR_REPLACE)
    assert os.getxattr(here, "user.owner") == b"replaced"
