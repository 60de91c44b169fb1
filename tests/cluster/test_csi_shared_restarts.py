# SPDX-License-Identifier: BSD-3-Clause
"""What pods with shared claims see when processes fail."""

import contextlib
import errno
import os
import signal
import subprocess

import pytest
from support.csi import mount, status
from support.csi_shared import MANY, descendants, kubernetes
from support.fs import needs_fuse, opened, raises_errno
from support.process import free_address, says
from support.tools import run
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


def test_mount_that_has_lost_its_lease_works_again(kube):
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


def test_sub_path_that_another_node_has_deleted_is_stale(kube):
    """With ENOENT, the kubelet would skip the unmount, and the pod would never end."""
    volume, bound = kube.claim("sub"), kube.a.root / "sub-path"
    uncached = mount("", "cache-seconds=0", mode="MULTI_NODE_MULTI_WRITER")
    first, second = kube.a.use(volume, "sub", uncached), kube.b.use(volume, "sub")
    for directory in (first / "part", bound):
        directory.mkdir()
    run("mount", "--bind", first / "part", bound)
    with opened(first / "part", os.O_PATH) as held:
        (second / "part").rmdir()
        assert not (first / "part").exists()
        with raises_errno(errno.ESTALE):
            wait_until(lambda: not bound.stat())
        run("umount", bound)
        with raises_errno(errno.ENOENT):
            os.fstat(held)
    for node in (kube.a, kube.b):
        node.leave(volume, "sub")


def is_ready(daemon):
    return daemon.log.with_suffix(".ready").exists()


@pytest.mark.parametrize("wrong", ["--mds={}", "--identity=none", "--nbd-server=tcp:{}"])
def test_driver_with_a_wrong_setting_runs_but_is_not_ready(kube, wrong):
    driver = kube.b.driver
    wait_until(lambda: is_ready(driver))
    driver.stop()
    driver.argv.append(wrong.format(free_address()))
    driver.start().argv.pop()
    wait_until(lambda: says(driver.log, "not ready"))
    assert not is_ready(driver)
    assert driver.stop() == 0
    driver.start()


def test_outage_of_the_mds_delays_only_containers_that_start(kube):
    volume = kube.claim("mds")
    running, starting = ((node.driver, node.mounts) for node in (kube.a, kube.b))
    wait_until(lambda: all(map(is_ready, running)))
    with opened(kube.a.use(volume, "mds") / "file", os.O_WRONLY | os.O_CREAT | os.O_SYNC) as file:
        kube.stack.mds.kill()
        for daemon in starting:
            daemon.stop()
            daemon.start()
        wait_until(lambda: all(says(daemon.log, "not ready") for daemon in starting))
        assert list(map(is_ready, running + starting)) == [True, True, False, False]
        kube.stack.mds.start()
        wait_until(lambda: all(map(is_ready, starting)))
        os.write(file, b"x")
    kube.a.leave(volume, "mds")
