# SPDX-License-Identifier: BSD-3-Clause
"""Appends from several mounts, with readers, truncation, failover and mounts that stop."""

import contextlib
import ctypes
import fcntl
import itertools
import mmap
import os
import signal
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from support.fs import needs_fuse, new_directory, opened, program, two_mounts
from support.stack import hanging
from support.tools import same
from support.waiting import wait_until

pytestmark = needs_fuse

MIB = 1 << 20
APPEND = os.O_WRONLY | os.O_APPEND | os.O_CREAT


@pytest.fixture(scope="module")
def shares(tmp_path_factory):
    with two_mounts(tmp_path_factory.mktemp("fs"), "--cache-seconds=60") as made:
        yield made


@pytest.fixture
def logs(shares, request):
    """An empty file, through two mounts."""
    here, there = (side / "log" for side in new_directory(shares, request.node.name))
    here.touch()
    return here, there


@pytest.mark.parametrize(
    ("size", "count"), [(70, 1500), (4096, 300), (3 * MIB, 4), (2 * MIB + 1, 4)]
)
def test_records_are_whole_and_in_order(logs, size, count):
    """The kernel splits a write at the end of a page and at 1 MiB."""

    def record(writer, number):
        return (b"%d %d " % (writer, number)).ljust(size - 1, b"abcd"[writer : writer + 1]) + b"\n"

    def append(writer):
        with opened(logs[writer % 2], APPEND) as log:
            for number in range(count):
                assert os.write(log, record(writer, number)) == size

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(append, range(4)))
    for log in logs:
        lines = log.read_bytes().splitlines(keepends=True)
        assert len(lines) == 4 * count
        for writer in range(4):
            own = b"".join(line for line in lines if line.startswith(b"%d " % writer))
            assert same(own, b"".join(record(writer, number) for number in range(count)))


def test_followers_see_the_file_and_not_where_the_kernel_put_an_append(logs):
    with (
        opened(logs[0], os.O_RDWR | os.O_APPEND) as first,
        opened(logs[1], os.O_RDWR) as second,
        opened(logs[0], os.O_RDONLY) as follower,
    ):
        fcntl.fcntl(second, fcntl.F_SETFL, os.O_APPEND)  # as make does with its output
        expected = b""
        for number, log in zip(range(20), itertools.cycle([first, second])):
            os.write(log, line := b"line %d\n" % number * (1 + 100 * (number % 3)))
            expected += line
            seen = os.pread(follower, MIB, 0)
            assert seen == expected if log == first else expected.startswith(seen)


@pytest.mark.parametrize("call", ["open", "chmod", "link"])
def test_followers_see_no_zeros_while_the_file_is_used_here(shares, logs, call):
    """Replies to these calls have the file's size."""
    source = """
        import os, select, sys
        role, path = sys.argv[1:]
        file = os.open(path, os.O_WRONLY | os.O_APPEND if role == "append" else os.O_RDONLY)

        def follow():
            assert 0 not in os.read(file, 1 << 18)

        calls = {
            "follow": follow,
            "append": lambda: os.write(file, b"h" * 333),
            "open": lambda: os.close(os.open(path, os.O_RDONLY)),
            "chmod": lambda: os.chmod(path, 0o644),
            "link": lambda: (os.link(path, path + "2"), os.unlink(path + "2")),
        }
        print()
        while not select.select([sys.stdin], [], [], 0.0005)[0]:
            calls[role]()
    """
    here, there = logs
    changes = shares.metric(here.parents[1], "requests_total", '"setattr"')
    with contextlib.ExitStack() as stack, opened(there, APPEND) as log:
        children = []
        for role in ("follow", "follow", call, call if call == "open" else "follow"):
            children.append(stack.enter_context(program(source, role, here)))
            children[-1].stdout.readline()
        if call == "open":  # readers that opened the file later would bypass the pages
            children.append(stack.enter_context(program(source, "append", here)))
        for _ in range(300):
            os.write(log, b"t" * 777)
            os.fsync(log)
        for child in children:
            child.communicate("")
        assert [child.returncode for child in children] == [0] * len(children)
    if call == "open":  # growth is no reason to reload the size
        assert shares.metric(here.parents[1], "requests_total", '"setattr"') == changes


def test_unsynced_appends_follow_a_truncation_by_another_mount(logs):
    """As logrotate's copytruncate. They may be cut off, but must not leave a hole."""
    with opened(logs[0], APPEND) as log:
        os.write(log, b"old\n" * 100)
        os.fsync(log)
        os.write(log, b"unsynced\n")
        os.truncate(logs[1], 0)
        os.write(log, b"new\n")
    assert {side.read_bytes() for side in logs} in ({b"unsynced\nnew\n"}, {b"new\n"})


def test_appends_and_positioned_writes_mix(logs):
    with opened(logs[0], APPEND) as log, opened(logs[0], os.O_WRONLY) as other:
        os.write(log, b"aaaa")
        os.pwrite(other, b"bbbb", 2)
        os.write(log, b"cc")
    assert logs[1].read_bytes() == b"aabbbbcc"


@pytest.mark.parametrize("is_read", [False, True])
def test_a_stopped_mount_loses_its_turn_but_not_its_appends(shares, logs, is_read):
    daemon = next(iter(shares.mounts.values()))
    with opened(logs[0], APPEND) as log:
        os.write(log, b"first\n")
        seen = logs[0].read_bytes() if is_read else b""
        daemon.send_signal(signal.SIGSTOP)
        try:
            with opened(logs[1], APPEND) as other:
                os.write(other, b"other\n")
        finally:
            daemon.send_signal(signal.SIGCONT)
        os.write(log, b"last\n")
    for side in logs:
        assert side.read_bytes() in (b"other\nfirst\nlast\n", b"first\nother\nlast\n")
        assert side.read_bytes().startswith(seen)


@pytest.mark.parametrize("fails_over", [False, True])
def test_a_large_append_stays_whole_while_the_disk_is_slow(shares, logs, fails_over):
    source = """
        import os, sys
        log = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND | os.O_DSYNC)
        print()
        os.write(log, input().encode() * int(sys.argv[2]))
    """
    first, (service,) = next(iter(shares.mounts)), shares.services
    with (
        ThreadPoolExecutor(2) as pool,
        program(source, logs[0], 8 * MIB) as large,
        program(source, logs[1], 1) as small,
    ):
        assert large.stdout.readline() == small.stdout.readline() == "\n"
        with hanging(shares.stack.chunkserver):
            writes = [pool.submit(large.communicate, "a")]
            wait_until(lambda: shares.metric(first, "unwritten_bytes"))
            if fails_over:
                service.kill()
                service.start()
            writes.append(pool.submit(small.communicate, "b"))
            assert not wait(writes, timeout=2).done
        wait(writes)
    assert same(logs[1].read_bytes(), b"a" * 8 * MIB + b"b")


def test_a_new_leader_does_not_know_the_turn_and_nothing_is_overwritten(shares, logs):
    source = """
        import os, sys
        log = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)
        print(os.write(log, b"b" * 20))  # in two chunks, and in one when it is moved
        input()
        os.close(log)
    """
    daemon, (service,) = next(iter(shares.mounts.values())), shares.services
    logs[0].write_bytes(b"a" * (4 * MIB - 10))
    with program(source, logs[0]) as writer:
        writer.stdout.readline()
        daemon.send_signal(signal.SIGSTOP)
        try:
            service.kill()
            service.start()
            with opened(logs[1], APPEND) as other:
                os.write(other, b"c" * 20)
        finally:
            daemon.send_signal(signal.SIGCONT)
        writer.communicate("\n")
        assert writer.returncode == 0
    assert logs[1].read_bytes().lstrip(b"a") in (b"c" * 20 + b"b" * 20, b"b" * 20 + b"c" * 20)


def test_a_file_that_is_open_for_appending_can_be_mapped_and_loses_its_privileges(logs):
    logs[0].write_bytes(b"data")
    logs[0].chmod(0o4777)
    with opened(logs[0], os.O_RDWR | os.O_APPEND) as log, mmap.mmap(log, 4) as mapping:
        mapping[:1] = b"D"
        with ThreadPoolExecutor(1, initializer=ctypes.CDLL(None).setfsuid, initargs=[1]) as user:
            user.submit(os.write, log, b"more").result()
    assert (logs[1].read_bytes(), logs[1].stat().st_mode & 0o7777) == (b"Datamore", 0o777)


@pytest.mark.parametrize("flags", [APPEND, os.O_WRONLY], ids=["append", "sequential"])
def test_a_file_does_not_grow_over_data_that_is_not_committed(logs, flags):
    logs[0].write_bytes(b"x" * (7 * MIB // 2))
    with opened(logs[0], flags) as log:
        os.pwrite(log, b"x" * (5 * MIB), 7 * MIB // 2)

        def has_grown():
            content = logs[1].read_bytes()
            assert b"\0" not in content
            return len(content) >= 8 * MIB

        wait_until(has_grown)
