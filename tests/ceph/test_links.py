# SPDX-License-Identifier: BSD-3-Clause
"""Linking, unlinking, importing and exporting, against a real Ceph cluster."""

import gzip
import random
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import copygate
import pytest
from support import libnbd
from support.ceph import USER
from support.process import free_port, runs
from support.stack import hanging, processes_of
from support.tools import COPYGATE, same
from support.waiting import LIMIT_S, wait_until

MIB = 1 << 20
DATA = random.Random(1).randbytes(MIB)


@pytest.fixture
def cluster(stack):
    with copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}") as made:
        yield made


@pytest.fixture
def image(ceph, cluster):
    """The image of the volume /v. It has 8 MiB and begins with DATA."""
    name = ceph.create_image("8M")
    cluster.volumes.link("v", f"rbd:rbd/{name}", ceph_user=USER)
    with cluster.volumes.open("v", "r+b") as disk:
        disk.write(DATA)
    return name


@pytest.fixture
def content(ceph, tmp_path):
    """Reads an image with `rbd`."""

    def read(name):
        (file := tmp_path / "content").unlink(missing_ok=True)
        ceph.rbd("export", name, file)
        return file.read_bytes()

    return read


def start_writer(stack):
    gateway = stack.gateway("v")
    handle = libnbd.connect(gateway.uri)
    handle.pwrite(DATA, 0)
    return gateway.daemon, handle


def await_expiry(cluster):
    wait_until(lambda: not cluster.volumes.details("v").clients, "the lease", interval=1)


def test_image_outlasts_deletion_and_unlinking(stack, cluster, image, content):
    volumes = cluster.volumes
    volumes.delete("v")
    first = volumes.recover("v")
    for command in (("unlink", "v"), ("delete", "v", "--permanent")):
        stack.copygate("volume", *command)
        assert not volumes.list()
        assert volumes.link("v", f"rbd:rbd/{image}").uuid != first.uuid
    assert content(image).startswith(DATA)
    volumes.create("own", "1G")
    stack.copygate("volume", "unlink", "own", "--force", status=2)


def test_listings_show_the_image_and_its_present_size(stack, ceph, image):
    for command in (("list",), ("list", "--used"), ("info", "v")):
        assert f"rbd:rbd/{image}" in stack.copygate("volume", *command).stdout
    ceph.rbd("resize", image, "--size", "16M")
    info = stack.copygate_json("volume", "info", "v")
    assert (info["size"], info["pool"], info["link"]["fsid"]) == (16 * MIB, None, ceph.fsid)
    assert MIB <= info["used"] <= 4 * MIB


def test_renamed_image_in_use_keeps_its_only_link(cluster, ceph, image):
    volumes = cluster.volumes
    ceph.rbd("rename", image, f"{image} é")
    with volumes.open("v", "r+b"):
        assert volumes.link("v", f"rbd:rbd/{image} é", ceph_user=f"client.{USER}").link.writer
        with pytest.raises(copygate.ExistsError, match="/v"):
            volumes.link("w", f"rbd:rbd/{image} é")
        with pytest.raises(copygate.BusyError):
            volumes.unlink("v", force=True)


def test_snapshot_of_an_image_in_use_is_linked_read_only(cluster, ceph, image):
    with cluster.volumes.open("v", "r+b") as disk:
        ceph.rbd("snap", "create", f"{image}@s")
        disk.write(b"later")
        cluster.volumes.link("s", f"rbd:rbd/{image}@s")
    with cluster.volumes.open("s") as disk:
        assert same(disk.read(MIB), DATA)
    with pytest.raises(copygate.InvalidArgumentError, match="read-only"):
        cluster.volumes.open("s", "r+b")


def test_image_in_a_namespace_is_linked(cluster, ceph, image):
    ceph.rbd("namespace", "create", "rbd/tenant")
    ceph.rbd("create", "--size", "4M", f"rbd/tenant/{image}")
    assert cluster.volumes.link("w", f"rbd:rbd/tenant/{image}").size == 4 * MIB


def test_unsuitable_image_leaves_no_volume(cluster, ceph):
    locked, watched, cached = (ceph.create_image("8M") for _ in range(3))
    ceph.rbd("lock", "add", locked, "mine")
    ceph.rbd("config", "image", "set", cached, "rbd_cache", "true")
    cases = {
        f"rbd/{locked}": "in use",
        f"rbd/{watched}": "in use",
        f"rbd/{cached}": "rbd_cache",
        f"rbd/{ceph.create_image('8M', '--image-feature', 'layering')}": "exclusive-lock",
        f"rbd/{ceph.create_image(MIB + 1)}": "512",
        f"rbd/{cached}@absent": "no such snapshot",
        f"rbd/absent/{cached}": "no such image",
        "absent/disk": "no such pool",
    }
    with subprocess.Popen(["rbd", "watch", watched], stdin=subprocess.PIPE, env=ceph.env):
        wait_until(lambda: "watcher=" in ceph.rbd("status", watched), "the watch")
        for name, reason in cases.items():
            with pytest.raises(copygate.CopygateError, match=reason):
                cluster.volumes.link("v", f"rbd:{name}")
            assert not cluster.volumes.list()


def test_wrong_client_setup_is_explained(cluster, image, monkeypatch, tmp_path):
    with pytest.raises(copygate.AccessError, match="nobody"):
        cluster.volumes.link("w", f"rbd:rbd/{image}", ceph_user="nobody")
    (tmp_path / "librbd.so.1").touch()
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    with pytest.raises(copygate.ConfigError) as raised:
        cluster.volumes.link("w", f"rbd:rbd/{image}")
    assert "librbd1" in raised.value.hint


def test_link_without_a_monitor_ends_by_timeout_or_interrupt(stack):
    stack.env = stack.env | {"CEPH_ARGS": f"--mon-host v2:127.0.0.1:{free_port()}"}
    arguments = ("volume", "link", "v", "rbd:rbd/disk")
    assert "timed out" in stack.copygate(*arguments, status=8).stderr
    where = ("--mds", stack.mds_address, "--mds-grpc", f"127.0.0.1:{stack.grpc_ports[0]}")
    with subprocess.Popen([COPYGATE, *where, *arguments], env=stack.env) as cli:
        [probe] = wait_until(lambda: set(processes_of(cli.pid)) - {cli.pid}, "the lookup")
        time.sleep(0.5)  # interrupt the wait, not the start of the child
        cli.send_signal(signal.SIGINT)
        assert cli.wait(LIMIT_S) == 130
    assert not runs(probe)


@pytest.mark.parametrize("command", ["unlink", "delete"])
def test_removal_fences_a_frozen_gateway(stack, cluster, ceph, image, content, *, command):
    daemon, handle = start_writer(stack)
    writer = cluster.volumes.get("v").link.writer
    with hanging(daemon):
        await_expiry(cluster)
        stack.copygate("volume", command, "v")
        assert writer in ceph.ceph("osd", "blocklist", "ls")
    with pytest.raises(libnbd.nbd.Error):
        handle.pwrite(b"x" * 4096, 0)
    daemon.kill()
    assert content(image).startswith(DATA)
    assert not ceph.rbd("lock", "list", image)


def test_crashed_gateway_of_a_removed_image_requires_force(stack, cluster, ceph, image):
    daemon, _handle = start_writer(stack)
    daemon.kill()
    ceph.ceph("osd", "blocklist", "add", cluster.volumes.get("v").link.writer)
    ceph.rbd("rm", image)
    await_expiry(cluster)
    assert "--force" in stack.copygate("volume", "unlink", "v", status=None).stderr
    assert "not fenced" in stack.copygate("volume", "unlink", "v", "--force").stderr
    assert not cluster.volumes.list()


@pytest.mark.parametrize("name", ["disk.raw", "disk.raw.gz"])
def test_import_overwrites_the_image_and_keeps_the_link(
    cluster, ceph, image, content, tmp_path, *, name
):
    wanted, before = bytes(9 * MIB) + DATA + b"odd", cluster.volumes.get("v")
    (file := tmp_path / name).write_bytes(gzip.compress(wanted) if "gz" in name else wanted)
    with pytest.raises(copygate.InvalidArgumentError, match="larger"):
        cluster.images.import_image(file, "v", overwrite=True)
    assert content(image).startswith(DATA)
    ceph.rbd("resize", image, "--size", "12M")
    cluster.images.import_image(file, "v", overwrite=True)
    assert [(v.uuid, v.link) for v in cluster.volumes.list()] == [(before.uuid, before.link)]
    assert same(content(image), wanted.ljust(12 * MIB, b"\0"))


def test_export_and_import_cover_the_parent_of_a_clone(cluster, ceph, image, content, tmp_path):
    clone, file = f"{image}-clone", tmp_path / "disk.raw"
    ceph.rbd("snap", "create", f"{image}@s")
    ceph.rbd("clone", "--rbd-default-clone-format", "2", f"{image}@s", clone)
    cluster.volumes.link("c", f"rbd:rbd/{clone}")
    cluster.images.export_image("c", file)
    assert same(file.read_bytes(), DATA + bytes(7 * MIB))
    file.write_bytes(bytes(7 * MIB) + DATA)
    cluster.images.import_image(file, "c", overwrite=True)
    assert same(content(clone), file.read_bytes())


def test_export_fails_if_another_ceph_client_writes(cluster, ceph, image, tmp_path):
    def write(now):
        if now.step == "export" and now.done == now.total:
            ceph.rbd("bench", image, "--io-type", "write", "--io-total", "4K")

    with pytest.raises(copygate.BusyError, match=r"changed during.*rbd snap"):
        cluster.images.export_image("v", tmp_path / "disk.raw", progress=write)
    assert not (tmp_path / "disk.raw").exists()


def test_mixed_cluster_serves_links_after_recovery_and_without_chunkservers(stack, cluster, image):
    chunkserver = stack.add_chunkserver()
    stack.wait_for_leaders()
    cluster.volumes.create("own", "8M")
    with cluster.volumes.open("own", "r+b") as disk:
        disk.write(DATA)
    stack.copygate("mds", "recover")
    with hanging(chunkserver):
        used = cluster.volumes.used("own", "v")
        assert used["/own"] is None
        assert used["/v"] >= MIB
        with cluster.volumes.open("v", "r+b") as disk:
            assert same(disk.read(MIB), DATA)
            disk.write(DATA)


def test_restored_metadata_admits_no_second_writer(stack, cluster, image, content, tmp_path):
    mds = ("mds", "--data", stack.folder / "mds")
    stack.copygate(*mds, "backup", tmp_path / "backup.db")
    daemon, _handle = start_writer(stack)
    with hanging(daemon):
        stack.mds.stop()
        stack.copygate(*mds, "restore", tmp_path / "backup.db", "--set-aside")
        stack.mds.start()
        stack.copygate("mds", "recover", "--dry-run")
        stack.copygate("mds", "recover")
        with pytest.raises(copygate.BusyError, match="rbd lock rm"):
            cluster.volumes.open("v", "r+b", take_over=True)
    daemon.stop()
    with cluster.volumes.open("v", "r+b") as disk:
        disk.write(b"new")
    assert content(image).startswith(b"new" + DATA[3:])


def test_export_outlasts_the_grace_of_a_silent_osd(cluster, ceph, image, tmp_path):
    with ThreadPoolExecutor() as threads:
        with hanging(*ceph.osds):
            export = threads.submit(cluster.images.export_image, "v", tmp_path / "disk.raw")
            time.sleep(27)
        export.result()
    assert (tmp_path / "disk.raw").read_bytes().startswith(DATA)
