# SPDX-License-Identifier: BSD-3-Clause
# ruff: noqa: F401, F811
"""A clone keeps its inherited data when a copy from the parent fails."""

import concurrent.futures
import contextlib
import errno
import json
import os
import random
import sys

import pytest
from support.ceph import POOL
from support.process import says
from support.tools import run, same
from support.waiting import wait_until

from ceph.test_full import MIB, NEW, _exported, _link, client
from ceph.test_takeover import pause_library, start
from gateway import errors

OBJECT = 8 * MIB
DATA = random.Random(1).randbytes(2 * OBJECT)
STRIPED = ("--stripe-unit", "64K", "--stripe-count", "2")
NO_MAP = ("--image-feature", "layering,exclusive-lock,deep-flatten")
CHANGES = {
    "write": lambda volume, at: volume.pwrite(NEW, at),
    "zero": lambda volume, at: volume.write_zeroes(len(NEW), at, no_hole=True),
    "trim": lambda volume, at: volume.trim(len(NEW), at),
    "trim all": lambda volume, at: volume.trim(len(DATA), 0),
}


@pytest.fixture(scope="module")
def parent(ceph, tmp_path_factory):
    path = tmp_path_factory.mktemp("large-objects") / "data"
    path.write_bytes(DATA)
    image = f"{POOL}/{path.parent.name}"
    ceph.rbd("import", "--object-size", "8M", path, image)
    ceph.rbd("snap", "create", f"{image}@base")
    return f"{image}@base"


def _linked_clone(stack, ceph, parent, *options):
    image = f"{POOL}/clone{random.SystemRandom().getrandbits(40)}"
    ceph.rbd("clone", "--rbd-default-clone-format=2", *options, parent, image)
    _link(stack, "disk", image)
    return image


def _has_objects(ceph, image):
    prefix = json.loads(ceph.rbd("info", "--format=json", image))["block_name_prefix"]
    first = ("rados", "-p", POOL, "stat", f"{prefix}.{0:016x}")
    return run(*first, env=ceph.env, status=None).returncode == 0


def _limit_writes(ceph, mebibytes):
    ceph.ask("config set", who="osd", name="osd_max_write_size", value=str(mebibytes))
    (ceph.folder / "large").write_bytes(DATA[:OBJECT])
    put = ("rados", "-p", POOL, "-b", OBJECT, "put", "large", ceph.folder / "large")

    def refused():
        return run(*put, env=ceph.env, status=None).returncode != 0

    wait_until(lambda: refused() == (mebibytes * MIB < OBJECT), "the OSD's setting")


@contextlib.contextmanager
def copies_refused(ceph):
    """The OSD accepts only small writes, like a pool that gets space between two operations."""
    try:
        _limit_writes(ceph, 4)
        yield
    finally:
        _limit_writes(ceph, 90)


@pytest.mark.parametrize("options", [(), STRIPED, NO_MAP], ids=["plain", "striped", "no-map"])
def test_change_does_not_land_without_its_copy(stack, ceph, client, parent, tmp_path, *, options):
    image = _linked_clone(stack, ceph, parent, *options)
    model = bytearray(DATA)
    across = (64 << 10 if options == STRIPED else OBJECT) - 512
    with client.open_volume("/disk") as volume:
        ceph.rbd("snap", "create", f"{image}@before")
        with copies_refused(ceph):
            for name, change in reversed(CHANGES.items()):
                with pytest.raises(errors.CopygateError):
                    change(volume, across)
                assert same(volume.pread(len(DATA), 0), DATA), name
        volume.pwrite(NEW, across)
        model[across : across + len(NEW)] = NEW
    ceph.rbd("flatten", image)
    assert same(_exported(ceph, image, tmp_path), bytes(model))
    assert same(_exported(ceph, f"{image}@before", tmp_path), DATA)


@pytest.mark.parametrize("before", ["failover", "flatten"])
def test_writer_completes_the_copies_of_librbd(stack, ceph, client, parent, tmp_path, *, before):
    image = _linked_clone(stack, ceph, parent)
    with copies_refused(ceph):
        ceph.rbd("flatten", image, status=errno.EMSGSIZE)
    with contextlib.suppress(errors.FencedError), client.open_volume("/disk"):
        if before == "failover":
            client.open_volume("/disk").close()
        else:
            ceph.rbd("flatten", image)
    if before == "failover":
        ceph.rbd("flatten", image)
    assert same(_exported(ceph, image, tmp_path), DATA)


def test_flatten_that_has_failed_can_be_repeated_at_once(stack, ceph, client, parent, tmp_path):
    image = _linked_clone(stack, ceph, parent)
    with client.open_volume("/disk"):
        with copies_refused(ceph):
            ceph.rbd("flatten", image, status=errno.EMSGSIZE)
        ceph.rbd("flatten", image)
    assert same(_exported(ceph, image, tmp_path), DATA)


@pytest.mark.parametrize("first", ["read", "write", "trim", "nothing", "failover"])
@pytest.mark.parametrize("options", [(), STRIPED, NO_MAP], ids=["plain", "striped", "no-map"])
def test_flatten_leaves_no_empty_object(stack, ceph, client, parent, tmp_path, *, options, first):
    """Ceph refuses each copy, and would accept the empty write that librbd sends after it."""
    image = _linked_clone(stack, ceph, parent, *options)
    ceph.rbd("snap", "create", f"{image}@before")
    model = bytearray(DATA)
    with contextlib.ExitStack() as opened:
        volume = opened.enter_context(client.open_volume("/disk"))
        with copies_refused(ceph):
            ceph.rbd("flatten", image, status=errno.EMSGSIZE)
            if first in CHANGES:
                for _ in range(2):
                    with pytest.raises(errors.CopygateError):
                        CHANGES[first](volume, 0)
            if first == "failover":
                volume = opened.enter_context(client.open_volume("/disk"))
            if first != "nothing":
                assert same(volume.pread(len(DATA), 0), DATA)
        if first != "nothing":
            volume.pwrite(NEW, 512)
            model[512 : 512 + len(NEW)] = NEW
        ceph.rbd("flatten", image)
    assert same(_exported(ceph, image, tmp_path), bytes(model))
    assert same(_exported(ceph, f"{image}@before", tmp_path), DATA)


OWNER = """
import signal, sys
from gateway import core
with core.Client(sys.argv[1]) as client, client.open_volume("disk"):
    print("locked", flush=True)
    signal.pause()
"""


def _start_owner(stack, start, pause_library, step, until):
    gateway = start(
        "gateway",
        *(sys.executable, "-P", "-c", OWNER, stack.mds_address),
        **stack.env,
        LD_PRELOAD=f"{os.environ.get('LD_PRELOAD', '')} {pause_library}",
        PAUSE_AT=step,
        PAUSE_UNTIL=str(until),
    )
    wait_until(lambda: says(gateway.log, "\nlocked"), "the gateway")
    return gateway


def test_flatten_completes_when_the_image_shrinks(
    stack, ceph, parent, tmp_path, *, start, pause_library
):
    image = _linked_clone(stack, ceph, parent)
    gateway = _start_owner(stack, start, pause_library, "stat", tmp_path / "shrunk")
    flatten = start("rbd", "rbd", "flatten", image)
    wait_until(lambda: says(gateway.log, "\npaused"), "the first copy")
    ceph.rbd("resize", "--allow-shrink", "--size", f"{OBJECT // 2}B", image)
    (tmp_path / "shrunk").touch()
    assert flatten.wait() == 0
    assert "parent:" not in run("rbd", "info", image, env=ceph.env).stdout
    assert same(_exported(ceph, image, tmp_path), DATA[: OBJECT // 2])


@pytest.mark.parametrize("options", [(), NO_MAP], ids=["plain", "no-map"])
def test_crash_after_a_failed_flatten_loses_nothing(
    stack, ceph, client, parent, tmp_path, *, start, pause_library, options
):
    image = _linked_clone(stack, ceph, parent, *options)
    ceph.rbd("snap", "create", f"{image}@before")
    gateway = _start_owner(stack, start, pause_library, "repair", tmp_path / "never")
    with copies_refused(ceph):
        ceph.rbd("flatten", image, status=errno.EMSGSIZE)
        gateway.kill()
    assert same(_exported(ceph, image, tmp_path), DATA)
    with client.open_volume("/disk"):
        ceph.rbd("flatten", image)
    for name in image, f"{image}@before":
        assert same(_exported(ceph, name, tmp_path), DATA)


# As mirroring does, this hides the parent's first object without copying it into the snapshot.
HIDE = """
import rados, rbd, sys
with rados.Rados(conffile="") as cluster, cluster.open_ioctx(sys.argv[1]) as pool:
    with rbd.Image(pool, sys.argv[2]) as image:
        name = f"{image.block_name_prefix()}.{0:016x}"
        pool.set_self_managed_snap_write([one["id"] for one in image.list_snaps()])
    pool.write_full(name, b"")
"""


@pytest.mark.parametrize("emptied", ["before", "after", "foreign"])
@pytest.mark.parametrize("options", [(), NO_MAP], ids=["plain", "no-map"])
def test_zeroed_object_stays_empty(stack, ceph, client, parent, tmp_path, *, options, emptied):
    image = _linked_clone(stack, ceph, parent, *options)
    if emptied != "before":
        ceph.rbd("snap", "create", f"{image}@one")
    if emptied == "foreign":
        run("/usr/bin/python3", "-c", HIDE, *image.split("/"), env=ceph.env)
        if options != NO_MAP:
            ceph.rbd("object-map", "rebuild", image)
    expected = bytes(OBJECT) + DATA[OBJECT:]
    with client.open_volume("/disk") as volume:
        if emptied != "foreign":
            volume.trim(OBJECT, 0)
        ceph.rbd("snap", "create", f"{image}@two")
        with copies_refused(ceph):
            ceph.rbd("flatten", image, status=errno.EMSGSIZE)
            assert same(volume.pread(len(DATA), 0), expected)
        ceph.rbd("flatten", image)
    for name in image, f"{image}@two":
        assert same(_exported(ceph, name, tmp_path), expected)


@pytest.mark.parametrize("options", [(), STRIPED, NO_MAP], ids=["plain", "striped", "no-map"])
def test_io_during_a_flatten_matches_a_model(stack, ceph, client, tmp_path, *, options):
    data = DATA[:OBJECT] + bytes(OBJECT) + DATA[OBJECT:]
    (tmp_path / "data").write_bytes(data)
    base = f"{POOL}/sparse{random.SystemRandom().getrandbits(40)}"
    ceph.rbd("import", "--object-size", "64K", tmp_path / "data", base)
    ceph.rbd("snap", "create", f"{base}@base")
    image = _linked_clone(stack, ceph, f"{base}@base", *options)
    ceph.rbd("snap", "create", f"{image}@before")
    model, rng, unit = bytearray(data), random.Random(2), 32 << 10
    with client.open_volume("/disk") as volume, concurrent.futures.ThreadPoolExecutor() as pool:
        flatten = pool.submit(ceph.rbd, "flatten", image)
        while not flatten.done():
            at, length = rng.randrange(len(data) // unit - 4) * unit, rng.randint(1, 4) * unit
            assert same(volume.pread(length, at), bytes(model[at : at + length]))
            if rng.random() < 0.5:
                model[at : at + length] = new = rng.randbytes(length)
                volume.pwrite(new, at)
            else:
                model[at : at + length] = bytes(length)
                volume.trim(length, at)
        flatten.result()
    assert same(_exported(ceph, image, tmp_path), bytes(model))
    assert same(_exported(ceph, f"{image}@before", tmp_path), data)


def test_flatten_and_shrink_at_once_leave_no_object_behind(stack, ceph, client, tmp_path, start):
    (tmp_path / "data").write_bytes(DATA)
    base = f"{POOL}/small{random.SystemRandom().getrandbits(40)}"
    ceph.rbd("import", "--object-size", "32K", tmp_path / "data", base)
    ceph.rbd("snap", "create", f"{base}@base")
    image = _linked_clone(stack, ceph, f"{base}@base")
    ceph.rbd("snap", "create", f"{image}@before")
    with client.open_volume("/disk"):
        flatten = start("rbd", "rbd", "flatten", image)
        wait_until(lambda: _has_objects(ceph, image), "the first copy", interval=0.05)
        ceph.rbd("resize", "--allow-shrink", "--size", "1M", image)
        assert flatten.wait() == 0
    ceph.rbd("resize", "--size", f"{len(DATA)}B", image)
    assert same(_exported(ceph, image, tmp_path), DATA[:MIB].ljust(len(DATA), b"\0"))
    assert same(_exported(ceph, f"{image}@before", tmp_path), DATA)
    assert "invalid" not in ceph.rbd("info", image)


def test_object_maps_pass_their_check_after_a_flatten(stack, ceph, client, parent):
    image = _linked_clone(stack, ceph, parent)
    ceph.rbd("snap", "create", f"{image}@before")
    with client.open_volume("/disk"):
        ceph.rbd("flatten", image)
    for name in image, f"{image}@before":
        ceph.rbd("object-map", "check", name)
        assert "invalid" not in ceph.rbd("info", name)


def test_writer_that_has_lost_an_ancestor_runs_no_flatten(stack, ceph, client, parent, tmp_path):
    first, second = f"{POOL}/ancestor", f"{POOL}/ancestor-clone"
    ceph.rbd("copy", parent, first)
    ceph.rbd("snap", "create", f"{first}@base")
    ceph.rbd("clone", "--rbd-default-clone-format=2", f"{first}@base", second)
    ceph.rbd("snap", "create", f"{second}@base")
    image = _linked_clone(stack, ceph, f"{second}@base")
    with client.open_volume("/disk") as volume:
        ceph.rbd("flatten", second)
        ceph.rbd("snap", "rm", f"{first}@base")
        ceph.rbd("rm", first)
        ceph.rbd("flatten", image)
        with pytest.raises(errors.FencedError):
            volume.pread(512, 0)
    assert same(_exported(ceph, image, tmp_path), DATA)


def test_first_writes_to_an_erasure_coded_clone(stack, ceph, client, parent, tmp_path):
    pool = ceph.create_pool(erasure=True)
    image = f"{POOL}/erasure-coded-clone"
    ceph.rbd("clone", "--rbd-default-clone-format=2", "--data-pool", pool, parent, image)
    ceph.rbd("snap", "create", f"{image}@before")
    _link(stack, "disk", image, ceph.create_user(osd="profile rbd"))
    model = bytearray(DATA)
    with client.open_volume("/disk") as volume:
        for offset in 100, OBJECT:
            volume.pwrite(NEW, offset)
            model[offset : offset + len(NEW)] = NEW
    assert same(_exported(ceph, image, tmp_path), bytes(model))
    assert same(_exported(ceph, f"{image}@before", tmp_path), DATA)
