# SPDX-License-Identifier: BSD-3-Clause
"""The file metadata service: repeated requests, leases, failover, access and lost metadata."""

import contextlib
import errno
import fcntl
import mmap
import os
import shutil
import signal
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.csi import session_of
from support.forked import copygate_after
from support.fs import SERVING, Shares, metric, needs_fuse, opened, raises_errno
from support.process import free_port, says
from support.secured import SecuredStack
from support.tools import copygate, run, same
from support.waiting import LIMIT_S, wait_until

from gateway.base import loop
from gateway.base.session import Session
from gateway.errors import AccessError, BusyError, FencedError
from gateway.fs.link import Link
from gateway.fs.manage import open_link
from gateway.fs.report import volume_of
from gateway.library.filesystems import FileSystems
from gateway.proto import fs_pb2 as pb

pytestmark = needs_fuse


@pytest.fixture
def shares(stack):
    with Shares(stack) as made:
        yield made


def test_a_repeated_change_is_made_once_even_across_a_restart(shares):
    service = shares.service().start()
    shares.fs("create", "one")
    shares.fs("create", "other")
    with session_of(shares.stack) as cluster:
        links = {name: Link(cluster, name) for name in ("one", "other")}

        def call(sequence=0, name="one", **operation):
            request = pb.Request(session=7, sequence=sequence, **operation)
            return loop.wait(links[name].call(request))

        def at(name):
            return pb.Name(parent=1, name=name)

        call(open_session=pb.Session(id=7))
        number = call(1, reserve=pb.Reserve(inodes=True)).inode_ids.start
        create = pb.Create(at=at(b"a"), inode=pb.Inode(id=number, mode=stat.S_IFREG))
        assert call(2, create=create) == call(2, create=create)
        rename = pb.Rename(source=at(b"a"), target=at(b"b"))
        first = call(3, rename=rename)
        service.kill()
        service.start()
        assert call(3, rename=rename) == first
        with raises_errno(errno.EINVAL):
            call(2, create=create)
        unreserved = pb.Slice(address=0, length=1, checksums=bytes(4), pieces=[0, 1, 0])
        with raises_errno(errno.EINVAL):
            call(4, commit=pb.Commit(inode=number, chunks=[pb.Chunk(slices=[unreserved])]))
        assert call(list=pb.Page(inode=1)).names == [b"b"]
        with pytest.raises(FencedError):
            call(name="other", list=pb.Page(inode=1))
        for link in links.values():
            loop.wait(link.close())


def test_an_unlinked_file_stays_until_the_last_mount_closes_it(shares):
    service = shares.service().start()
    shares.fs("create", "shared", "--trash", "none")
    here, there = shares.mount("shared"), shares.mount("shared")
    data = os.urandom(1 << 20)
    (here / "held").write_bytes(data)
    (here / "witness").write_bytes(bytes(4096))
    with (there / "held").open("rb") as held:
        service.kill()  # its successor does not know the open files yet
        service.start()
        (here / "held").unlink()
        (here / "witness").unlink()
        shares.wait_for("shared", unlinked_bytes=len(data), garbage_bytes=0)
        assert held.read() == data
    shares.wait_for("shared", reclaimable_bytes=0)


@contextlib.contextmanager
def expired(shares, point):
    """No child process may start meanwhile: it would close descriptors, and wait for the mount."""
    with session_of(shares.stack) as cluster:
        systems = FileSystems(cluster)
        shares.mounts[point].send_signal(signal.SIGSTOP)
        try:
            wait_until(
                lambda: not any(one.endswith(str(point)) for one in systems.get("shared").mounts),
                interval=0.2,
            )
            yield systems
        finally:
            shares.mounts[point].send_signal(signal.SIGCONT)


def test_mount_recovers_from_a_lost_lease_except_for_locks_and_unwritten_data(shares):
    shares.service("--lease", "5s").start()
    shares.fs("create", "shared", "--trash", "none")
    here, there = shares.mount("shared"), shares.mount("shared", "--cache-seconds=1")
    names = ["clean", "flock", "lockf", "written", "mapped", "deleted"]
    for name in names:
        (here / name).write_bytes(b"old")
    with contextlib.ExitStack() as stack:
        held = {name: stack.enter_context(opened(there / name, os.O_RDWR)) for name in names}
        assert [os.pread(file, 3, 0) for file in held.values()] == [b"old"] * len(names)
        fcntl.flock(held["flock"], fcntl.LOCK_EX)
        fcntl.lockf(held["lockf"], fcntl.LOCK_EX)
        mapping = stack.enter_context(mmap.mmap(held["mapped"], 3))
        os.pwrite(held["written"], b"bad", 0)
        with expired(shares, there) as systems:
            mapping[:] = b"bad"
            for name in names:
                with opened(here / name, os.O_WRONLY) as file:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    os.write(file, b"new")
            (here / "deleted").unlink()
            wait_until(lambda: not systems.get("shared").unlinked_bytes, interval=0.2)

        assert (there / "clean").read_bytes() == os.pread(held["clean"], 3, 0) == b"new"
        os.pwrite(held["clean"], b"!", 3)
        os.fsync(held["clean"])
        with raises_errno(errno.EIO):
            mapping.flush()
        for action, *arguments in (
            (os.pread, 3, 0),
            (os.fstat,),
            (os.fchmod, 0o600),
            (os.ftruncate, 0),
            (fcntl.flock, fcntl.LOCK_EX),
        ):
            with raises_errno(errno.EIO):
                action(held["deleted"], *arguments)
        for name in ("flock", "lockf", "written") * 2:
            assert (there / name).read_bytes() == b"new", name
            for action, *arguments in (
                (os.pread, 3, 0),
                (os.pwrite, b"bad", 0),
                (os.ftruncate, 0),
                (os.fsync,),
                (fcntl.flock, fcntl.LOCK_EX),
            ):
                with raises_errno(errno.EIO):
                    action(held[name], *arguments)
        with opened(there / "flock", os.O_RDWR) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            os.pwrite(file, b"!", 3)
    assert [(here / name).read_bytes() for name in names[:5]] == [b"new!"] * 2 + [b"new"] * 3
    assert shares.fs("info", "shared")["health"]["incomplete_paths"] == ["/written", "/mapped"]
    shares.assert_clean("shared")

    assert shares.mounts[here].stop() == 0
    with expired(shares, there):
        shares.fs("delete", "shared", "--yes")
        shares.fs("create", "shared")
    with raises_errno(errno.EIO):  # its caches are those of another file system
        (there / "new").touch()
    assert shares.fs("info", "shared")["mounts"] == []


SLOW_LOOKUPS = """
import asyncio, contextlib, pathlib
from gateway.fs.client.namespace import Namespace
from gateway.proto.fs_pb2 import OfInode, Request
real = Namespace.lookup
async def lookup(self, parent, name):
    found = await real(self, parent, name)
    if name == b"name" and not (mark := pathlib.Path({marks!r}, str(parent))).exists():
        mark.touch()
        with contextlib.suppress(OSError):  # until the inode has been purged
            while await self._session.call(Request(get=OfInode(inode=found.inode.id))):
                await asyncio.sleep(0.1)
    return found
Namespace.lookup = lookup
"""


def test_path_leads_to_the_new_file_if_the_old_one_is_purged_after_its_lookup(shares, tmp_path):
    shares.service().start()
    shares.fs("create", "shared", "--trash", "none")
    here, there = shares.mount("shared"), shares.mount("shared")
    (marks := tmp_path / "marks").mkdir()
    daemon = shares.mounts[there]
    daemon.stop()
    daemon.argv[:1] = copygate_after(SLOW_LOOKUPS.format(marks=str(marks)))
    daemon.start()
    calls = {
        "open": lambda path: path.read_text() == "newer",
        "stat": lambda path: path.stat().st_size == len("newer"),
        "utime": lambda path: os.utime(path, (1, 1)) or path.stat().st_mtime == 1,
        "listxattr": lambda path: os.listxattr(path) == [],
        "symlink": lambda path: path.read_text() == "newer",
    }
    for case in calls:
        (here / case).mkdir()
        for name, text in (("name", "old"), ("next", "newer")):
            if case == "symlink":
                (here / text).write_text(text)
                (here / case / name).symlink_to(f"../{text}")
            else:
                (here / case / name).write_text(text)
    with ThreadPoolExecutor(len(calls)) as pool:
        results = {case: pool.submit(call, there / case / "name") for case, call in calls.items()}
        wait_until(lambda: len(list(marks.iterdir())) == len(calls), "the lookups")
        for case in calls:
            (here / case / "next").rename(here / case / "name")
    outcomes = {case: one.exception() or one.result() for case, one in results.items()}
    assert outcomes == dict.fromkeys(calls, True)


def test_data_volume_is_guarded_and_its_mount_survives_a_forced_takeover(shares, tmp_path):
    shares.service().start()
    shares.fs("create", "shared")
    point = shares.mount("shared")
    (point / "before").write_text("before")
    with session_of(shares.stack) as cluster, open_link(cluster, "shared") as link:
        path = volume_of(link.describe().file_system)
        shares.stack.copygate("snapshot", "create", f"{path}@s")
        (image := tmp_path / "image").write_bytes(b"x" * 4096)
        for words in (
            ("volume", "rename", path, "other"),
            ("import", image, path, "--overwrite"),
            ("snapshot", "rollback", f"{path}@s"),
            ("backup", "restore", tmp_path, path, path, "--in-place"),
            ("iscsi", "export", path),
        ):
            assert "file system shared" in shares.stack.copygate(*words, status=5).stderr
        with cluster.core() as client:
            with pytest.raises(BusyError):
                client.open_volume(path)
            with pytest.raises(BusyError):
                client.open_volume(path, shared=True)
            client.open_volume(path, allow_mixed=True).close()  # as --take-over does
    (point / "after").write_text("after")
    assert says(shares.mounts[point].log, "taken the volume over")
    shares.assert_clean("shared")
    assert shares.mounts[point].stop() == 0
    delete = ("volume", "delete", path, "--with-snapshots", "--permanent")
    wait_until(lambda: "--force" in shares.stack.copygate(*delete, status=5).stderr, interval=0.2)
    wait_until(lambda: not shares.stack.copygate(*delete, "--force", status=None).returncode)


@pytest.mark.unforked
def test_mounts_wait_for_the_cluster_and_commit_when_they_are_stopped(shares):
    shares.service().start()
    shares.fs("create", "shared")
    point, data = shares.mount("shared"), os.urandom(9 << 20)
    (source := point.with_name("source")).write_bytes(data)
    for daemon in (shares.stack.mds, shares.stack.chunkserver):
        daemon.kill()
    with subprocess.Popen(["cp", source, point / "waited"]) as copy:
        wait_until(lambda: shares.metric(point, "unwritten_bytes") >= len(data))
        assert copy.poll() is None
        shares.stack.start()
        assert copy.wait(LIMIT_S) == 0
    held = os.open(point / "open", os.O_CREAT | os.O_WRONLY)
    os.write(held, b"not synced")
    assert shares.mounts[point].stop() == 0
    # The mount's helper process closes the device last, which aborts a request that is queued.
    with raises_errno(errno.ENOTCONN, errno.ECONNABORTED):
        os.close(held)
    other = shares.mount("shared")
    assert (other / "open").read_bytes() == b"not synced"
    assert same((other / "waited").read_bytes(), data)


@pytest.mark.unforked
def test_a_forced_unmount_frees_programs_and_the_process_when_the_service_is_gone(shares):
    service = shares.service().start()
    shares.fs("create", "shared")
    point = shares.mount("shared")
    service.kill()
    before = shares.metric(point, "requests_total")
    with subprocess.Popen(["mkdir", point / "waits"]) as waiting:
        wait_until(lambda: shares.metric(point, "requests_total") > before)
        shares.fs("unmount", "--force", point)
        assert waiting.wait(LIMIT_S) != 0
    assert shares.mounts[point].wait() == 0


def test_mounts_wait_through_a_failover(shares, etcd):
    options = ("--etcd", ",".join(etcd.endpoints), "--etcd-prefix", f"fs-{os.urandom(4).hex()}")
    ports = [free_port(), free_port()]
    first = shares.service(*options, "--metrics", f"127.0.0.1:{ports[0]}").start()
    shares.fs("create", "shared")
    second = shares.service(*options, "--metrics", f"127.0.0.1:{ports[1]}").start()
    here, there = shares.mount("shared"), shares.mount("shared")
    (here / "before").write_text("1")
    assert [metric(port, "copygate_fs_leader") for port in ports] == [1, 0]

    first.kill()
    (here / "after a kill").write_text("2")
    assert says(second.log, SERVING)
    first.start()
    second.send_signal(signal.SIGSTOP)
    (there / "after a hang").write_text("3")
    second.send_signal(signal.SIGCONT)
    for point in (here, there):
        assert sorted(path.read_text() for path in point.iterdir()) == ["1", "2", "3"]
    assert metric(ports[0], "copygate_fs_files") == 4
    shares.assert_clean("shared")


def test_service_that_was_cloned_with_its_etcd_needs_a_takeover(shares, etcd, tmp_path):
    options = ("--etcd", ",".join(etcd.endpoints), "--etcd-prefix", f"fs-{os.urandom(4).hex()}")
    folder = shares.stack.folder
    original = shares.service(*options, name="original").start()
    shares.fs("create", "shared", "--data", tmp_path / "objects")
    original.stop()
    for name in ("clone", "standby"):
        run("cp", "-a", folder / "original", folder / name)
    recorded = (folder / "standby/home").read_bytes()

    clone = shares.service(*options, name="clone").start()
    for _ in range(2):
        refusal = shares.fs("delete", "shared", "--yes", "--force", status=7)
        assert "copied or moved" in refusal["error"]["message"]
        clone.stop()
        clone.start()
    shares.service(*options, name="standby").start()
    shares.fs("take-over", "shared", "--yes")
    point = shares.mount("shared")

    def has_recorded():
        (point / "file").write_text("the leader writes")
        return (folder / "standby/home").read_bytes() != recorded

    wait_until(has_recorded, "the standby's new home", interval=0.5)
    clone.stop()
    (point / "after").write_text("the takeover holds for all services")
    shares.assert_clean("shared")

    shares.mounts[point].stop()
    for service in shares.services:
        service.kill()  # the leader's key stays for its lease, as in a clone
    shares.service(*options, name="empty").start()
    shares.fs("delete", "shared", "--yes", "--force", status=7)


def test_a_mount_needs_an_identity_with_access(tmp_path):
    with SecuredStack(tmp_path) as stack, Shares(stack) as shares:
        shares.service("--identity", stack.user("files", ["gateway"])).start()
        for name in ("team", "team2"):
            shares.fs("create", name)
        writer = stack.user("writer", write=["filesystems/team"])
        reader = stack.user("reader", read=["filesystems/team"])
        here = shares.mount("team", "--identity", writer)
        (here / "file").write_text("shared")
        there = shares.mount("team", "--identity", reader, "--read-only")
        assert (there / "file").read_text() == "shared"

        point = tmp_path / "refused"
        point.mkdir()
        shares.fs("mount", "team", point, "--identity", reader, status=6)
        shares.fs("mount", "team2", point, "--identity", writer, status=6)
        shares.fs("delete", "team", "--yes", "--force", "--identity", reader, status=6)
        assert [one["name"] for one in shares.fs("list", "--identity", reader)] == ["team"]
        # The service checks for itself, although the MDS has told the caller its address.
        with Session(stack.mds_address, stack.session.grpc_address, identity=str(writer)) as own:
            link = Link(own, "team")
            loop.wait(link.call(pb.Request(describe=pb.Empty())))
            link.name = "team2"
            with pytest.raises(AccessError):
                loop.wait(link.call(pb.Request(open_session=pb.Session(id=1))))
            loop.wait(link.close())

        stack.users.disable("writer")
        wait_until(lambda: shares.metric(here, "lease") == 0, interval=0.2)
        with raises_errno(errno.EIO):
            (here / "file").read_text()
        stack.users.enable("writer")
        wait_until(lambda: shares.metric(here, "lease") == 1, interval=0.2)
        (here / "file").write_text("again")


def test_a_service_with_other_or_older_metadata_is_refused(shares):
    service, folder = shares.service().start(), shares.stack.folder
    shares.fs("create", "shared")
    assert service.stop() == 0
    shutil.copytree(folder / service.name, folder / "older")
    assert service.start().stop() == 0
    for name, reason in (("older", "outdated copy"), ("empty", "another metadata service")):
        refused = shares.service(name=name)
        refused.launch()
        assert (refused.wait(), says(refused.log, reason)) == (2, True)
    shares.service("--replace", name="empty").start()
    assert shares.fs("list") == []
    shares.fs("create", "shared")
    assert list(shares.mount("shared").iterdir()) == []


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("create a/b", "not a valid name"),
        ("create a --capacity 10", "not a possible capacity"),
        ("create a --data /tmp --pool fast", "exclude each other"),
        ("create a --endpoint http://127.0.0.1:1", "requires data in s3"),
        ("create a --stage 1G", "requires --data"),
        ("create a --data /tmp --stage 1K", "not a possible size"),
        ("set a", "--capacity"),
        ("set a --pool fast", "requires --stage"),
        ("mount a /nonexistent/directory", "not a directory"),
        ("unmount /proc", "not a Copygate file system"),
        ("serve --data /nonexistent --listen 0.0.0.0:0", "not authenticated"),
        ("serve --data /nonexistent --listen 0.0.0.0:0 --allow-remote", "cannot connect"),
    ],
)
def test_bad_options_are_refused(words, reason, tmp_path):
    done = copygate("--mds", f"unix:{tmp_path}/mds", "fs", *words.split(), status=2)
    assert reason in done.stderr
