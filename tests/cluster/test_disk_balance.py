# SPDX-License-Identifier: BSD-3-Clause
"""Real chunkservers on small disks: data spreads to a new disk, and never overfills it."""

import os
import random

import pytest
from support.advice import await_end, follow_advice
from support.tools import run, same
from support.waiting import wait_until

from gateway.core import Client

pytestmark = [
    pytest.mark.timeout(300),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount a small file system"),
]

MIB = 1 << 20
CHUNKS, CHUNK, WRITTEN = 16, 16 * MIB, 8 * MIB


@pytest.fixture
def mount():
    mounted = []

    def small_disk(folder, size):
        folder.mkdir(parents=True)
        run("mount", "-t", "tmpfs", "-o", f"size={size}", "copygate-test", folder)
        mounted.append(folder)
        return folder

    yield small_disk
    for folder in mounted:
        run("umount", "-l", folder)


def content(number):
    return random.Random(number).randbytes(WRITTEN)


def test_new_disk_is_filled_to_the_same_level_and_not_beyond(mount, stack_factory, tmp_path):
    stack = stack_factory(
        data=mount(tmp_path / "first", "200m"),
        chunkserver_options=["--wal-size", "32M", "--reserve", "8M"],
        mds_options=["--copysets", "16", "--unstable-after", "8s"],
    )
    stack.create_volume("disk", "1G")
    with Client(stack.mds_address) as client, client.open_volume("disk") as volume:
        for number in range(CHUNKS):
            volume.pwrite(content(number), number * CHUNK)
    stack.copygate("cluster", "balance", "--pause")
    mount(stack.folder / "chunkserver-2", "150m")
    stack.add_chunkserver()
    wait_until(lambda: len(stack.copysets()) == 32, "the copysets of the new disk")

    def balanced():
        if stack.copygate_json("cluster", "operators"):
            return False
        [pool] = stack.copygate_json("cluster", "balance")["pools"]
        return pool["usage"][1] - pool["usage"][0] <= 0.10

    assert not balanced()
    follow_advice(stack, "cluster balance --resume", by=("cluster", "check"))
    await_end(stack, "--resume", by=("cluster", "check"))
    wait_until(balanced, "an even usage", interval=1)
    refused = stack.copygate("retire", "1", status=None)
    assert refused.returncode != 0
    assert "enough free space" in refused.stderr
    with Client(stack.mds_address) as client, client.open_volume("disk") as volume:
        for number in range(CHUNKS):
            assert same(volume.pread(WRITTEN, number * CHUNK), content(number))
