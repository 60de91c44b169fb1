# SPDX-License-Identifier: BSD-3-Clause
"""Links to images that administrators rename, migrate, replace, or spread over several pools."""
# ruff: noqa: F401, F811

import json
import os
import random
import signal

import copygate
import pytest
from interop.conftest import targets
from interop.test_iscsi_fencing import KEY_A, _good, _reserve_out
from support import libnbd, scsi
from support.ceph import OSD_CAPS, USER
from support.stack import hanging
from support.tools import same
from support.waiting import wait_until

from ceph.test_iscsi import _login, _read, serve
from gateway import core

MIB = 1 << 20
OLD, NEW = (random.Random(seed).randbytes(MIB) for seed in (1, 2))
CLONE = ("clone", "--rbd-default-clone-format", "2")


@pytest.fixture
def volumes(stack):
    with copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}") as cluster:
        yield cluster.volumes


@pytest.fixture
def client(stack):
    with core.Client(stack.mds_address) as client:
        yield client


@pytest.fixture(scope="module")
def pool(ceph):
    """USER has no access to it."""
    return ceph.create_pool()


@pytest.fixture(scope="module")
def reader(ceph, pool):
    return ceph.create_user(
        osd=f"profile rbd-read-only pool=rbd, profile rbd-read-only pool={pool}"
    )


@pytest.fixture
def make(ceph, tmp_path):
    """Imports an image, and returns its name."""

    def make(data, *options, name=None):
        name = name or f"rbd/i{random.getrandbits(48):x}"
        (tmp_path / "data").write_bytes(data)
        ceph.rbd("import", *options, tmp_path / "data", name)
        return name

    return make


def read(volumes, name="v"):
    with volumes.open(name) as disk:
        return disk.read()


def clone(ceph, parent, name):
    ceph.rbd("snap", "create", f"{parent}@s")
    ceph.rbd(*CLONE, f"{parent}@s", name)
    return name


def test_unreadable_pool_of_any_ancestor_is_named(ceph, volumes, make, pool):
    template = make(OLD, "--data-pool", pool)
    child = clone(ceph, clone(ceph, template, f"{template}-1"), f"{template}-2")
    for image, profile in ((template, "rbd"), (child, "rbd-read-only")):
        with pytest.raises(copygate.AccessError, match=f"'profile {profile} pool={pool}'"):
            volumes.link("v", f"rbd:{image}", ceph_user=USER)
    assert not volumes.list()


def test_capabilities_are_checked_at_every_open(stack, ceph, volumes, make, *, pool, tmp_path):
    template = make(OLD, name=f"{pool}/template")
    child = clone(ceph, template, "rbd/child-of-template")
    user = ceph.create_user(osd=f"{OSD_CAPS}, profile rbd-read-only pool={pool}")
    for image in (template, make(OLD, "--data-pool", pool)):
        with pytest.raises(copygate.AccessError, match=f"'profile rbd pool={pool}'"):
            volumes.link("w", f"rbd:{image}", ceph_user=user)
    volumes.link("v", f"rbd:{child}", ceph_user=user)
    assert same(read(volumes), OLD)
    ceph.set_capabilities(user, osd=OSD_CAPS)
    ceph.rbd("snap", "create", f"{child}@s")
    for command in (
        ("export", "v", tmp_path / "copy"),
        ("volume", "link", "w", f"rbd:{child}", "--ceph-user", user),
        ("volume", "link", "w", f"rbd:{child}@s", "--ceph-user", user),
        ("volume", "link", "w", f"rbd:{template}@s", "--ceph-user", user),
    ):
        error = stack.copygate(*command, status=None).stderr
        assert f"'profile rbd-read-only pool={pool}'" in error
        assert "chunkserver" not in error


def test_open_records_the_present_name(ceph, volumes, client, make):
    image = make(OLD)
    volumes.link("v", f"rbd:{image}")
    ceph.rbd("rename", image, f"{image}.old")
    make(NEW, name=image)
    with pytest.raises(copygate.ExistsError, match="earlier"):
        volumes.link("v", f"rbd:{image}")
    with client.open_volume("v", read_only=True):
        assert volumes.get("v").link.image == f"rbd:{image}.old"


def test_names_are_followed_while_served(stack, ceph, volumes, client, make):
    pool = ceph.create_pool()
    ceph.rbd("namespace", "create", f"{pool}/n")
    make(OLD, name=f"{pool}/n/a")
    ceph.rbd("snap", "create", f"{pool}/n/a@s")
    volumes.link("v", f"rbd:{pool}/n/a")
    volumes.link("w", f"rbd:{pool}/n/a@s")
    with client.open_volume("v") as writer, client.open_volume("w"):
        ceph.rbd("snap", "rename", f"{pool}/n/a@s", f"{pool}/n/a@t")
        ceph.rbd("rename", f"{pool}/n/a", f"{pool}/n/b")
        ceph.ceph("osd", "pool", "rename", pool, f"{pool}x")
        names = [f"rbd:{pool}x/n/b", f"rbd:{pool}x/n/b@t"]
        wait_until(lambda: [v.link.image for v in volumes.list()] == names, "the new names")
        writer.pwrite(b"x", 0)
    ceph.rbd("rename", f"{pool}x/n/b", f"{pool}x/n/c")
    assert "n/b" not in stack.copygate("volume", "list", "--used").stdout


def test_image_that_is_being_imported_is_refused(ceph, volumes, tmp_path):
    (tmp_path / "raw").write_bytes(OLD)
    source = {"type": "raw", "stream": {"type": "file", "file_path": str(tmp_path / "raw")}}
    ceph.rbd("migration", "prepare", "--import-only", "--source-spec", json.dumps(source), "raw")
    with pytest.raises(copygate.CopygateError, match="migration commit"):
        volumes.link("v", "rbd:rbd/raw")
    assert not volumes.list()


def test_clone_never_reads_zeros_when_its_parent_migrates(ceph, volumes, client, make):
    parent = make(OLD)
    volumes.link("v", f"rbd:{clone(ceph, parent, f'{parent}-1')}")
    with client.open_volume("v") as volume:
        for step in ("prepare", "execute"):
            ceph.rbd("migration", step, parent)
            assert same(volume.pread(MIB, 0), OLD)
        with pytest.raises(copygate.CopygateError, match=r"parent.*migrating"):
            read(volumes)
        ceph.rbd("migration", "commit", "--force", parent)
        with pytest.raises(copygate.FencedError):
            volume.pread(MIB, 0)
    assert same(read(volumes), OLD)


def test_migrated_image_is_linked_again(stack, ceph, volumes, make):
    image = make(OLD)
    before = volumes.link("v", f"rbd:{image}", ceph_user=USER)
    stack.copygate("volume", "limit", "v", "--iops", "5000")
    limits = volumes.details("v").limits
    ceph.rbd("migration", "prepare", image)
    for refused in (lambda: read(volumes), lambda: volumes.link("v", f"rbd:{image}")):
        with pytest.raises(copygate.CopygateError, match="migration commit"):
            refused()
    ceph.rbd("migration", "execute", image)
    ceph.rbd("migration", "commit", image)
    with pytest.raises(copygate.CopygateError, match="volume link"):
        read(volumes)
    with pytest.raises(copygate.ExistsError):
        volumes.link("v", f"rbd:{make(NEW)}")
    for _ in range(2):
        stack.copygate("volume", "link", "v", f"rbd:{image}")
    after = volumes.details("v")
    assert (after.uuid, after.limits, after.link.ceph_user) == (before.uuid, limits, USER)
    assert same(read(volumes), OLD)


def test_lun_of_a_crashed_gateway_returns_after_a_migration(ceph, targets, serve):
    stack, service = targets.stack, serve()
    image, export = stack.images["disk"], service.export("disk")

    def identity(session):
        queries = (scsi.inquiry(0x80), scsi.inquiry(0x83), scsi.persistent_in(0))
        return [_good(session, query, in_length=8192) for query in queries]

    with _login(export) as session:
        _good(session, scsi.write16(0, 8), OLD[:4096])
        _good(session, *_reserve_out(scsi.REGISTER, 0, KEY_A))
        before = identity(session)
    writer = stack.copygate_json("volume", "info", "disk")["link"]["writer"]
    for tgtd in service.tgtds():
        os.kill(tgtd, signal.SIGSTOP)
    service.daemon.kill()
    ceph.ceph("osd", "blocklist", "add", writer)  # ends its watch
    for step in ("prepare", "execute", "commit"):
        ceph.rbd("migration", step, image)
    service.daemon.start()
    link = ("volume", "link", "disk", f"rbd:rbd/{image}")
    wait_until(lambda: stack.copygate(*link, status=None).returncode == 0, "the lease")
    with _login(export) as session:
        assert _read(session) == OLD[:4096]
        _good(session, scsi.write16(0, 8), NEW[:4096])
        assert identity(session) == before


def test_replacement_is_checked_first_and_refused_while_open(ceph, volumes, make):
    old, new = make(OLD), make(NEW)
    before = volumes.link("v", f"rbd:{old}")
    with pytest.raises(copygate.InvalidArgumentError):
        volumes.link("typo", f"rbd:{new}", replace=True)
    with pytest.raises(copygate.CopygateError, match="exclusive-lock"):
        volumes.link("v", f"rbd:{make(NEW, '--image-feature', 'layering')}", replace=True)
    with volumes.open("v", "r+b") as disk:
        with pytest.raises(copygate.BusyError, match="open"):
            volumes.link("v", f"rbd:{new}", replace=True)
        disk.write(OLD)
    assert volumes.get("v").link == before.link
    assert volumes.link("v", f"rbd:{new}", replace=True).uuid == before.uuid
    assert volumes.link("v", f"rbd:{new}", replace=True, ceph_user=USER).link.ceph_user == USER
    volumes.link("old", f"rbd:{old}")
    assert same(read(volumes) + read(volumes, "old"), NEW + OLD)


def test_replacement_stops_a_frozen_writer_and_reader(stack, ceph, volumes, make):
    old, new = make(OLD), make(NEW)
    volumes.link("v", f"rbd:{old}")
    gateways = [stack.gateway("v") for _ in range(2)]
    writer, reader = (libnbd.connect(gateway.uri) for gateway in gateways)
    writer.pwrite(OLD, 0)
    reader.pread(4096, 0)
    address = volumes.get("v").link.writer
    with hanging(*(gateway.daemon for gateway in gateways)):
        wait_until(lambda: not volumes.details("v").clients, "the leases", interval=1)
        volumes.link("v", f"rbd:{new}", replace=True)
        assert address in ceph.ceph("osd", "blocklist", "ls")
    for stopped in (lambda: writer.pwrite(b"x" * 4096, 0), lambda: reader.pread(4096, 0)):
        with pytest.raises(libnbd.nbd.Error):
            stopped()
    assert same(read(volumes), NEW)


def test_read_only_user_serves_a_snapshot_until_it_is_removed(ceph, volumes, client, make, reader):
    image = make(OLD)
    ceph.rbd("snap", "create", f"{image}@s")
    volumes.link("v", f"rbd:{image}@s", ceph_user=reader)
    with client.open_volume("v") as snapshot:
        assert same(snapshot.pread(MIB, 0), OLD)
        ceph.rbd("snap", "rm", f"{image}@s")
        with pytest.raises(copygate.NotFoundError):
            snapshot.pread(MIB, 0)


def test_snapshot_is_replaced_only_after_its_removal(ceph, volumes, make):
    old, new = make(OLD), make(NEW)
    for image in (old, new):
        ceph.rbd("snap", "create", f"{image}@s")
    volumes.link("v", f"rbd:{old}@s")
    with pytest.raises(copygate.InvalidArgumentError, match="removed"):
        volumes.link("v", f"rbd:{new}@s", replace=True)
    ceph.rbd("snap", "rm", f"{old}@s")
    volumes.link("v", f"rbd:{new}@s", replace=True)
    assert same(read(volumes), NEW)


def test_removed_former_parent_is_neither_read_nor_copied(ceph, volumes, client, make, reader):
    template = make(OLD * 8)
    child = clone(ceph, clone(ceph, template, f"{template}-1"), f"{template}-2")
    volumes.link("v", f"rbd:{child}")
    volumes.link("s", f"rbd:{template}-1@s", ceph_user=reader)
    with (
        client.open_volume("v") as writer,
        client.open_volume("v", read_only=True) as other,
        client.open_volume("s") as snapshot,
    ):
        writer.pwrite(NEW * 4, 0)
        ceph.rbd("flatten", f"{template}-1")
        assert same(other.pread(8 * MIB, 0), NEW * 4 + OLD * 4)
        ceph.rbd("snap", "rm", f"{template}@s")
        ceph.rbd("rm", template)
        for call in (
            lambda: writer.pwrite(b"x" * 4096, 4 * MIB),
            lambda: other.pread(MIB, 4 * MIB),
            lambda: snapshot.pread(MIB, 0),
        ):
            with pytest.raises(copygate.FencedError):
                call()
    assert same(read(volumes), NEW * 4 + OLD * 4)


def test_failed_open_of_a_server_leaves_no_session(stack, ceph, volumes, make):
    image = make(OLD)
    volumes.link("v", f"rbd:{image}")
    gateway = stack.gateway("v")
    ceph.rbd("rm", image)
    with pytest.raises(libnbd.nbd.Error):
        libnbd.connect(gateway.uri)
    assert volumes.list()[0].condition.summary == "image not monitored"
    details = volumes.details("v")
    assert not details.clients
    assert "removed" in details.link_error
    assert details.condition.level == "warning"
