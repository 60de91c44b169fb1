# SPDX-License-Identifier: BSD-3-Clause
"""flock and fcntl locks between mounts."""

import errno
import fcntl
import mmap
import os
import sqlite3
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.fs import Shares, needs_fuse, new_directory, opened, program, raises_errno, two_mounts
from support.waiting import LIMIT_S, wait_until

pytestmark = needs_fuse

TRY = fcntl.LOCK_EX | fcntl.LOCK_NB
LAYOUT = "hhqqi4x"
HOLDER = """
    import fcntl, sys
    file = open(sys.argv[1], "r+")
    for line in sys.stdin:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX, 1, int(line))
            print("locked")
        except OSError as error:
            print(error.errno)
            break
"""


@pytest.fixture(scope="module")
def shares(tmp_path_factory):
    with two_mounts(tmp_path_factory.mktemp("fs"), "--cache-seconds=60") as made:
        yield made


@pytest.fixture
def files(shares, request):
    """A file, through two mounts."""
    here, there = (side / "file" for side in new_directory(shares, request.node.name))
    here.write_bytes(bytes(8))
    return here, there


def is_free(path, lock=fcntl.flock):
    with opened(path, os.O_RDWR) as file:
        try:
            lock(file, TRY)
        except BlockingIOError:
            return False
        lock(file, fcntl.LOCK_UN)
        return True


def in_the_way(file, start, length):
    """The kind, start and length of a lock that excludes a write lock."""
    asked = struct.pack(LAYOUT, fcntl.F_WRLCK, 0, start, length, 0)
    kind, _, start, length, _ = struct.unpack(LAYOUT, fcntl.fcntl(file, fcntl.F_GETLK, asked))
    return None if kind == fcntl.F_UNLCK else (kind, start, length)


def ask(holder, position):
    holder.stdin.write(f"{position}\n")
    holder.stdin.flush()


def test_flock_excludes_until_the_last_descriptor_is_closed(files):
    here, there = files
    with opened(here, os.O_RDONLY) as first:
        fcntl.flock(first, fcntl.LOCK_SH)
        with opened(there, os.O_RDONLY) as second:
            fcntl.flock(second, fcntl.LOCK_SH | fcntl.LOCK_NB)
            with raises_errno(errno.EAGAIN):
                fcntl.flock(second, TRY)
        os.close(os.dup(first))
        assert (is_free(here), is_free(there), is_free(there, fcntl.lockf)) == (False, False, True)
    wait_until(lambda: is_free(there))
    for _ in range(50):  # the kernel reports a close later than the close returns
        with opened(here, os.O_RDONLY) as file:
            fcntl.flock(file, TRY)


def test_ranges_are_split_and_merged_and_any_close_removes_them(files):
    with opened(files[0], os.O_RDWR) as here, opened(files[1], os.O_RDWR) as there:
        fcntl.lockf(here, TRY, 10, 0)
        fcntl.lockf(here, TRY, 0, 10)
        assert in_the_way(there, 5, 1) == (fcntl.F_WRLCK, 0, 0)
        fcntl.lockf(here, fcntl.LOCK_UN, 10, 20)
        fcntl.lockf(here, fcntl.LOCK_SH, 5, 0)
        assert [in_the_way(there, start, 1) for start in (0, 19, 20, 1 << 62)] == [
            (fcntl.F_RDLCK, 0, 5),
            (fcntl.F_WRLCK, 5, 15),
            None,
            (fcntl.F_WRLCK, 30, 0),
        ]
        assert in_the_way(here, 0, 0) is None
        os.close(os.open(files[0], os.O_RDONLY))
        assert in_the_way(there, 0, 0) is None


def test_a_lock_of_an_open_file_description_ends_with_it(files):
    with opened(files[0], os.O_RDWR) as file:
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, struct.pack(LAYOUT, fcntl.F_WRLCK, 0, 0, 0, 0))
        assert [is_free(side, fcntl.lockf) for side in (*files, files[1])] == [False] * 3
    wait_until(lambda: is_free(files[1], fcntl.lockf))


@pytest.mark.parametrize("lock", [fcntl.flock, fcntl.lockf])
@pytest.mark.parametrize("way", ["write", "mapping"])
def test_the_next_holder_sees_what_was_written_under_the_lock(files, lock, way):
    def count(path):
        with opened(path, os.O_RDWR) as file, mmap.mmap(file, 8) as mapping:
            for _ in range(25):
                lock(file, fcntl.LOCK_EX)
                if way == "write":
                    os.pwrite(file, (int.from_bytes(os.pread(file, 8, 0)) + 1).to_bytes(8), 0)
                else:
                    mapping[7] += 1
                lock(file, fcntl.LOCK_UN)

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(count, files))
    assert int.from_bytes(files[0].read_bytes()) == 50


@pytest.mark.parametrize("access", [os.O_RDONLY, os.O_WRONLY])
def test_unlocking_commits_the_mapping_of_another_descriptor(files, access):
    with opened(files[0], access) as guard:
        fcntl.flock(guard, TRY)
        with opened(files[0], os.O_RDWR) as file, mmap.mmap(file, 8) as mapping:
            mapping[:] = b"modified"
            fcntl.flock(guard, fcntl.LOCK_UN)
            assert files[1].read_bytes() == b"modified"


def test_holders_that_both_convert_their_flock_do_not_wait_for_each_other(files):
    def convert(file):
        fcntl.flock(file, fcntl.LOCK_EX)
        fcntl.flock(file, fcntl.LOCK_UN)

    with opened(files[0], os.O_RDWR) as here, opened(files[1], os.O_RDWR) as there:
        for file in here, there:
            fcntl.flock(file, fcntl.LOCK_SH)
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(convert, (here, there)))
        assert is_free(files[0])


def test_one_of_two_processes_in_a_deadlock_is_told(files):
    with program(HOLDER, files[0]) as first, program(HOLDER, files[1]) as second:
        for position, holder in enumerate((first, second)):
            ask(holder, position)
            assert holder.stdout.readline() == "locked\n"
        ask(first, 1)
        ask(second, 0)
        answers = {holder.stdout.readline() for holder in (first, second)}
    assert answers == {"locked\n", f"{errno.EDEADLK}\n"}


def test_a_signal_ends_the_wait_and_leaves_no_lock(files):
    source = """
        import fcntl, signal, sys
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        file = open(sys.argv[1])
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.3)
            fcntl.flock(file, fcntl.LOCK_EX)
        except KeyboardInterrupt:
            print("interrupted")
            input()
    """
    with opened(files[0], os.O_RDWR) as file:
        fcntl.flock(file, TRY)
        with program(source, files[1]) as waiter:
            assert waiter.stdout.readline() == "interrupted\n"
            fcntl.flock(file, fcntl.LOCK_UN)
            assert is_free(files[0])


def test_sqlite_keeps_every_row_from_connections_that_stay_open(files):
    paths = [side.with_name("db") for side in files]
    connections = [
        sqlite3.connect(path, timeout=LIMIT_S, check_same_thread=False) for path in paths
    ]
    connections[0].execute("create table t (value)")

    def insert(connection):
        for _ in range(15):
            with connection:
                connection.execute("insert into t values (randomblob(900))")

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(insert, connections))
    for connection in connections:
        assert connection.execute("select count(*) from t").fetchall() == [(30,)]
        assert connection.execute("pragma integrity_check").fetchall() == [("ok",)]
        connection.close()


def test_locks_survive_a_failover_and_end_with_the_lease(stack, etcd):
    with Shares(stack) as shares:
        options = ("--etcd", ",".join(etcd.endpoints), "--etcd-prefix", os.urandom(4).hex())
        leader = shares.service(*options, "--lease", "15s").start()
        shares.fs("create", "shared")
        shares.service(*options).start()
        reader, writer = shares.mount("shared", "--read-only"), shares.mount("shared")
        (writer / "file").touch()
        with opened(reader / "file", os.O_RDONLY) as file:
            fcntl.lockf(file, fcntl.LOCK_SH)
            leader.kill()
            assert not is_free(writer / "file", fcntl.lockf)
            with program(HOLDER, writer / "file") as waiter:
                ask(waiter, 0)
                shares.mounts[reader].kill()
                assert waiter.stdout.readline() == "locked\n"
