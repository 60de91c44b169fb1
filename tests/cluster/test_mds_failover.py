# SPDX-License-Identifier: BSD-3-Clause
"""Three metadata servers on a real etcd, as processes; the one that leads dies, or is paused."""

import json
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version
from pathlib import Path

import pytest
from support.cells import default_layout
from support.etcd import Etcd
from support.process import Daemon
from support.stack import Stack, hanging
from support.waiting import wait_until
from support.writer import Writer

pytestmark = pytest.mark.timeout(180)

SIZE = 1 << 30
LEADER_LEASE_S = 2


class Cluster:
    """A store, its etcd, and a volume that is written all the time."""

    def __init__(self, stack: Stack, etcd: Etcd) -> None:
        self.stack = stack
        self.etcd = etcd
        stack.create_volume("disk", str(SIZE))
        gateway = stack.gateway("disk")
        self.writer = Writer(gateway.uri, default_layout(SIZE), seed=5).start()
        wait_until(lambda: self.writer.stats.acknowledged > 300, "load")

    def leader(self) -> Daemon:
        """The metadata server that leads."""
        return self.stack.leading_metadata_server(self.etcd)

    def leader_lease_s(self) -> int:
        """For how long etcd keeps the key of a leader that has died."""
        self.leader()
        [key] = json.loads(self.etcd.ctl("get", "copygate/leader", "-w", "json").stdout)["kvs"]
        lease = self.etcd.ctl("lease", "timetolive", f"{key['lease']:x}", "-w", "json")
        return int(json.loads(lease.stdout)["granted-ttl"])

    def check_io_without(self, leader: Daemon) -> None:
        """IO completes while `leader` is down and no other server can take its place."""
        with hanging(*(s for s in self.stack.metadata_servers if s is not leader)):
            self.writer.prove_unblocked()

    def check(self) -> None:
        """Nobody who writes has noticed anything."""
        self.writer.stop()
        assert self.writer.stats.reconnects == 0


@pytest.fixture
def cluster(tmp_path: Path, stack_factory: Callable[..., Stack]) -> Iterator[Cluster]:
    etcd = Etcd(tmp_path, 3).start()
    yield Cluster(stack_factory(etcd=etcd.endpoints, replicas=3), etcd)
    etcd.stop()


def test_whoever_leads_may_die_again_and_again(cluster: Cluster) -> None:
    assert cluster.leader_lease_s() == LEADER_LEASE_S
    for number in range(3):
        leader = cluster.leader()
        leader.kill()
        cluster.check_io_without(leader)
        cluster.stack.create_volume(f"volume{number}", "1G")
        leader.start()
    listed = cluster.stack.copygate_json("volume", "list")
    assert {"/volume0", "/volume1", "/volume2"} <= {volume["path"] for volume in listed}
    cluster.check()


def test_new_leader_does_not_report_an_outage_before_it_has_heard_the_chunkservers(cluster):
    cluster.leader().kill()
    assert cluster.stack.copygate_json("status")["copysets"]["leaderless"] == 0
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
    cluster.writer.prove_unblocked()
    cluster.stack.copygate("cluster", "check", status=1)
    idle.start()
    cluster.etcd.members[0].start()
    wait_until(lambda: away() == (0, 0), "both to be back")
    daemons = cluster.stack.copygate_json("status")["daemons"]
    assert [d["kind"] for d in daemons] == 3 * ["mds"] + 3 * ["chunkserver"] + ["client"]
    assert {(d["version"], d["needs_restart"]) for d in daemons} == {(version("copygate"), False)}
    cluster.check()


def test_a_leader_that_was_paused_does_not_come_back_as_one(cluster: Cluster) -> None:
    paused = cluster.leader()
    paused.send_signal(signal.SIGSTOP)
    cluster.check_io_without(paused)
    cluster.stack.create_volume("meanwhile", "1G")
    assert cluster.leader() is not paused
    paused.send_signal(signal.SIGCONT)
    wait_until(lambda: "is no longer the leader" in paused.log.read_text(), "the old one to notice")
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
            cluster.check_io_without(leader)
            assert not taking.result()["pending"]
        leader.start()
    snapshots = ask("snapshot", "list", "disk")
    assert [snapshot["name"] for snapshot in snapshots] == ["s0", "s1", "s2", "s3"]
    cluster.check()
