# SPDX-License-Identifier: BSD-3-Clause
"""When data becomes durable, what a failure leaves, and programs that wait for the service."""

import errno
import mmap
import os
import signal
import time
from functools import partial
from pathlib import Path

import pytest
from support.csi import session_of
from support.fs import (
    needs_fuse,
    new_directory,
    opened,
    program,
    raises_errno,
    refuses_writes,
    two_mounts,
)
from support.tools import run
from support.waiting import LIMIT_S, wait_until

from gateway.fs.client.compaction import SLICES_MAX
from gateway.health import health

pytestmark = needs_fuse

MIB = 1 << 20
CREATE = os.O_RDWR | os.O_CREAT


@pytest.fixture(scope="module")
def shares(tmp_path_factory):
    with two_mounts(tmp_path_factory.mktemp("fs")) as made:
        yield made


@pytest.fixture
def files(shares, request):
    """A path, through two mounts. What the second one reads is durable."""
    return [side / "file" for side in new_directory(shares, request.node.name)]


@pytest.fixture
def full(shares, files):
    """The file system has no room until the result is called."""
    filler = files[0].with_name("filler")
    filler.write_bytes(bytes(MIB))
    shares.fs("set", "shared", "--capacity", "1M")
    wait_until(lambda: refuses_writes(files[0].with_name("probe")), interval=0.2)
    yield lambda: shares.fs("set", "shared", "--capacity", "1T")
    shares.fs("set", "shared", "--capacity", "1T")
    # Linux reports a failed write-back to the next syncfs, which could be another test's.
    run("sync", "--file-system", files[0].parent, status=None)


@pytest.mark.parametrize("flag", [os.O_SYNC, os.O_DSYNC, os.O_DSYNC | os.O_APPEND])
def test_a_synchronous_write_is_durable(files, flag):
    with opened(files[0], CREATE | flag) as file:
        os.write(file, b"synced")
        assert files[1].read_bytes() == b"synced"


def test_a_synchronous_write_through_aio_is_durable(files):
    source = """
        import ctypes, mmap, os, platform, struct, sys
        setup, submit, wait = {"x86_64": (206, 209, 208), "aarch64": (0, 2, 4)}[platform.machine()]
        call, long = ctypes.CDLL(None).syscall, ctypes.c_long
        file = os.open(sys.argv[1], os.O_WRONLY | os.O_DIRECT | os.O_DSYNC)
        block = mmap.mmap(-1, 4096)
        block.write(b"n" * 4096)
        address, context = ctypes.addressof(ctypes.c_char.from_buffer(block)), long()
        control = ctypes.create_string_buffer(struct.pack("16xHhIQQ24x", 1, 0, file, address, 4096))
        call(setup, long(1), ctypes.byref(context))
        call(submit, context, long(1), ctypes.byref(ctypes.pointer(control)))
        print(call(wait, context, long(1), long(1), ctypes.create_string_buffer(32), None))
        input()
    """
    files[0].write_bytes(b"o" * 8192)
    with program(source, files[0]) as writer:
        assert writer.stdout.readline() == "1\n"
        assert files[1].read_bytes() == b"n" * 4096 + b"o" * 4096


@pytest.mark.parametrize("named", ["directory", "file"])
def test_sync_of_the_file_system_commits_open_files(files, named):
    source = """
        import os, sys
        os.write(os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT), b"written")
        print()
        input()
    """
    with program(source, files[0]) as writer:
        writer.stdout.readline()
        run("sync", "--file-system", files[0] if named == "file" else files[0].parent)
        assert files[1].read_bytes() == b"written"


def test_writes_through_a_mapping_become_durable_without_the_kernels_timer(shares, files):
    """That timer would do it after half a minute. The mount opens its root for syncfs."""

    def opened_directories():
        return shares.metric(files[0].parents[1], "requests_total", 'operation="opendir"')

    files[0].write_bytes(b"old")
    with opened(files[0], os.O_RDWR) as file, mmap.mmap(file, 3) as mapping:
        before = opened_directories()
        mapping[:] = b"new"
        wait_until(lambda: files[1].read_bytes() == b"new", interval=0.2)
        wait_until(lambda: opened_directories() > before, interval=0.2)


@pytest.mark.parametrize("flags", [os.O_WRONLY, os.O_WRONLY | os.O_APPEND, os.O_RDWR | os.O_SYNC])
def test_write_fails_in_a_full_file_system_and_leaves_nothing(files, full, flags):
    with opened(files[0], CREATE) as viewer:
        file = os.open(files[0], flags)
        for _ in range(2):
            with raises_errno(errno.ENOSPC):
                os.write(file, b"refused")
        assert os.pread(viewer, 100, 0) == b""
        full()
        os.write(file, b"good")
        os.close(file)
    assert [side.read_bytes() for side in files] == [b"good"] * 2


def test_full_file_system_is_a_warning_and_can_be_overwritten(shares, files, full):
    with opened(files[0].with_name("filler"), os.O_WRONLY) as file:
        os.write(file, b"new")
    assert files[1].with_name("filler").read_bytes()[:4] == b"new\0"
    with session_of(shares.stack) as cluster:

        def is_reported():
            return any("shared is full" in text for text in health.status(cluster).warnings)

        wait_until(is_reported, interval=0.2)
        assert health.status(cluster).healthy
        full()
        wait_until(lambda: not is_reported(), interval=0.2)


def test_mapping_cannot_exceed_the_capacity(files, full):
    with opened(files[0], CREATE) as file:
        os.ftruncate(file, 4)
        with mmap.mmap(file, 4) as mapping, raises_errno(errno.ENOSPC):
            mapping[:] = b"lost"
            mapping.flush()
    with raises_errno(errno.EIO):
        files[0].rename(files[0].with_name("filler"))
    assert files[1].read_bytes() == bytes(4)
    files[0].unlink()


def test_attributes_of_a_new_file_arrive_with_its_data(files):
    with opened(files[0], CREATE) as file:
        os.write(file, b"data")
        os.utime(file, ns=(1, 2))
        os.fchown(file, 3, 4)
        os.fchmod(file, 0o4711)
        shown = os.fstat(file)
    for found in shown, files[1].stat():
        assert (found.st_atime_ns, found.st_mtime_ns, found.st_uid, found.st_gid) == (1, 2, 3, 4)
        assert (found.st_mode & 0o7777, found.st_size) == (0o4711, 4)
    with opened(files[0].with_name("later"), CREATE) as file:
        os.write(file, b"data")
        os.utime(file, ns=(1, 2))
        os.write(file, b"more")
    assert files[1].with_name("later").stat().st_mtime_ns > 2


@pytest.mark.parametrize("case", ["overwritten", "compacted", "truncated"])
def test_writes_keep_their_order_across_a_short_pause(shares, files, case):
    """The paused mount has seen neither the change before its write, nor those after it."""
    daemon, expected = shares.mounts[files[0].parents[1]], bytearray(b"w" * 400)
    with opened(files[0], CREATE) as here, opened(files[1], os.O_RDWR) as there:
        os.write(there, b"earlier")
        os.fsync(there)
        os.write(here, expected)
        daemon.send_signal(signal.SIGSTOP)
        try:
            time.sleep(1.1)  # the next write is not of the same batch
            for offset in range(2, 2 * (SLICES_MAX + 9 if case == "compacted" else 9), 2):
                expected[offset] = ord("N")
                os.pwrite(there, b"N", offset)
                os.fsync(there)
            if case == "truncated":
                os.ftruncate(there, 100)
                del expected[100:]
        finally:
            daemon.send_signal(signal.SIGCONT)
        expected[4] = ord("L")
        os.pwrite(here, b"L", 4)
        assert files[0].read_bytes() == expected
        os.fsync(here)
        assert [side.read_bytes() for side in files] == [expected] * 2


def test_mounts_that_write_alternate_bytes_both_win(files):
    with opened(files[0], CREATE) as here, opened(files[1], os.O_RDWR) as there:
        for offset in range(0, 5000, 2):
            os.pwrite(here, b"a", offset)
            os.pwrite(there, b"b", offset + 1)
    assert [side.read_bytes() for side in files] == [b"ab" * 2500] * 2


def test_waiting_programs_end_on_request_and_not_on_other_signals(shares, files):
    source = """
        import ctypes, os, signal, sys
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
        print(os.write(file, b"unsynced") if sys.argv[2] == "write" else 0)
        input()
        try:
            print()
            if sys.argv[2] == "write":
                while True:
                    os.write(file, bytes(1 << 20))
            print(ctypes.CDLL(None).mkdir(sys.argv[1].encode() + b".d", 0o700))
        except KeyboardInterrupt:
            print("interrupted")
    """
    point, (service,) = files[0].parents[1], shares.services
    with (
        program(source, files[0].with_name("1"), "write") as killed,
        program(source, files[0].with_name("2"), "write") as terminated,
        program(source, point / "interrupted", "mkdir") as interrupted,
        program(source, files[0].with_name("3"), "mkdir") as patient,
    ):
        children = killed, terminated, interrupted, patient
        for child in children:
            child.stdout.readline()
        service.kill()
        try:
            for child in children:
                print(file=child.stdin, flush=True)
                child.stdout.readline()
                wait_until(partial(sleeps, child))
            patient.send_signal(signal.SIGCHLD)
            interrupted.send_signal(signal.SIGINT)
            terminated.terminate()
            killed.kill()
            assert interrupted.stdout.readline().strip() in ("interrupted", "-1")
            assert (killed.wait(LIMIT_S), terminated.wait(LIMIT_S)) == (-9, -15)
        finally:
            service.start()
        assert patient.stdout.readline() == "0\n"


def sleeps(child):
    return "State:\tR" not in Path(f"/proc/{child.pid}/status").read_text()
