# SPDX-License-Identifier: BSD-3-Clause
"""The CSI node service with real file systems. So that it needs no kernel with NBD, the devices are
loop devices on nbdfuse. tests/vm/test_csi.py uses the real ones."""

import contextlib
import os
import shutil
from pathlib import Path

import pytest
from support import mounts
from support.csi import GIB, MIB, Kubelet, block, mount, session_of, status
from support.tools import run

from gateway.csi import filesystems, server
from gateway.csi.catalog import Catalog
from gateway.csi.controller import Controller
from gateway.csi.node import Node
from gateway.csi.reaper import Reaper
from gateway.library.connection import Connection
from gateway.rpc.endpoint import Endpoint


class LoopDevices:
    def __init__(self, stack, directory):
        self.stack, self.directory, self.attached = stack, directory, {}

    def path(self, volume):
        return self.attached.get(volume, (None,))[0]

    def trouble(self, volume):
        return ""

    def attach(self, volume, admit, *, read_only):
        undo, gateway = contextlib.ExitStack(), self.stack.gateway(volume)
        undo.callback(gateway.daemon.stop)
        undo.callback(shutil.rmtree, place := self.directory / f"fuse{len(self.stack.gateways)}")
        self.attached[volume] = Path(undo.enter_context(mounts.device(gateway.uri, place))), undo
        admit()
        return self.path(volume)

    def detach(self, volume):
        if volume in self.attached:
            self.attached.pop(volume)[1].close()


@pytest.fixture
def node(stack, tmp_path):
    if reason := mounts.missing():
        pytest.skip(reason)
    root, socket = tmp_path / "kubelet dir", str(stack.sockets / "node.sock")
    root.mkdir()
    with session_of(stack) as session:
        catalog, devices = Catalog(session, "kubernetes"), LoopDevices(stack, tmp_path)
        services = {
            "Controller": Controller(catalog, Reaper(catalog)),
            "Node": Node(catalog, "a", devices, tmp_path),
        }
        running = server.start(Endpoint(path=socket), services)
        kubelet = Kubelet(f"unix:{socket}", root)
        kubelet.cluster, kubelet.devices = Connection(session), devices
        kubelet.NodeGetInfo()
        yield kubelet
        running.stop(0).wait()
        for path in root.iterdir():
            run("umount", path, status=None)
        for volume in list(devices.attached):
            devices.detach(volume)


def start(node, volume, pod, capability=None, **context):
    node.publish(volume, "a", capability)
    node.stage(volume, capability, **context)
    return Path(node.give(volume, pod, capability))


def stop(node, volume, pod):
    node.take(volume, pod)
    node.unstage(volume)
    node.unpublish(volume, "a")


def mounted(path, column):
    return run("findmnt", "-no", column, path, status=None).stdout.split()


@pytest.mark.parametrize("kind", ["ext4", "xfs"])
def test_file_system_is_created_once_and_restored_beside_its_source(node, kind):
    capability = mount(kind, "noatime")
    volume = node.create("v", 300 * MIB, capability)
    for _ in range(2):
        pod = start(node, volume, "pod", capability)
    assert mounted(pod, "FSTYPE") == [kind]
    assert "noatime" in mounted(pod, "OPTIONS")[0]
    (pod / "file").write_text("data")
    run("sync", "-f", pod)
    space, inodes = node.stats(volume, "pod").usage
    assert 0 < space.available < space.total <= 300 * MIB
    assert inodes.used > 0

    reader = Path(node.give(volume, "reader", capability, readonly=True))
    with pytest.raises(OSError, match="Read-only"):
        (reader / "file").write_text("other")
    with status("ALREADY_EXISTS"):
        node.give(volume, "reader", capability)
    with status("ALREADY_EXISTS"):
        node.stage(volume, mount(kind))
    with status("FAILED_PRECONDITION", "still in use"):
        node.unstage(volume)
    node.take(volume, "reader")

    # ext4 needs CAP_SYS_RESOURCE to grow, which containers lack. The virtual machines test that.
    size = GIB if kind == "xfs" else 300 * MIB
    copy = node.create("copy", size, snapshot=node.snapshot("snap", volume))
    assert (start(node, copy, "second") / "file").read_text() == "data"
    assert node.stats(copy, "second").usage[0].total > 0.8 * size
    for _ in range(2):
        stop(node, volume, "pod")
    assert not pod.exists()
    assert node.devices.path(volume) is None
    assert (start(node, volume, "pod") / "file").read_text() == "data"


def test_device_with_any_content_is_never_formatted(node, tmp_path):
    def damaged(image):
        run("mkfs.ext4", "-q", image)
        with image.open("r+b") as file:
            file.write(bytes(4096))

    def last_byte(image):
        with image.open("r+b") as file:
            file.seek(-1, os.SEEK_END)
            file.write(b"x")

    for name, (fill, text) in {
        "ext2": (lambda image: run("mkfs.ext2", "-q", image), "contains ext2"),
        "swap": (lambda image: run("mkswap", image), "contains swap"),
        "table": (lambda image: run("sfdisk", image, stdin=b",\n"), "a partition table"),
        "damaged": (damaged, "no known file system"),
        "raw": (last_byte, "no known file system"),
    }.items():
        image, volume = tmp_path / name, node.create(name, 8 * MIB)
        image.write_bytes(bytes(8 * MIB))
        fill(image)
        with node.cluster.volumes.open(volume, "r+b") as file:
            file.write(image.read_bytes())
        for used in (volume, node.create(f"{name}-clone", 8 * MIB, clone=volume)):
            with status("FAILED_PRECONDITION", text):
                start(node, used, "pod", mount("ext4"))
            assert node.devices.path(used) is None
            with node.cluster.volumes.open(used) as file:
                assert (file.read() == image.read_bytes()) is True


def test_unreadable_device_is_never_formatted(node, monkeypatch):
    volume, attach = node.create("v"), node.devices.attach

    def attach_and_fail(*arguments, **options):
        device = attach(*arguments, **options)
        node.devices.stack.gateways[-1].daemon.kill()
        return device

    monkeypatch.setattr(node.devices, "attach", attach_and_fail)
    with status("INTERNAL", "dd failed"):
        start(node, volume, "pod")
    assert node.cluster.volumes.get(volume).allocated == 0


@pytest.mark.parametrize("kind", ["ext4", "xfs"])
def test_interrupted_format_is_repeated_but_a_finished_one_is_not(node, monkeypatch, kind):
    create = filesystems.create

    def half_create(device, *arguments, **options):
        create(device, *arguments, **options)
        run("dd", "if=/dev/urandom", f"of={device}", "bs=4k", "seek=1", "count=512", "conv=fsync")
        raise RuntimeError("the driver is killed")

    volume = node.create("v", 300 * MIB, fsType=kind)
    with monkeypatch.context() as patch, status("INTERNAL", "killed"):
        patch.setattr(filesystems, "create", half_create)
        start(node, volume, "pod", fs_type=kind)
    (start(node, volume, "pod", fs_type=kind) / "file").write_text("data")
    stop(node, volume, "pod")
    with status("FAILED_PRECONDITION", f"contains {kind}"):
        start(node, volume, "pod", mount("xfs" if kind == "ext4" else "ext4"))
    assert (start(node, volume, "pod") / "file").read_text() == "data"


def test_raw_device_is_published_untouched_and_read_only_on_request(node):
    volume = node.create("v", capability=block())
    pod = start(node, volume, "pod", block())
    with pod.open("r+b", buffering=0) as device:
        assert not any(device.read(MIB))
        os.pwrite(device.fileno(), b"data", 0)
        os.fsync(device.fileno())
    assert node.stats(volume, "pod").usage[0].total == 64 * MIB
    reader = Path(node.give(volume, "reader", block(), readonly=True))
    with reader.open("rb") as device:
        assert device.read(4) == b"data"
    with pytest.raises(PermissionError), reader.open("r+b", buffering=0) as device:
        device.write(b"x")
    loop = node.devices.path(volume)
    node.take(volume, "reader")
    stop(node, volume, "pod")
    assert not run("losetup", "--associated", loop).stdout


def test_node_refuses_what_the_controller_has_not_granted(node):
    volume, alone = node.create("v"), mount(mode="SINGLE_NODE_SINGLE_WRITER")
    with status("NOT_FOUND"):
        node.stage("kubernetes/absent")
    with status("FAILED_PRECONDITION", "not published"):
        node.stage(volume)
    node.publish(volume, "a", readonly=True)
    with status("FAILED_PRECONDITION", "has no file system"):
        node.stage(volume)
    node.unpublish(volume, "a")
    with status("INTERNAL", "mount options"):
        start(node, volume, "pod", mount("", "nonsense"))
    with status("FAILED_PRECONDITION", "not staged"):
        node.give(volume, "pod")
    with status("FAILED_PRECONDITION", "only one node"):
        node.stage(volume, mount(mode="MULTI_NODE_MULTI_WRITER"))

    start(node, volume, "pod", alone)
    with status("FAILED_PRECONDITION", "for one pod"):
        node.give(volume, "second", alone)
    assert not node.stats(volume, "pod").volume_condition.abnormal
    node.unpublish(volume, "a")
    node.publish(volume, "a", alone)
    assert "withdrawn" in node.stats(volume, "pod").volume_condition.message
    with status("FAILED_PRECONDITION", "still in use"):
        node.stage(volume, alone)
    node.take(volume, "pod")
    start(node, volume, "pod", alone)
    assert not node.stats(volume, "pod").volume_condition.abnormal


def test_unpublishing_never_deletes_files(node):
    (node.root / "pod").mkdir()
    (node.root / "pod/file").write_text("data")
    with status("INTERNAL", "not empty"):
        node.take("v", "pod")
    assert (node.root / "pod/file").exists()
