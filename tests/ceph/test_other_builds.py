# SPDX-License-Identifier: BSD-3-Clause
"""Builds of librbd that are newer than those checked, or whose imports cannot be redirected."""

import contextlib
import ctypes
import json
import subprocess
from pathlib import Path

import pytest
from support.ceph import POOL, USER
from support.libnbd import close, connect, nbd
from support.process import says
from support.tools import run
from support.waiting import wait_until

# Each is compiled into a librbd.so.1 that leaves everything else to the real one. The engine looks
# for the imports in the library that has rbd_version.
NO_REDIRECTION = "void rbd_version(void) {}"
NEWER = 'const char *_Z19ceph_version_to_strv(void) { return "20.2.5"; }'


def _serve(stack, directory, source):
    ctypes.CDLL("librbd.so.1")
    maps = Path("/proc/self/maps").read_text().split()
    real = directory / "librbd-real.so"
    compile_ = ("cc", "-shared", "-fPIC", "-xc", "-", "-o")
    run(*compile_, real, stdin=b"")
    needed = ("-Wl,--no-as-needed", f"-L{directory}", "-lrbd-real")
    run(*compile_, directory / "librbd.so.1", *needed, stdin=source.encode())
    real.unlink()
    real.symlink_to(next(word for word in maps if "/librbd.so.1" in word))
    server = stack.gateway_daemon("disk")
    # A forked helper of the tests would not see the variable.
    server.daemon.argv[:0] = ["env", f"LD_LIBRARY_PATH={directory}"]
    server.daemon.start()
    return server


@contextlib.contextmanager
def _idle_writer(ceph, image):
    """A Ceph client that has the lock, and would hand it over."""
    argv = ["qemu-io", "-f", "raw", f"rbd:{POOL}/{image}"]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, env=ceph.env, text=True) as guest:
        print("write 0 4k", file=guest.stdin, flush=True)
        wait_until(lambda: _locks(ceph, image), "the lock")
        yield


def _locks(ceph, image):
    return json.loads(ceph.rbd("lock", "ls", "--format", "json", image))


@pytest.mark.parametrize("source", [NO_REDIRECTION, NEWER], ids=["no-redirection", "newer"])
def test_plain_image_is_written_but_no_client_is_asked_for_the_lock(stack, ceph, tmp_path, source):
    stack.create_volume("disk", "16M")
    image, server = stack.images["disk"], _serve(stack, tmp_path, source)
    handle = connect(server.uri)
    with _idle_writer(ceph, image):
        before = _locks(ceph, image)
        with pytest.raises(nbd.Error):
            handle.pwrite(b"new", 0)
        assert says(server.daemon.log, "cannot safely ask")
        assert _locks(ceph, image) == before
    handle.pwrite(b"new", 0)
    ceph.rbd("resize", "--size", "32M", image)
    assert handle.pread(3, 0) == b"new"
    close(handle)


def test_clone_is_only_read_without_redirection(stack, ceph, tmp_path):
    parent = ceph.create_image("16M")
    ceph.rbd("snap", "create", f"{parent}@base")
    ceph.rbd("clone", "--rbd-default-clone-format", "2", f"{parent}@base", f"{parent}-clone")
    stack.copygate("volume", "link", "disk", f"rbd:{POOL}/{parent}-clone", "--ceph-user", USER)
    server = _serve(stack, tmp_path, NO_REDIRECTION)
    handle = connect(server.uri)
    assert handle.pread(3, 0) == bytes(3)
    with pytest.raises(nbd.Error):
        handle.pwrite(b"new", 0)
    assert says(server.daemon.log, "rbd flatten")
