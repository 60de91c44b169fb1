# SPDX-License-Identifier: BSD-3-Clause
"""The CSI node service with real file systems. So that it needs no kernel with NBD, the devices are
loop devices on nbdfuse. tests/vm/test_csi.py uses the real ones."""

import contextlib
import os
import subprocess
import threading
from pathlib import Path

import pytest
from support import mounts
from support.csi import GIB, MIB, Kubelet, block, mount, session_of, status
from support.tools import run
from support.waiting import wait_until

from gateway.csi import filesystems, server
from gateway.csi.catalog import Catalog
from gateway.csi.controller import Controller
from gateway.csi.node import Node
from gateway.csi.reaper import Reaper
from gateway.errors import BusyError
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
        place = self.directory / f"fuse{len(self.stack.gateways)}"
        device = mounts.device(gateway.uri, place, *["--read-only"] * read_only)
        self.attached[volume] = Path(undo.enter_context(device)), undo
        admit()
        return self.path(volume)

    def grow(self, volume, size):
        """nbdfuse cannot grow."""

    def detach(self, volume):
        if volume in self.attached:
            try:
                os.close(os.open(self.path(volume), os.O_RDONLY | os.O_EXCL))
            except OSError as error:
                raise BusyError("the device is in use") from error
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
        kubelet.catalog = catalog
        kubelet.NodeGetInfo()
        yield kubelet
        running.stop(0).wait()
        for path in root.iterdir():
            run("umount", path, status=None)
            with contextlib.suppress(OSError):
                path.rmdir()
        for _, undo in devices.attached.values():
            undo.close()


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
    start(node, volume, "pod", mount(kind, "discard"))  # mountOptions were edited
    with status("ALREADY_EXISTS"):
        node.stage(volume, mount(kind, "ro"))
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
    for path in ("reader", "volumeDevices/pv/dev"):
        assert node.grow(volume, path) == node.stats(volume, path).usage[0].total == 64 * MIB
    stop(node, volume, "pod")
    assert not run("losetup", "--associated", loop).stdout
    with status("NOT_FOUND"):
        node.stats(volume, "pod")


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


def test_volume_is_unstaged_while_another_mount_namespace_has_its_mounts(node):
    volume = node.create("v")
    (start(node, volume, "pod") / "file").write_text("data")
    words = ["unshare", "--mount", "sh", "-c", "echo; cat"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as collector:
        collector.stdout.readline()
        stop(node, volume, "pod")
        assert node.devices.path(volume) is None
        assert (start(node, volume, "pod") / "file").read_text() == "data"


@pytest.mark.parametrize(("kind", "flags"), [("ext4", []), ("xfs", ["norecovery"])])
def test_snapshot_of_a_mounted_volume_is_restored_for_readers(node, kind, flags):
    volume = node.create("v", capability=mount(kind))
    with (start(node, volume, "pod", mount(kind)) / "file").open("wb", buffering=0) as file:
        file.write(b"synced")
        os.fsync(file.fileno())
    readers = mount(kind, *flags, mode="MULTI_NODE_READER_ONLY")
    copy = node.create("copy", GIB, readers, snapshot=node.snapshot("snap", volume))
    for _ in range(2):
        pod = start(node, copy, "reader", readers)
        assert (pod / "file").read_text() == "synced"
        assert not node.stats(copy, "reader").volume_condition.abnormal
        with pytest.raises(OSError, match="Read-only"):
            (pod / "new").touch()
        node.take(copy, "reader")
        node.unstage(copy)
    node.unpublish(copy, "a")
    assert node.cluster.volumes.get(copy).allocated == 0

    def is_clean():
        Reaper(node.catalog, recycle=True).sweep()
        return not node.cluster.snapshots.list(copy) and not node.cluster.volumes.list_deleted()

    wait_until(is_clean)
    assert len(node.cluster.volumes.list("kubernetes")) == 2


def test_every_ext4_claim_has_a_journal(node, tmp_path):
    (tmp_path / "files").mkdir()
    (tmp_path / "files/file").write_bytes(data := os.urandom(3 * MIB))
    run("mkfs.ext4", "-q", "-b", "4096", "-d", tmp_path / "files", tmp_path / "image", "4M")
    blank, formatted = (node.create(name, 4 * MIB, block()) for name in ("blank", "formatted"))
    with node.cluster.volumes.open(formatted, "r+b") as file:
        file.write((tmp_path / "image").read_bytes())
    for number, volume in enumerate([node.create("new", MIB), blank, formatted]):
        pod = start(node, volume, f"pod{number}")
        assert "has_journal" in run("dumpe2fs", "-h", node.devices.path(volume)).stdout
    assert ((pod / "file").read_bytes() == data) is True
    node.cluster.volumes.create("existing", "4M")
    with status("FAILED_PRECONDITION", "too small"):
        start(node, "existing", "pod")


@pytest.mark.parametrize(
    ("kind", "fault"),
    [("ext4", "umount"), ("ext4", "mount -o remount,ro"), ("xfs", "xfs_io -x -c shutdown")],
)
def test_failed_file_system_is_reported_and_mounted_again_for_the_next_pod(node, kind, fault):
    volume = node.create("v", capability=mount(kind))
    pod = start(node, volume, "pod", mount(kind))
    (pod / "file").write_text("data")
    run("sync", "-f", pod)
    run(*fault.split(), node.staging(volume))
    assert node.stats(volume, "pod").volume_condition.abnormal
    with status("FAILED_PRECONDITION", "has failed"):
        node.give(volume, "next", mount(kind))
    node.take(volume, "pod")
    with Path(node.give(volume, "next", mount(kind)), "file").open("r+") as file:
        assert file.read() == "data"


def test_node_answers_without_the_mds_and_registers_later(stack, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("gateway.csi.registration.WAIT_S", 0.1)
    stack.mds.kill()
    with session_of(stack) as session:
        catalog = Catalog(session, "kubernetes")
        assert Node(catalog, "new", None, tmp_path).node_get_info(None).node_id == "new"
        wait_until(lambda: "cannot register" in caplog.text)
        stack.mds.start()
        wait_until(lambda: all(one.name != "registration" for one in threading.enumerate()))
        assert catalog.get("node/new") is not None


def test_volume_with_an_open_file_is_synced_before_it_is_disconnected(node, monkeypatch):
    volume, detach = node.create("v"), node.devices.detach
    pod = start(node, volume, "pod")
    daemon = node.devices.stack.gateways[-1].daemon

    def detach_or_disconnect(name, force=False):
        return daemon.kill() if force else detach(name)

    monkeypatch.setattr("gateway.csi.staging.RELEASE_TIMEOUT_S", 0.5)
    monkeypatch.setattr(node.devices, "detach", detach_or_disconnect)
    (pod / "file").write_text("unsynced")
    with (pod / "file").open():
        stop(node, volume, "pod")
        with status("ABORTED", "still held"):
            start(node, volume, "pod")
    assert (start(node, volume, "pod") / "file").read_text() == "unsynced"
