# SPDX-License-Identifier: BSD-3-Clause
# ruff: noqa: F401, F811, PLR0917
"""Takeovers that meet other Ceph clients, each other, or the writes of a closed volume."""

import contextlib
import itertools
import json
import os
import random
import re
import shlex
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from interop.conftest import targets
from interop.test_iscsi_fencing import KEY_A, KEY_B, NEW, _received, _reserve_out, _statuses, make
from support import scsi
from support.ceph import POOL, USER
from support.process import Daemon, says
from support.stack import hanging
from support.tools import run
from support.waiting import LIMIT_S, wait_until

from ceph.test_fencing import (
    WRITER,
    _blocklist_days,
    _break_lock_for_an_hour,
    _locks,
    client,
    writer,
)
from gateway import core, errors

MIB = 1 << 20
OPENER = """
import sys
from gateway import core, errors
try:
    with core.Client(sys.argv[1]) as client:
        client.open_volume("disk", open_timeout=3600).close()
except errors.CopygateError as error:
    print(type(error).__name__, error)
"""


@pytest.fixture(scope="module")
def pause_library(tmp_path_factory):
    library = tmp_path_factory.mktemp("pause") / "pause.so"
    needed = ["-Wl,--no-as-needed", "-l:librbd.so.1", "-l:librados.so.2"]
    # Otherwise librbd loads Debian's OpenSSL first, which is too old for a Python with its own.
    needed += [
        "-l:libcrypto.so.3",
        "-l:libssl.so.3",
        f"-Wl,--enable-new-dtags,-rpath,{sys.base_prefix}/lib",
    ]
    run("cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("pause.c"), *needed)
    return library


@pytest.fixture
def start(stack, ceph):
    """start(NAME, *ARGV) runs a Ceph client until the test ends."""
    with contextlib.ExitStack() as cleanup:

        def start(name, *argv, **environment):
            log = stack.folder / f"{name}.log"
            daemon = Daemon(name, argv, log, lambda: True, env={**ceph.env, **environment})
            cleanup.callback(daemon.kill)
            daemon.launch()
            return daemon

        yield start


@pytest.fixture
def paused_takeover(stack, start, pause_library):
    """paused_takeover(STEP) returns a function that lets it finish, and returns its last line."""

    def begin(step):
        go_on = stack.folder / "go-on"
        opener = start(
            "opener",
            *(sys.executable, "-P", "-c", OPENER, stack.mds_address),
            **stack.env,
            LD_PRELOAD=f"{os.environ.get('LD_PRELOAD', '')} {pause_library}",
            PAUSE_AT=step,
            PAUSE_UNTIL=str(go_on),
        )
        wait_until(lambda: says(opener.log, "\npaused") or not opener.running, step)
        assert opener.running, opener.log.read_text()

        def finish():
            go_on.touch()
            assert opener.wait() == 0
            return opener.log.read_text().splitlines()[-1]

        return finish

    return begin


@pytest.fixture
def qemu(stack, start):
    """qemu() starts a cooperative writer with a cache. `write` returns whether it succeeded."""

    def begin():
        commands = stack.folder / "commands"
        os.mkfifo(commands)
        line = (
            f"exec qemu-io -f raw rbd:{POOL}/{stack.images['disk']} <>{shlex.quote(str(commands))}"
        )
        daemon = start("qemu", "sh", "-c", line)

        def results():
            return re.findall(r"(wrote|write failed)", daemon.log.read_text())

        def write(character):
            count = len(results())
            commands.write_text(f"write -P {ord(character)} 0 512\n")
            return wait_until(lambda: results()[count:], "qemu's write") == ["wrote"]

        daemon.write = write
        assert write("q")
        return daemon

    return begin


def _link_clone(stack, ceph, parent):
    ceph.rbd("snap", "create", f"{parent}@base")
    clone = stack.images["disk"] = f"{parent}-clone"
    ceph.rbd("clone", "--rbd-default-clone-format=2", f"{parent}@base", clone)
    stack.copygate("volume", "link", "disk", f"rbd:{POOL}/{clone}", "--ceph-user", USER)
    ceph.ask("osd blocklist clear")
    return clone


def _header(stack):
    info = json.loads(stack.ceph.rbd("info", "--format=json", stack.images["disk"]))
    return f"rbd_header.{info['id']}"


def _wait_for_record(stack):
    argv = ("rados", "-p", POOL, "listxattr", _header(stack))
    wait_until(lambda: "copygate.clients" in run(*argv, env=stack.ceph.env).stdout, "the record")


def _endless_image(ceph):
    """Without an object map, an operation visits each of its 16 million objects."""
    return ceph.create_image("64T", "--image-feature=layering,exclusive-lock")


# ---- Other Ceph clients


@pytest.mark.parametrize("served", [True, False], ids=["served", "idle"])
@pytest.mark.parametrize("operation", ["flatten", "sparsify"])
def test_lock_is_handed_over_during_a_long_operation(stack, ceph, start, operation, served):
    image = _link_clone(stack, ceph, _endless_image(ceph))
    with core.Client(stack.mds_address) as client:
        if served:
            ceph.rbd("snap", "create", f"{image}@monday")
            with client.open_volume("disk") as volume:
                rbd = start("rbd", "rbd", operation, image)
                _wait_for_record(stack)
                volume.pwrite(b"one", 0)
        else:
            rbd = start("rbd", "rbd", operation, image)
        wait_until(lambda: _locks(stack), "the lock of rbd")
        with client.open_volume("disk") as volume:
            volume.pwrite(b"two", 3)
            assert volume.pread(6, 0) == (b"onetwo" if served else b"\0\0\0two")
    assert rbd.running
    assert not _blocklist_days(ceph)


def test_operation_that_a_frozen_gateway_was_serving_hands_the_lock_over(stack, ceph, start):
    image = _link_clone(stack, ceph, _endless_image(ceph))
    ceph.rbd("snap", "create", f"{image}@monday")
    gateway = start("gateway", sys.executable, "-P", "-c", WRITER, stack.mds_address, **stack.env)
    wait_until(lambda: says(gateway.log, "\nwriting"), "the gateway")
    [lock] = _locks(stack)
    rbd = start("rbd", "rbd", "flatten", image)
    _wait_for_record(stack)
    with hanging(gateway), core.Client(stack.mds_address) as client:
        # Once the watch has expired, `rbd` breaks the lock itself.
        wait_until(lambda: _locks(stack) not in ([], [lock]), "its lock", interval=1, limits=3)
        with client.open_volume("disk") as volume:
            volume.pwrite(b"new", 0)
    assert rbd.running
    [days] = _blocklist_days(ceph)
    assert days > 1000


def test_rollback_is_not_interrupted(stack, ceph, start):
    image = _link_clone(stack, ceph, _endless_image(ceph))
    ceph.rbd("snap", "create", f"{image}@monday")
    rbd = start("rbd", "rbd", "snap", "rollback", f"{image}@monday")
    locks = wait_until(lambda: _locks(stack), "the lock of rbd")
    with core.Client(stack.mds_address) as client, pytest.raises(errors.BusyError, match="roll"):
        client.open_volume("disk")
    assert rbd.running and _locks(stack) == locks


ROLLBACK = """
import os, rados, rbd, sys, time
with rados.Rados(conffile="") as cluster, cluster.open_ioctx(sys.argv[1]) as pool:
    with rbd.Image(pool, sys.argv[2]) as image:
        print("connected", flush=True)
        while not os.path.exists(sys.argv[3]):
            time.sleep(0.01)
        image.rollback_to_snap("monday")
"""


def test_rollback_that_connected_before_the_release_is_not_interrupted(stack, ceph, start):
    image = _link_clone(stack, ceph, _endless_image(ceph))
    ceph.rbd("snap", "create", f"{image}@monday")
    released = stack.folder / "released"
    with core.Client(stack.mds_address) as client:
        with client.open_volume("disk"):
            rbd = start("rbd", "/usr/bin/python3", "-c", ROLLBACK, POOL, image, str(released))
            wait_until(lambda: says(rbd.log, "\nconnected"), "the client")
        released.touch()
        locks = wait_until(lambda: _locks(stack), "the lock of the rollback")
        with pytest.raises(errors.BusyError, match="roll"):
            client.open_volume("disk")
    assert rbd.running and _locks(stack) == locks


@pytest.mark.parametrize("step", ["acquire", "ask", "send"])
def test_rollback_that_begins_during_a_takeover_is_not_interrupted(
    stack, ceph, start, paused_takeover, step
):
    """The takeover has found the lock free, or with an owner that it may ask."""
    image = _link_clone(stack, ceph, _endless_image(ceph))
    if step != "acquire":
        flatten = start("flatten", "rbd", "flatten", image)
        [lock] = wait_until(lambda: _locks(stack), "the lock of the flatten")
    finish = paused_takeover(step)
    if step != "acquire":
        flatten.kill()
        ceph.rbd("lock", "rm", image, lock["id"], lock["locker"])
    ceph.rbd("snap", "create", "--skip-quiesce", f"{image}@monday")
    rbd = start("rbd", "rbd", "snap", "rollback", f"{image}@monday")
    locks = wait_until(lambda: _locks(stack), "the lock of rbd")
    assert finish().startswith("BusyError")
    assert rbd.running and _locks(stack) == locks


def test_idle_writer_hands_over_its_data_and_cannot_write_afterwards(ceph, client, qemu):
    other = qemu()
    with client.open_volume("disk") as volume:
        assert not other.write("x")
        assert volume.pread(1, 0) == b"q"
    assert not _blocklist_days(ceph)


def test_writer_that_continues_keeps_the_image(stack, client, qemu, paused_takeover):
    other = qemu()
    locks = _locks(stack)
    finish = paused_takeover("keep")
    assert other.write("x")
    assert finish().startswith("BusyError")
    assert _locks(stack) == locks


def test_lock_of_a_frozen_client_is_not_broken(stack, ceph, client, qemu):
    other = qemu()
    locks = _locks(stack)
    with hanging(other), pytest.raises(errors.BusyError, match=locks[0]["address"]):
        client.open_volume("disk")
    assert _locks(stack) == locks
    assert not _blocklist_days(ceph)


def test_librbd_does_not_break_a_lock_that_appears_late(stack, ceph, client, paused_takeover):
    """To librbd, this is the lock of a client that has died: it has no watch."""
    finish = paused_takeover("acquire")
    lock = ["lock", "get", _header(stack), "rbd_lock", "--lock-cookie", "auto 1"]
    run("rados", "-p", POOL, *lock, "--lock-tag", "internal", env=ceph.env)
    locks = _locks(stack)
    assert finish().startswith("BusyError")
    assert _locks(stack) == locks != []
    assert not _blocklist_days(ceph)


def test_owner_is_not_asked_if_the_image_lets_librbd_break_locks(stack, ceph, client, qemu):
    ceph.rbd("config", "image", "set", stack.images["disk"], "rbd_blocklist_on_break_lock", "false")
    other = qemu()
    with pytest.raises(errors.BusyError, match="rbd_blocklist_on_break_lock"):
        client.open_volume("disk")
    assert other.write("x")


@pytest.mark.parametrize(
    "operation", ["flatten", "sparsify", "object-map rebuild", "resize --allow-shrink -s 16M"]
)
def test_operation_that_moves_between_owners_loses_no_write(stack, ceph, start, operation):
    model = bytearray(random.randbytes(16 * MIB))
    source = stack.folder / "source"
    source.write_bytes(model + b"x" * 16 * MIB)
    parent = f"parent{random.getrandbits(32)}"
    ceph.rbd("import", "--object-size=32K", source, parent)
    image = _link_clone(stack, ceph, parent)
    ceph.rbd("config", "image", "set", image, "rbd_concurrent_management_ops", "1")
    rbd = None
    with core.Client(stack.mds_address) as client:
        for last in False, False, True:  # each new owner begins the operation again
            with client.open_volume("disk") as volume:
                rbd = rbd or start("rbd", "rbd", *operation.split(), image)
                for count in itertools.count():
                    if count >= 100 and not (last and rbd.running):
                        break
                    at = random.randrange(len(model) // 4096) * 4096
                    assert volume.pread(4096, at) == model[at : at + 4096]
                    model[at : at + 4096] = random.choice([bytes, random.randbytes])(4096)
                    volume.pwrite(bytes(model[at : at + 4096]), at)
    assert rbd.wait() == 0, rbd.log.read_text()
    ceph.rbd("export", image, stack.folder / "copy")
    assert (stack.folder / "copy").read_bytes()[: len(model)] == model
    assert not _blocklist_days(ceph)


# ---- Two takeovers and a short blocklist entry


@pytest.mark.parametrize("step", ["remove", "add again"])
def test_no_writer_starts_while_another_may_lift_the_entry(
    stack, ceph, client, writer, paused_takeover, step
):
    with hanging(writer):
        _break_lock_for_an_hour(stack)
        finish = paused_takeover(step)
        with pytest.raises(errors.BusyError, match="blocklist"):
            client.open_volume("disk")
        finish()
        client.open_volume("disk").close()
    assert min(_blocklist_days(ceph)) > 1000


@pytest.mark.parametrize("step", ["add", "announce"])
def test_late_takeover_does_not_lift_the_new_entry(
    stack, ceph, client, writer, paused_takeover, step
):
    with hanging(writer):
        _break_lock_for_an_hour(stack)
        finish = paused_takeover(step)
        with client.open_volume("disk") as volume:
            entries = ceph.blocklist()
            assert finish().startswith("FencedError")
            volume.pwrite(b"new", 0)
    assert ceph.blocklist() == entries


def test_error_has_the_command_that_forgets_a_crashed_takeover(
    stack, ceph, client, writer, paused_takeover
):
    with hanging(writer):
        _break_lock_for_an_hour(stack)
        paused_takeover("remove")
        with pytest.raises(errors.BusyError) as refusal:
            client.open_volume("disk")
        run(*shlex.split(str(refusal.value).split("`")[1]), env=ceph.env)
        client.open_volume("disk").close()
    assert min(_blocklist_days(ceph)) > 1000


# ---- Writes of a closed volume


def _preempt(session):
    return session.submit(*_reserve_out(scsi.PREEMPT_AND_ABORT, KEY_B, KEY_A))


def test_preemption_waits_for_a_write_of_a_stopped_gateway(make, ceph):
    cluster = make("1")
    standby = cluster.standby()
    with hanging(*ceph.osds):
        assert cluster.a.run(scsi.write16(0, 8), NEW).status == scsi.BUSY
        cluster.target.stop()
        start = cluster.second.log.stat().st_size
        fence = _preempt(standby)

        def takes_over():
            return b"LUN 1 is opening" in cluster.second.log.read_bytes()[start:]

        wait_until(lambda: standby.wait([fence], 0.1) or takes_over(), "a takeover")
        assert fence.answer is None
    assert _statuses(standby, [fence]) == {scsi.GOOD}


def test_preemption_waits_for_a_write_of_the_volume_that_its_gateway_has_closed(make, ceph):
    """A takeover has raised the epoch, but has not fenced the gateway yet."""
    cluster = make()
    log = cluster.target.log
    with (
        core.Client(cluster.stack.mds_address) as client,
        client.open_volume("disk", on_write=True, io_timeout=LIMIT_S) as volume,
        ThreadPoolExecutor() as pool,
    ):
        with hanging(ceph.mon, *ceph.osds):
            write = cluster.a.submit(scsi.write16(0, 8), NEW)
            _received(cluster.a)
            fence = _preempt(cluster.b)
            wait_until(lambda: cluster.a.execute(scsi.test_unit_ready()).key == scsi.UNIT_ATTENTION)
            pool.submit(volume.pwrite, b"x", MIB)
            wait_until(lambda: says(log, "all further IO fails"), "the new epoch")
            assert cluster.b.run(scsi.read16(64, 8), in_length=4096).key == scsi.NOT_READY
            assert cluster.a.wait([write])
            _received(cluster.b)
            assert not cluster.b.wait([fence], 0.5), fence.answer
        assert _statuses(cluster.b, [fence]) == {scsi.GOOD}
