# SPDX-License-Identifier: BSD-3-Clause
"""A mount while its object store or its local disk does not work."""

import contextlib
import errno
import fcntl
import mmap
import operator
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from support.fs import (
    Shares,
    needs_fuse,
    new_directory,
    opened,
    program,
    raises_errno,
    refuses_writes,
)
from support.process import says
from support.s3_faults import S3
from support.stack import temporary_stack
from support.tools import run
from support.waiting import LIMIT_S, wait_until

from gateway.errors import StorageError, UnavailableError
from gateway.fs import mountpoints
from gateway.fs.client.compaction import SLICES_MAX

pytestmark = needs_fuse
MIB = 1 << 20
NEW = os.O_CREAT | os.O_RDWR
NOISE = random.Random(1).randbytes(MIB + 1) * 100
"""No two pages are equal."""


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with S3(tmp_path_factory.mktemp("s3")) as made:
        yield made


@pytest.fixture(scope="module")
def shares(tmp_path_factory, s3):
    with (
        temporary_stack(tmp_path_factory.mktemp("fs")) as stack,
        Shares(stack, 20 * LIMIT_S) as made,
    ):
        stack.env |= s3.environment
        made.service().start()
        made.fs("create", "shared", "--data", s3.url("data"), "--endpoint", s3.endpoint)
        for name in ("first", "second"):
            made.mount("shared", "--cache-dir", stack.folder / name)
        yield made


@pytest.fixture
def pair(shares, s3, request):
    yield new_directory(shares, request.node.name)
    s3.clear()


@pytest.fixture
def background(s3):
    with ThreadPoolExecutor() as pool:
        yield pool.submit
        s3.clear()


@contextlib.contextmanager
def outage(s3, on="PUT", name=r"/[0-9a-f]{13}$"):
    rule = s3.inject("delay", on=on, name=name, times=None)
    try:
        yield rule
    finally:
        rule.remove()


def write_all(descriptor, data):
    assert os.write(descriptor, data) == len(data)


def wait_for_metric(shares, directory, name, is_wanted):
    wait_until(lambda: is_wanted(shares.metric(directory.parent, name)), name)


def queued_files(shares):
    return list((shares.stack.folder / "first").rglob("queued-*"))


def next_objects(s3, path, count=1):
    """Writes a file. Returns the names that its mount gives to the next whole chunks."""
    path.write_bytes(content := bytes(path))
    names = (name for name, size in s3.objects("data/").items() if size == len(content))
    bundle, _, address = next(name for name in names if s3.get(name) == content).rpartition("/")
    return [f"{bundle}/{int(address, 16) + 4096 + 4 * MIB * n:013x}" for n in range(count)]


def has(path, data):
    return path.read_bytes() == data


def test_writes_wait_on_the_disk_and_survive_its_deletion(shares, s3, pair):
    data = NOISE[: 100 * MIB]
    with opened(pair[0] / "log", NEW | os.O_APPEND) as log:
        with outage(s3):
            write_all(log, data)
            wait_for_metric(shares, pair[0], "queued_disk_bytes", lambda size: size >= 64 * MIB)
            assert shares.metric(pair[0].parent, "queued_bytes") == len(data)
            assert not any(file.stat().st_mode & 0o077 for file in queued_files(shares))
            shutil.rmtree(shares.stack.folder / "first")
            with opened(pair[1] / "log", os.O_WRONLY) as other:
                os.ftruncate(other, 5)  # all the appends have to move
        os.fsync(log)
    assert has(pair[1] / "log", bytes(5) + data)
    wait_until((shares.stack.folder / "first").exists, "a new cache directory")


def test_queued_data_is_readable_and_stays_as_cache(shares, s3, pair):
    data = NOISE[: 40 * MIB]
    with opened(pair[0] / "file", NEW) as file, outage(s3):
        write_all(file, data)
        wait_for_metric(shares, pair[0], "queued_disk_bytes", lambda size: size == 8 * MIB)
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
        assert has(pair[0] / "file", data)
    with opened(pair[0] / "file", os.O_RDONLY) as file, outage(s3, "GET"):
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
        assert (os.pread(file, 8 * MIB, 32 * MIB) == data[32 * MIB :]) is True


def test_damaged_queued_data_is_reported_and_never_stored(shares, s3, pair):
    with opened(pair[0] / "file", NEW) as file:
        with outage(s3):
            write_all(file, NOISE[: 36 * MIB])
            wait_for_metric(shares, pair[0], "queued_disk_bytes", lambda size: size == 4 * MIB)
            with queued_files(shares)[0].open("r+b") as queued:
                queued.write(b"damage")
        with raises_errno(errno.EIO):
            os.fsync(file)
    assert has(pair[1] / "file", NOISE[: 32 * MIB])


def test_stuck_uploads_of_one_file_hold_up_no_other_work(shares, s3, pair, background):
    point = shares.mount("shared", "--cache-size", "none")
    here, data = point / pair[0].name, NOISE[: 80 * MIB]
    with outage(s3, name="|".join(next_objects(s3, here / "first", 8))) as rule:
        large = background((here / "large").write_bytes, data)
        wait_for_metric(shares, here, "unwritten_bytes", lambda size: size > 64 * MIB)
        wait_until(lambda: rule.hits >= 8, "the uploads")
        (here / "other").write_bytes(data[: 9 * MIB])
        os.close(os.open(here / "other", os.O_RDONLY | os.O_NONBLOCK))
        assert has(pair[1] / "other", data[: 9 * MIB])
        assert os.statvfs(here).f_blocks and (here / "large").stat().st_size
    large.result()
    assert has(pair[1] / "large", data)
    assert shares.mounts[point].stop() == 0


def test_waiting_programs_can_be_killed_and_their_data_arrives(s3, pair):
    (pair[1] / "old").write_bytes(NOISE[:MIB])
    calls = ["os.close(f)", "os.fsync(f)", "os.ftruncate(f, 2)", "open(sys.argv[2], 'rb').read()"]
    source = "import os, sys; f = os.open(sys.argv[1], 66); os.write(f, b'data'); print(); "
    with outage(s3, "PUT") as puts, outage(s3, "GET") as gets, contextlib.ExitStack() as stack:
        children = [
            stack.enter_context(program(source + call, pair[0] / str(number), pair[0] / "old"))
            for number, call in enumerate(calls)
        ]
        assert all(child.stdout.readline() for child in children)
        wait_until(lambda: puts.hits >= len(calls) and gets.hits, "the requests")
        for child in children:
            child.kill()
        assert [child.wait() for child in children] == [-signal.SIGKILL] * len(calls)
        os.truncate(pair[0] / "old", 0)  # it waits for the pages of the read-ahead
    for number in range(len(calls)):
        wait_until(lambda number=number: has(pair[1] / str(number), b"data"), "the data")


def test_data_of_a_killed_program_stays_below_later_changes(shares, s3, pair):
    def overwrite(path, offset):
        with opened(path, os.O_WRONLY) as file:
            os.pwrite(file, b"NEW", offset)

    cases = {
        "replaced": (lambda path: path.write_bytes(b"NEW"), b"NEW"),
        "overlapped": (lambda path: overwrite(path, 2), b"olNEWata"),
        "elsewhere": (lambda path: overwrite(path, 9), b"old data\0NEW"),
        "truncated": (lambda path: os.truncate(path, 3), b"old"),
    }
    source = "import os, sys; f = os.open(sys.argv[1], 66); os.write(f, b'old data'); print(); "
    bundle = next_objects(s3, pair[0] / "other")[0].rpartition("/")[0]
    names = {f"{case}-{is_read}": (case, is_read) for case in cases for is_read in (False, True)}
    for some in (list(names)[:4], list(names)[4:]):
        with outage(s3, name=bundle):
            for name in some:
                case, is_read = names[name]
                queued = shares.metric(pair[0].parent, "queued_bytes")
                with program(source + "os.close(f)", pair[0] / name) as child:
                    assert child.stdout.readline()
                    # The store's count of requests would include the retries for earlier files.
                    wait_for_metric(shares, pair[0], "queued_bytes", partial(operator.lt, queued))
                    child.kill()
                    child.wait()
                cases[case][0](pair[1] / name)
                assert not is_read or (pair[0] / name).read_bytes() == cases[case][1]
        wait_for_metric(shares, pair[0], "unwritten_bytes", lambda size: not size)
    for name, (case, _) in names.items():
        assert [(one / name).read_bytes() for one in pair] == [cases[case][1]] * 2


@pytest.mark.parametrize("holder", ["nobody", "reader", "idle_writer", "flock", "lockf"])
def test_data_of_a_killed_program_is_late_whoever_holds_the_file(shares, s3, pair, holder):
    source = """
        import fcntl, os, sys
        file = os.open(sys.argv[1], os.O_RDWR)
        if sys.argv[2] in ("flock", "lockf"):
            getattr(fcntl, sys.argv[2])(file, fcntl.LOCK_EX)
        os.write(file, b"old data")
        print()
        input()
    """
    here, there = (one / "file" for one in pair)
    here.touch()
    bundle = next_objects(s3, pair[0] / "other")[0].rpartition("/")[0]
    with contextlib.ExitStack() as stack:
        if holder in ("reader", "idle_writer"):
            stack.enter_context(opened(here, os.O_RDONLY if holder == "reader" else os.O_RDWR))
        with outage(s3, name=bundle):
            with program(source, here, holder) as child:
                assert child.stdout.readline()
            with opened(there, os.O_WRONLY) as file:
                os.pwrite(file, b"NEW", 2)
                os.ftruncate(file, 6)
            meanwhile = here.read_bytes()
        wait_for_metric(shares, pair[0], "unwritten_bytes", lambda size: not size)
        assert [there.read_bytes(), here.read_bytes(), meanwhile] == [b"olNEWa"] * 3


def test_late_data_ends_at_a_later_truncation_for_an_open_reader(s3, pair):
    source = "import os, sys; os.write(os.open(sys.argv[1], 66), b'old data'); print(); input()"
    with outage(s3):
        with program(source, pair[0] / "file") as child:
            assert child.stdout.readline()
        with opened(pair[0] / "file", os.O_RDONLY) as file:
            os.truncate(pair[1] / "file", 3)
            fcntl.flock(file, fcntl.LOCK_SH)
            assert (os.pread(file, 100, 0), os.fstat(file).st_size) == (b"old", 3)
    wait_until(lambda: has(pair[1] / "file", b"old"), "the data")


@pytest.mark.parametrize("others", [0, SLICES_MAX + 9], ids=["plain", "compacted"])
def test_waiting_data_of_a_running_program_stays_below_later_writes(s3, pair, others):
    source = "import os, sys; os.write(os.open(sys.argv[1], 2), b'old'); print(); input()"
    bundle = next_objects(s3, pair[0] / "other")[0].rpartition("/")[0]
    with opened(pair[0] / "file", NEW) as file, outage(s3, name=bundle):
        with program(source, pair[0] / "file") as child:
            assert child.stdout.readline()
            os.pwrite(file, b"waits", 3)
        with opened(pair[1] / "file", os.O_WRONLY) as other:
            os.pwrite(other, b"NEW", 3)
            for offset in range(8, 8 + others):
                os.fsync(other)
                os.pwrite(other, b"+", offset)
    assert has(pair[1] / "file", b"oldNEWts" + b"+" * others)


def test_later_write_wins_if_both_mounts_have_waited_for_the_store(s3, pair):
    bundles = [next_objects(s3, one / "other")[0].rpartition("/")[0] for one in pair]
    with opened(pair[0] / "file", NEW) as here, opened(pair[1] / "file", os.O_WRONLY) as there:
        with outage(s3, name=bundles[0]):
            with outage(s3, name=bundles[1]) as puts:
                os.write(here, b"old data")
                time.sleep(0.1)  # for the error of the clocks
                os.pwrite(there, b"NEW", 2)
                wait_until(lambda: puts.hits > 1, "the second attempt")
            os.fsync(there)
        os.fsync(here)
    assert [(one / "file").read_bytes() for one in pair] == [b"olNEWata"] * 2


def test_data_of_a_killed_program_is_late_although_its_descriptor_stays_open(shares, s3, pair):
    bundle = next_objects(s3, pair[0] / "other")[0].rpartition("/")[0]
    source = "import os; os.write(1, b'old data'); os.fsync(1)"
    with opened(pair[0] / "file", NEW) as file, outage(s3, name=bundle) as puts:
        with subprocess.Popen([sys.executable, "-Sc", source], stdout=file) as child:
            wait_until(lambda: puts.hits, "the upload")
            child.kill()
        with opened(pair[1] / "file", os.O_WRONLY) as other:
            os.pwrite(other, b"NEW", 2)
    assert [(one / "file").read_bytes() for one in pair] == [b"olNEWata"] * 2


def test_late_data_follows_a_change_that_its_mount_had_not_seen(shares, s3, pair):
    point = shares.mount("shared", "--cache-seconds=60")
    daemon, log = shares.mounts[point], point.with_suffix(".log")
    with opened(point / pair[0].name / "file", NEW) as file:
        os.write(file, b"first")
        os.fsync(file)
        (pair[1] / "file").write_bytes(b"other")
        with outage(s3) as puts:
            os.pwrite(file, b"third", 0)
            wait_until(lambda: puts.hits > 1, "the second attempt")
            daemon.send_signal(signal.SIGTERM)
            wait_until(lambda: says(log, "waiting to store"), "the warning")
    assert daemon.wait() == 0
    assert has(pair[1] / "file", b"third")


def test_truncating_and_deleting_need_no_upload(shares, s3, pair):
    with opened(pair[0] / "file", NEW) as file, outage(s3):
        os.write(file, b"dropped")
        os.fchmod(file, 0o604)
        os.ftruncate(file, 0)
        os.fsync(file)
        about = (pair[1] / "file").stat()
        assert (about.st_size, about.st_mode & 0o777) == (0, 0o604)
        os.pwrite(file, NOISE[: 5 * MIB], 0)
        (pair[0] / "file").unlink()
        os.ftruncate(file, 0)
        assert shares.metric(pair[0].parent, "queued_bytes") == 0
    with opened(pair[0] / "file", NEW) as file:
        os.write(file, b"kept")
        os.ftruncate(file, 2)
    assert has(pair[1] / "file", b"ke")


def test_mount_with_a_failing_store_gives_up_its_turn_and_keeps_its_appends(s3, pair):
    with opened(pair[0] / "log", NEW | os.O_APPEND) as broken:
        os.write(broken, b"first ")
        os.fsync(broken)
        bundle = next_objects(s3, pair[0] / "other")[0].rpartition("/")[0]
        s3.inject("error", on="PUT", name=bundle, times=None, code="AccessDenied")
        os.write(broken, b"third")
        with opened(pair[1] / "log", os.O_WRONLY | os.O_APPEND) as healthy:
            os.write(healthy, b"second ")
        s3.clear()
    assert has(pair[1] / "log", b"first second third")


def test_small_reads_fetch_only_their_pages_and_only_once(s3, pair):
    (pair[1] / "file").write_bytes(NOISE[: 16 * MIB])
    offsets = random.Random(2).sample(range(0, 16 * MIB, 4096), 30)
    with opened(pair[0] / "file", os.O_RDONLY) as file:
        for limit in (40 * 4096 * len(offsets), 0):
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
            before = s3.downloaded
            assert all(os.pread(file, 4096, at) == NOISE[at : at + 4096] for at in offsets)
            assert s3.downloaded - before <= limit + 4096
    assert has(pair[0] / "file", NOISE[: 16 * MIB])


def test_rename_and_link_publish_written_data(pair):
    here, there = pair
    (here / "new").mkdir()
    (here / "new" / "deep").mkdir()
    for name, publish, public in (
        ("next", lambda: (here / "next").rename(here / "current"), "current"),
        ("source", lambda: os.link(here / "source", here / "link"), "link"),
        ("new/deep/file", lambda: (here / "new").rename(here / "tree"), "tree/deep/file"),
    ):
        with opened(here / name, os.O_CREAT | os.O_WRONLY) as file:
            os.write(file, b"content")
            publish()
            assert has(there / public, b"content")


def test_accepted_data_is_stored_beyond_the_capacity(shares, s3, pair):
    (pair[1] / "ballast").write_bytes(NOISE[:MIB])
    try:
        with opened(pair[0] / "file", NEW) as file, outage(s3):
            os.write(file, b"accepted")
            shares.fs("set", "shared", "--capacity", "1M")
        assert has(pair[1] / "file", b"accepted")
    finally:
        shares.fs("set", "shared", "--capacity", "1T")
    # Until a mount hears of the room, its writes wait for S3, and would hang in the next outage.
    for directory in pair:
        (directory / "after").write_bytes(b"room")


def test_dropped_data_is_reported_and_its_file_replaces_no_other(shares, s3, tmp_path):
    def named():
        return shares.fs("info", "dropping")["health"]["incomplete_paths"]

    shares.fs("create", "dropping", "--data", s3.url("data"), "--endpoint", s3.endpoint)
    here, there = points = [shares.mount("dropping") for _ in range(2)]
    (here / "dir").mkdir()
    (here / "current").write_bytes(b"old")
    first, second, idle = (os.open(here / "dir/next", NEW) for _ in range(3))
    try:
        with outage(s3):  # S3 does not tell that it is about to be full
            s3.capacity = 0
            os.pwrite(first, b"1", 0)
            os.fchmod(first, 0o600)
            os.pwrite(second, b"2", 1)
        for closed in os.dup(first), first:  # the first may be a child process, which ignores it
            with raises_errno(errno.ENOSPC):
                os.close(closed)
        assert refuses_writes(here / "probe")
    finally:
        s3.capacity = None
    with raises_errno(errno.ENOSPC):
        os.pwrite(second, b"3", 0)
    os.pwrite(second, b"4", 0)
    with raises_errno(errno.ENOSPC):
        os.fsync(second)
    os.close(second)
    os.close(idle)
    assert has(there / "dir/next", b"4")
    assert (there / "dir/next").stat().st_mode & 0o777 == 0o600

    (here / "dir/next").rename(here / "dir/moved")
    for point in points:
        with raises_errno(errno.EIO):
            (point / "dir/moved").rename(point / "current")
    assert has(there / "current", b"old")
    assert named() == ["/dir/moved"]
    wait_until(lambda: "/dir/moved" in shares.stack.copygate("status").stdout, interval=0.5)
    (there / "dir/moved").write_bytes(b"new")
    assert named() == []
    (here / "dir/moved").rename(here / "current")
    for point in points:
        assert shares.mounts[point].stop() == 0


@pytest.mark.parametrize("ending", ["stored", "refused", "overtaken"])
def test_unmount_waits_for_the_store_and_reports_loss(shares, s3, pair, monkeypatch, ending):
    point = shares.mount("shared", "--cache-dir", "/proc/no-such-directory")
    daemon, log = shares.mounts[point], point.with_suffix(".log")
    monkeypatch.setattr(mountpoints, "EXIT_TIMEOUT_S", 0)
    monkeypatch.setenv("COPYGATE_RUN_FOLDER", shares.stack.env["COPYGATE_RUN_FOLDER"])
    with opened(point / pair[0].name / "file", NEW) as file, outage(s3):
        os.write(file, b"data")
        daemon.send_signal(signal.SIGTERM)
        wait_until(lambda: says(log, "waiting to store"), "the warning")
        with raises_errno(errno.ENOTCONN):
            os.fsync(file)
        with pytest.raises(UnavailableError):
            mountpoints.unmount(point)
        if ending == "refused":
            s3.capacity = 0
        if ending == "overtaken":
            os.truncate(pair[1] / "file", 2)
    status = daemon.wait()
    s3.capacity = None
    if ending == "refused":
        assert status != 0
        assert b"d" not in (pair[1] / "file").read_bytes()
        with pytest.raises(StorageError):
            mountpoints.unmount(point)
    else:
        assert status == 0
        assert has(pair[1] / "file", b"data" if ending == "stored" else b"da")
    assert not mountpoints.unmount(point).changed


def test_cache_and_queue_leave_room_on_a_small_disk(shares, s3, pair, tmp_path):
    run("mount", "-t", "tmpfs", "-o", "size=20M", "none", tmp_path)
    try:
        point = shares.mount("shared", "--cache-dir", tmp_path)
        here, data = point / pair[0].name, NOISE[: 60 * MIB]
        with opened(here / "large", NEW) as file, outage(s3):
            write_all(file, data)
            wait_for_metric(shares, here, "queued_disk_bytes", lambda size: size == 16 * MIB)
            assert shutil.disk_usage(tmp_path).free >= 2 * MIB
        assert has(pair[1] / "large", data)
        (pair[1] / "small").write_bytes(data[: 3 * MIB])
        with opened(here / "small", os.O_RDONLY) as file:
            assert has(here / "small", data[: 3 * MIB])
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
            with outage(s3, "GET"):
                assert has(here / "small", data[: 3 * MIB])
        assert shares.mounts[point].stop() == 0
        assert shutil.disk_usage(tmp_path).free >= 2 * MIB
    finally:
        run("umount", "--lazy", tmp_path)


def test_mount_works_while_its_cache_disk_hangs(shares, pair):
    disk = shares.mount("shared", "--cache-size", "none")
    options = "--cache-dir", disk / pair[0].name / "cache"
    early = shares.mount("shared", *options) / pair[0].name
    (early / "old").write_bytes(NOISE[:MIB])
    wait_for_metric(shares, early, "cache_bytes", bool)
    shares.mounts[disk].send_signal(signal.SIGSTOP)
    try:
        late = shares.mount("shared", *options) / pair[0].name
        for here, there in ((early, late), (late, early)):
            (here / "new").write_bytes(NOISE[: 9 * MIB])
            assert has(there / "new", NOISE[: 9 * MIB])
            with opened(here / "old", os.O_RDONLY) as file:
                os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
            assert has(here / "old", NOISE[:MIB])
    finally:
        shares.mounts[disk].send_signal(signal.SIGCONT)
    for point in (early.parent, late.parent, disk):
        assert shares.mounts[point].stop() == 0


def test_object_of_another_writer_is_neither_used_nor_deleted(shares, s3, pair):
    point = shares.mount("shared")
    s3.put(taken := next_objects(s3, point / pair[0].name / "first")[0], b"theirs")
    s3.put(leaked := next_objects(s3, point / pair[0].name / "second")[0], b"leak")
    assert shares.mounts[point].stop() == 0
    wait_until(lambda: leaked not in s3.objects("data/"), "the deletion of reserved addresses")
    assert s3.get(taken) == b"theirs"
    assert has(pair[1] / "second", bytes(point / pair[0].name / "second"))


def test_rename_publishes_what_was_written_through_a_mapping(pair):
    with opened(pair[0] / "next", NEW) as file:
        os.ftruncate(file, 7)
        with mmap.mmap(file, 7) as mapping:
            mapping[:] = b"content"
            (pair[0] / "next").rename(pair[0] / "current")
            assert has(pair[1] / "current", b"content")
