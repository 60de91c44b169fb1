# SPDX-License-Identifier: BSD-3-Clause
"""As in docs/reference/cluster-by-hand.md, `copygate up` grows to three replicas under load."""

import contextlib
import shutil
import signal
from pathlib import Path

import pytest
from support.cells import default_layout
from support.process import Daemon, free_port, says, tcp_accepts, unix_accepts
from support.tools import CLEAN_ENV, COPYGATE, copygate, copygate_json
from support.up import Up
from support.waiting import wait_until
from support.writer import Writer

from gateway.api import balance
from gateway.base.session import Session
from gateway.library.connection import Connection

pytestmark = pytest.mark.timeout(900)


class Machines:
    """Daemons at 127.0.0.1. Each chunkserver names its own machine."""

    def __init__(self, folder, stack):
        self.folder, self.stack = folder, stack
        self.port, self.grpc_port = free_port(), free_port()
        self.mds, self.grpc = f"127.0.0.1:{self.port}", f"127.0.0.1:{self.grpc_port}"
        self.where = ("--mds", self.mds, "--mds-grpc", self.grpc)
        self.session = stack.enter_context(Session(self.mds, self.grpc))
        self.connection = Connection(self.session)

    def start(self, name, words, ready):
        log = self.folder / f"{name}.log"
        daemon = Daemon(name, [COPYGATE, *self.where, *map(str, words)], log, ready, env=CLEAN_ENV)
        self.stack.callback(daemon.kill)
        return daemon.start()

    def chunkserver(self, number, data):
        port, name = free_port(), f"chunkserver{number}"
        words = ["chunkserver", "--data", data, "--listen", f"127.0.0.1:{port}"]
        words += ["--server", f"machine{number}", "--wal-size", "64M"]
        daemon = self.start(name, words, lambda: tcp_accepts(port))
        wait_until(lambda: says(daemon.log, " ready at "), f"the admission of {name}")
        return daemon

    def missing(self):
        return self.connection.status().pools[0].missing_replicas


@pytest.fixture
def machines(tmp_path):
    with contextlib.ExitStack() as stack:
        yield Machines(tmp_path, stack)


def _abandon(writer):
    with contextlib.suppress(AssertionError):
        writer.stop(verify=False)


def test_one_replica_becomes_three_under_load_and_survives_the_first_disk(machines, tmp_path: Path):
    data = tmp_path / "data"
    with Up(tmp_path, "--replicas", "1") as up:
        writer = Writer(up.uri, default_layout(1 << 30), seed=8, depth=4).start()
        machines.stack.callback(_abandon, writer)
        writer.advance(300)
        up.daemon.stop()
    listen = ("--listen", machines.mds, "--grpc-listen", machines.grpc)
    words = ["mds", "--data", data / "mds", *listen, "--replicas", "1", "--unstable-after", "5s"]
    mds = machines.start("mds", words, lambda: tcp_accepts(machines.grpc_port))
    first = machines.chunkserver(1, data / "chunkserver")
    socket = data / "nbd.sock"
    words = ["nbd", "serve", "--listen", f"unix:{socket}"]
    machines.start("nbd", words, lambda: unix_accepts(socket))
    writer.advance(100)
    change = ("pool", "set", "default", "--replicas", "3")
    assert "needs its own zone" in copygate(*machines.where, *change, status=5).stderr
    second, _ = (machines.chunkserver(n, tmp_path / f"disk{n}") for n in (2, 3))

    interrupted = machines.start("set", change, lambda: says(tmp_path / "set.log", "replicas done"))
    # A pause lets the running copies continue. It keeps work left for each interruption.
    balance.configure(machines.session, paused=True)
    interrupted.send_signal(signal.SIGINT)
    assert interrupted.wait() == 130
    copygate(*machines.where, "status", "--check", status=1)
    repeated = machines.start("again", change, lambda: says(tmp_path / "again.log", "done"))
    for victim in (second, mds, first):
        before = machines.missing()
        balance.configure(machines.session, paused=False)
        wait_until(lambda n=before: machines.missing() < n, "a new replica", interval=0.1)
        balance.configure(machines.session, paused=True)
        assert machines.missing(), "the change must still be in progress"
        victim.kill()
        victim.start()
        writer.advance(50)
    balance.configure(machines.session, paused=False)
    assert repeated.wait(600) == 0
    assert says(repeated.log, "pool default has 3 replicas")
    wait_until(lambda: machines.connection.status().healthy, "health", interval=0.1)
    for copyset in copygate_json(*machines.where, "copyset", "list"):
        assert sorted(member["chunkserver"] for member in copyset["members"]) == [1, 2, 3]
    [pool] = copygate_json(*machines.where, "pool", "list")
    assert (pool["replicas"], pool["zones"], pool["provisioned"]) == (3, 3, 1 << 30)

    first.kill()
    shutil.rmtree(data / "chunkserver")
    writer.prove_unblocked()
    assert not writer.stop().errors
    wait_until(lambda: machines.connection.status().state == "degraded", "DEGRADED", interval=0.1)


def test_up_runs_only_its_own_chunkserver_after_the_number_has_changed(machines, tmp_path: Path):
    listen = ("--mds-listen", machines.mds, "--grpc-listen", machines.grpc, "--replicas", "1")
    with Up(tmp_path, *listen) as up:
        machines.chunkserver(2, tmp_path / "disk2")
        change = ("pool", "set", "default", "--replicas", "2", "--no-wait")
        assert "tolerates no failure" in copygate(*machines.where, *change).stderr
        up.daemon.stop()
        up.daemon.start()
        assert (up.ready["replicas"], len(up.ready["chunkservers"])) == (2, 1)
        assert [path.name for path in (tmp_path / "data").glob("chunkserver*")] == ["chunkserver"]
