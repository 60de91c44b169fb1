# SPDX-License-Identifier: BSD-3-Clause
# ruff: noqa: F401, F811
"""Block status of a linked volume reports a hole only where zeros are certain."""

import json
import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from interop.conftest import targets
from interop.test_iscsi_fencing import _connect, _good
from support import scsi
from support.ceph import OSD_CAPS, POOL
from support.tools import run, same
from support.waiting import wait_until

from gateway import core, errors

KIB, MIB = 1 << 10, 1 << 20
SIZE = 16 * MIB
SMALL = ("--object-size", "32K")  # so many objects that the object map is used
CLONE = ("clone", "--rbd-default-clone-format", "2")


@pytest.fixture
def client(stack):
    with core.Client(stack.mds_address) as client:
        yield client


@pytest.fixture(scope="module")
def other_pool(ceph):
    return ceph.create_pool()


def _write(ceph, image, *ranges):
    commands = (f"--cmd=write -P 7 {offset} {length}" for offset, length in ranges)
    run("qemu-io", "-f", "raw", *commands, f"rbd:{image}:conf={ceph.conf}", env=ceph.env)


def _clone(ceph, parent, *options):
    name = f"{POOL}/{parent.rpartition('/')[2]}-clone"
    ceph.rbd("snap", "create", f"{parent}@s")
    ceph.rbd(*CLONE, *options, f"{parent}@s", name)
    return name


def _clone_with_data_in(ceph, pool):
    parent = f"{POOL}/{ceph.create_image(SIZE, '--data-pool', pool)}"
    _write(ceph, parent, (0, MIB))
    return _clone(ceph, parent)


def _data(volume, content, offset=0, length=SIZE):
    """The ranges with data. Everything else must be zeros in `content`."""
    extents = volume.block_status(length, offset)
    assert sum(extent.length for extent in extents) == length
    for start, count, hole, _ in extents:
        assert not hole or content.count(0, start, start + count) == count, start
    return [extent[:2] for extent in extents if not extent.hole]


def _content(ceph, image, folder):
    file = folder / "content"
    file.unlink(missing_ok=True)
    ceph.rbd("export", image, file)
    return file.read_bytes()


@pytest.mark.parametrize("features", ["object-map", "deep-flatten"])
def test_holes_of_a_chain_of_clones_are_zeros(stack, client, other_pool, tmp_path, features):
    ceph, rng, options = (
        stack.ceph,
        random.Random(1),
        ("--image-feature", f"layering,exclusive-lock,{features}"),
    )
    space = f"{other_pool}/space{len(features)}"

    def scatter(image):
        _write(
            ceph, image, *((rng.randrange(SIZE - 9000), rng.randrange(1, 9000)) for _ in "x" * 9)
        )

    ceph.rbd("namespace", "create", space)
    oldest = f"{space}/chain{len(features)}"
    striped = ("--stripe-unit", "8K", "--stripe-count", "3", "--data-pool", POOL)
    ceph.rbd("create", "--size", f"{SIZE}B", *SMALL, *striped, *options, oldest)
    scatter(oldest)
    _write(ceph, oldest, (9 * MIB - 5000, 10000), (SIZE - 1, 1))
    plain = ("--object-size", "64K", "--stripe-unit", "64K", "--stripe-count", "1")
    parent = _clone(ceph, oldest, *plain, *options)
    ceph.rbd("resize", "--allow-shrink", "--size", f"{9 * MIB + 512}B", parent)
    ceph.rbd("resize", "--size", f"{SIZE}B", parent)
    scatter(parent)
    image = _clone(ceph, parent, *SMALL, "--stripe-unit", "16K", "--stripe-count", "5", *options)
    scatter(image)
    _write(ceph, parent, (14 * MIB, MIB))  # after the snapshot
    content = _content(ceph, image, tmp_path)

    stack.copygate("volume", "link", "disk", f"rbd:{image}", "--ceph-user", "admin")
    with client.open_volume("disk", read_only=True) as volume:
        found = _data(volume, content)
        assert sum(length for _, length in found) < 2 * MIB
        assert found[-1][0] < SIZE - 8 * KIB, "the overlap has shrunk"
        for _ in range(40):
            offset = rng.randrange(SIZE)
            _data(
                volume, content, offset, rng.randint(1, min(SIZE - offset, 10 ** rng.randint(3, 8)))
            )
        assert json.loads(ceph.rbd("lock", "ls", "--format=json", image)) == []
        ceph.rbd("flatten", parent)
        _data(volume, content)
    stack.copygate("export", "disk", tmp_path / "export")
    assert same((tmp_path / "export").read_bytes(), content)


def test_object_map_is_used_only_while_it_is_sound(stack, ceph, client, tmp_path):
    image, tiny = (ceph.create_image(size, *SMALL) for size in (SIZE, 64 * KIB))
    ids = [json.loads(ceph.rbd("info", "--format=json", name))["id"] for name in (image, tiny)]
    name, other = (f"rbd_object_map.{number}" for number in ids)

    def rados(*arguments):
        run("rados", "-p", POOL, *arguments, env=ceph.env)

    rados("get", name, tmp_path / "empty")
    rados("get", other, tmp_path / "short")
    _write(ceph, f"{POOL}/{image}", (8 * MIB, 4 * KIB))
    rados("get", name, tmp_path / "right")
    right = (tmp_path / "right").read_bytes()
    (tmp_path / "damaged").write_bytes(right[:18] + bytes(128) + right[146:])
    stack.copygate("volume", "link", "disk", f"rbd:{POOL}/{image}")
    with client.open_volume("disk", read_only=True) as volume:

        def check():
            assert [e[:2] for e in volume.data_extents(SIZE, 0)] == [(8 * MIB, 4 * KIB)]

        check()
        for state in ("short", "damaged"):
            rados("put", name, tmp_path / state)
            check()
        rados("rm", name)
        check()
        rados("put", name, tmp_path / "right")
        ceph.rbd("feature", "disable", image, "object-map")
        rados("put", name, tmp_path / "empty")
        check()
        rados("rm", name)
        ceph.rbd("feature", "enable", image, "object-map")  # empty, and marked as invalid
        check()


@pytest.mark.parametrize("cloned", [False, True], ids=["plain", "clone"])
def test_interrupted_rollback_gives_no_false_hole(
    stack, ceph, client, *, other_pool, tmp_path, cloned, capfd
):
    options = (*SMALL, "--data-pool", other_pool)
    image = f"{POOL}/{ceph.create_image(SIZE, *options)}"
    if cloned:
        _write(ceph, image, (8 * MIB, MIB))
        image = _clone(ceph, image, *options)
    ceph.rbd("snap", "create", f"{image}@before")
    trim = f"--cmd=discard {8 * MIB} 64K"  # leaves empty objects in a clone
    run("qemu-io", "-f", "raw", trim, f"rbd:{image}:conf={ceph.conf}", env=ceph.env)
    _write(ceph, image, (MIB, 4 * KIB))
    # This user's rollback replaces the object map, and fails at the first object.
    user = ceph.create_user(f"{OSD_CAPS}, profile rbd-read-only pool={other_pool}")
    ceph.rbd("snap", "rollback", "--id", user, f"{image}@before", status=1)
    assert json.loads(ceph.rbd("info", "--format=json", image))["flags"] == []
    ceph.rbd("snap", "rm", f"{image}@before")
    content = _content(ceph, image, tmp_path)
    assert content[MIB] == 7

    def check(volume):
        served = volume.pread(SIZE, 0)
        for offset, length in ((0, SIZE), (MIB, MIB), (8 * MIB, MIB)):
            _data(volume, served, offset, length)
        return served

    stack.copygate("volume", "link", "disk", f"rbd:{image}", "--ceph-user", "admin")
    with client.open_volume("disk", read_only=True) as reader:
        assert same(check(reader), content)
    ceph.rbd("snap", "create", f"{image}@after")
    with client.open_volume("disk") as writer:  # librbd follows the map while it has the lock
        _data(writer, content)
        assert same(writer.pread(MIB, 0), content[:MIB])
        for call in (
            lambda: writer.pread(SIZE, 0),
            lambda: writer.pwrite(b"x", MIB + 8 * KIB),
            lambda: writer.trim(32 * KIB, MIB),
        ):
            with pytest.raises(errors.CopygateError):
                call()
        assert "rbd object-map rebuild" in capfd.readouterr().err
        ceph.rbd("object-map", "rebuild", image)
        assert same(check(writer), content)
    stack.copygate("volume", "link", "after", f"rbd:{image}@after", "--ceph-user", "admin")
    with client.open_volume("after") as snapshot:
        assert same(check(snapshot), _content(ceph, f"{image}@after", tmp_path))


def test_large_image_needs_no_query_for_its_empty_objects(stack, ceph, client, other_pool):
    image, offset = ceph.create_image("1T", "--data-pool", other_pool), 600 << 30
    _write(ceph, f"{POOL}/{image}", (offset, 100))
    ceph.rbd("snap", "create", f"{image}@s")
    prefix = json.loads(ceph.rbd("info", "--format=json", image))["block_name_prefix"]
    objects = ("rbd_data.copyg", f"{prefix}.{offset >> 22:016x}")  # the first is checked at open
    grants = (f"allow r pool={other_pool} object_prefix {name}" for name in objects)
    user = ceph.create_user(", ".join([OSD_CAPS, *grants]))
    stack.copygate("volume", "link", "disk", f"rbd:{POOL}/{image}@s", "--ceph-user", user)
    with client.open_volume("disk", read_only=True) as volume:
        assert [e[:2] for e in volume.data_extents(1 << 40, 0)] == [(offset, 4 * KIB)]


def test_unreadable_parent_fails_every_copy(targets, ceph, other_pool, tmp_path):
    stack, image = targets.stack, _clone_with_data_in(ceph, other_pool)
    # This passes the check at open and allows no data, as if it had been revoked afterwards.
    user = ceph.create_user(f"{OSD_CAPS}, allow r pool={other_pool} object_prefix rbd_data.copyg")
    stack.copygate("volume", "link", "disk", f"rbd:{image}", "--ceph-user", user)
    failed = stack.copygate("export", "disk", tmp_path / "export", status=None)
    assert failed.returncode != 0
    assert not (tmp_path / "export").exists()
    assert f"pool={other_pool}" in failed.stderr
    gateway = stack.gateway("disk")
    assert run("nbdinfo", "--map", gateway.uri, status=None).returncode != 0
    gateway.daemon.stop()

    with _connect(targets.target(), "a") as session:
        _good(session, scsi.write16(8 * MIB // 512, 8), b"x" * 4096)
        page = _good(session, scsi.inquiry(0x83), in_length=255)
        naa = next(d.value for d in scsi.designators_of(page) if d.kind == 3)
        copy = scsi.copy_list([naa, naa], [scsi.copy_blocks(0, 8 * MIB // 512, 8)], None)
        assert session.run(scsi.extended_copy(len(copy)), copy).status != scsi.GOOD
        assert session.run(scsi.get_lba_status(0), in_length=4096).status != scsi.GOOD
        assert _good(session, scsi.read16(8 * MIB // 512, 8), in_length=4096) == b"x" * 4096


def test_deleted_pool_does_not_read_as_zeros(stack, ceph, client):
    pool = ceph.create_pool()
    image = _clone_with_data_in(ceph, pool)
    ceph.rbd(*CLONE, f"{image.removesuffix('-clone')}@s", f"{image}-flat")
    stack.copygate("volume", "link", "disk", f"rbd:{image}", "--ceph-user", "admin")
    stack.copygate("volume", "link", "flat", f"rbd:{image}-flat", "--ceph-user", "admin")
    with (
        client.open_volume("disk") as writer,
        client.open_volume("disk", read_only=True) as reader,
        client.open_volume("flat", read_only=True) as flat,
    ):
        ceph.rbd("flatten", f"{image}-flat")
        assert not reader.block_status(MIB, 0)[0].hole
        ceph.ceph("osd", "pool", "rm", pool, pool, "--yes-i-really-really-mean-it")
        ceph.rbd("snap", "create", f"{image}@new-map")

        def fails(call, expected):
            try:
                assert call(4096, 0) == expected
            except errors.CopygateError:
                return True
            return False

        wait_until(lambda: fails(writer.pread, b"\7" * 4096), "a failed read")
        wait_until(lambda: fails(reader.block_status, [(0, 4096, False, False)]), "a failed status")
        assert not flat.block_status(4096, 0)[0].hole
        assert flat.pread(4096, 0) == b"\7" * 4096


def test_status_waits_for_the_parent_while_writes_continue(stack, ceph, client):
    pool = ceph.create_pool()
    image = _clone_with_data_in(ceph, pool)
    stack.copygate("volume", "link", "disk", f"rbd:{image}", "--ceph-user", "admin")
    with client.open_volume("disk", io_timeout=300) as volume, ThreadPoolExecutor(1) as threads:
        volume.pwrite(b"x", 8 * MIB)
        for setting in ("size", "min_size"):  # the pool lacks an OSD for that, and stops
            ceph.ceph("osd", "pool", "set", pool, setting, "2")
        ceph.rbd("snap", "create", f"{image}@new-map")
        status = threads.submit(volume.block_status, 4 * MIB, 0)
        try:
            with pytest.raises(TimeoutError):
                status.result(20)  # longer than a writer trusts its lock
            volume.pwrite(b"y", 8 * MIB)
        finally:
            ceph.ceph("osd", "pool", "set", pool, "min_size", "1")
        assert not status.result()[0].hole


def test_status_is_right_while_the_parent_migrates(stack, ceph, client, tmp_path):
    image = _clone_with_data_in(ceph, POOL)
    parent, content = image.removesuffix("-clone"), _content(ceph, image, tmp_path)
    stack.copygate("volume", "link", "disk", f"rbd:{image}")
    with client.open_volume("disk", read_only=True) as volume:
        assert _data(volume, content) == [(0, MIB)]
        ceph.rbd("migration", "prepare", parent, f"{parent}-new")
        _data(volume, content)
        ceph.rbd("migration", "execute", f"{parent}-new")
        _data(volume, content)
    ceph.rbd("migration", "commit", "--force", f"{parent}-new")
    with client.open_volume("disk", read_only=True) as volume:
        assert _data(volume, content) == [(0, MIB)]
