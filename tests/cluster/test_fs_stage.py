# SPDX-License-Identifier: BSD-3-Clause
"""File systems in S3 whose writes are staged in a volume of the cluster."""

import contextlib
import errno
import os
import random
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.advice import await_health, follow_advice
from support.csi import session_of
from support.fs import Shares, needs_fuse, opened, raises_errno
from support.process import says
from support.s3_faults import S3
from support.secured import SecuredStack
from support.stack import hanging
from support.waiting import wait_until

from gateway.api.volumes import Volumes
from gateway.base.progress import Monitor
from gateway.errors import BusyError, CopygateError, InvalidArgumentError, StorageError
from gateway.fs.backup import Backups
from gateway.fs.data.slices import Slices
from gateway.fs.manage import Place, open_link
from gateway.fs.report import stage_of
from gateway.library.filesystems import FileSystems
from gateway.volume_rules import is_file_system_data

pytestmark = needs_fuse
MIB = 1 << 20
SLICES = r"/[0-9a-f]{13}$"


class Site:
    """A service, a bucket and the library. Commands run in this process."""

    def __init__(self, shares, s3, cluster):
        self.shares, self.s3, self.cluster = shares, s3, cluster
        self.library = FileSystems(cluster)
        self.place = {"data": s3.url("data"), "endpoint": s3.endpoint}

    @property
    def info(self):
        return self.library.get("shared")

    def mount(self, *options):
        return self.shares.mount("shared", "--cache-size=0", *options)

    def unmount(self, point):
        self.shares.mounts[point].stop()

    def hold_uploads(self):
        return self.s3.inject("error", on="PUT", name=SLICES, times=None, code="AccessDenied")

    @contextlib.contextmanager
    def volume(self):
        with open_link(self.cluster, "shared") as link:
            slices = Slices.open(self.cluster, stage_of(link.describe().file_system))
        with contextlib.closing(slices):
            yield slices.backend

    def wait_until_trimmed(self):
        wait_until(lambda: not self.info.staged_bytes, interval=0.1)
        with self.volume() as volume:
            wait_until(lambda: not list(volume.stored((0, 1 << 30))), interval=0.2)

    def assert_clean(self, name="shared"):
        checked = self.library.check(name, deep=True)
        assert (checked.ok, checked.leaked_bytes) == (True, 0), checked


@pytest.fixture
def s3(tmp_path, monkeypatch):
    with S3(tmp_path / "s3") as made:
        for name, value in made.environment.items():
            monkeypatch.setenv(name, value)
        yield made


@pytest.fixture
def bare(stack, s3):
    stack.env |= s3.environment
    with Shares(stack) as shares, session_of(stack) as cluster:
        yield Site(shares, s3, cluster)


@pytest.fixture
def site(bare):
    bare.shares.service("--lease", "10s").start()
    bare.library.create("shared", trash=0, stage="8M", **bare.place)
    return bare


def write_files(point, sizes):
    files = {f"file-{size}": random.randbytes(size) for size in sizes}
    for name, data in files.items():
        (point / name).write_bytes(data)
    return files


def read_files(point):
    return {path.name: path.read_bytes() for path in point.iterdir()}


def test_closed_files_survive_an_outage_and_stay_readable_while_they_move(site):
    here = site.mount()
    site.s3.stop()
    files = write_files(here, [1, 70_000, 5 * MIB])
    there = site.mount("--read-only")
    assert read_files(there) == files
    assert site.info.staged_bytes > 5 * MIB

    with ThreadPoolExecutor() as pool, opened(there / "file-70000", os.O_RDONLY) as reader:
        beyond = pool.submit(write_files, here, [4 * MIB])
        wait_until(lambda: site.shares.metric(here, "queued_bytes") == 4 * MIB, interval=0.1)
        assert (beyond.done(), site.info.staged_bytes <= 8 * MIB) == (False, True)
        site.library.set("shared", stage="16M")
        files |= beyond.result()

        site.s3.start()
        site.wait_until_trimmed()
        os.posix_fadvise(reader, 0, 0, os.POSIX_FADV_DONTNEED)
        assert os.pread(reader, MIB, 0) == files["file-70000"]  # its record is outdated
    assert read_files(there) == files
    site.assert_clean()


def test_commands_back_up_check_and_empty_a_stage_that_no_mount_drains(site, tmp_path):
    here, held = site.mount(), site.hold_uploads()
    files = write_files(here, [5000, 10_000, 20_000])
    site.unmount(here)
    held.remove()
    assert site.library.check("shared", deep=True, dry_run=True).ok
    backups = Backups(site.cluster, str(tmp_path / "backups"))
    assert backups.create("shared", Monitor()).damaged == 0
    copy = backups.restore("shared", "copy", Place(**site.place), Monitor())
    assert (copy.stage_volume, copy.staged_bytes, copy.files) == (None, 0, 4)
    site.assert_clean("copy")

    with site.volume() as volume, open_link(site.cluster, "shared") as link:
        volume.write(0, b"damage")
        assert site.library.check("shared").damaged_files == ("/file-5000",)
        wait_until(lambda: not link.describe().totals.trims, interval=0.1)
        assert list(volume.stored((0, 1 << 30))) == [(0, 8192)]
        volume.write(8192, b"a late write")
    checked = site.library.check("shared")
    assert (checked.damaged_files, checked.reclaimed_bytes) == (("/file-5000",), 4096)
    assert (site.info.staged_bytes, site.info.stuck_slices) == (8192, 1)
    with pytest.raises(StorageError, match="cannot leave"):
        site.library.set("shared", stage=0)

    here, path = site.mount(), site.info.stage_volume
    assert is_file_system_data(path, Volumes(site.cluster).get(path).size)
    with raises_errno(errno.EIO):
        (here / "file-5000").read_bytes()
    (here / "file-5000").unlink()
    del files["file-5000"]
    files |= write_files(here, [7])
    assert read_files(here) == files
    wait_until(lambda: not site.info.staged_bytes, interval=0.1)
    assert site.library.set("shared", stage=0).stage_volume == path
    site.unmount(here)
    assert site.library.set("shared", stage=0).stage_volume is None
    assert Volumes(site.cluster).list("/filesystems/shared") == []
    site.assert_clean()


def test_the_stage_is_added_to_a_mounted_file_system_and_deleted_with_it(bare):
    site, library = bare, bare.library
    site.shares.service().start()
    with pytest.raises(CopygateError, match="pool"):
        library.create("shared", stage="8M", pool="absent", **site.place)
    assert (library.list(), site.s3.objects("")) == ([], {})
    library.create("plain")
    with pytest.raises(InvalidArgumentError, match="volume"):
        library.set("plain", stage="8M")

    library.create("shared", **site.place)
    here, there = site.mount(), site.mount()
    held = site.hold_uploads()
    assert site.shares.fs("set", "shared", "--stage", "8M")["stage_limit"] == 8 * MIB
    files = write_files(here, [1000, 2000])
    assert read_files(there) == files
    with pytest.raises(CopygateError, match="pool"):
        library.set("shared", stage="16M", pool="other")
    site.shares.mounts[here].send_signal(signal.SIGSTOP)  # the other one takes over its uploads
    held.remove()
    site.wait_until_trimmed()
    site.shares.mounts[here].send_signal(signal.SIGCONT)
    site.assert_clean()

    with pytest.raises(BusyError):
        library.delete("shared")
    for point in (here, there):
        site.unmount(point)
    library.delete("shared")
    assert [one.path for one in Volumes(site.cluster).list("/filesystems")] == [
        "/filesystems/plain"
    ]


def test_a_mount_passes_over_a_damaged_slice_and_an_address_that_is_taken(site):
    here, held = site.mount(), site.hold_uploads()
    files = write_files(here, [1, 2, 3])
    site.unmount(here)
    with site.volume() as volume:
        volume.write(0, bytes([files["file-1"][0] ^ 1]))
    site.s3.put(f"data/{site.info.uuid}/000000/{4096:013x}", b"other")
    held.remove()
    here = site.mount()
    wait_until(lambda: (site.info.stuck_slices, site.info.staged_bytes) == (2, 8192), interval=0.1)
    assert [(here / name).read_bytes() for name in ("file-2", "file-3")] == [*files.values()][1:]
    checked = site.library.check("shared")
    assert (checked.damaged_files, site.s3.overwritten) == (("/file-1",), [])
    assert ["/file-2" in problem for problem in checked.problems] == [True]

    stack = site.shares.stack
    site.library.set("shared", trash="1d")
    follow_advice(stack, "fs check", status=10)
    for name in ("file-1", "file-2"):
        (here / name).unlink()
    follow_advice(stack, "fs trash empty", "--yes")
    await_health(stack)


def test_writes_go_to_the_objects_while_the_stage_does_not_respond(site):
    here = site.mount()
    files = write_files(here, [1])
    site.wait_until_trimmed()
    with hanging(*site.shares.stack.chunkservers):
        files |= write_files(here, [2, 3, 4])
        assert (read_files(here), site.info.staged_bytes) == (files, 0)
    site.assert_clean()


def test_a_full_store_keeps_staged_data_until_it_has_room(site):
    here = site.mount()
    site.s3.capacity = site.s3.stored
    files = write_files(here, [5000, 5 * MIB])
    wait_until(lambda: says(site.shares.mounts[here].log, "data store is full"), limits=2)
    with raises_errno(errno.ENOSPC):
        write_files(here, [4 * MIB])
    (here / f"file-{4 * MIB}").unlink()
    site.s3.capacity = 1 << 30
    site.wait_until_trimmed()
    assert read_files(here) == files
    site.assert_clean()


def test_the_queue_outlasts_a_failover(bare, etcd):
    site = bare
    options = ("--etcd", ",".join(etcd.endpoints), "--etcd-prefix", f"fs-{os.urandom(4).hex()}")
    first = site.shares.service(*options).start()
    site.library.create("shared", stage="8M", **site.place)
    site.shares.service(*options).start()
    here, held = site.mount(), site.hold_uploads()
    files = write_files(here, range(1, 50))
    first.kill()
    held.remove()
    files |= write_files(here, range(100, 110))
    site.wait_until_trimmed()
    assert read_files(here) == files
    site.assert_clean()


def test_scoped_users_write_and_read_staged_data(tmp_path, s3):
    with SecuredStack(tmp_path) as stack, Shares(stack) as shares:
        stack.env |= s3.environment
        shares.service("--identity", stack.user("files", ["gateway"])).start()
        shares.fs("create", "team", "--data", s3.url("data"), "--endpoint", s3.endpoint)
        writer = stack.user("writer", write=["filesystems/team"])
        reader = stack.user("reader", read=["filesystems/team"])
        shares.fs("set", "team", "--stage", "8M", "--identity", reader, status=6)
        shares.fs("set", "team", "--stage", "8M", "--identity", writer)
        held = s3.inject("delay", on="PUT", name=SLICES, times=None)
        files = write_files(shares.mount("team", "--identity", writer), [1000])
        assert read_files(shares.mount("team", "--identity", reader, "--read-only")) == files
        held.remove()
        shares.wait_for("team", staged_bytes=0)
        shares.assert_clean("team")
