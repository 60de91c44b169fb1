# SPDX-License-Identifier: BSD-3-Clause
"""Sequential overwrites go through shadow files (decision 67), and clients cannot tell."""

import functools
import itertools

import pytest
from support import libnbd
from support.crc import crc32c_by_bits
from support.filler import Filler
from support.tools import same
from support.waiting import wait_until

pytestmark = pytest.mark.timeout(240)

BLOCK = 4096
PIECE = 256 << 10
CHUNK = 16 << 20
CHUNKS = 5
OPTIONS = ("--wal-size", "128M")


@functools.cache
def _block(version):
    """It ends in its own CRC-32C, so all versions have the same checksum."""
    data = bytes([version % 256]) * (BLOCK - 4)
    return data + crc32c_by_bits(data).to_bytes(4, "little")


@pytest.mark.parametrize("backend", ["auto", "epoll"])
def test_local_readers_follow_a_chunk_to_its_new_file(stack_factory, backend):
    stack = stack_factory(chunkserver_options=(*OPTIONS, "--backend", backend))
    stack.create_volume("disk", "1G")
    client = libnbd.connect(stack.gateway("disk").uri)
    versions, written = itertools.count(1), {}

    def overwrite_and_read():
        version = next(versions)
        start = version % CHUNKS * CHUNK
        written[start] = _block(version)
        for offset in range(start, start + CHUNK, PIECE):
            client.pwrite(written[start] * (PIECE // BLOCK), offset)
        for (start, block), _ in itertools.product(written.items(), range(20)):
            assert same(client.pread(BLOCK, start + CHUNK // 2), block)
        return stack.chunkserver_metric("shadow_swaps_total") >= CHUNKS

    wait_until(overwrite_and_read, "swaps")
    libnbd.close(client)
    stack.chunkserver.stop()
    [shadows] = stack.folder.rglob("shadows")
    assert not list(shadows.iterdir())


def test_lagging_replica_catches_up_from_swapped_files(stack_factory):
    stack = stack_factory(replicas=3, chunkserver_options=OPTIONS)
    has, lost, lags = stack.chunkservers
    stack.create_volume("disk", "1G")
    filler = Filler(stack.gateway("disk").uri, 0, CHUNKS * CHUNK, overwrites=True)
    lags.kill()

    def swapped():
        filler.verify()
        filler.start()
        wait_until(lambda: len(filler.acknowledged) == CHUNKS * 32, "writes")
        filler.stop()
        return stack.chunkserver_metric("shadow_swaps_total") > 0

    wait_until(swapped, "a swap")
    has.kill()
    lost.kill()
    has.start()
    lags.start()
    assert filler.verify() == CHUNKS * 32
    assert stack.chunkserver_metric("bad_blocks") == 0
