# SPDX-License-Identifier: BSD-3-Clause
"""Three replicas of a release are upgraded one at a time, under verified load.

The cluster has one copyset. Chunkservers are named by their IDs, 1 to 3.
"""

import pytest
from compat.releases import BUILD_TIMEOUT_S, CURRENT, RELEASES
from compat.workload import BLOCK, KIB, MIB, Model
from support import deadlines, libnbd
from support.cells import Layout, Region
from support.stack import Stack
from support.waiting import wait_until
from support.writer import Writer

from gateway.api.copysets import Copysets
from gateway.api.snapshots import Snapshots
from gateway.base.session import Session

pytestmark = pytest.mark.timeout(BUILD_TIMEOUT_S)


@pytest.fixture(autouse=True)
def _long_deadlines(monkeypatch):
    monkeypatch.setattr("gateway.api.copysets.TRANSFER_TIMEOUT_S", deadlines.LONG_S)


LOG = 64 * MIB
LARGE = 512 * KIB
WINDOW = 12 * MIB
SIZE = 8 * WINDOW


class Overwriter(Writer):
    """Sequential 512 KiB writes and small random requests, within one window of the volume.

    The test moves the window on, so that later writes do not hide what an earlier step damaged.
    """

    window = 0
    large_bytes = 0

    def _choose(self):
        start, cells = self.window * WINDOW // BLOCK, WINDOW // BLOCK
        if self._random.random() < 0.5:
            kind, first, count = super()._choose()
            return kind, start + first % (cells - count), count
        self.large_bytes += LARGE
        return "write", start + self.large_bytes % WINDOW // BLOCK, LARGE // BLOCK

    def overwrite(self, length):
        enough = self.large_bytes + length
        self._wait(lambda: self.large_bytes >= enough, "large writes")


def wait_until_healthy(session, writer):
    def healthy():
        [copyset] = Copysets(session).list()
        caught_up = all(m.role == "leader" or m.behind == 0 for m in copyset.members)
        return copyset.state == "healthy" and caught_up

    writer.pause()
    wait_until(healthy, "all replicas to catch up", interval=0.05)
    writer.resume()


def upgrade(daemon):
    assert daemon.stop() == 0
    daemon.argv[0] = str(CURRENT.copygate)
    daemon.start()


def take_snapshot(session, writer, name):
    """Returns its expected content."""
    writer.pause()
    writer.verify()
    handle = libnbd.connect(writer.uri)
    model = Model(SIZE, {i: bytes(handle.pread(MIB, i * MIB)) for i in range(SIZE // MIB)})
    libnbd.close(handle)
    Snapshots(session).create(name)
    writer.resume()
    return model


def copy_state(stack, writer, receiver):
    """Keeps the receiver down until the other logs have dropped the entries that it lacks."""
    stack.chunkservers[receiver - 1].kill()
    writer.overwrite(2 * LOG)
    writer.window += 1
    stack.chunkservers[receiver - 1].start()
    wait_until(lambda: stack.chunkserver_metric("copied_bytes_total", receiver - 1), "a state copy")


@pytest.mark.parametrize("kind", ["plain", "snapshots"])
@pytest.mark.parametrize("release", RELEASES[2:], indirect=True)
def test_rolling_upgrade_keeps_every_byte_under_large_overwrites(release, kind, data_folder):
    stack = Stack(
        data_folder,
        replicas=3,
        chunkserver_options=("--wal-size", str(LOG), "--scrub-rate", "1G"),
        mds_options=("--copysets", "1"),
    )
    gateway = stack.gateway_daemon("disk")
    for daemon in (stack.mds, *stack.chunkservers, gateway.daemon):
        daemon.argv[0] = str(release.copygate)
    writer = Overwriter(gateway.uri, Layout(BLOCK, [Region(0, SIZE // BLOCK)]), seed=1, depth=8)
    session = Session(stack.mds_address, f"127.0.0.1:{stack.grpc_port}", identity="none")
    snapshots = {}

    def snapshot(name):
        if kind == "snapshots":
            snapshots[name] = take_snapshot(session, writer, name)

    def verify_replica(chunkserver):
        """Reads go to the leader. The chunkserver then also leads some overwrites."""

        def leads():
            # The MDS can still have a report from before the chunkserver's restart.
            wait_until_healthy(session, writer)
            Copysets(session).transfer_leader("1-1", chunkserver)
            return stack.chunkserver_metric("leaders", chunkserver - 1)

        wait_until(leads, f"chunkserver {chunkserver} to lead", interval=0.2)
        writer.verify()
        for name, model in snapshots.items():
            model.compare(stack.mds_address, name)
        writer.overwrite(2 * WINDOW)

    with stack, session:
        stack.create_volume("disk", str(SIZE))
        gateway.daemon.start()
        writer.start()
        try:
            writer.overwrite(2 * WINDOW)
            snapshot("disk@old")
            upgrade(stack.mds)

            upgrade(stack.chunkservers[0])
            verify_replica(1)
            writer.window += 1
            copy_state(stack, writer, receiver=1)  # both possible senders are old
            verify_replica(1)

            writer.window += 1
            upgrade(stack.chunkservers[1])
            verify_replica(2)
            snapshot("disk@mixed")
            writer.overwrite(2 * WINDOW)
            writer.window += 1
            copy_state(stack, writer, receiver=3)  # both possible senders are new
            verify_replica(3)

            writer.window += 1
            upgrade(stack.chunkservers[2])
            verify_replica(3)
            writer.window += 1
            for chunkserver in (1, 2):
                verify_replica(chunkserver)
            writer.verify()
        finally:
            writer.stop(verify=False)
        assert writer.stats.reconnects == 0
        stack.copygate("scrub", "--wait")
