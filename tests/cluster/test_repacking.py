# SPDX-License-Identifier: BSD-3-Clause
"""Blocks that snapshots have redirected are moved back (decision 80), and clients cannot tell."""

import functools
import random

import pytest
from chaos import replicas
from support import libnbd
from support.crc import crc32c_by_bits
from support.tools import same
from support.waiting import wait_until

pytestmark = pytest.mark.timeout(240)

BLOCK = 4096
BLOCKS = 4096
NIGHTS = 3


@functools.cache
def _block(version):
    """It ends in its own CRC-32C, so all versions have the same checksum."""
    data = bytes([version]) * (BLOCK - 4)
    return data + crc32c_by_bits(data).to_bytes(4, "little")


@pytest.mark.parametrize("backend", ["auto", "epoll"])
def test_readers_and_snapshots_are_unaffected_also_by_a_kill(stack_factory, backend, tmp_path):
    stack = stack_factory(chunkserver_options=("--wal-size", "128M", "--backend", backend))
    stack.create_volume("disk", "1G")
    client = libnbd.connect(stack.gateway("disk").uri)
    rng, versions, snapshots = random.Random(1), [1] * BLOCKS, []
    client.pwrite(_block(1) * BLOCKS, 0)
    for night in range(NIGHTS):
        stack.copygate("snapshot", "create", f"disk@n{night}")
        snapshots.append(b"".join(map(_block, versions)))
        for block in rng.sample(range(BLOCKS), 200):
            versions[block] = night + 2
            client.pwrite(_block(night + 2), block * BLOCK)
    stack.chunkserver.stop()  # for its checkpoint
    [path] = stack.folder.rglob("chunk_*")
    changed = list(replicas.read_chunk(path).regions)
    assert len(changed) > 500

    def read_and_check(condition):
        for block in rng.sample(changed, 20):
            assert same(client.pread(BLOCK, block * BLOCK), _block(versions[block]))
        return condition()

    stack.chunkserver.start()
    wait_until(lambda: read_and_check(lambda: stack.chunkserver_metric("repacked_bytes_total")))
    stack.chunkserver.kill()
    stack.chunkserver.start()
    read_and_check(bool)
    stack.chunkserver.stop()
    stack.chunkserver.start()
    wait_until(lambda: read_and_check(lambda: not replicas.read_chunk(path).regions))
    assert same(client.pread(BLOCKS * BLOCK, 0), b"".join(map(_block, versions)))
    libnbd.close(client)
    for night, content in enumerate(snapshots):
        stack.copygate("export", f"disk@n{night}", image := tmp_path / f"{night}.raw")
        with image.open("rb") as file:
            assert same(file.read(len(content)), content)
