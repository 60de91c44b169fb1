# SPDX-License-Identifier: BSD-3-Clause
"""Several named file metadata services: placement, isolation, and the clients that find them."""

import errno
import os
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.csi import session_of
from support.fs import SERVING, Shares, needs_fuse, raises_errno
from support.fs_model import snapshot
from support.fs_services import Cluster, Mount
from support.process import says
from support.secured import SecuredStack
from support.tools import run
from support.waiting import LIMIT_S, wait_until

from gateway.csi.catalog import Catalog
from gateway.csi.shared import name_of
from gateway.csi.shared_claims import Claims
from gateway.errors import (
    ExistsError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    UnavailableError,
)
from gateway.fs import link, registry, services
from gateway.fs.service import systems
from gateway.health import health
from gateway.library.filesystems import FileSystems
from gateway.proto import csi_pb2 as csi
from gateway.proto import fs_pb2 as pb
from gateway.rpc.service import Peer


@pytest.fixture
def cluster(stack, monkeypatch):
    with Cluster(stack, monkeypatch) as made:
        yield made


def listed(cluster):
    return {one.name: (one.service, one.state) for one in cluster.systems.list()}


def test_new_file_system_goes_to_the_running_service_with_the_fewest(cluster, monkeypatch):
    create = cluster.systems.create
    assert [create(name, service="b").service for name in "12"] == ["b", "b"]
    assert [create(name).service for name in "3456"] == ["default"] * 3 + ["b"]
    with pytest.raises(ExistsError):
        create("1", service="default")
    with pytest.raises(NotFoundError, match="b, default"):
        create("7", service="c")
    with pytest.raises(InvalidArgumentError):
        create("7", service="a/b")
    cluster.add("c").kill()
    assert create("7").service == "default"

    monkeypatch.setattr(systems, "SYSTEMS_MAX", 3)
    with pytest.raises(NoSpaceError, match="every running"):
        create("8")
    with pytest.raises(NoSpaceError):
        create("8", service="b")
    assert "8" not in registry.placements(cluster.session)
    cluster.systems.delete("1")
    assert create("1").service == "b"


def test_two_services_never_create_the_same_name(cluster):
    def create(name, service):
        try:
            return FileSystems(cluster.session).create(name, service=service).service
        except ExistsError:
            return None

    with ThreadPoolExecutor() as pool:
        for name in "abcdef":
            made = [*filter(None, pool.map(create, [name] * 2, ["default", "b"]))]
            assert made == [cluster.owner(name).name]


def test_dead_service_does_not_affect_the_file_systems_of_another(cluster, monkeypatch):
    for name, service in (("lost", "default"), ("shared", "b")):
        cluster.populate(name, service)
    cluster.a.stop()
    monkeypatch.setattr(services, "STRAGGLER_S", 0.2)
    assert listed(cluster) == {"lost": ("default", "unavailable"), "shared": ("b", "ready")}
    with Mount(cluster.session) as mount:
        mount.create(b"new")
    assert cluster.systems.create("other").service == "b"
    cluster.systems.delete("other")
    with pytest.raises(NotFoundError):
        cluster.systems.get("other")
    monkeypatch.setattr(link, "PATIENCE_S", 0)
    with pytest.raises(UnavailableError):
        cluster.systems.get("lost")
    assert health.status(cluster.session).unserved_file_services == ("default",)

    cluster.a.start()
    cluster.systems.move("lost", "b")
    cluster.a.stop()  # for good
    assert not health.status(cluster.session).file_systems_wait
    assert listed(cluster) == {"lost": ("b", "ready"), "shared": ("b", "ready")}


@needs_fuse
def test_full_service_does_not_affect_the_file_systems_of_another(cluster):
    (disk := cluster.stack.folder / "service-small").mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=16m", "copygate-test", disk)
    try:
        cluster.add("small")
        for name, service in (("full", "small"), ("1", "default"), ("2", "default"), ("3", "b")):
            cluster.systems.create(name, service=service, trash=0)
        cluster.systems.create("shared", service="b")
        (disk / "other").write_bytes(bytes(shutil.disk_usage(disk).free - (9 << 17)))
        with Mount(cluster.session, "full") as mount, raises_errno(errno.ENOSPC):
            for number in range(1000):
                inode = mount.create(b"%d" % number)
                mount.change(set_xattr=pb.Xattr(inode=inode, name=b"user.a", value=bytes(60_000)))
        with pytest.raises(NoSpaceError):
            cluster.systems.move("shared", "small")
        with Mount(cluster.session) as mount:
            mount.create(b"new")
        assert cluster.systems.create("next").service == "default"
        assert cluster.systems.move("full", "b").files > 1
    finally:
        cluster.services["small"].kill()
        run("umount", "--lazy", disk)


def test_service_refuses_the_store_or_the_name_of_another(cluster):
    for name, service in (("first", "default"), ("second", "b")):
        cluster.populate(name, service)
    a, b = cluster.a, cluster.b
    a.stop()
    b.stop()
    assert "belongs to the service b" in b.start(service="default")
    assert "belongs to the service b" in b.start(service="c", accept_old_copy=True)
    assert "belongs to the service default" in a.start(service="b")
    assert not a.start()
    b.lose()
    assert "another metadata service" in b.start()
    assert not b.start(replace=True)
    assert listed(cluster) == {"first": ("default", "ready")}


def test_service_of_an_earlier_version_cannot_register_beside_a_named_one(cluster):
    cluster.a.stop()
    new = registry.load(cluster.session)
    known = new.known
    known.name = ""
    old = new._replace(registration=known.SerializeToString())
    assert registry.swap(cluster.session, new, old)
    with pytest.raises(InvalidArgumentError, match="too old"):
        cluster.systems.create("shared", service="b")
    cluster.a.start()
    cluster.systems.create("shared", service="b")
    cluster.a.stop()
    with pytest.raises(InvalidArgumentError, match="too old"):
        registry.swap(cluster.session, registry.load(cluster.session), old)


def test_client_of_an_earlier_version_is_told_to_upgrade(cluster):
    cluster.populate("shared", "b")

    def answer(**operation):
        store = registry.load(cluster.session).known.service
        request = pb.Request(service=store, file_system="shared", **operation)
        return cluster.wait(cluster.a.server.handle(request, b"", Peer())).message

    for kind in ("open_session", "create_file_system", "describe", "list_file_systems"):
        assert "older than Copygate 0.7.0" in answer(**{kind: {}}).message
    assert answer(describe={}, follows=True).condition == pb.Response.ELSEWHERE
    assert cluster.a.record() is None


@needs_fuse
def test_scoped_mounts_backups_and_claims_follow_a_move(tmp_path):
    with SecuredStack(tmp_path) as stack, Shares(stack) as shares:
        identity = stack.user("files", ["gateway"])
        first = shares.service("--identity", identity).start()
        shares.service("--identity", identity, "--service", "b").start()
        library = FileSystems(stack.session)
        library.create("team", service="default")
        library.create("staged", service="default", data=str(tmp_path / "objects"), stage="64M")
        user = ("--identity", stack.user("writer", write=["filesystems/team"]))
        contents = {}
        for name, options in (("team", user), ("staged", ())):
            point = shares.mount(name, *options)
            for file in ("kept", "deleted"):
                (point / file).write_bytes(os.urandom(300_000))
            contents[name] = snapshot(point)
            (point / "deleted").unlink()
            assert shares.mounts[point].stop() == 0
            assert library.move(name, "b").service == "b"
        library.create("left", service="default")
        assert first.stop() == 0

        for name, options in (("team", user), ("staged", ())):
            library.restore_files(name, ["/deleted"])
            point = shares.mount(name, "--cache-size=none", *options)
            assert snapshot(point) == contents[name]
            (point / "new").write_bytes(os.urandom(300_000))
            checked = library.check(name, deep=True)
            assert (checked.ok, checked.leaked_bytes) == (True, 0)
        assert [(one["name"], one["service"]) for one in shares.fs("list", *user)] == [
            ("team", "b")
        ]
        shares.fs("backup", "team", tmp_path / "backups")
        assert shares.fs("restore", tmp_path / "backups", "team", "copy")["service"] == "b"
        shown = stack.copygate("fs", "list", status=8)
        assert ("unavailable" in shown.stdout, "default does not" in shown.stderr) == (True, True)
        assert "some file systems" in stack.copygate("status", "--check", status=1).stdout

        driver = stack.user("driver", write=["filesystems", "kubernetes"])
        with session_of(stack, driver) as session:
            claims = Claims(Catalog(session, "kubernetes"), keep=False)
            size = csi.CapacityRange(required_bytes=1 << 30)
            volume = claims.create("claim", size, {"pool": "", "trash": "0"}).volume_id
            assert library.get(name_of(volume)).service == "b"
            for _ in range(2):
                claims.delete(volume)
        assert name_of(volume) not in registry.placements(stack.session)


@needs_fuse
@pytest.mark.timeout(10 * LIMIT_S)
def test_move_between_services_on_one_etcd_survives_failovers(stack, etcd, tmp_path):
    options = ("--etcd", ",".join(etcd.endpoints), "--etcd-prefix", f"fs-{os.urandom(4).hex()}")
    with Shares(stack) as shares, session_of(stack) as cluster:
        pairs = {
            name: [shares.service(*options, "--service", name).start() for _ in range(2)]
            for name in ("default", "b")
        }
        shares.fs("create", "shared", "--service", "default", "--data", tmp_path / "objects")
        point = shares.mount("shared")
        for number in range(30):
            (point / str(number)).write_text(str(number))
        content = snapshot(point)
        assert shares.mounts[point].stop() == 0

        for target, victim in (("b", "default"), ("default", "default")):
            leader = next(one for one in pairs[victim] if says(one.log, SERVING))
            is_killed = []

            def kill(progress, leader=leader, is_killed=is_killed):
                if progress.done and not is_killed:
                    is_killed.append(leader.kill())

            assert FileSystems(cluster).move("shared", target, progress=kill).service == target
            assert is_killed
            leader.log.write_text("")
            leader.start()
            point = shares.mount("shared", "--cache-size=none")
            assert snapshot(point) == content
            assert shares.mounts[point].stop() == 0
            shares.assert_clean("shared")

        # A command that is killed during the copy leaves it mountable on the source.
        code = "import os, copygate, sys\n" + (
            "copygate.connect(sys.argv[1], mds_grpc=sys.argv[2], identity='none').filesystems"
            ".move('shared', 'b', progress=lambda p: p.done and os.kill(os.getpid(), 9))"
        )
        words = [sys.executable, "-Pc", code, cluster.mds, cluster.grpc_address]
        assert subprocess.run(words, check=False).returncode == -signal.SIGKILL
        assert shares.fs("info", "shared")["state"] == "moving"
        assert snapshot(shares.mount("shared")) == content

        standby = pairs["b"][1]
        standby.stop()
        standby.argv[standby.argv.index("b")] = "c"
        standby.launch()
        wait_until(lambda: says(standby.log, "cannot serve"))
        wait_until(lambda: not health.status(cluster).faults, interval=0.2)
