# SPDX-License-Identifier: BSD-3-Clause
"""Lowering the number of replicas just after a chunkserver has died, before the MDS can know."""

import signal

import pytest
from support.stack import Stack
from support.waiting import wait_until

from gateway.api import balance
from gateway.api.copysets import Copysets
from gateway.base.session import Session
from gateway.library.connection import Connection

pytestmark = pytest.mark.timeout(600)

CHUNKS = range(0, 256 << 20, 16 << 20)


def write(cluster, letter):
    with cluster.volumes.open("v", "r+b") as disk:
        for offset in CHUNKS:
            disk.seek(offset)
            disk.write(letter * 4096)


def check(cluster, letter):
    with cluster.volumes.open("v") as disk:
        for offset in CHUNKS:
            disk.seek(offset)
            assert disk.read(4096) == letter * 4096


@pytest.mark.parametrize(
    ("before", "after", "fault", "restart_mds"),
    [
        (3, 2, signal.SIGKILL, False),
        (3, 2, signal.SIGSTOP, True),
        (3, 1, signal.SIGSTOP, False),
        (2, 1, signal.SIGKILL, False),
        (5, 3, signal.SIGKILL, False),
    ],
)
def test_dead_replicas_are_removed_first(tmp_path, before, after, fault, restart_mds):
    # Rounds come every 5 s, so the dead chunkserver is still online in the first one.
    mds_options = ("--copysets", "6", "--unstable-after", "8s")
    small = ("--wal-size", "32M", "--reserve", "8M")
    with (
        Stack(tmp_path, replicas=before, mds_options=mds_options, chunkserver_options=small) as up,
        Session(up.mds_address, f"127.0.0.1:{up.grpc_port}") as session,
    ):
        cluster, copysets = Connection(session), Copysets(session)
        cluster.volumes.create("v", "256M")
        write(cluster, b"a")
        wait_until(lambda: cluster.status().healthy, "a healthy cluster")
        # Among equal disks, the scheduler keeps the first one.
        victim = up.chunkservers[0]
        balance.configure(session, paused=True)
        cluster.pools.set_replicas("default", after, allow_fewer=True, wait=False)
        victim.send_signal(fault)
        try:
            balance.configure(session, paused=False)
            if restart_mds:
                wait_until(lambda: copysets.list(changing=True), "the first removal", interval=0.01)
                up.mds.kill()
                up.mds.start()
                up.wait_for_leaders()

            def members():
                return [[m.chunkserver for m in c.members] for c in copysets.list()]

            wait_until(lambda: all(len(m) == after for m in members()), "the removals")
            assert not any(1 in m for m in members())
            check(cluster, b"a")
            write(cluster, b"b")
            check(cluster, b"b")
        finally:
            victim.kill()
        up.chunkservers.remove(victim)
