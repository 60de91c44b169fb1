# SPDX-License-Identifier: BSD-3-Clause
"""Operating file systems: old copies of the metadata, mount(8), status and `cluster secure`."""

import contextlib
import json
import os
import re
import shutil
import sqlite3
import urllib.request
from unittest import mock

import pytest
from support.advice import advised, await_end, await_health, follow_advice
from support.csi import session_of
from support.etcd import Etcd
from support.fs import SERVING, Shares, metric, needs_fuse
from support.process import free_address, says
from support.secured import SecuredStack
from support.tools import CLEAN_ENV, COPYGATE, ROOT, run
from support.up import Up
from support.waiting import LIMIT_S, wait_until

from gateway.api import system_files
from gateway.base import loop
from gateway.errors import BusyError, FencedError, UnavailableError
from gateway.fs import layout, registry, witness
from gateway.fs.link import Link
from gateway.fs.service import incomplete
from gateway.health import health
from gateway.library.filesystems import FileSystems
from gateway.proto import fs_pb2 as pb


class Client:
    """What a mount does with the service."""

    def __init__(self, cluster):
        self.link, self._id, self._sequence = Link(cluster, "shared"), os.urandom(7), 0
        self.call(open_session=pb.Session(id=int.from_bytes(self._id)))

    def call(self, patience_s=LIMIT_S, try_s=LIMIT_S, **fields):
        request = pb.Request(session=int.from_bytes(self._id), **fields)
        return loop.wait(self.link.call(request, patience_s=patience_s, try_s=try_s))

    def change(self, **fields):
        self._sequence += 1
        return self.call(sequence=self._sequence, **fields)

    def reserve(self, **options):
        return self.change(reserve=pb.Reserve(inodes=True, addresses=True), **options)

    def touch(self):
        self.change(set_xattr=pb.Xattr(inode=layout.ROOT, name=b"user.a", value=os.urandom(4)))


@pytest.fixture
def shares(stack):
    with Shares(stack) as made:
        yield made


@pytest.fixture
def cluster(stack):
    with session_of(stack) as session:
        yield session


@pytest.fixture
def connect(cluster):
    clients = []
    yield lambda: clients.append(Client(cluster)) or clients[-1]
    for client in clients:
        loop.wait(client.link.close())


def create(cluster):
    FileSystems(cluster).create("shared")


def copy(shares, service, name):
    """Copies the database of a running service into the data directory `name`."""
    folder, file = shares.stack.folder, "filesystems.sqlite"
    (folder / name).mkdir()
    with (
        contextlib.closing(sqlite3.connect(folder / service.name / file)) as source,
        contextlib.closing(sqlite3.connect(folder / name / file)) as target,
    ):
        source.backup(target)


@contextlib.contextmanager
def absent(paths):
    contents = {path: path.read_bytes() for path in paths}
    for path in paths:
        path.unlink()
    yield
    for path, content in contents.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)


def assert_refused(service):
    service.launch()
    wait_until(lambda: not service.running or says(service.log, SERVING))
    assert not says(service.log, SERVING)
    assert (service.wait(), says(service.log, "outdated copy")) == (2, True)


def assert_later(new, old):
    assert new.inode_ids.start >= old.inode_ids.end
    assert new.addresses.start >= old.addresses.end


def test_copy_from_the_latest_term_is_refused_until_it_is_accepted(shares, cluster, connect):
    service = shares.service().start()
    create(cluster)
    client = connect()
    before = client.reserve()
    copy(shares, service, "first")
    client.touch()
    published = registry.load(cluster)
    client.touch()
    wait_until(lambda: registry.load(cluster) != published)
    service.kill()
    assert_refused(shares.service(name="first"))
    status = health.status(cluster)
    assert "--accept-old-copy" in next(one.problem for one in status.file_services if one.problem)

    service.start()
    for _ in range(2 * witness.BURST):  # so that only the stop publishes the last change
        client.touch()
    copy(shares, service, "second")
    lost = client.reserve()
    assert_later(lost, before)
    assert service.stop() == 0
    assert_refused(shares.service(name="second"))

    accepted = shares.service("--accept-old-copy", name="first").start()
    with pytest.raises(FencedError):
        client.touch()
    client = connect()
    last = client.reserve()
    assert_later(last, lost)
    assert accepted.stop() == 0
    assert_refused(service)
    accepted.start()  # the option has no further effect, and a clean stop wastes no numbers
    assert client.reserve().addresses.start == last.addresses.end


def test_copy_that_the_mds_cannot_detect_repeats_no_number_and_a_mount_stops_it(
    shares, cluster, connect
):
    service = shares.service().start()
    create(cluster)
    client = connect()
    client.reserve()
    shares.stack.mds.kill()
    copy(shares, service, "copy")
    for _ in range(witness.AHEAD.address // layout.BUNDLE - 1):
        lost = client.reserve()
    with pytest.raises(UnavailableError):
        for _ in range(2):
            lost = client.reserve(patience_s=0, try_s=0.5)
    service.kill()
    shares.stack.mds.start()
    cluster.close()

    old = shares.service(name="copy").start()
    other = connect()
    given = other.reserve()
    assert_later(given, lost)
    other.link._mark = client.link._mark[:-8] + bytes(8)
    with pytest.raises(FencedError):  # an invented mark ends only its sender
        other.touch()

    def is_stopped_by_the_mount():
        with pytest.raises(UnavailableError):
            client.call(patience_s=0, get=pb.OfInode(inode=layout.ROOT))
        return not old.running

    wait_until(is_stopped_by_the_mount, interval=0.1)
    assert (old.wait(), says(old.log, "a mount has seen later changes")) == (2, True)
    assert_refused(old)
    service.start()
    assert_later(client.reserve(), given)


def test_older_record_in_the_mds_refuses_no_rightful_store(shares, cluster, connect):
    """As after a restore of the MDS."""
    service = shares.service().start()
    create(cluster)
    backup, client = registry.load(cluster), connect()
    before = client.reserve()
    wait_until(lambda: registry.swap(cluster, registry.load(cluster), backup))
    wait_until(lambda: registry.load(cluster) != backup)
    service.kill()
    wait_until(lambda: registry.swap(cluster, registry.load(cluster), backup))
    service.start()
    assert_later(client.reserve(), before)


def test_etcd_from_an_old_snapshot_is_refused(shares, cluster, connect, tmp_path):
    etcd, snapshot = Etcd(tmp_path), str(tmp_path / "snapshot")
    with contextlib.ExitStack() as stack:
        stack.callback(etcd.stop)
        options = ("--etcd", etcd.start().endpoints[0])
        service = shares.service(*options).start()
        create(cluster)
        assert etcd.ctl("snapshot", "save", snapshot).returncode == 0
        lost = connect().reserve()
        assert service.stop() == 0
        etcd.stop()
        shutil.rmtree(tmp_path / "m0")
        member = ("--name", "--data-dir", "--initial-")
        words = [word for word in etcd.members[0].argv if word.startswith(member)]
        assert etcd.ctl("snapshot", "restore", snapshot, *words).returncode == 0
        etcd.start()
        assert_refused(shares.service(*options, name="new"))
        shares.service(*options, "--accept-old-copy", name="new").start()
        assert_later(connect().reserve(), lost)


@needs_fuse
@pytest.mark.parametrize("in_etcd", [False, True])
def test_nightly_backup_brings_back_lost_metadata(shares, cluster, request, tmp_path, in_etcd):
    def problems():
        return str(shares.fs("info", "shared")["health"]["problems"])

    stack, target, options = shares.stack, tmp_path / "backups", ()
    if in_etcd:
        etcd, prefix = request.getfixturevalue("etcd"), f"fs-{os.urandom(4).hex()}"
        options = ("--etcd", ",".join(etcd.endpoints), "--etcd-prefix", prefix)
    unit = (ROOT / "systemd/copygate-mds-backup.service").read_text()
    line = re.search(r"(?m)^ExecStart=\S+ (.*)", unit)[1]
    line = line.replace("/var/lib/copygate/mds-backups", str(target))
    nightly = line.replace("/var/lib/copygate", str(stack.folder)).split()
    target.mkdir()
    service = shares.service(*options, name="fs").start()
    shares.fs("create", "shared", "--data", tmp_path / "objects")
    point = shares.mount("shared")
    (point / "file").write_text("kept")
    objects = set((tmp_path / "objects").rglob("*"))
    for name in ("deleted", "rewritten"):
        (point / name).write_text("damaged later")
    replaced = [one for one in {*(tmp_path / "objects").rglob("*")} - objects if one.is_file()]
    [saved] = (one["file"] for one in stack.copygate_json(*nightly)["file_metadata"])
    (point / "later").write_text("lost")
    shares.mounts[point].kill()
    service.kill()
    shutil.rmtree(stack.folder / "fs")
    assert "--restore" in stack.copygate(*nightly, status=1).stderr

    if in_etcd:
        assert etcd.ctl("del", "--prefix", f"{prefix}/").returncode == 0
    else:  # the unit starts again, and leaves an empty store
        service.launch()
        assert service.wait() == 2
        assert "cannot back up" in stack.copygate(*nightly, status=1).stderr
        assert sorted(path.name[:3] for path in target.iterdir()) == ["fs-", "mds", "mds", "mds"]
        serve = ("fs", "serve", "--data", stack.folder / "fs", "--restore")
        stack.copygate(*serve, saved, status=4)
        shutil.rmtree(stack.folder / "fs")
        stack.copygate(*serve, next(target.glob("mds-*")), status=2)
        stack.copygate("mds", "--data", tmp_path / "other", "restore", saved, status=2)

    (stack.folder / "fs.log").unlink()
    restoring = shares.service(*options, "--restore", saved, name="fs").start()
    wait_until(lambda: says(restoring.log, SERVING))
    assert restoring.stop() == 0
    service.start()
    shares.fs("take-over", "shared", "--yes")
    with absent(replaced):
        shares.fs("check", "shared", status=10)
        assert ("old copy" in problems(), "/deleted, /rewritten" in problems()) == (True, True)
        with mock.patch.object(incomplete, "DAMAGED_MAX", 1):
            FileSystems(cluster).check("shared", deep=True)
        assert ("many files" in problems(), "/rewritten" in problems()) == (True, False)
    follow_advice(stack, "--deep")
    await_end(stack, "--deep")
    assert problems() == "[]"

    point = shares.mount("shared")
    with absent(replaced):
        shares.fs("check", "shared", "--deep", status=10)
        wait_until(lambda: "old copy" not in stack.copygate("status").stdout, interval=0.3)
        wait_until(lambda: "/deleted, /rewritten" in stack.copygate("status").stdout, interval=0.3)
        stack.copygate("status", "--check", status=1)
        (point / "deleted").unlink()
        (point / "rewritten").write_text("again")
        await_health(stack)
    (point / "rewritten").unlink()
    assert {path.name: path.read_text() for path in point.iterdir()} == {"file": "kept"}
    (point / "new").write_text("new")
    assert shares.fs("check", "shared", "--deep")["ok"]
    stack.copygate(*nightly)


def test_up_reports_that_the_metadata_is_lost(tmp_path):
    with Up(tmp_path, volumes=()) as up:
        up.copygate("fs", "create", "shared")
        assert up.daemon.stop() == 0
        shutil.rmtree(tmp_path / "data/fs")
        up.daemon.start()
        assert says(up.answer, "data/fs is missing")


def test_status_and_discovery_follow_the_service(stack_factory):
    mds_metrics, own_metrics = free_address(), free_address()
    stack = stack_factory(mds_options=("--metrics", mds_metrics))

    def is_available():
        return metric(mds_metrics.partition(":")[2], "copygate_mds_file_service_available")

    def discovered():
        with urllib.request.urlopen(f"http://{mds_metrics}/targets", timeout=LIMIT_S) as page:
            return [one["targets"] for one in json.load(page) if one["labels"]["component"] == "fs"]

    with Shares(stack) as shares, session_of(stack) as cluster:
        assert (is_available(), discovered()) == (1, [])
        service = shares.service("--metrics", own_metrics).start()
        create(cluster)
        wait_until(lambda: health.status(cluster).file_services[0].file_systems, interval=0.2)
        shown = stack.copygate("status", "--check").stdout
        assert all(word in shown for word in ("file metadata service", "leads", "is open"))
        assert (is_available(), discovered()) == (1, [[own_metrics]])

        assert service.stop() == 0
        shown = stack.copygate("status", "--check", status=1).stdout
        assert all(word in shown for word in ("file systems are not served", "copygate fs serve"))
        assert "copygate manual recovery" in shown
        assert (is_available(), discovered()) == (0, [[own_metrics]])
        [command] = advised(stack, "fs serve")
        assert " ".join(command) in " ".join(service.argv)  # it does not return
        service.start()
        await_health(stack)
    assert (stack.folder / "mds/audit.log").read_text().count("fs-ceilings") == 0


def test_cluster_is_not_secured_while_a_service_or_its_standby_is_open(tmp_path, etcd):
    options = ("--etcd", ",".join(etcd.endpoints), "--etcd-prefix", f"fs-{os.urandom(4).hex()}")

    def states():
        return sorted(one.state for one in health.status(stack.session).file_services)

    with SecuredStack(tmp_path) as stack, Shares(stack) as shares:
        stack.security.allow_plain()
        first = shares.service(*options, "--identity", "none").start()
        shares.fs("create", "shared", "--identity", "none")
        with pytest.raises(BusyError):
            stack.security.secure()
        shares.service(*options, "--identity", stack.user("files", ["gateway"])).start()
        assert first.stop() == 0
        wait_until(lambda: states() == ["leads"], interval=0.2)
        first.start()
        wait_until(lambda: states() == ["leads", "standby"], interval=0.2)
        assert "is open" in stack.copygate("cluster", "secure", status=5).stderr
        assert first.stop() == 0
        assert stack.security.secure().changed


MOUNT_SCRIPT = r"""
trap 'umount --lazy "a b" bound 2>/dev/null || true' EXIT
# This namespace must not keep the mounts of other tests alive.
umount --all --lazy --no-canonicalize --types fuse.copygate || true
[ ! -d /run/systemd ] || mount -t tmpfs none /run/systemd
mkdir "a b" bound
options() { findmnt --noheadings --output OPTIONS --mountpoint "$PWD/a b"; }

# Without the helpers, mount.fuse3 runs the command. The name is also that of a command.
cp /sbin/mount.fuse3 sbin/mount.fuse
mount --bind sbin /sbin
mount --bind bin /usr/local/bin
echo "status $PWD/a\040b fuse.copygate defaults,nodev,_netdev,x-systemd.after=x,mds=$MDS" >fstab
mount -a --fstab fstab
options | grep ^rw,nodev,rel
echo text >"a b/file"
grep "$PWD/a" /proc/mounts | sed "s| rw,| ro,mds=$MDS,|" >fstab
if sh "$PRERM" remove 2>said; then exit 1; fi
grep "status is mounted" said

mount --bind "a b" bound
copygate fs unmount "a b" | grep "still mounted at $PWD/bound"
cp root/sbin/* sbin
mount -a --fstab fstab
mount -a --fstab fstab
[ "$(options | wc -l)" = 1 ]
options | grep ^ro,nodev,rel
cmp "a b/file" bound/file
umount bound "a b"

[ -z "$(mount -t copygate status "a b" -o "user,cache-seconds=0,mds=$MDS")" ]
options | grep nosuid,nodev,noexec
umount "a b"
mount -t copygate absent "a b" -o "mds=$MDS" 2>said || [ $? = 32 ]
grep "does not exist" said
mount -t copygate status "a b" -o "cache-seconds=soon" 2>said || [ $? = 1 ]
grep cache-seconds said
[ -z "$(options)" ]
"""


@needs_fuse
def test_mount_command_and_fstab(tmp_path):
    system_files.install(system_files.MOUNT_HELPERS, tmp_path / "root")
    for name in ("sbin", "bin"):
        (tmp_path / name).mkdir()
    (tmp_path / "bin/copygate").symlink_to(COPYGATE)
    with Up(tmp_path) as up:
        run(COPYGATE, "--mds", up.ready["mds"], "fs", "create", "status")
        variables = {
            "MDS": up.ready["mds"],
            "PRERM": str(ROOT / "packaging/debian/copygate.prerm"),
            "PATH": "/usr/local/bin:/usr/bin:/bin",
        }
        shell = ("unshare", "--mount", f"--wd={tmp_path}", "bash", "-euxc", MOUNT_SCRIPT)
        run(*shell, env=CLEAN_ENV | variables)
