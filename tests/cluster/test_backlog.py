# SPDX-License-Identifier: BSD-3-Clause
"""Short overwrites stay in the log until a checkpoint (decision 45), and nobody can tell."""

import functools
from collections.abc import Callable
from typing import Any

import pytest
from support import libnbd
from support.crc import crc32c_by_bits
from support.stack import Stack
from support.tools import same
from support.waiting import wait_until

pytestmark = pytest.mark.timeout(240)

BLOCK = 4096
BLOCKS = 256  # in each of the chunks
STARTS = [chunk << 24 for chunk in range(6)]
OPTIONS = ("--backlog", "always", "--wal-size", "64M")


@functools.cache
def _block(version: int) -> bytes:
    """It ends in its own CRC-32C, as file systems' do: all versions have the same checksum."""
    data = bytes([version]) * (BLOCK - 4)
    return data + crc32c_by_bits(data).to_bytes(4, "little")


def _filled(stack: Stack) -> Any:
    """A client of a volume whose blocks have version 1."""
    stack.create_volume("disk", "1G")
    client = libnbd.connect(stack.gateway("disk").uri)
    for start in STARTS:
        client.pwrite(_block(1) * BLOCKS, start)
    return client


def _overwrite(client: Any, version: int) -> None:
    """Every other block."""
    for start in STARTS:
        for block in range(0, BLOCKS, 2):
            client.pwrite(_block(version), start + block * BLOCK)


def _expect(client: Any, version: int) -> None:
    pair = _block(version) + _block(1)
    for start in STARTS:
        assert same(client.pread(BLOCKS * BLOCK, start), pair * (BLOCKS // 2))
        blocks = [client.pread(BLOCK, start + block * BLOCK) for block in range(BLOCKS)]
        assert same(b"".join(blocks), pair * (BLOCKS // 2))


@pytest.mark.parametrize("backend", ["auto", "epoll"])
def test_local_readers_get_the_newest_data_though_the_page_cache_has_older(
    stack_factory: Callable[..., Stack], backend: str
) -> None:
    stack = stack_factory(chunkserver_options=(*OPTIONS, "--backend", backend))
    client = _filled(stack)
    _expect(client, 1)
    for version in (2, 3):
        _overwrite(client, version)
        _expect(client, version)
    assert stack.chunkserver_metric("backlog_read_blocks_total") > 0

    def went_home() -> bool:
        client.pwrite(_block(9) * BLOCKS, 1 << 29)  # until the log wants room
        return stack.chunkserver_metric("backlog_blocks") == 0

    wait_until(went_home, "a checkpoint", interval=0.01)
    _expect(client, 3)
    libnbd.close(client)


def test_a_start_after_a_kill_makes_it_anew_and_a_stop_brings_it_home(
    stack_factory: Callable[..., Stack],
) -> None:
    stack = stack_factory(chunkserver_options=OPTIONS)
    client = _filled(stack)
    stack.chunkserver.stop()
    stack.chunkserver.start()
    _overwrite(client, 2)
    stack.chunkserver.kill()
    stack.chunkserver.start()
    _expect(client, 2)
    assert stack.chunkserver_metric("backlog_read_blocks_total") > 0
    assert stack.chunkserver_metric("log_fetches_total") < len(STARTS) * BLOCKS / 4
    stack.chunkserver.stop()
    stack.chunkserver.start()
    _expect(client, 2)
    assert stack.chunkserver_metric("backlog_added_blocks_total") == 0
    libnbd.close(client)


def test_a_new_leader_serves_reads_from_its_log(stack_factory: Callable[..., Stack]) -> None:
    stack = stack_factory(replicas=3, chunkserver_options=OPTIONS)
    client = _filled(stack)
    for version, victim in enumerate(stack.chunkservers, 2):
        _overwrite(client, version)
        victim.kill()
        _expect(client, version)
        others = [number for number, daemon in enumerate(stack.chunkservers) if daemon.running]
        assert sum(stack.chunkserver_metric("backlog_read_blocks_total", n) for n in others) > 0
        victim.start()
    libnbd.close(client)
