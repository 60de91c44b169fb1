# SPDX-License-Identifier: BSD-3-Clause
"""The CSI node service with a real kernel, on two machines."""

import contextlib
from pathlib import Path

import pytest
from support import vm
from support.csi import GIB, MIB, block, controller, mount, status
from support.csi_node import Node
from support.tools import ROOT, run
from support.waiting import LIMIT_S, wait_until

pytestmark = [pytest.mark.vm, pytest.mark.timeout(1900)]

WRITE = "dd if=/dev/urandom bs=64k count=16 oflag=direct conv=fsync status=none"


@pytest.fixture
def nodes(stack, tmp_path):
    if reason := vm.missing():
        pytest.skip(reason)
    made = []

    def boot(*names, kernel=None, by="nbd"):
        made.extend(Node(name, stack, tmp_path / name, kernel, by) for name in names)
        for node in made:
            node.wait_for_boot()
            node.start()
        return made

    yield boot
    for node in made:
        with contextlib.suppress(OSError, ValueError):
            print(node.run("tail -n 40 /run/*.log; dmesg | tail -n 20"))
        node.guest.power_off()


@pytest.fixture
def control(stack):
    with controller(stack) as client:
        yield client


def survives_restart(node, pod, *containers):
    """A write that begins while the containers are down completes, and nothing is lost."""
    before = node.run(f"sha256sum < {pod}/file")
    node.kill(*containers)
    node.run(f"rm -f /run/done; ({WRITE} of={pod}/late && touch /run/done) >/dev/null 2>&1 &")
    node.start(*containers)
    node.run("until [ -e /run/done ]; do sleep 0.2; done; echo 3 > /proc/sys/vm/drop_caches")
    assert node.run(f"sha256sum < {pod}/file") == before
    node.Probe()


def test_volumes_survive_restarts_growth_and_a_move_to_another_node(nodes, control):
    a, b = nodes("a", "b")
    kinds = {"ext4": mount("ext4", "noatime"), "xfs": mount("xfs"), "raw": block()}
    volumes = {name: control.create(name, 300 * MIB, kinds[name]) for name in kinds}
    files, sums = {"ext4": "ext4/file", "xfs": "xfs/file", "raw": "raw"}, {}

    def checksum(node, path):
        return node.run(f"dd if=/kubelet/{path} bs=1M count=1 iflag=direct status=none | sha256sum")

    for name, volume in volumes.items():
        a.use(control, volume, name, kinds[name])
        a.run(f"{WRITE} of=/kubelet/{files[name]}")
        sums[name] = checksum(a, files[name])
    assert a.run("findmnt -no FSTYPE /kubelet/ext4; findmnt -no FSTYPE /kubelet/xfs") == "ext4\nxfs"
    a.run(f"touch {a.give(volumes['xfs'], 'reader', kinds['xfs'], True)}/new", succeeds=False)
    a.take(volumes["xfs"], "reader")

    for containers in (["csi"], ["nbd"], ["nbd", "csi"]):
        survives_restart(a, "/kubelet/ext4", *containers)

    for name, volume in volumes.items():
        control.expand(volume, GIB)
        assert a.grow(volume, name) == GIB
        assert a.stats(volume, name).usage[0].total > 900 * MIB

    copy = control.create("copy", GIB, snapshot=control.snapshot("snap", volumes["xfs"]))
    a.run(f"{WRITE} of=/kubelet/xfs/file")
    a.use(control, copy, "copy")
    assert checksum(a, "copy/file") == sums["xfs"] != checksum(a, "xfs/file")
    sums["xfs"] = checksum(a, "xfs/file")
    a.leave(control, copy, "copy")
    copy = control.create("readers", GIB, snapshot=control.snapshot("mounted", volumes["xfs"]))
    readers = mount(mode="MULTI_NODE_READER_ONLY")
    assert a.use(control, copy, "copy", readers) == b.use(control, copy, "copy", readers)
    assert checksum(a, "copy/file") == checksum(b, "copy/file") == sums["xfs"]

    # Kubernetes gives up node a, which keeps running. One of its devices has never been written.
    idle = control.create("idle", capability=block())
    a.use(control, idle, "idle", block())
    with status("FAILED_PRECONDITION", "node a"):
        control.publish(volumes["ext4"], "b")
    for name, volume in volumes.items():
        control.unpublish(volume, "a")
        a.run(f"{WRITE} of=/kubelet/{files[name]}", succeeds=False)
        b.use(control, volume, name, kinds[name])
    control.unpublish(idle, "a")
    a.kill("nbd", "csi")
    a.start()
    a.run(f"{WRITE} of=/kubelet/idle", succeeds=False)
    for name, volume in volumes.items():
        assert checksum(b, files[name]) == sums[name]
        b.run(f"{WRITE} of=/kubelet/{files[name]}")
        assert a.stats(volume, name).volume_condition.abnormal
        assert not b.stats(volume, name).volume_condition.abnormal

    for name, volume in (volumes | {"idle": idle, "copy": copy}).items():
        a.leave(control, volume, name)
    wait_until(lambda: not a.run("cat /sys/block/nbd*/backend 2>/dev/null || true"))
    latest = checksum(b, "ext4/file")
    b.leave(control, volumes["ext4"], "ext4")
    a.use(control, volumes["ext4"], "ext4")
    assert checksum(a, "ext4/file") == latest


def test_volume_comes_free_while_another_pod_has_a_file_open(nodes, control):
    [node] = nodes("a")
    volume = control.create("v")
    pod = node.use(control, volume, "pod")
    node.run(f"echo unsynced > {pod}/file")
    holder = node.run(f"exec 3<{pod}/file; unshare --mount sleep 9999 >/dev/null 2>&1 & echo $!")
    node.leave(control, volume, "pod")
    node.unstage(volume)

    copy = control.create("copy", clone=volume)
    reader = node.use(control, copy, "reader", mount(mode="MULTI_NODE_READER_ONLY"))
    node.kill("nbd", "csi")
    node.start()
    assert node.run(f"cat {reader}/file") == "unsynced"
    node.leave(control, copy, "reader")

    with status("ABORTED", "still held"):
        node.use(control, volume, "pod")
    node.run(f"kill {holder}")
    assert node.run(f"cat {node.use(control, volume, 'pod')}/file") == "unsynced"


def test_ublk_volume_survives_a_restart_and_grows_when_it_is_staged_again(nodes, control):
    found = run(
        ROOT / "packaging/get-kernel.sh", "6.12", ROOT / "build/kernel", timeout=3 * LIMIT_S
    )
    [node] = nodes("a", kernel=Path(found.stdout.strip()), by="ublk")
    volume = control.create("v")
    pod = node.use(control, volume, "pod")
    assert "ublkb" in node.run(f"findmnt -no SOURCE {pod}")
    node.run(f"{WRITE} of={pod}/file")
    survives_restart(node, pod, "csi")

    control.expand(volume, GIB)
    with status("FAILED_PRECONDITION", "cannot grow"):
        node.grow(volume, "pod")
    node.leave(control, volume, "pod")
    node.use(control, volume, "pod")
    assert node.grow(volume, "pod") == GIB
    assert node.stats(volume, "pod").usage[0].total > 900 * MIB

    control.unpublish(volume, "a")
    node.run(f"{WRITE} of={pod}/file", succeeds=False)
    node.leave(control, volume, "pod")
