# SPDX-License-Identifier: BSD-3-Clause
"""Requests that wait for an IO limit in an NBD server: neighbours, fencing and the server's life.

Most tests first put a volume 512 s into debt, so its next request waits for the rest of the test.
"""

import contextlib
import itertools
import os
import re
import signal
import time
import urllib.request
from pathlib import Path

import copygate
import pytest
from support import rawnbd
from support.csi import session_of
from support.descriptors import writable
from support.libnbd import close, connect, nbd, unix_uri
from support.nbd_tls import psk_uri
from support.process import free_port, runs, says
from support.stack import Stack, hanging
from support.waiting import wait_until

from gateway.volumes import namespace

KIB, MIB = 1 << 10, 1 << 20
OLD, NEW, ZEROS = b"o" * 4096, b"n" * 4096, bytes(4096)
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    with Stack(tmp_path_factory.mktemp("limits")) as started:
        yield started


@pytest.fixture(scope="module")
def cluster(stack):
    with copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}") as connected:
        yield connected


@pytest.fixture
def volume(cluster):
    def create(**limits):
        name = cluster.volumes.create(f"vol{next(NUMBERS)}", "64M").path[1:]
        if limits:
            cluster.limits.set(name, **limits)
        return name

    return create


class Server:
    """Serves all volumes. `kind` is unix, tcp or tls."""

    def __init__(self, stack, kind="unix", door="core"):
        self.stack, self.keys = stack, stack.folder / "keys.psk"
        self.keys.touch(0o600)
        self.keys.write_text(f"alice:{'5a' * 32}\n")
        options = ("--tls-psk", str(self.keys)) if kind == "tls" else ()
        self.gateway = stack.gateway_daemon("ALL", door=door, tcp=kind != "unix", options=options)
        self.kind, self.daemon, self.metrics_port = kind, self.gateway.daemon, free_port()
        self.daemon.argv.remove("ALL")
        self.daemon.environment["COPYGATE_METRICS"] = f"127.0.0.1:{self.metrics_port}"
        self.daemon.start()

    def connect(self, name):
        port = self.gateway.port
        if self.kind == "unix":
            return connect(unix_uri(self.gateway.socket, name))
        plain = f"nbd://127.0.0.1:{port}/{name}"
        return connect(psk_uri(port, name, "alice", self.keys) if self.kind == "tls" else plain)

    def metric(self, name, volume, labels=""):
        with urllib.request.urlopen(f"http://127.0.0.1:{self.metrics_port}/metrics") as reply:
            text = reply.read().decode()
        pattern = rf'copygate_volume_{name}{{volume="/{volume}"{labels}}} (\S+)'
        return float(re.search(pattern, text)[1])

    def peak_memory(self):
        status = Path(f"/proc/{self.daemon.pid}/status").read_text()
        return int(re.search(r"VmHWM:\s+(\d+)", status)[1]) * KIB


@pytest.fixture
def serve(stack):
    servers = []

    def start(*arguments, **options):
        servers.append(Server(stack, *arguments, **options))
        return servers[-1]

    yield start
    crashed = [one for one in servers if says(one.daemon.log, "Assertion")]
    for one in servers:
        one.daemon.kill()
    assert not crashed


@pytest.fixture
def server(serve):
    return serve()


def buffer(data):
    return nbd.Buffer.from_bytearray(bytearray(data))


def go_into_debt(handle):
    """With a limit of 64K. Reading does not take the volume over."""
    handle.pread(32 * MIB, 0)
    return handle


def send(*handles):
    """Sends queued requests until the server takes no more."""
    while True:
        busy = {
            h.aio_get_fd(): h for h in handles if h.aio_get_direction() & nbd.AIO_DIRECTION_WRITE
        }
        ready = writable(busy, 0.3) if busy else []
        if not ready:
            return
        for fd in ready:
            busy[fd].aio_notify_write()


def complete(handle, *cookies):
    """Raises nbd.Error if a request has failed."""
    for cookie in cookies:

        def is_done(cookie=cookie):
            while not handle.aio_command_completed(cookie):
                if handle.poll(50) == 0:
                    return False
            return True

        wait_until(is_done, "a reply")


def delay_write(server, name, handle):
    cookie = handle.aio_pwrite(buffer(OLD), 0)
    wait_until(lambda: server.metric("inflight_operations", name) >= 1, "the write to arrive")
    return cookie


def assert_serves_largest_requests(handle):
    data = buffer(NEW * 8192)
    complete(handle, handle.aio_pwrite(data, 0))
    complete(handle, handle.aio_pread(data, 0))


# ---- Neighbours

# Volumes, connections to each, requests of each, operation, bytes.
LOADS = {
    "writes": (1, 4, 64, "write", MIB),
    "largest writes": (1, 4, 2, "write", 32 * MIB),
    "reads": (1, 4, 64, "read", MIB),
    "request slots": (1, 36, 512, "trim", 4096),
    "volumes": (16, 1, 64, "write", 512 * KIB),
}


def flood(handles, count, operation, length):
    data = buffer(bytes(length))
    for handle, _ in itertools.product(handles, range(count)):
        if operation == "trim":
            handle.aio_trim(length, 0)
        else:
            getattr(handle, f"aio_p{operation}")(data, 0)
    send(*handles)


@pytest.mark.parametrize(("load", "kind"), [*((load, "unix") for load in LOADS), ("writes", "tls")])
def test_waiting_requests_delay_no_other_volume(serve, volume, load, kind):
    volumes, connections, *requests = LOADS[load]
    server, handles = serve(kind), []
    idle = server.peak_memory()
    for _ in range(volumes):
        name = volume(bandwidth="64K")
        handles += [server.connect(name) for _ in range(connections)]
        go_into_debt(handles[-1])
    flood(handles, *requests)
    # The budget of 64 MiB, the buffer of the first read, and what the volumes need.
    assert server.peak_memory() - idle < 128 * MIB
    assert_serves_largest_requests(server.connect(volume()))
    # Its second request has to wait, and does not fit the budget.
    assert_serves_largest_requests(server.connect(volume(bandwidth="64M")))


def test_waiting_requests_delay_no_other_volume_of_nbdkit(serve, volume, plugin):
    server, name = serve(door=plugin), volume(bandwidth="64K")
    handles = [server.connect(name) for _ in range(8)]
    go_into_debt(handles[0])
    flood(handles, 32, "write", MIB)
    assert_serves_largest_requests(server.connect(volume()))


def test_limit_set_on_queued_requests_delays_no_other_volume(stack, cluster, server, volume):
    name = volume()
    handles = [server.connect(name) for _ in range(4)]
    handles[0].pwrite(OLD, 0)
    with hanging(stack.chunkserver):
        flood(handles, 512, "write", 64 * KIB)
        cluster.limits.set(name, bandwidth="64K")
        wait_until(lambda: server.metric("limit_bandwidth_bytes", name), "the limit")
    assert_serves_largest_requests(server.connect(volume()))


def test_waiting_requests_do_not_delay_the_other_direction(server, volume):
    reader = go_into_debt(server.connect(volume(read_bandwidth="64K")))
    flood([reader], 256, "read", MIB)
    complete(reader, reader.aio_pwrite(buffer(NEW), 0), reader.aio_flush())
    writer = server.connect(volume(write_bandwidth="64K"))
    writer.pwrite(bytes(32 * MIB), 0)
    flood([writer], 256, "write", 64 * KIB)
    complete(writer, writer.aio_pread(buffer(ZEROS), 0), writer.aio_flush())


# ---- The limited volume


def test_requests_keep_the_rate_and_their_latency_includes_the_wait(server, volume):
    name = volume(iops=50)
    handle, began = server.connect(name), time.monotonic()
    complete(handle, *[handle.aio_pwrite(buffer(NEW), n * 4096) for n in range(31)])
    assert time.monotonic() - began >= 0.49
    waited_s = server.metric("delay_seconds_total", name)
    assert (
        server.metric("operation_duration_seconds_sum", name, ',operation="write"') >= waited_s > 0
    )
    assert server.metric("inflight_operations", name) == 0


def test_read_that_waits_for_nothing_has_a_latency_too(server, volume):
    name = volume()
    handle = server.connect(name)
    handle.pwrite(NEW, 0)

    def read():
        assert handle.pread(4096, 0) == NEW
        seconds = server.metric("operation_duration_seconds_sum", name, ',operation="read"')
        return server.metric("local_reads_total", name), seconds

    wait_until(lambda: read()[0], "a local read")
    assert len({read()[1] for _ in range(10)}) == 10


def write_pattern(handle):
    """More than the volume's share of the budget, so that the connection stops reading."""
    cookies = [handle.aio_pwrite(buffer(bytes([n + 1]) * MIB), n * MIB) for n in range(48)]
    send(handle)
    return cookies


def assert_pattern(handle):
    assert [n for n in range(48) if handle.pread(MIB, n * MIB) != bytes([n + 1]) * MIB] == []


@pytest.mark.parametrize("disconnects", [False, True], ids=["connected", "NBD_CMD_DISC"])
def test_waiting_requests_complete_when_the_limit_is_removed(cluster, server, volume, disconnects):
    name = volume(bandwidth="64K")
    handle = go_into_debt(server.connect(name))
    read = buffer(OLD)
    cookies = [handle.aio_pread(read, 60 * MIB)]
    cookies += [handle.aio_pwrite(buffer(NEW), 50 * MIB)]
    if disconnects:
        handle.aio_disconnect()
    else:
        cookies += write_pattern(handle)
    cluster.limits.set(name, clear=True)
    complete(handle, *cookies)
    assert read.to_bytearray() == ZEROS
    assert server.connect(name).pread(4096, 50 * MIB) == NEW
    if not disconnects:
        assert_pattern(handle)


@pytest.mark.parametrize(
    ("kind", "count"), [("unix", 1), ("unix", 48), ("tcp", 1), ("tls", 1)], ids=str
)
def test_waiting_writes_of_a_lost_connection_are_dropped(cluster, serve, volume, kind, count):
    server, name = serve(kind), volume(bandwidth="64K")
    stays, lost = go_into_debt(server.connect(name)), server.connect(name)
    data = buffer(OLD * 256)
    for _ in range(count):
        lost.aio_pwrite(data, 0)
    send(lost)
    wait_until(lambda: server.metric("inflight_operations", name), "the write to arrive")
    del lost
    wait_until(lambda: not server.metric("inflight_operations", name), "the writes to be dropped")
    again = server.connect(name)
    cluster.limits.set(name, clear=True)
    again.pwrite(NEW, 4096)
    assert stays.pread(8192, 0) == ZEROS + NEW


def test_connection_that_ends_inside_a_waiting_payload_is_closed(server, volume):
    name = volume(bandwidth="64K")
    stays = go_into_debt(server.connect(name))
    raw = rawnbd.Raw(server.gateway.socket)
    raw.go(name)
    raw.send(rawnbd.request(rawnbd.WRITE, 0, MIB, data=OLD))
    raw.socket.shutdown(1)
    with pytest.raises(EOFError):
        raw.receive(1)
    raw.close()
    assert server.metric("inflight_operations", name) == 0
    close(stays)


def test_shutdown_completes_waiting_requests(cluster, serve, server, volume):
    name = volume(bandwidth="64K")
    handle = go_into_debt(server.connect(name))
    cookies = [handle.aio_pread(buffer(OLD), MIB), handle.aio_pwrite(buffer(NEW), 0)]
    handle.flush()
    assert server.daemon.stop() == 0
    complete(handle, *cookies)
    assert serve().connect(name).pread(4096, 0) == NEW


def upgrade(stack, server):
    """Returns the successor's process ID."""
    return stack.copygate_json("nbd", "upgrade", "--listen", f"unix:{server.gateway.socket}")["pid"]


def test_upgrade_passes_waiting_requests_on_and_keeps_the_limit(stack, cluster, server, volume):
    name = volume(bandwidth="64K")
    handle = go_into_debt(server.connect(name))
    # The successor starts without debt. The first of these reads restores it.
    reads = [handle.aio_pread(buffer(bytes(32 * MIB)), 32 * MIB) for _ in range(2)]
    writes = write_pattern(handle)
    leaving = server.connect(volume(bandwidth="64K"))
    last = go_into_debt(leaving).aio_pwrite(buffer(NEW), 0)
    leaving.aio_disconnect()
    successor = upgrade(stack, server)
    try:
        complete(leaving, last)
        complete(handle, reads[0])
        assert not any(map(handle.aio_command_completed, writes))
        cluster.limits.set(name, clear=True)
        complete(handle, reads[1], *writes)
        assert_pattern(handle)
    finally:
        os.kill(successor, signal.SIGTERM)
        wait_until(lambda: not runs(successor), "the end of the successor")


# ---- Fencing


def await_takeover(server, name):
    """The first write takes the volume over on arrival, although it then waits for the limit."""
    with session_of(server.stack) as session:
        wait_until(lambda: namespace.get(session, name).epoch > 0, "the takeover")


@pytest.mark.parametrize("has_written", [False, True], ids=["first write", "writer"])
def test_waiting_write_fails_after_a_takeover(cluster, serve, volume, door, has_written):
    """A newer connection to the old server tries to make the volume writable there again."""
    server, name = serve(door=door), volume(bandwidth="64K")
    old = server.connect(name)
    if has_written:
        old.pwrite(ZEROS, 0)
    waiting = delay_write(server, name, go_into_debt(old))
    await_takeover(server, name)
    with cluster.volumes.open(name, "r+b", take_over=True) as writer:
        writer.write(NEW)
    with contextlib.suppress(nbd.Error):
        newer = server.connect(name)
        newer.aio_pwrite(buffer(NEW), MIB)
    cluster.limits.set(name, clear=True)
    with pytest.raises(nbd.Error):
        complete(old, waiting)
    with cluster.volumes.open(name) as reader:
        assert reader.read(4096) == NEW


def test_waiting_first_write_does_not_displace_a_writer(cluster, serve, volume, door):
    """The other client connected earlier, so only one of the two writes may succeed."""
    server, name = serve(door=door), volume(bandwidth="64K")
    other = serve().connect(name)
    old = go_into_debt(server.connect(name))
    waiting = delay_write(server, name, old)
    await_takeover(server, name)
    with pytest.raises(nbd.Error, match="ESHUTDOWN"):
        other.pwrite(NEW, 0)
    cluster.limits.set(name, clear=True)
    complete(old, waiting)
