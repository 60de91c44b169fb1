# SPDX-License-Identifier: BSD-3-Clause
"""Followers of the latest release store what a current leader logs."""

import random

import pytest
from compat.releases import BUILD_TIMEOUT_S
from support import deadlines
from support.leaders import lead_from
from support.libnbd import close, connect, nbd
from support.stack import Stack
from support.tools import same

from gateway.api import balance

pytestmark = pytest.mark.timeout(BUILD_TIMEOUT_S)

MIB = 1 << 20


def write_stream(handle, data, offset, size):
    """Writes `data` from `offset` on, with 16 requests in flight."""
    for start in range(offset, len(data), 16 * size):
        cookies = [
            handle.aio_pwrite(nbd.Buffer.from_bytearray(bytearray(data[at : at + size])), at)
            for at in range(start, min(len(data), start + 16 * size), size)
        ]
        while handle.aio_in_flight():
            handle.poll(-1)
        assert all(map(handle.aio_command_completed, cookies))


def test_chained_writes_are_replayed_and_read_by_the_release(release, data_folder, monkeypatch):
    monkeypatch.setattr("gateway.api.copysets.TRANSFER_TIMEOUT_S", deadlines.LONG_S)
    stack = Stack(data_folder, replicas=3, mds_options=("--copysets", "1"))
    server = stack.gateway_daemon("disk")
    for daemon in (*stack.chunkservers[1:], server.daemon):
        daemon.argv[0] = str(release.copygate)
    rng, model = random.Random(1), bytearray(4 * MIB)
    with stack.new_session() as session, stack:
        balance.configure(session, paused=True)
        stack.create_volume("disk", "1G")
        server.daemon.start()
        lead_from(session, lambda _: 1)
        handle = connect(server.uri)
        for end, size in ((4 * MIB, 65536), (3 * MIB, 65536), (MIB, 4096), (MIB // 8, 700)):
            data = rng.randbytes(end)
            write_stream(handle, data, 512, size)
            model[512:end] = data[512:]
        batches = stack.chunkserver_metric("wal_batches_total")
        assert batches < 0.75 * stack.chunkserver_metric("wal_records_total")
        stack.chunkservers[2].kill()
        stack.chunkservers[2].start()
        for leader in (2, 3):
            lead_from(session, lambda _, leader=leader: leader)
            assert same(handle.pread(len(model), 0), bytes(model))
        close(handle)
