# SPDX-License-Identifier: BSD-3-Clause
"""Long reads come from a replica on the client's machine, also from a follower (decision 118)."""

import functools
import os
from contextlib import nullcontext

import pytest
from support.crc import crc32c_by_bits
from support.stack import hanging
from support.tools import same
from support.waiting import wait_until

from gateway.core import Client
from gateway.errors import FencedError

BLOCK, LONG, CHUNK = 4096, 256 << 10, 16 << 20
FIRST, SECOND = CHUNK - LONG, 3 * CHUNK - LONG
"""Reads from here span two chunks, so that the leader's lease does not serve them."""


@functools.cache
def block(version):
    """It ends in its own CRC-32C, so all versions have the same checksum."""
    data = bytes([version]) * (BLOCK - 4)
    return data + crc32c_by_bits(data).to_bytes(4, "little")


def filled(version):
    return block(version) * (2 * LONG // BLOCK)


def read(volume, offset):
    return volume.pread(2 * LONG, offset)


@pytest.fixture(params=[2, 3], ids=["pair", "three"])
def stack(stack_factory, request):
    """Clients prefer the first replica on their machine, so the last one leads."""
    stack = stack_factory(replicas=request.param, mds_options=("--copysets", "2"))
    stack.create_volume("disk", "1G")
    stack.copygate("cluster", "balance", "--pause")
    for copyset in stack.copysets():
        last = copyset["members"][-1]["chunkserver"]
        stack.copygate("copyset", "transfer", copyset["copyset"], "--to", str(last))
    return stack


def await_local(volume, offset, expected):
    """Until the leaders send no data. Every attempt has to be right."""

    def is_local():
        before = volume.stats().local_reads
        assert same(read(volume, offset), expected)
        return volume.stats().local_reads == before + 2

    wait_until(is_local, "a read from followers")


def test_follower_serves_only_what_the_leader_would(stack):
    with Client(stack.mds_address) as client, client.open_volume("disk") as volume:
        volume.pwrite(filled(1), SECOND)
        for version in range(1, 5):  # a follower learns of a commit after the client does
            volume.pwrite(filled(version), FIRST)
            await_local(volume, FIRST, filled(version))

        stack.copygate("snapshot", "create", "disk@before")
        stack.copygate("clone", "disk@before", "clone")
        volume.pwrite(block(9), FIRST + BLOCK)
        volume.trim(BLOCK, FIRST + 2 * BLOCK)
        mixed = block(4) + block(9) + bytes(BLOCK) + filled(4)[3 * BLOCK :]
        await_local(volume, FIRST, mixed)  # from two regions of the file, and a hole
        with client.open_volume("disk@before", read_only=True) as snapshot:
            await_local(snapshot, SECOND, filled(1))
            assert same(read(snapshot, FIRST), filled(4))
        with client.open_volume("clone") as clone:
            await_local(clone, SECOND, filled(1))
            clone.pwrite(block(9), SECOND)
            assert same(read(clone, SECOND), block(9) + filled(1)[BLOCK:])
            clone.pwrite(filled(9), SECOND)
            await_local(clone, SECOND, filled(9))
        with Client(stack.mds_address) as other, other.open_volume("disk") as successor:
            with pytest.raises(FencedError):
                read(volume, SECOND)
            await_local(successor, SECOND, filled(1))
            with hanging(stack.chunkserver) if len(stack.chunkservers) == 3 else nullcontext():
                successor.pwrite(filled(5), SECOND)
                assert same(read(successor, SECOND), filled(5))
            assert same(read(successor, SECOND), filled(5))


@pytest.mark.parametrize("stack", [3], indirect=True)
def test_damage_that_a_client_meets_in_a_follower_is_repaired(stack):
    content = os.urandom(2 * LONG)
    with Client(stack.mds_address) as client, client.open_volume("disk") as volume:
        volume.pwrite(content, FIRST)
        await_local(volume, FIRST, content)
        for path in stack.data.glob("chunks/*/chunk_*"):
            if (at := path.read_bytes().find(content[-BLOCK:])) >= 0:
                with path.open("r+b") as file:
                    os.pwrite(file.fileno(), b"damage", at)
        await_local(volume, FIRST, content)
    wait_until(lambda: stack.chunkserver_metric("repaired_blocks_total") == 1, "one repair")
