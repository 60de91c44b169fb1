# SPDX-License-Identifier: BSD-3-Clause
"""The IO core on a linked volume. Ceph's own tools are the reference."""

import contextlib
import json
import os
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.stack import hanging
from support.tools import run, same
from support.waiting import wait_until

from gateway import core, errors

MIB = 1 << 20
SIZE = 40 * MIB


@pytest.fixture
def client(stack):
    with core.Client(stack.mds_address) as client:
        yield client


@pytest.fixture
def image(stack):
    stack.create_volume("disk", SIZE)
    return stack.images["disk"]


def _change(volume, model, rng):
    length = rng.randrange(1, rng.choice([600, 70_000, 3 * MIB, 10 * MIB]))
    offset = rng.randrange(SIZE - length)
    data = bytes(length)
    match rng.randrange(5):
        case 0:
            volume.trim(length, offset)
        case 1:
            volume.write_zeroes(length, offset, no_hole=rng.random() < 0.5)
        case _:
            data = rng.randbytes(length)
            volume.pwrite(data, offset)
    model[offset : offset + length] = data


def _compare(volume, model, offset):
    assert same(volume.pread(SIZE - offset, offset), bytes(model[offset:]))
    for extent in volume.block_status(SIZE - offset, offset):
        assert extent.offset == offset
        offset += extent.length
        assert not extent.zero or model.count(0, extent.offset, offset) == extent.length
    assert offset == SIZE


LAYOUTS = {
    "default": (),
    "striped": ("--object-size", "1M", "--stripe-unit", "16K", "--stripe-count", "3"),
    "no-object-map": ("--image-feature", "layering,exclusive-lock"),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_image_and_its_clone_match_a_model(stack, ceph, client, tmp_path, layout):
    parent = ceph.create_image(SIZE, *LAYOUTS[layout])
    model, rng = bytearray(SIZE), random.Random(layout)
    for name in (parent, f"{parent}-clone"):
        if name != parent:
            ceph.rbd("clone", "--rbd-default-clone-format", "2", f"{parent}@s2", name)
        stack.copygate("volume", "link", name, f"rbd:rbd/{name}")
        with client.open_volume(name) as writer, client.open_volume(name, read_only=True) as reader:
            for step in range(3):
                for _ in range(20):
                    _change(writer, model, rng)
                _compare(writer, model, rng.randrange(5 * MIB))
                _compare(reader, model, 0)
                ceph.rbd("snap", "create", f"{name}@s{step}")
        ceph.rbd("export", name, tmp_path / name)
        assert same((tmp_path / name).read_bytes(), bytes(model))


def test_trim_frees_objects_and_status_finds_data_in_a_large_image(stack, ceph, client):
    stack.create_volume("disk", "5G")
    start = 4000 * MIB
    with client.open_volume("disk", inflight_max=2) as volume:
        volume.pwrite(b"x" * (12 * MIB), start + 300 * MIB)
        volume.trim(start + 308 * MIB - 1, 1)
        found = [e[:2] for e in volume.block_status(400 * MIB, start) if not e.hole]
    assert found == [(start + 308 * MIB, 4 * MIB)]
    [usage] = json.loads(ceph.rbd("du", "--format", "json", stack.images["disk"]))["images"]
    assert usage["used_size"] == 4 * MIB


def test_compare_and_write_is_atomic_across_objects(client, image):
    offset, length = 4 * MIB - 4100, 8200

    def increment(_):
        while True:
            old = volume.pread(length, offset)
            if volume.compare_and_write(old, bytes([old[0] + 1]) * length, offset) is None:
                return

    with client.open_volume("disk") as volume, ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, range(60)))
        wrong = bytes([60]) * (length - 1) + b"?"
        assert volume.compare_and_write(wrong, bytes(length), offset) == length - 1


def test_size_follows_the_image(stack, ceph, client, image):
    with client.open_volume("disk") as writer, client.open_volume("disk", read_only=True) as reader:
        ceph.rbd("resize", "--size", "64M", image)
        wait_until(lambda: writer.info().size == reader.info().size == 64 * MIB, "growth")
        writer.pwrite(b"end", 64 * MIB - 3)
        assert reader.pread(3, 64 * MIB - 3) == b"end"
        ceph.rbd("resize", "--allow-shrink", "--size", "8M", image)
        with pytest.raises(errors.InvalidArgumentError):
            writer.pwrite(bytes(8192), 8 * MIB - 4096)
        wait_until(lambda: "8 MiB" in stack.copygate("volume", "list").stdout, "the listing")


def test_snapshot_is_read_only_and_fails_when_removed(stack, ceph, client, image):
    with client.open_volume("disk") as volume:
        volume.pwrite(b"old", 0)
        ceph.rbd("snap", "create", f"{image}@then")
        stack.copygate("volume", "link", "then", f"rbd:rbd/{image}@then")
        with client.open_volume("then") as snapshot:
            volume.pwrite(b"new", 0)
            assert snapshot.info().read_only
            assert snapshot.pread(3, 0) == b"old"
            ceph.rbd("snap", "rm", f"{image}@then")
            with pytest.raises(errors.NotFoundError):
                snapshot.pread(3, 0)


@pytest.mark.parametrize(
    ("command", "word"),
    [
        ("config image set {} rbd_cache true", "rbd_cache"),
        ("config image set {} rbd_clone_copy_on_read 1", "copy_on_read"),
        ("feature enable {} journaling", "journaling"),
        ("feature disable {} object-map exclusive-lock", "exclusive-lock"),
        ("trash mv {}", "trash"),
        ("rm {}", "removed"),
    ],
)
def test_image_that_became_unsafe_is_refused(ceph, client, image, command, word):
    ceph.rbd(*command.format(image).split())
    with pytest.raises(errors.CopygateError, match=word):
        client.open_volume("disk")


def test_missing_capabilities_are_refused(client, image):
    with pytest.raises(errors.CopygateError, match="share"):
        client.open_volume("disk", shared=True)
    with client.open_volume("disk") as volume:
        for call in (
            lambda: volume.changes(1, 4096, 0),
            lambda: volume.write_missing(bytes(4096), 0),
            lambda: volume.write_zeroes(4096, 0, no_hole=True, fast=True),
        ):
            with pytest.raises(errors.CopygateError, match="support"):
                call()


def test_missing_library_names_the_package(stack, image, tmp_path):
    (tmp_path / "librbd.so.1").touch()
    program = f"""
from gateway import core, errors
try:
    core.Client({stack.mds_address!r}).open_volume("disk")
except errors.CopygateError as error:
    print(error)
"""
    env = {**stack.env, "LD_LIBRARY_PATH": str(tmp_path)}
    assert "librbd1" in run(sys.executable, "-P", "-c", program, env=env).stdout


def test_write_waits_for_the_osd_and_keeps_its_range_after_a_timeout(
    ceph, client, image, monkeypatch
):
    monkeypatch.setenv(
        "CEPH_ARGS",
        "--rbd-cache=true --rbd-cache-writethrough-until-flush=false --rados-osd-op-timeout=1",
    )

    def completed(call, *arguments):
        """On a busy machine, a running OSD can miss the short timeout too."""

        def attempt():
            with contextlib.suppress(errors.DeadlineError):
                return call(*arguments)

        return wait_until(attempt, "the OSD")

    with client.open_volume("disk", io_timeout=2) as volume:
        completed(volume.pwrite, b"0", 0)
        data, target = bytearray(b"1" * 4096), bytearray(4096)
        with hanging(*ceph.osds):
            for call in (
                lambda: volume.pwrite(data, 0),
                lambda: volume.pwrite(b"2" * 4096, 0),
                lambda: volume.readinto(target, 0),
            ):
                with pytest.raises(errors.DeadlineError):
                    call()
                data[:] = b"?" * 4096
        completed(volume.pwrite, b"3", 0)
        assert completed(volume.pread, 4096, 0) == b"3" + b"1" * 4095
        assert not any(target)


def test_interrupted_volume_leaves_no_thread_when_ceph_returns(ceph, client, image):
    def threads():
        return len(list(Path(f"/proc/{os.getpid()}/task").iterdir()))

    before = threads()
    volume = client.open_volume("disk")
    with hanging(*ceph.osds), ThreadPoolExecutor() as pool:
        calls = [pool.submit(volume.pwrite, b"x", 0), pool.submit(volume.block_status, SIZE, 0)]
        wait_until(lambda: volume.stats().requests == 2, "both requests")
        volume.interrupt()
        assert all(isinstance(call.exception(), errors.CopygateError) for call in calls)
        volume.close()
        with pytest.raises(errors.DeadlineError, match="Ceph"):
            client.open_volume("disk", open_timeout=1)
    wait_until(lambda: threads() <= before, "the end of Ceph's threads")
    with client.open_volume("disk") as volume:
        volume.pwrite(b"y", 0)
