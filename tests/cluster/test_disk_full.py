# SPDX-License-Identifier: BSD-3-Clause
"""A disk that fills up: the client gets ENOSPC, nothing is lost, space lets it go on."""

import contextlib
import errno
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support.libnbd import close, connect, nbd
from support.stack import Stack
from support.tools import copygate, copygate_json, run, same
from support.up import Up
from support.waiting import LIMIT_S, wait_until

from gateway.core import Client

pytestmark = [
    pytest.mark.timeout(120),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount a small file system"),
]

BLOCK = 1 << 20


SIZE = "300m"


@pytest.fixture(params=["tmpfs", "ext4"])
def real_disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """A file system of 300 MiB, in memory and as disks have it."""
    folder = tmp_path / "disk"
    folder.mkdir()
    if request.param == "tmpfs":
        run("mount", "-t", "tmpfs", "-o", f"size={SIZE}", "copygate-test", folder)
    else:
        image = tmp_path / "image"
        with image.open("wb") as file:
            file.truncate(300 * BLOCK)
        run("mkfs.ext4", "-q", "-m", "0", image)
        if run("mount", "-o", "loop", image, folder, status=None).returncode != 0:
            pytest.skip("no loop devices here")
    yield folder
    run("umount", "-l", folder)


class Hog:
    """Another program that takes every block that is free."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "hog"

    def take_all(self) -> None:
        for piece in (BLOCK, 4096, 1):
            with contextlib.suppress(OSError), self.path.open("ab", buffering=0) as file:
                while True:
                    file.write(b"h" * piece)

    def give_back(self) -> None:
        self.path.unlink()


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 300 MiB in memory."""
    folder = tmp_path / "small"
    folder.mkdir()
    run("mount", "-t", "tmpfs", "-o", f"size={SIZE}", "copygate-test", folder)
    yield folder
    run("umount", "-l", folder)


def _fill(handle: object, first: int, limit: int) -> tuple[int, int]:
    """Writes blocks from `first` on until an error; returns how many, and the errno."""
    for number in range(first, first + limit):
        try:
            handle.pwrite(_block(number), number * BLOCK)  # type: ignore[attr-defined]
        except nbd.Error as error:
            return number - first, int(error.errnum)
    return limit, 0


def _block(number: int) -> bytes:
    return (number.to_bytes(8, "little") + b"full-disk") * (BLOCK // 17) + bytes(BLOCK % 17)


def test_full_disk_gives_enospc_and_service_goes_on_when_space_returns(
    stack_factory: Callable[..., Stack], small_disk: Path, door: str
) -> None:
    """Fill, read back, overwrite in place, free by trim, write again, restart, compare."""
    stack = stack_factory(
        data=small_disk / "disk",
        chunkserver_options=["--wal-size", "64M", "--reserve", "32M"],
    )
    stack.create_volume("disk", "1G")
    handle = connect(stack.gateway("disk", door=door).uri)
    written, error = _fill(handle, 0, 600)
    assert error == errno.ENOSPC
    assert written > 100
    for number in range(written):
        assert same(handle.pread(BLOCK, number * BLOCK), _block(number))
    # What is allocated can still be overwritten: no new space is needed.
    handle.pwrite(_block(7)[:4096], 3 * BLOCK)
    handle.pwrite(_block(3)[:4096], 3 * BLOCK)
    # Space comes back by trim, and the write that failed succeeds now.
    handle.trim(40 * BLOCK, 0)
    again, error = _fill(handle, written, 20)
    assert (again, error) == (20, 0)
    written += again
    close(handle)
    for daemon in (stack.gateways[0].daemon, stack.chunkserver):
        daemon.stop()
    stack.chunkserver.start()
    stack.gateways[0].daemon.start()
    handle = connect(stack.gateways[0].uri)
    assert same(handle.pread(BLOCK, 0), bytes(BLOCK))
    for number in range(40, written):
        assert same(handle.pread(BLOCK, number * BLOCK), _block(number))
    close(handle)


def test_space_that_others_take_is_an_error_not_a_loss(
    stack_factory: Callable[..., Stack], small_disk: Path
) -> None:
    """Another program fills the file system; when it gives the space back, everything is there.

    The chunkserver starts meanwhile.
    """
    stack = stack_factory(
        data=small_disk / "disk",
        chunkserver_options=["--wal-size", "64M", "--reserve", "32M"],
    )
    stack.create_volume("disk", "1G")
    gateway = stack.gateway("disk")
    handle = connect(gateway.uri)
    assert _fill(handle, 0, 50) == (50, 0)
    hog = small_disk / "hog"
    with hog.open("wb") as file:
        try:
            while True:
                file.write(bytes(BLOCK))
                file.flush()
        except OSError as error:
            assert error.errno == errno.ENOSPC
    written, error = _fill(handle, 50, 200)
    assert error == errno.ENOSPC
    stack.chunkserver.kill()
    stack.chunkserver.start()
    hog.unlink()
    for number in range(50 + written):
        assert same(handle.pread(BLOCK, number * BLOCK), _block(number))
    assert _fill(handle, 50 + written, 20) == (20, 0)
    close(handle)


def _writes(handle: object, number: int) -> bool:
    try:
        handle.pwrite(_block(number), number * BLOCK)  # type: ignore[attr-defined]
    except nbd.Error as error:
        assert int(error.errnum) == errno.ENOSPC
        return False
    return True


def test_restarts_on_a_disk_without_a_free_block(
    stack_factory: Callable[..., Stack], real_disk: Path
) -> None:
    """Killed again and again while others hold every block: it starts, reads, overwrites and trims.

    Space that a trim gives back, or that the others do, is written to without a restart.
    """
    stack = stack_factory(
        data=real_disk / "disk",
        chunkserver_options=["--wal-size", "64M", "--reserve", "32M"],
    )
    stack.create_volume("disk", "1G")
    handle = connect(stack.gateway("disk").uri)
    assert _fill(handle, 0, 100) == (100, 0)
    content = {number: _block(number) for number in range(100)}
    hog = Hog(real_disk)
    hog.take_all()
    for life in range(4):
        assert not _writes(handle, 100)
        # More than the log holds: it has to be saved and used again.
        for number in range(80):
            content[number] = _block(1000 * (life + 1) + number)
            handle.pwrite(content[number], number * BLOCK)
            if number % 20 == 0:
                hog.take_all()
        handle.trim(4096, 99 * BLOCK + life * 4096)
        content[99] = bytes(4096 * (life + 1)) + content[99][4096 * (life + 1) :]
        stack.chunkserver.kill()
        hog.take_all()
        stack.chunkserver.start()
        for number, data in content.items():
            assert same(handle.pread(BLOCK, number * BLOCK), data)
    handle.trim(60 * BLOCK, 0)
    wait_until(lambda: _writes(handle, 100), "a write to what was trimmed")
    hog.take_all()
    stack.chunkserver.kill()
    hog.take_all()
    stack.chunkserver.start()
    assert same(handle.pread(BLOCK, 0), bytes(BLOCK))
    assert same(handle.pread(BLOCK, 100 * BLOCK), _block(100))
    hog.give_back()
    wait_until(lambda: _writes(handle, 101), "a write when the others gave back")
    for number in range(60, 99):
        assert same(handle.pread(BLOCK, number * BLOCK), content[number])
    close(handle)


def test_disk_that_is_full_already_is_refused_at_start(small_disk: Path) -> None:
    """No room for even a small log: a clear message, a non-zero exit."""
    with (small_disk / "hog").open("wb") as hog:
        os.posix_fallocate(hog.fileno(), 0, 298 * BLOCK)
    refused = copygate(
        *("chunkserver", "--data", small_disk / "disk", "--listen", "127.0.0.1:0"),
        *("--mds", "127.0.0.1:1"),
        status=None,
        timeout=LIMIT_S,
    )
    assert refused.returncode != 0
    assert "space" in refused.stderr.lower()
    assert "Traceback" not in refused.stderr


def test_disk_smaller_than_the_default_log_works(
    stack_factory: Callable[..., Stack], small_disk: Path
) -> None:
    """A log of 1 GiB does not fit on 300 MiB: it makes do with less, and takes what fits."""
    stack = stack_factory(data=small_disk / "disk")
    stack.create_volume("disk", "1G")
    handle = connect(stack.gateway("disk").uri)
    written, error = _fill(handle, 0, 600)
    assert error == errno.ENOSPC
    assert written >= 40
    for number in range(written):
        assert same(handle.pread(BLOCK, number * BLOCK), _block(number))
    stack.chunkserver.kill()
    stack.chunkserver.start()
    for number in range(written):
        assert same(handle.pread(BLOCK, number * BLOCK), _block(number))
    close(handle)


def test_import_overwrites_only_what_it_has_room_to_replace(small_disk, tmp_path):
    size = 60 * BLOCK
    image, first = tmp_path / "image.raw", os.urandom(size)
    image.write_bytes(first)
    # A log that has not reached its size would grow into the space that the import needs.
    with Up(small_disk / "up", "--wal-size", "16M") as up:
        where = ("--mds", up.ready["mds"], "--mds-grpc", up.ready["mds_grpc"])
        overwrite = (*where, "import", image, "v", "--overwrite")

        def room():
            return up.status()["chunkservers"][0]["space"]["room"]

        def assert_refused():
            assert "not enough free space" in copygate(*overwrite, status=9).stderr
            copygate(*where, "export", "v", tmp_path / "out.raw", "--overwrite")
            assert same((tmp_path / "out.raw").read_bytes(), first)

        copygate(*where, "import", image, "v")
        image.write_bytes(os.urandom(size))
        copygate(*where, "snapshot", "create", "v@s")
        with (small_disk / "filler").open("wb") as filler:
            free = os.statvfs(small_disk)
            os.posix_fallocate(filler.fileno(), 0, free.f_bavail * free.f_frsize - 40 * BLOCK)
        wait_until(lambda: 0 < room() < size, "the MDS knows that a second copy does not fit")
        assert_refused()
        copygate(*where, "snapshot", "delete", "v@s")
        (hog := Hog(small_disk)).take_all()
        wait_until(lambda: room() == 0, "the MDS knows that the disk is full")
        assert_refused()
        hog.give_back()
        wait_until(lambda: room() > 0, "the MDS knows that there is space")
        copygate(*overwrite)


def test_a_rollback_for_which_there_is_no_room_changes_nothing(
    small_disk: Path,
) -> None:
    size = 60 * BLOCK
    first, second = os.urandom(size), os.urandom(size)
    with Up(small_disk / "up") as up, Client(up.ready["mds"]) as client:
        where = ("--mds", up.ready["mds"], "--mds-grpc", up.ready["mds_grpc"])

        def write(data: bytes) -> None:
            with client.open_volume("disk") as volume:
                volume.pwrite(data, 0)

        def read() -> bytes:
            with client.open_volume("disk", read_only=True) as volume:
                return bytes(volume.pread(size, 0))

        write(first)
        copygate(*where, "snapshot", "create", "disk@first")
        write(second)

        def told() -> bool:
            return bool(up.status()["chunkservers"][0]["space"]["room"] < size)

        wait_until(told, "the metadata server knows how much room there is")
        refused = copygate(*where, "snapshot", "rollback", "disk@first", status=9)
        assert "not enough free space in the cluster: up to" in refused.stderr
        assert same(read(), second)
        assert len(copygate_json(*where, "snapshot", "list", "disk")) == 1

        copygate(*where, "snapshot", "create", "disk@second")
        on = ("snapshot", "rollback", "disk@first", "--no-snapshot")
        assert "not enough free space" in copygate(*where, *on, status=9).stderr
        assert same(read(), second)
        copygate(*where, "snapshot", "rollback", "disk@second", "--no-snapshot")
        assert same(read(), second)
        copygate(*where, "snapshot", "delete", "disk@second")
        copygate(*where, *on)
        assert same(read(), first)
