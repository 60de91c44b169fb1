# SPDX-License-Identifier: BSD-3-Clause
"""Three replicas with TLS, and each kind of client."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import urllib.request

import pytest
from rdma import softroce
from rdma.echo import EAUTH, Echo
from rdma.softroce import CLUSTER
from support import nbdkit
from support.iscsi_service import PREFIX, Iscsi
from support.libnbd import close, connect, unix_uri
from support.process import free_address, runs
from support.secured import SecuredStack
from support.stack import processes_of
from support.tools import fio, run
from support.waiting import LIMIT_S, wait_until

MIB = 1 << 20
VERIFIED = ("--rw=randwrite", "--bsrange=4k-256k", "--size=8M", "--iodepth=8", "--verify=crc32c")

_FORKS = """
import os, sys
from gateway.core import Client

def use(volume):
    data = os.urandom(1 << 20)
    volume.pwrite(data, 0)
    assert volume.pread(len(data), 0) == data
    print(os.getpid(), flush=True)
    os.read(0, 1)

with Client(sys.argv[1]) as client, client.open_volume("parent") as volume:
    use(volume)
    if os.fork() == 0:
        with Client(sys.argv[1]) as own, own.open_volume("child") as other:
            use(other)
        os._exit(0)
    assert os.wait()[1] == 0
    use(volume)
    assert volume.stats().retries == 0
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    stack = SecuredStack(
        tmp_path_factory.mktemp("cluster"),
        replicas=3,
        chunkserver_host=CLUSTER,
        chunkserver_options=("--wal-size", "64M"),
        mds_options=("--copysets", "1"),
        env={"COPYGATE_RDMA": "on", "COPYGATE_LOCAL_READS": "off"},
    )
    with stack:
        yield stack


@pytest.fixture
def stack(cluster):
    yield cluster
    cluster.stop_gateways()
    print(cluster.logs())  # shown if the test has failed


def metric(address, name):
    """The sum of its samples."""
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=LIMIT_S) as page:
        text = page.read().decode()
    return sum(map(float, re.findall(rf"(?m)^copygate_{name}(?:{{.*}})? (\S+)$", text)))


def wait_for_rdma(stack, pid):
    """Waits until the chunkservers and their only client, with its children, use only RDMA."""
    servers = [daemon.pid for daemon in stack.chunkservers if daemon.running]
    pids = [*servers, *processes_of(pid)]

    def moved():
        by_tcp = softroce.tcp_connections(CLUSTER, *pids)
        return not by_tcp and softroce.queue_pairs() > softroce.queue_pairs(*servers) > 0

    wait_until(moved, "every connection to move to RDMA")


def wait_for_status(stack, kind, condition):
    """`condition` gets the transports of the "chunkservers" or the "sessions"."""

    def holds():
        items = stack.copygate_json("status", status=None)[kind]
        return condition([item["transport"] for item in items if "transport" in item])

    wait_until(holds, f"the status of the {kind}", interval=2)


def count_on_rdma(transports):
    return sum(transport["rdma"] > 0 and transport["tcp"] == 0 for transport in transports)


def write_and_read(uri, size):
    commands = ("-c", f"write -P 0x67 0 {size}", "-c", f"read -P 0x67 0 {size}")
    assert "failed" not in run("qemu-io", "-f", "raw", *commands, uri).stdout


@contextlib.contextmanager
def carried_by_rdma(stack, pid, metrics, size):
    """The block writes `size` bytes and reads them. They must reach each replica by RDMA."""
    wait_for_rdma(stack, pid)
    servers = [f"{CLUSTER}:{port}" for port in stack.chunkserver_ports]
    counters = [(metrics, f"client_rdma_{way}_bytes_total") for way in ("sent", "received")]
    counters += [(server, "chunkserver_rdma_received_bytes_total") for server in servers]
    least = {counter: metric(*counter) + size for counter in counters}
    packets = softroce.received_packets("cluster")
    yield
    for counter, value in least.items():
        wait_until(lambda c=counter, v=value: metric(*c) >= v, f"{counter} to reach {value}")
    assert softroce.received_packets("cluster") - packets >= 4 * size / softroce.PACKET_BYTES
    wait_for_rdma(stack, pid)
    assert metric(metrics, "client_rdma_connections") >= 1
    assert metric(metrics, "client_rdma_fallback_connections") == 0


def test_fio_verifies_its_data_through_a_daemonized_nbdkit(stack, tmp_path):
    stack.create_volume("fio", "1G")
    socket, pidfile, metrics = stack.sockets / "nbdkit", tmp_path / "pid", free_address()
    options = ("volume=fio", f"mds={stack.mds_address}")
    options += (f"identity={stack.user('alice', write=['fio'])}",)
    words = nbdkit.command("c", *options, nbdkit=("-U", socket, "-P", pidfile))
    subprocess.run(words, env=stack.env | {"COPYGATE_METRICS": metrics}, check=True)
    pid = int(wait_until(lambda: pidfile.exists() and pidfile.read_text(), "nbdkit's pid"))
    uri = unix_uri(str(socket), "fio")
    handle = connect(uri)  # keeps the session open
    try:
        write_and_read(uri, 4096)
        with carried_by_rdma(stack, pid, metrics, 8 * MIB):
            assert fio(uri, *VERIFIED, workdir=tmp_path)["read"]["io_bytes"] == 8 * MIB
        wait_for_status(stack, "chunkservers", lambda found: count_on_rdma(found) == 3)
        wait_for_status(stack, "sessions", lambda found: count_on_rdma(found) == 1)
    finally:
        close(handle)
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: not runs(pid), "nbdkit to exit")


def test_caller_without_an_identity_is_refused(stack):
    with contextlib.closing(Echo()) as caller:
        caller.ask("connect", f"{CLUSTER}:{stack.chunkserver_port}")
        caller.begin(1, 100)
        assert caller.answer().code == EAUTH
        assert (caller.ask("report").pinned, softroce.queue_pairs(caller.pid)) == (0, 0)


@pytest.mark.parametrize("door", ["core", "python"])
def test_nbd_server_uses_rdma(stack, door):
    stack.create_volume(door, "1G")
    metrics = free_address()
    gateway = stack.gateway(door, door=door, options=("--metrics", metrics))
    write_and_read(gateway.uri, 4096)
    with carried_by_rdma(stack, gateway.daemon.pid, metrics, MIB):
        write_and_read(gateway.uri, MIB)


def test_iscsi_gateway_uses_rdma_and_offers_no_iser(stack):
    stack.create_volume("lun", "1G")
    metrics, portal = free_address(), free_address()
    with contextlib.closing(Iscsi(stack)) as iscsi:
        iscsi.daemon.argv += ["--metrics", metrics]
        iscsi.daemon.start()
        iscsi.export("lun", "--portal", portal)
        url = f"iscsi://{portal}/{PREFIX}:lun/1"
        write_and_read(url, 4096)
        with carried_by_rdma(stack, iscsi.daemon.pid, metrics, MIB):
            write_and_read(url, MIB)
        assert softroce.listeners() == []


def test_forked_child_of_the_library_uses_tcp_and_spares_its_parent(stack):
    for name in ("parent", "child"):
        stack.create_volume(name, "1G")
    words = [sys.executable, "-P", "-c", _FORKS, stack.mds_address]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen(words, env=stack.env, **pipes) as program:
        parent = int(program.stdout.readline())
        wait_for_rdma(stack, parent)
        program.stdin.write(b"\n")
        child = int(program.stdout.readline())
        wait_for_status(stack, "sessions", lambda found: "forked" in [t["reason"] for t in found])
        assert softroce.tcp_connections(CLUSTER, child)
        program.stdin.write(b"\n")
        assert int(program.stdout.readline()) == parent
        assert softroce.queue_pairs(parent) >= 1
        assert softroce.tcp_connections(CLUSTER, parent) == []
    assert program.returncode == 0


def test_data_survives_the_loss_of_the_device_and_then_of_the_leader(stack, tmp_path):
    stack.create_volume("faults", "1G")
    gateway = stack.gateway("faults")
    write_and_read(gateway.uri, 4096)
    wait_for_rdma(stack, gateway.daemon.pid)
    with softroce.without_device("cluster"):
        fio(gateway.uri, *VERIFIED, "--size=2M", workdir=tmp_path)
    wait_for_rdma(stack, gateway.daemon.pid)
    leaders = [stack.chunkserver_metric("leaders", number) for number in range(3)]
    stack.chunkservers[leaders.index(max(leaders))].kill()
    job = fio(gateway.uri, *VERIFIED, "--size=2M", "--verify_only", workdir=tmp_path)
    assert job["read"]["io_bytes"] == 2 * MIB
    wait_for_rdma(stack, gateway.daemon.pid)
