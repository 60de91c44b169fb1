# SPDX-License-Identifier: BSD-3-Clause
# ruff: noqa: F401, F811
"""librbd crashes or reads zeros after it has failed to open the migrated parent of a clone."""

import os

import pytest
from support import libnbd
from support.ceph import OSD_CAPS, POOL, USER
from support.process import says
from support.tools import run, same
from support.waiting import wait_until

from ceph.test_holes import KIB, MIB, SIZE, _clone, _clone_with_data_in, _content, _write, client
from ceph.test_takeover import pause_library, start
from gateway import errors


class Served:
    """An NBD server for a clone. It stops at `step` between `pause` and `resume`."""

    def __init__(self, stack, library, step, capabilities):
        ceph = self.ceph = stack.ceph
        self.new_pool = ceph.create_pool()
        self.parent = f"{POOL}/{ceph.create_image(SIZE)}"
        _write(ceph, self.parent, (0, MIB))
        self.image = _clone(ceph, self.parent)
        user = ceph.create_user(OSD_CAPS + capabilities.format(new=self.new_pool))
        stack.copygate("volume", "link", "disk", f"rbd:{self.image}", "--ceph-user", user)
        self._go_on = stack.folder / "go-on"
        self.resume()
        gateway = stack.gateway_daemon("disk")
        self.daemon = gateway.daemon
        self.daemon.environment |= {
            "LD_PRELOAD": f"{os.environ.get('LD_PRELOAD', '')} {library}",
            "PAUSE_AT": step,
            "PAUSE_UNTIL": str(self._go_on),
        }
        self.daemon.start()
        self.handle = libnbd.nbd.NBD()
        self.handle.add_meta_context("base:allocation")
        self.handle.connect_uri(gateway.uri)
        assert self.handle.pread(KIB, 0) == b"\7" * KIB

    def pause(self):
        self._go_on.unlink()

    def resume(self):
        self._go_on.touch()

    def wait_for(self, words):
        wait_until(lambda: says(self.daemon.log, words), words)

    def migrate(self):
        self.ceph.rbd("migration", "prepare", self.parent, f"{self.new_pool}/parent")

    def assert_stopped(self, reason):
        with pytest.raises(libnbd.nbd.Error):
            self.handle.pread(KIB, 0)
        assert self.handle.aio_is_ready()
        self.daemon.stop()
        assert says(self.daemon.log, reason)


def _lose_parent(served, start):
    """Makes librbd itself refresh the image, and fail to open the new parent."""
    ceph = served.ceph
    served.wait_for("paused")
    served.migrate()
    # A request to the lock's owner makes every librbd refresh. This one changes nothing.
    commands = (f"--cmd=write {8 * MIB} 1", "--cmd=sleep 3600000")
    start("owner", "qemu-io", "-f", "raw", *commands, f"rbd:{served.image}")
    wait_until(lambda: ceph.rbd("lock", "ls", served.image), "the lock")
    assert (
        "quota"
        in run("rbd", "snap", "create", f"{served.image}@s", env=ceph.env, status=None).stderr
    )
    served.resume()


# The new parent's header can be read, but that is not enough to open it.
HEADER_ONLY = ", allow rx pool={new} object_prefix rbd_header."


def _served_at_its_snapshot_limit(stack, library, step, capabilities=HEADER_ONLY):
    served = Served(stack, library, step, capabilities)
    stack.ceph.rbd("snap", "create", f"{served.image}@only")
    stack.ceph.rbd("snap", "limit", "set", "--limit", "1", served.image)
    return served


def test_refresh_that_fails_inside_librbd_stops_the_volume(stack, pause_library, start):
    served = _served_at_its_snapshot_limit(stack, pause_library, "verify")
    served.pause()
    _lose_parent(served, start)
    served.assert_stopped("new parent")


def test_read_in_flight_fails_when_librbd_loses_the_parent(stack, ceph, pause_library, start):
    if ceph.rbd("--version").startswith("ceph version 16."):
        pytest.skip("librbd 16 aborts on this read")
    stack.restart_mds(lease_s=600)  # the read would be repeated after the lease
    served = _served_at_its_snapshot_limit(stack, pause_library, "read")
    served.pause()
    read = served.handle.aio_pread(libnbd.nbd.Buffer(KIB), 0)
    _lose_parent(served, start)
    with pytest.raises(libnbd.nbd.Error):
        while not served.handle.aio_command_completed(read):
            served.handle.poll(-1)
    served.assert_stopped("new parent")


def test_librbd_keeps_its_parent_if_the_new_pool_is_unreadable(stack, pause_library, start):
    served = _served_at_its_snapshot_limit(stack, pause_library, "read", "")
    served.pause()
    served.handle.aio_pread(libnbd.nbd.Buffer(KIB), 0)
    _lose_parent(served, start)
    served.assert_stopped(f"pool={served.new_pool}")


def test_block_status_checks_a_new_parent_before_librbd_does(stack, pause_library):
    served = Served(stack, pause_library, "status", "")
    served.pause()
    served.handle.aio_block_status(KIB, 0, lambda *_: 0)
    served.wait_for("paused")
    served.migrate()
    served.resume()
    served.assert_stopped(f"pool={served.new_pool}")
    assert not says(served.daemon.log, "changed header")


def test_writer_without_a_parent_does_not_keep_the_lock(stack, ceph, client, tmp_path):
    """As its owner, librbd would run the flatten."""
    image = _clone_with_data_in(ceph, POOL)
    content = _content(ceph, image, tmp_path)
    stack.copygate("volume", "link", "disk", f"rbd:{image}", "--ceph-user", USER)
    with client.open_volume("disk") as writer:
        parent = image.removesuffix("-clone")
        ceph.rbd("migration", "prepare", parent, f"{ceph.create_pool()}/parent")
        with pytest.raises(errors.FencedError):
            writer.pread(KIB, 0)
        ceph.rbd("flatten", image)
    assert same(_content(ceph, image, tmp_path), content)
