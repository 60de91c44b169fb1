# SPDX-License-Identifier: BSD-3-Clause
# ruff: noqa: F401, F811
"""A gateway stops at each step of a copy from the parent, while `rbd` changes the images."""

import contextlib
import json
import os
import sys
import time

import pytest
from support import libnbd
from support.ceph import POOL
from support.process import says
from support.tools import run, same
from support.waiting import wait_until

from ceph.test_copy_up import DATA, OBJECT, STRIPED, _linked_clone, copies_refused, parent
from ceph.test_full import _exported, client
from ceph.test_takeover import pause_library, start
from gateway import errors

AT = OBJECT + 4096
WRITER = f"""
import signal, sys
from gateway import core, errors
with core.Client(sys.argv[1]) as client, client.open_volume("disk") as volume:
    try:
        volume.trim(512, {AT}) if sys.argv[2] == "trim" else volume.pwrite(bytes(512), {AT})
        print("result: written", flush=True)
    except errors.CopygateError:
        print("result: failed", flush=True)
    signal.pause()
"""
WRITTEN = DATA[:AT] + bytes(512) + DATA[AT + 512 :]


class Writer:
    """A gateway whose first change of a clone has stopped before `step`."""

    def __init__(self, stack, start, library, step, change="write"):
        self._ceph = stack.ceph
        self._go_on = stack.folder / "go-on"
        self._daemon = start(
            "gateway",
            *(sys.executable, "-P", "-c", WRITER, stack.mds_address, change),
            **stack.env,
            LD_PRELOAD=f"{os.environ.get('LD_PRELOAD', '')} {library}",
            PAUSE_AT=step,
            PAUSE_UNTIL=str(self._go_on),
        )
        wait_until(lambda: says(self._daemon.log, "\npaused"), step)

    def resume(self):
        """Whether the change succeeds."""
        self._go_on.touch()
        wait_until(lambda: says(self._daemon.log, "\nresult: "), "the change")
        return says(self._daemon.log, "\nresult: written")

    def crash(self, image):
        """Also removes its lock, which `rbd` would do after 30 s."""
        self._daemon.kill()
        for lock in json.loads(self._ceph.rbd("lock", "ls", "--format=json", image)):
            self._ceph.rbd("lock", "rm", image, lock["id"], lock["locker"])


@pytest.fixture
def writer(stack, start, pause_library):
    return lambda *arguments: Writer(stack, start, pause_library, *arguments)


@pytest.mark.parametrize("options", [(), STRIPED], ids=["plain", "striped"])
@pytest.mark.parametrize("step", ["create", "copy", "refused"])
def test_flatten_after_a_crash_loses_nothing(
    stack, ceph, parent, tmp_path, *, writer, step, options
):
    image = _linked_clone(stack, ceph, parent, *options)
    ceph.rbd("snap", "create", f"{image}@before")
    gateway = writer("copy" if step == "refused" else step)
    with contextlib.ExitStack() as faults:
        if step == "refused":  # librbd marks the object in the maps, and its copy does not arrive
            faults.enter_context(copies_refused(ceph))
            assert not gateway.resume()
        gateway.crash(image)
    ceph.rbd("flatten", image)
    for name in image, f"{image}@before":
        assert same(_exported(ceph, name, tmp_path), DATA)


@pytest.mark.parametrize("step", ["inherit", "create", "copy", "crash"])
def test_shrink_during_a_copy_leaves_no_object_behind(
    stack, ceph, parent, tmp_path, *, writer, start, step
):
    image = _linked_clone(stack, ceph, parent)
    gateway = writer("copy" if step == "crash" else step)
    if step == "crash":
        gateway.crash(image)
    shrink = start("rbd", "rbd", "resize", "--allow-shrink", "--size", f"{OBJECT}B", image)
    if step != "crash":
        header = json.loads(ceph.rbd("info", "--format=json", image))["id"]
        senders = ("rados", "-p", POOL, "listxattr", f"rbd_header.{header}")
        wait_until(lambda: "copygate.clients" in run(*senders, env=ceph.env).stdout, "the request")
        time.sleep(1)  # enough for a shrink that is not held back
        gateway.resume()
    assert shrink.wait() == 0
    ceph.rbd("resize", "--size", f"{2 * OBJECT}B", image)
    assert same(_exported(ceph, image, tmp_path), DATA[:OBJECT] + bytes(OBJECT))
    assert "invalid" not in ceph.rbd("info", image)


@pytest.mark.parametrize("change", ["write", "trim"])
@pytest.mark.parametrize("step", ["inherit", "create", "copy"])
def test_grandparent_that_is_removed_during_a_copy_leaves_no_zeros(
    stack, ceph, parent, tmp_path, *, writer, step, change
):
    first, second = f"{POOL}/{step}-{change}", f"{POOL}/{step}-{change}-clone"
    ceph.rbd("copy", parent, first)
    ceph.rbd("snap", "create", f"{first}@base")
    ceph.rbd("clone", "--rbd-default-clone-format=2", f"{first}@base", second)
    ceph.rbd("snap", "create", f"{second}@base")
    image = _linked_clone(stack, ceph, f"{second}@base")
    ceph.rbd("snap", "create", f"{image}@before")
    gateway = writer(step, change)
    ceph.rbd("flatten", second)
    ceph.rbd("snap", "rm", f"{first}@base")
    prefix = json.loads(ceph.rbd("info", "--format=json", first))["block_name_prefix"]
    ceph.rbd("rm", first)
    wait_until(
        lambda: prefix not in run("rados", "-p", POOL, "ls", env=ceph.env).stdout, "trimming"
    )
    written = gateway.resume()
    gateway.crash(image)
    ceph.rbd("flatten", image)
    assert same(_exported(ceph, image, tmp_path), WRITTEN if written else DATA)
    assert same(_exported(ceph, f"{image}@before", tmp_path), DATA)


def test_copy_that_hangs_holds_up_no_other_object(stack, ceph, parent, pause_library):
    _linked_clone(stack, ceph, parent)
    gateway = stack.gateway_daemon("disk")
    go_on = stack.folder / "go-on"
    go_on.touch()
    gateway.daemon.environment |= {
        "LD_PRELOAD": f"{os.environ.get('LD_PRELOAD', '')} {pause_library}",
        "PAUSE_AT": "create",
        "PAUSE_UNTIL": str(go_on),
    }
    gateway.daemon.start()
    handle = libnbd.connect(gateway.uri, block_status=True)
    handle.pwrite(b"x", 0)
    go_on.unlink()
    writes = [handle.aio_pwrite(bytearray(b"y"), OBJECT + 4096 * i) for i in range(2)]
    wait_until(lambda: says(gateway.daemon.log, "\npaused"), "the copy")
    handle.pwrite(b"z", 1)
    handle.block_status(OBJECT, 0, lambda *_: 0)  # needs the worker
    assert not any(handle.aio_command_completed(write) for write in writes)
    go_on.touch()
    for write in writes:
        while not handle.aio_command_completed(write):
            handle.poll(-1)
    assert same(handle.pread(OBJECT, OBJECT)[4096:], b"y" + DATA[OBJECT + 4097 :])
    assert handle.pread(2, 0) == b"xz"
    assert gateway.daemon.log.read_text().count("\npaused") == 1


# The lock's owner refuses this shrink. `rbd` and the Python binding would not send it.
REFUSED_SHRINK = """
import sys
from ctypes import CDLL, CFUNCTYPE, byref, c_int, c_uint64, c_void_p
rbd, cluster, pool, image = CDLL("librbd.so.1"), c_void_p(), c_void_p(), c_void_p()
assert rbd.rados_create(byref(cluster), None) == rbd.rados_conf_read_file(cluster, None) == 0
assert rbd.rados_connect(cluster) == 0
assert rbd.rados_ioctx_create(cluster, sys.argv[1].encode(), byref(pool)) == 0
assert rbd.rbd_open(pool, sys.argv[2].encode(), byref(image), None) == 0
keep_going = CFUNCTYPE(c_int)(lambda: 0)
assert rbd.rbd_resize2(image, c_uint64(4096), False, keep_going, None) == -22
rbd.rbd_close(image)
rbd.rados_shutdown(cluster)
"""


@pytest.mark.timeout(600)
def test_copy_is_not_left_to_librbd_after_a_request_to_shrink(
    stack, ceph, client, parent, tmp_path
):
    image = _linked_clone(stack, ceph, parent)
    with copies_refused(ceph), client.open_volume("/disk") as volume:
        run("/usr/bin/python3", "-c", REFUSED_SHRINK, *image.split("/"), env=ceph.env)
        with pytest.raises(errors.CopygateError):
            volume.pwrite(b"x", AT)
    ceph.rbd("flatten", image)
    assert same(_exported(ceph, image, tmp_path), DATA)
