# SPDX-License-Identifier: BSD-3-Clause
"""The network of network.sh: its faults, and what the kernel reports about its use."""

import contextlib
import json
import os
from pathlib import Path

from support.tools import run

assert os.environ.get("COPYGATE_TEST_GUEST") == "rdma", "run these tests with `make test-rdma`"

CLUSTER, FAR = "10.67.0.1", "10.67.1.2"
ROCE = "udp dport 4791"
PACKET_BYTES = 4096


def _rdma(*words):
    return json.loads(run("rdma", "--json", *words).stdout)


def queue_pairs(*pids):
    """The number of connected queue pairs: of all processes, or of those that are named.

    The kernel records the thread that created each, so one that has exited matches no process.
    """
    pairs = [p for p in _rdma("resource", "show", "qp") if (p["type"], p["state"]) == ("RC", "RTS")]
    threads = {int(task.name) for pid in pids for task in Path(f"/proc/{pid}/task").iterdir()}
    return sum(not pids or pair.get("pid") in threads for pair in pairs)


def listeners():
    """The endpoints at which any process accepts RDMA connections."""
    return [item for item in _rdma("resource", "show", "cm_id") if item["state"] == "LISTEN"]


def received_packets(interface):
    return _rdma("statistic", "show", "link", f"rxe_{interface}/1")[0]["rcvd_pkts"]


def tcp_connections(host, *pids):
    """The established TCP connections of these processes to `host`."""
    lines = run("ss", "-Htnp", "state", "established", "dst", host).stdout.splitlines()
    return [line for line in lines if any(f"pid={pid}," in line for pid in pids)]


def cpu_seconds(pid):
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


@contextlib.contextmanager
def dropping(match):
    """Drops arriving packets by an nftables expression. Fails if there was none."""
    chain = f"chain input {{ type filter hook input priority 0; {match} counter drop; }}"
    run("nft", f"table ip faults {{ {chain}; }}")
    try:
        yield
        assert "counter packets 0 " not in run("nft", "list table ip faults").stdout
    finally:
        run("nft", "delete table ip faults")


@contextlib.contextmanager
def without_device(interface):
    """The removal blocks until every process has released the device."""
    run("rdma", "link", "delete", f"rxe_{interface}")
    try:
        yield
    finally:
        run("rdma", "link", "add", f"rxe_{interface}", "type", "rxe", "netdev", interface)
