# SPDX-License-Identifier: BSD-3-Clause
"""The size that the kernel has for a file which another mount changes."""

import contextlib
import ctypes
import errno
import fcntl
import os
import signal
import struct
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest
from support.fs import needs_fuse, new_directory, opened, program, raises_errno, two_mounts
from support.stack import hanging
from support.tools import run
from support.waiting import wait_until

from gateway.fs.client.kernel import RAISE_S

pytestmark = needs_fuse
NOBODY = 65534
APPEND = os.O_WRONLY | os.O_APPEND


@pytest.fixture(scope="module")
def shares(tmp_path_factory):
    with two_mounts(tmp_path_factory.mktemp("fs"), "--cache-seconds=60") as made:
        yield made


@pytest.fixture
def files(shares, request):
    """An empty file, through two mounts."""
    here, there = (side / "file" for side in new_directory(shares, request.node.name))
    here.touch()
    return here, there


@pytest.fixture(scope="module")
def unprivileged(shares):
    """A mount that, like one of another user than root, cannot open files by handle or set the
    times of other users' files."""
    wrapper = ("setpriv", "--bounding-set=-dac_read_search,-fowner")
    return shares.mount("shared", "--cache-seconds=60", wrapper=wrapper)


def kernel_size(file):
    """Makes no request to the mount."""
    empty_path, dont_sync, statx_size = 0x1000, 0x4000, 0x200
    found = ctypes.create_string_buffer(256)
    assert not ctypes.CDLL(None).statx(file, b"", empty_path | dont_sync, statx_size, found)
    return ctypes.c_uint64.from_buffer(found, 40).value


@contextlib.contextmanager
def locked(file):
    fcntl.flock(file, fcntl.LOCK_SH)
    yield file
    fcntl.flock(file, fcntl.LOCK_UN)


@contextlib.contextmanager
def stopped_invalidator(shares):
    pid = next(iter(shares.mounts.values())).pid
    tasks = Path(f"/proc/{pid}/task").iterdir()
    children = [child for task in tasks for child in (task / "children").read_text().split()]
    (child,) = (
        int(c) for c in children if b"invalidator" in Path(f"/proc/{c}/cmdline").read_bytes()
    )
    os.kill(child, signal.SIGSTOP)
    try:
        wait_until(lambda: "(stopped)" in Path(f"/proc/{child}/status").read_text())
        yield
    finally:
        os.kill(child, signal.SIGCONT)


def test_open_gives_the_kernel_the_size_from_another_mount(files):
    """Dropping the attributes is not enough: a local write makes the kernel discard new ones."""
    here, there = files
    content = b""
    for added in (b"a", b"b" * 4095, b"c", b"d" * 5000):
        with opened(there, os.O_WRONLY | os.O_APPEND) as file:
            os.write(file, added)
        content += added
        with opened(here, os.O_RDONLY) as file:
            assert kernel_size(file) == len(content)
            assert os.read(file, 1 << 20) == content


@pytest.mark.parametrize("call", ["setattr", "link"])
def test_reply_to_a_change_does_not_extend_the_file_over_cached_pages(shares, files, call):
    here, there = files
    there.write_bytes(b"old")
    with (
        ThreadPoolExecutor(1) as pool,
        opened(here, os.O_RDONLY) as reader,
        opened(here.parent, os.O_RDONLY) as parent,
    ):
        assert os.read(reader, 100) == b"old"
        os.fstat(reader)
        with opened(there, APPEND) as file:
            os.write(file, b"new")
        with stopped_invalidator(shares):
            if call == "setattr":
                change = pool.submit(os.fchmod, reader, 0o600)
            else:  # without a lookup of the file
                change = pool.submit(os.link, f"/proc/self/fd/{reader}", "two", dst_dir_fd=parent)
            wait([change], timeout=RAISE_S / 4)
            assert kernel_size(reader) == 3
        change.result()
        assert kernel_size(reader) == 6
        assert os.read(reader, 100) == b"new"


def test_append_raises_the_size_although_a_reader_came_before_its_commit(shares, files):
    """The kernel alone would add the append to the size that it knew."""
    here, there = files
    with (
        ThreadPoolExecutor(1) as pool,
        opened(here, os.O_RDONLY) as reader,
        opened(here, APPEND) as log,
    ):
        with opened(there, APPEND) as other:
            os.write(other, b"other")
        with hanging(shares.stack.chunkserver):
            append = pool.submit(os.write, log, b"own")
            wait_until(lambda: shares.metric(here.parents[1], "unwritten_bytes"))
            os.close(os.open(here, os.O_RDONLY))
        append.result()
        assert kernel_size(reader) == len(b"otherown")


def test_write_that_bypasses_the_pages_is_committed_before_it_extends_the_file(files):
    here, there = files
    with opened(here, os.O_RDONLY) as reader, opened(here, APPEND) as log:
        os.write(log, b"a")
        with opened(here, os.O_WRONLY) as file:  # after an append, it bypasses the pages too
            os.pwrite(file, b"b", 1)
            assert there.read_bytes() == os.read(reader, 100) == b"ab"


@pytest.mark.parametrize("pause_s", [RAISE_S / 4, None], ids=["short pause", "long pause"])
def test_size_from_an_open_does_not_undo_a_later_truncation(shares, files, pause_s):
    here, there = files
    with ThreadPoolExecutor(2) as pool, opened(here, os.O_WRONLY) as writer:
        os.write(writer, b"a" * 10000)
        os.fsync(writer)
        there.chmod(0o600)  # the next open raises the size, and has no pages to drop
        opens = shares.metric(here.parents[1], "requests_total", '"open"')
        with stopped_invalidator(shares):
            opening = pool.submit(os.open, here, os.O_RDONLY)
            wait_until(lambda: shares.metric(here.parents[1], "requests_total", '"open"') > opens)
            assert not wait([opening], timeout=RAISE_S / 4).done
            truncation = pool.submit(os.ftruncate, writer, 10)
            wait([truncation], timeout=pause_s)
        os.close(opening.result())
        truncation.result()
        assert kernel_size(writer) == 10
    assert here.read_bytes() == b"a" * 10


@pytest.mark.parametrize("mounter", ["root", "owner", "other user"])
@pytest.mark.parametrize("call", ["open", "lock"])
@pytest.mark.parametrize("disturbance", ["write", "fallocate", "utime"])
def test_size_follows_another_mount_while_the_file_is_changed_here(
    files, unprivileged, disturbance, call, mounter
):
    """Each of these calls makes the kernel discard the attributes that it has asked for."""
    source = """
        import os, sys
        file = os.open(sys.argv[1], os.O_WRONLY)
        calls = {
            "write": lambda: os.pwrite(file, b"x", 0),
            "fallocate": lambda: os.posix_fallocate(file, 0, 4096),
            "utime": lambda: os.utime(file),
        }
        print()
        while True:
            calls[sys.argv[2]]()
    """
    here, there = files
    if mounter != "root":
        here = unprivileged / here.parent.name / here.name
    if mounter == "other user":
        os.chown(there, NOBODY, NOBODY)
    there.write_bytes(b"x" * 50_000)
    with program(source, here, disturbance) as other, opened(here, os.O_RDONLY) as kept:
        other.stdout.readline()
        for step in range(40):
            os.truncate(there, size := 50_000 - 100 * step + 5000 * (step % 3 == 2))
            with opened(here, os.O_RDONLY) if call == "open" else locked(kept) as file:
                assert kernel_size(file) == size
                assert os.lseek(file, 0, os.SEEK_END) == len(os.pread(file, 1 << 20, 0)) == size
    assert here.stat().st_mtime < time.time() + 60


@pytest.mark.parametrize("privilege", ["none", "set-user-ID", "capability"])
def test_correcting_the_size_leaves_another_users_file_unchanged(files, unprivileged, privilege):
    there = files[1]
    here = unprivileged / there.parent.name / there.name
    there.write_bytes(b"x" * 50_000)
    assert len(here.read_bytes()) == 50_000
    os.truncate(there, 10)
    os.chown(there, NOBODY, NOBODY)
    if privilege == "set-user-ID":
        there.chmod(0o4755)
    elif privilege == "capability":
        os.setxattr(there, "security.capability", struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0))

    def attributes():
        with opened(there, os.O_RDONLY) as file:
            return os.fstat(file).st_mode, os.fstat(file).st_ctime_ns, os.listxattr(file)

    before = attributes()
    assert here.read_bytes() == b"x" * 10
    assert attributes() == before


def test_hidden_mount_refuses_to_open_a_shortened_file_while_it_is_written(files):
    here, there = files
    there.write_bytes(b"x" * 50_000)
    with opened(here.parent, os.O_RDONLY) as directory, contextlib.ExitStack() as stack:
        run("mount", "-t", "tmpfs", "none", here.parents[1])
        stack.callback(run, "umount", here.parents[1])
        hidden = Path(f"/proc/self/fd/{directory}/{here.name}")
        with opened(hidden, os.O_WRONLY):
            os.truncate(there, 10)
            with raises_errno(errno.ESTALE):
                hidden.read_bytes()

        def read():
            with contextlib.suppress(OSError):  # the kernel reports a close late
                return hidden.read_bytes()

        assert wait_until(read) == b"x" * 10
