# SPDX-License-Identifier: BSD-3-Clause
"""A channel and a server at the two ends of a cable, under each kind of fault."""

import contextlib
import errno
import signal
import time

import pytest
from rdma import softroce
from rdma.echo import EAUTH, Echo
from rdma.softroce import FAR, ROCE, dropping, without_device
from support.pki import Authority
from support.waiting import wait_until

KIB, MIB = 1 << 10, 1 << 20
ADDRESS = f"{FAR}:6700"
PINNED = 1088 * KIB
KEEPALIVE_S = 10
LOW_MEMLOCK = ("prlimit", f"--memlock={8 * MIB}", "setpriv", "--bounding-set=-ipc_lock")


@pytest.fixture
def start():
    with contextlib.ExitStack() as stack:

        def start_one(command, *wrapper, address=ADDRESS, **env):
            process = stack.enter_context(contextlib.closing(Echo(*wrapper, **env)))
            process.ask(command, address)
            return process

        yield start_one


@pytest.fixture
def server(start):
    return start("listen")


@pytest.fixture
def client(start, server):
    """It has made no call yet, so it has no connection."""
    return start("connect")


@pytest.fixture
def connected(client):
    client.echo()
    client.wait_for(rdma=1, tcp=0)


def assert_uses_rdma(client, server):
    """Echoes 1 MiB, which both our counters and the devices' must show."""
    client.echo()
    before = client.wait_for(rdma=1, tcp=0)
    packets = {end: softroce.received_packets(end) for end in ("near", "far")}
    client.echo(16, 64 * KIB, depth=8)
    after = client.ask("report")
    assert min(after.sent - before.sent, after.received - before.received) >= MIB
    for end, earlier in packets.items():
        assert softroce.received_packets(end) - earlier >= MIB // softroce.PACKET_BYTES
    assert softroce.queue_pairs(client.pid) == 1
    assert softroce.queue_pairs(server.pid) >= 1
    assert softroce.tcp_connections(FAR, client.pid) == []


def assert_falls_back(client, reason):
    """No call fails before, during or after the attempt."""
    client.echo(32, 16 * KIB, depth=8)
    client.wait_for(rdma=0, tcp=1, reason=reason, pinned=0)
    client.echo(4, 100 * KIB)
    assert len(softroce.tcp_connections(FAR, client.pid)) == 1


def assert_sleep(*processes, seconds=2):
    """The guest's clock counts instructions, so the host's load does not affect the result."""
    time.sleep(0.5)
    before = [softroce.cpu_seconds(process.pid) for process in processes]
    time.sleep(seconds)
    for process, earlier in zip(processes, before, strict=True):
        assert softroce.cpu_seconds(process.pid) - earlier < seconds / 1000


@contextlib.contextmanager
def frozen(echo):
    echo.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        echo.process.send_signal(signal.SIGCONT)


def test_calls_move_to_rdma_under_load(client, server):
    while client.ask("report").rdma == 0:
        client.echo(64, 20 * KIB, depth=8)
    for size in (1, 16 * KIB - 1, 16 * KIB, 16 * KIB + 1, 2 * MIB):
        client.echo(4, size, depth=2)
    assert_uses_rdma(client, server)
    assert client.ask("report").pinned == server.ask("report").pinned == PINNED
    assert softroce.listeners() == []


@pytest.mark.parametrize(
    ("listening", "called", "reason"),
    [
        ("0.0.0.0:6700", FAR, ""),
        ("[::]:6700", FAR, ""),
        ("[::]:6700", "[fd67::1]", ""),
        ("0.0.0.0:6700", "127.0.0.1", "peer_no_device"),
    ],
)
def test_called_address_selects_the_device(start, listening, called, reason):
    start("listen", address=listening)
    client = start("connect", address=f"{called}:6700")
    client.echo()
    client.wait_for(reason=reason, rdma=int(not reason))
    client.echo(4, 64 * KIB)
    assert softroce.queue_pairs(client.pid) == int(not reason)


def test_only_a_caller_with_an_identity_gets_rdma(start, tmp_path):
    authority = Authority()
    authority.identity(tmp_path / "server", "server", ["chunkserver"])
    authority.identity(tmp_path / "client", "client", ["client"])
    server = start("listen", COPYGATE_IDENTITY=str(tmp_path / "server"))
    packets = softroce.received_packets("far")
    anonymous = start("connect")
    anonymous.begin(1, 100)
    assert anonymous.answer().code == EAUTH
    assert_sleep(server, seconds=1)
    assert (server.ask("report").pinned, softroce.listeners()) == (0, [])
    assert softroce.received_packets("far") == packets
    assert_uses_rdma(start("connect", COPYGATE_IDENTITY=str(tmp_path / "client")), server)


def test_idle_connection_sleeps_and_stays(client, server, connected):
    assert_sleep(client, server, seconds=KEEPALIVE_S + 1)
    assert client.ask("report").rdma == 1
    assert_uses_rdma(client, server)


def test_both_ends_sleep_while_reading_is_paused(client, server, connected):
    server.ask("hold")
    client.begin(32, 64 * KIB, depth=32)
    assert_sleep(client, server)
    assert server.ask("report").received < MIB
    server.ask("release")
    assert client.answer().right == 32
    assert client.ask("report").rdma == 1


def test_killed_server_resets_calls(start, client, server, connected):
    server.ask("hold")
    received = server.ask("report").received
    client.begin(1, 100)
    wait_until(lambda: server.ask("report").received > received, "the request")
    server.process.kill()
    server.process.wait()
    assert client.answer().errno == errno.ECONNRESET
    client.wait_for(rdma=0, pinned=0)
    assert_uses_rdma(client, start("listen"))


def test_killed_client_leaves_nothing_pinned(client, server, connected):
    client.process.kill()
    client.process.wait()
    server.wait_for(rdma=0, pinned=0)
    assert softroce.queue_pairs(server.pid) == 0


def test_frozen_server_only_delays_calls(client, server, connected):
    with frozen(server):
        client.begin(1, 100, timeout_s=0.5)
        assert client.answer().errno == errno.ETIMEDOUT
        client.begin(8, 256 * KIB, depth=8)
        assert_sleep(client)
    assert client.answer().right == 8
    assert client.ask("report").rdma == 1


def test_attempt_ends_if_the_server_freezes_after_its_offer(client, server):
    """The offer is the server's second TCP segment with data. Its kernel sends it again."""
    with contextlib.ExitStack() as freeze:
        with dropping(f"ip saddr {FAR} tcp flags psh numgen inc mod 1000 > 0"):
            client.echo()
            wait_until(softroce.listeners, "the offer")
            freeze.enter_context(frozen(server))
        client.wait_for(rdma=0, tcp=1, reason="unreachable", pinned=0)
    assert_uses_rdma(client, server)


@pytest.mark.parametrize(("end", "reason"), [("near", "no_device"), ("far", "peer_no_device")])
def test_idle_connection_moves_when_a_missing_device_appears(client, server, end, reason):
    with without_device(end):
        assert_falls_back(client, reason)
    client.wait_for(rdma=1, tcp=0)
    assert_uses_rdma(client, server)


def test_connection_moves_when_the_first_device_appears(client, server):
    with without_device("cluster"), without_device("near"), without_device("far"):
        assert_falls_back(client, "peer_no_device")
    assert_uses_rdma(client, server)


def test_server_without_rdma_is_called_by_tcp(start):
    start("listen", COPYGATE_RDMA="off")
    assert_falls_back(start("connect"), "peer_off")


def test_client_without_the_library_uses_tcp(start, server, tmp_path):
    (tmp_path / "librdmacm.so.1").touch()
    assert_falls_back(start("connect", LD_LIBRARY_PATH=str(tmp_path)), "no_library")


@pytest.mark.parametrize(
    ("match", "reason"),
    [(ROCE, "unreachable"), (f"{ROCE} ip length > 1500", "mtu")],
    ids=["all", "large"],
)
def test_tcp_is_used_while_packets_are_dropped(client, server, match, reason):
    with dropping(match):
        assert_falls_back(client, reason)
    assert_uses_rdma(client, server)
    server.wait_for(rdma=1, pinned=PINNED)


def test_cut_resets_calls_and_the_next_use_tcp(client, server, connected):
    with dropping(ROCE):
        client.begin(4, 64 * KIB, depth=4, timeout_s=KEEPALIVE_S)
        result = client.answer()
        assert (result.right, result.errno) == (0, errno.ECONNRESET)
        client.echo(4, 64 * KIB)
        assert client.ask("report").tcp == 1
    assert_uses_rdma(client, server)


def test_cut_of_an_idle_connection_is_noticed_at_both_ends(client, server, connected):
    with dropping(ROCE):
        client.wait_for(rdma=0, pinned=0)
        server.wait_for(rdma=0, pinned=0)
        client.echo()


def test_lost_packets_fail_no_call(client, connected):
    sent = client.ask("report").sent
    with dropping(f"{ROCE} numgen random mod 1000 < 5"):
        client.echo(1000, 6 * KIB, depth=8)
    assert client.ask("report").sent - sent >= 1000 * 6 * KIB


@pytest.mark.parametrize("reason", ["memlock", "peer_memlock"])
def test_connections_beyond_the_memlock_limit_use_tcp(start, reason):
    start("listen", *(LOW_MEMLOCK if reason == "peer_memlock" else ()))
    client = start("connect", *(LOW_MEMLOCK if reason == "memlock" else ()))
    for _ in range(9):
        client.ask("connect", ADDRESS)
    client.echo(10)
    fitting = 8 * MIB // PINNED
    client.wait_for(rdma=fitting, tcp=10 - fitting, reason=reason)
    client.echo(20, 64 * KIB, depth=10)
    assert len(softroce.tcp_connections(FAR, client.pid)) == 10 - fitting


def test_forked_child_uses_tcp_and_spares_its_parent(client, server, connected):
    client.ask("fork")
    client.ask("connect", ADDRESS)
    client.echo(4, 64 * KIB)
    client.wait_for(rdma=0, tcp=1, reason="forked")
    client.echo(4, 64 * KIB)
    client.ask("exit")
    assert client.ask("report").rdma == 1
    assert_uses_rdma(client, server)


def test_child_that_is_forked_before_the_first_call_uses_rdma(client):
    client.ask("fork")
    client.ask("connect", ADDRESS)
    client.echo()
    client.wait_for(rdma=1, tcp=0)
    client.echo(4, 64 * KIB)
    client.ask("exit")


@pytest.mark.parametrize(("end", "reason"), [("near", "no_device"), ("far", "peer_no_device")])
def test_removed_device_is_released_and_used_again(client, server, connected, end, reason):
    with without_device(end):
        client.wait_for(rdma=0)
        assert_falls_back(client, reason)
    assert_uses_rdma(client, server)
