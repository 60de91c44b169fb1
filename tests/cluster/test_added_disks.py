# SPDX-License-Identifier: BSD-3-Clause
"""Three machines with small disks that fill up. Adding disks restores service."""

import errno
import os
import random

import pytest
from support.tools import run, same
from support.waiting import wait_until

from gateway.core import Client
from gateway.errors import CopygateError

pytestmark = [
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount a small file system"),
]

MIB = 1 << 20
CHUNKS, CHUNK, PIECE = 32, 16 * MIB, 256 << 10


@pytest.fixture
def cluster(data_folder):
    """Starts a stack whose first disks have the given sizes."""
    mounted = []

    def start(stack_factory, *sizes):
        for number, size in enumerate(sizes, 1):
            folder = data_folder / "stack0" / f"chunkserver-{number}"
            folder.mkdir(parents=True)
            run("mount", "-t", "tmpfs", "-o", f"size={size}", "copygate-test", folder)
            mounted.append(folder)
        stack = stack_factory(
            replicas=3,
            chunkserver_options=["--wal-size", "32M", "--reserve", "8M"],
            mds_options=["--copysets", "4", "--unstable-after", "5s"],
        )
        assert stack.data_folders[0] == mounted[0]
        stack.restart_mds(schedule_interval_s=0.5)
        stack.create_volume("disk", "4G")
        return stack

    yield start
    for folder in mounted:
        run("umount", "-l", folder)


def offset(number):
    """Each piece goes to new blocks, and all chunks grow at the same pace."""
    row, chunk = divmod(number, CHUNKS)
    return chunk * CHUNK + row * PIECE


def content(number):
    return random.Random(number).randbytes(PIECE)


def write(stack, numbers):
    """Returns the first piece that finds no space, or None."""
    with Client(stack.mds_address) as client, client.open_volume("disk") as volume:
        for number in numbers:
            try:
                volume.pwrite(content(number), offset(number))
            except (OSError, CopygateError) as error:
                assert getattr(error, "errno", None) == errno.ENOSPC or "space" in str(error)
                return number
    return None


def verify(stack, count):
    with Client(stack.mds_address) as client, client.open_volume("disk") as volume:
        for number in range(count):
            assert same(volume.pread(PIECE, offset(number)), content(number))


def status(stack):
    return stack.copygate_json("status", status=None)


def is_repaired(stack):
    found = status(stack)
    return found["healthy"] and not found["copysets"]["changing"]


def test_disk_that_fills_alone_deletes_the_replicas_that_move_away(cluster, stack_factory):
    stack = cluster(stack_factory, "80m")
    assert write(stack, range(600)) is None
    stack.add_chunkserver("--zone", "z1")
    wait_until(lambda: is_repaired(stack), "a healthy cluster", interval=1, limits=3)
    log = stack.chunkserver.log.read_text()
    assert "deleted the local replica" in log
    assert len(log.splitlines()) < 200
    verify(stack, 600)


def test_added_disks_restore_service_with_one_disk_full_and_another_lost(cluster, stack_factory):
    stack = cluster(stack_factory, "80m")
    assert write(stack, range(600)) is None
    stack.chunkservers[1].kill()
    wait_until(lambda: not status(stack)["chunkservers"][1]["online"], interval=1)
    for zone in ("z1", "z2"):
        stack.add_chunkserver("--zone", zone)

    def has_left(chunkserver):
        return not any(
            c["change"] or chunkserver in (member["chunkserver"] for member in c["members"])
            for c in stack.copysets()
        )

    def is_rebuilt():
        return has_left(2) and all(c["state"] == "healthy" for c in stack.copysets())

    def is_relieved():
        has_deleted = "deleted the local replica" in stack.chunkserver.log.read_text()
        return has_deleted and not any(c["change"] for c in stack.copysets())

    # The rescue of some copysets can free enough space for another one to keep its replica, or to
    # move it in the ordinary way. That one still waits for the lost disk to return.
    wait_until(is_relieved, "the full disk to give up replicas", interval=1, limits=3)
    wait_until(lambda: write(stack, range(600, 640)) is None, "writes", interval=1)
    stack.copygate("retire", "2")
    wait_until(is_rebuilt, "copysets without the lost disk", interval=1, limits=3)
    stack.chunkservers[2].kill()  # the rebuilt replicas have everything
    verify(stack, 640)


def test_writes_resume_before_a_replica_has_moved_off_the_full_disks(cluster, stack_factory):
    stack = cluster(stack_factory, "200m", "200m", "200m")
    stack.copygate("cluster", "balance", "--pause")
    refused = write(stack, range(2000))
    assert refused is not None
    for zone in ("z1", "z2", "z3"):
        stack.add_chunkserver("--zone", zone)
    more = range(refused, refused + 8)
    wait_until(lambda: write(stack, more) is None, "writes to the existing chunks", interval=1)
    with Client(stack.mds_address) as client, client.open_volume("disk") as volume:
        for number in range(64):  # far more than the full disks have left
            volume.pwrite(content(number) * 4, (1 << 30) + number * CHUNK)
    verify(stack, more.stop)
