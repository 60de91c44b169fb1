# SPDX-License-Identifier: BSD-3-Clause
"""The procedure "Secure a running cluster" of cluster-by-hand.md, under verified IO."""

import json
import os
import signal

import pytest
from support.advice import follow_advice
from support.cells import default_layout
from support.secured import unix_socket
from support.stack import Stack
from support.tools import copygate, copygate_json
from support.waiting import wait_until
from support.writer import Writer

from gateway.api.security import Security
from gateway.base.session import Session
from gateway.errors import BusyError
from gateway.health import health

pytestmark = pytest.mark.timeout(300)

VARIABLE = "COPYGATE_IDENTITY"


def not_ready(session):
    """The kind of each process that keeps the cluster from being secured."""
    try:
        Security(session).secure(dry_run=True)
    except BusyError as error:
        return [one["kind"] for one in error.context["not_ready"]]
    return []


def test_running_cluster_is_secured_one_daemon_at_a_time_without_an_io_error(tmp_path):
    stack = Stack(tmp_path, replicas=3, chunkserver_options=["--wal-size", "64M"])
    admin, machine = tmp_path / "admin", tmp_path / "node1/copygate/identity"
    stack.mds.environment["XDG_CONFIG_HOME"] = str(tmp_path / "node1")
    with stack:
        stack.create_volume("disk", "1G")
        # The NBD server finds its identity where `join` puts that of a Unix user.
        stack.env["XDG_CONFIG_HOME"] = str(tmp_path / "config")
        gateway = stack.gateway("disk")
        del stack.env["XDG_CONFIG_HOME"]
        writer = Writer(gateway.uri, default_layout(1 << 30), seed=1, depth=4).start()
        writer.advance(50)

        places = ("--name", "node1", "--machine-identity", machine, "--identity", admin)
        [begun] = follow_advice(stack, "cluster init", *places, "--json")
        assert json.loads(begun.stdout)["allow_plain"] == ["any"]
        stack.env[VARIABLE] = str(admin)
        session = Session(stack.mds_address, f"127.0.0.1:{stack.grpc_port}", identity=str(admin))
        local = Session(unix_socket(stack, stack.mds), identity="none")
        wait_until(lambda: "mds" not in not_ready(local), "the MDS to use its identity")
        token = tmp_path / "token"
        token.write_text(stack.copygate("cluster", "token", "--uses", "4").stdout)

        refusal = stack.copygate("cluster", "secure", status=5).stderr
        assert refusal.count("not ready: chunkserver") == 3
        assert "has /disk open without an identity" in refusal

        for daemon in stack.chunkservers:
            own = tmp_path / f"identity-{daemon.name}"
            copygate("join", "--token-file", token, "--name", daemon.name, "--identity", own)
            daemon.stop()
            writer.advance(50)
            daemon.environment[VARIABLE] = str(own)
            daemon.start()
            left = len(stack.chunkservers) - 1 - stack.chunkservers.index(daemon)
            wait_until(
                lambda left=left: not_ready(session).count("chunkserver") == left, interval=0.2
            )
            wait_until(lambda: health.status(session).healthy, "a healthy cluster", interval=0.2)
            writer.advance(50)
        assert set(not_ready(session)) == {"client"}

        own = tmp_path / "config/copygate/identity"
        copygate("join", "--token-file", token, "--name", "nbd", "--identity", own)
        upgraded = copygate_json("nbd", "upgrade", "--listen", f"unix:{gateway.socket}")
        try:
            wait_until(lambda: not not_ready(session), "all daemons to be ready", interval=0.2)
            secured = json.loads(follow_advice(stack, "cluster secure", "--json")[0].stdout)
            assert (secured["allow_plain"], secured["pending_chunkservers"]) == ([], [])
            writer.advance(200)
            stack.copygate("--identity", "none", "volume", "list", status=6)
            wait_until(lambda: not list(tmp_path.rglob("allow-plain")), "all daemons to refuse")
            assert health.status(session).healthy
            stats = writer.stop()
        finally:
            session.close()
            os.kill(upgraded["pid"], signal.SIGTERM)
        assert (stats.errors, stats.reconnects, stats.maybe) == ([], 0, 0)
