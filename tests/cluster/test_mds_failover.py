# SPDX-License-Identifier: BSD-3-Clause
"""Three metadata servers on a real etcd, as processes; the one that leads dies, or is paused."""

import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.cells import default_layout
from support.etcd import Etcd
from support.process import Daemon
from support.stack import Stack
from support.waiting import wait_until
from support.writer import Writer

pytestmark = [pytest.mark.slow, pytest.mark.timeout(180)]

SIZE = 1 << 30
NOTICED_S = 1.5
"""Who waits for the next leader waits longer: until the old one's lease has ended."""


class Cluster:
    """A store, its etcd, and a volume that is written all the time."""

    def __init__(self, stack: Stack, etcd: Etcd) -> None:
        self.stack = stack
        self.etcd = etcd
        stack.create_volume("disk", str(SIZE))
        gateway = stack.gateway("disk")
        self.writer = Writer(gateway.uri, default_layout(SIZE), seed=5).start()
        wait_until(lambda: self.writer.stats.acknowledged > 2000, "load")
        self.writer.stats.longest = 0.0

    def leader(self) -> Daemon:
        """The metadata server that leads."""
        return self.stack.leading_metadata_server(self.etcd)

    def check(self) -> None:
        """Nobody who writes has noticed anything."""
        self.writer.stop()
        assert self.writer.stats.reconnects == 0
        assert self.writer.stats.longest < NOTICED_S


@pytest.fixture
def cluster(tmp_path: Path, stack_factory: Callable[..., Stack]) -> Iterator[Cluster]:
    etcd = Etcd(tmp_path, 3).start()
    yield Cluster(stack_factory(etcd=etcd.endpoints, replicas=3), etcd)
    etcd.stop()


def test_whoever_leads_may_die_again_and_again(cluster: Cluster) -> None:
    for number in range(3):
        leader = cluster.leader()
        leader.kill()
        began = time.monotonic()
        cluster.stack.create_volume(f"volume{number}", "1G")
        assert time.monotonic() - began < 10
        leader.start()
    listed = cluster.stack.copygate_json("volume", "list")
    assert {"/volume0", "/volume1", "/volume2"} <= {volume["path"] for volume in listed}
    cluster.check()


def test_a_metadata_server_and_a_member_of_etcd_that_are_away_are_named(cluster: Cluster) -> None:
    idle = next(s for s in cluster.stack.metadata_servers if s is not cluster.leader())
    idle.kill()
    cluster.etcd.members[0].kill()

    def away() -> tuple[int, int]:
        status = cluster.stack.copygate_json("status")
        servers = [s for s in status["metadata_servers"] if s["state"] == "away"]
        members = [m for m in status["etcd"] if m["problem"]]
        return len(servers), len(members)

    wait_until(lambda: away() == (1, 1), "both to be named")
    cluster.stack.copygate("cluster", "check", status=1)
    idle.start()
    cluster.etcd.members[0].start()
    wait_until(lambda: away() == (0, 0), "both to be back")
    cluster.check()


def test_a_leader_that_was_paused_does_not_come_back_as_one(cluster: Cluster) -> None:
    paused = cluster.leader()
    paused.send_signal(signal.SIGSTOP)
    cluster.stack.create_volume("meanwhile", "1G")
    assert cluster.leader() is not paused
    paused.send_signal(signal.SIGCONT)
    wait_until(lambda: "leads no more" in paused.log.read_text(), "the old one to notice")
    cluster.stack.create_volume("afterwards", "1G")
    cluster.check()


def test_a_snapshot_is_taken_once_though_the_leader_dies(cluster: Cluster) -> None:
    """At another moment of it each time."""
    ask = cluster.stack.copygate_json
    for number in range(4):
        leader = cluster.leader()
        with ThreadPoolExecutor() as pool:
            taking = pool.submit(ask, "snapshot", "create", f"disk@s{number}")
            time.sleep(0.2 + number / 20)
            leader.kill()
            assert not taking.result()["pending"]
        leader.start()
    snapshots = ask("snapshot", "list", "disk")
    assert [snapshot["name"] for snapshot in snapshots] == ["s0", "s1", "s2", "s3"]
    cluster.check()
