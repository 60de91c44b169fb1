# SPDX-License-Identifier: BSD-3-Clause
"""What pods with shared claims see when processes fail."""

import contextlib
import errno
import os
import signal
import subprocess

import pytest
from support.csi import controller, mount, status
from support.csi_shared import MANY, descendants, kubernetes
from support.fs import needs_fuse, opened, raises_errno
from support.process import says
from support.waiting import wait_until

from gateway.csi.shared import name_of

pytestmark = needs_fuse


@pytest.fixture(scope="module")
def kube(tmp_path_factory):
    with kubernetes(tmp_path_factory.mktemp("shared"), "--lease", "10s") as made:
        yield made


@contextlib.contextmanager
def container(propagation="private"):
    """A shell in a copy of the mount namespace. Yields a function that reads a file there."""
    words = ["unshare", "--mount", f"--propagation={propagation}", "env", "LC_ALL=C", "sh"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as shell:

        def read(path):
            print(f"echo $(cat {path} 2>&1)", file=shell.stdin, flush=True)
            return shell.stdout.readline().strip()

        read(os.devnull)
        yield read


def wait_for_repair(node, volume, *pods):
    def is_repaired():
        return not any(node.stats(volume, pod).volume_condition.abnormal for pod in pods)

    wait_until(is_repaired, interval=0.5)


def test_new_containers_work_after_the_mounts_have_restarted(kube):
    node, volume = kube.a, kube.claim("restart")
    writer, reader = node.use(volume, "writer"), node.use(volume, "reader", readonly=True)
    (writer / "file").write_text("closed")
    for end in (node.kill_mounts, node.mounts.stop):
        with container() as running, container("slave") as following:
            end()
            with raises_errno(errno.ENOTCONN, errno.ECONNABORTED):
                (writer / "new").write_text("x")
            assert node.stats(volume, "writer").volume_condition.abnormal
            node.driver.kill()
            node.driver.start()
            node.mounts.start()
            wait_for_repair(node, volume, "writer", "reader")
            assert "not connected" in running(writer / "file")
            assert following(writer / "file") == "closed"
        with container() as restarted:
            assert restarted(writer / "file") == "closed"
        (writer / "new").write_text("x")
        with raises_errno(errno.EROFS):
            (reader / "new").write_text("x")
    node.leave(volume, "writer", "reader")


def test_pods_are_deleted_and_recreated_around_a_stop_of_the_mounts(kube):
    node, volume = kube.a, kube.claim("stop")
    with opened(node.use(volume, "old") / "file", os.O_WRONLY | os.O_CREAT) as file:
        os.write(file, b"not synced")
        assert node.mounts.stop() == 0
    assert kube.systems.get(name_of(volume)).mounts == ()
    node.take(volume, "old")
    with status("UNAVAILABLE", "shared.enabled"):
        node.give(volume, "new", MANY)
    node.mounts.start()
    node.give(volume, "new", MANY)  # the kubelet does not stage again
    assert (node.root / "new/file").read_text() == "not synced"
    node.kill_mounts()
    node.leave(volume, "new")
    node.mounts.start()
    assert (node.use(volume, "third") / "file").read_text() == "not synced"
    node.leave(volume, "third")


def test_mount_that_has_lost_its_lease_is_replaced(kube):
    node, volume = kube.b, kube.claim("lease")
    (node.use(volume, "lease") / "file").write_text("x")
    process = next(descendants(node.mounts.pid))
    os.kill(process, signal.SIGSTOP)
    wait_until(lambda: not kube.systems.get(name_of(volume)).mounts, interval=0.5)
    os.kill(process, signal.SIGCONT)
    wait_for_repair(node, volume, "lease")
    assert (node.root / "lease/file").read_text() == "x"
    node.leave(volume, "lease")


def test_claim_comes_free_while_another_namespace_has_its_mount(kube):
    volume = kube.claim("collected")
    kube.a.use(volume, "collected")
    with container():
        kube.a.leave(volume, "collected")
        kube.driver.DeleteVolume(volume_id=volume)
    assert name_of(volume) not in [one.name for one in kube.systems.list()]


def test_outage_replaces_no_mount_and_lets_pods_be_deleted(kube):
    volume = kube.claim("outage")
    path = kube.a.use(volume, "outage")
    reader = kube.b.use(volume, "outage", mount("", "noexec", mode="MULTI_NODE_READER_ONLY"))
    assert not ~os.statvfs(reader).f_flag & (os.ST_RDONLY | os.ST_NOEXEC)
    with opened(path / "file", os.O_WRONLY | os.O_CREAT | os.O_SYNC) as file:
        kube.service.kill()
        assert "respond" in kube.a.stats(volume, "outage").volume_condition.message
        kube.b.leave(volume, "outage")
        assert kube.a.driver.stop() == 0
        kube.service.start()
        kube.a.driver.start()
        os.write(file, b"x")
    assert (path / "file").read_text() == "x"
    kube.a.leave(volume, "outage")


def test_driver_that_starts_during_an_outage_of_the_mds_is_ready_after_it(kube, tmp_path):
    ready = tmp_path / "ready"
    kube.stack.mds.kill()
    with controller(kube.stack, "--ready-file", ready, name="late") as driver:
        wait_until(lambda: says(driver.daemon.log, "not ready"))
        assert not ready.exists()
        kube.stack.mds.start()
        wait_until(ready.exists)
