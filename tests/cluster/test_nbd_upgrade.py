# SPDX-License-Identifier: BSD-3-Clause
"""The NBD server is replaced by another process while its clients work."""

import asyncio
import contextlib
import errno
import fcntl
import os
import random
import re
import signal
import socket
import statistics
import struct
import termios
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support import rawnbd
from support.cells import default_layout
from support.libnbd import close, connect, nbd
from support.process import Daemon, says
from support.rawnbd import Raw
from support.stack import Gateway, Stack, hanging, processes_of
from support.tools import copygate, same
from support.waiting import LIMIT_S, wait_until
from support.writer import Writer

from gateway.errors import CopygateError
from gateway.nbd.client import Connection
from gateway.nbd.server import FORMAT, Server
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.client import BaiduClient
from gateway.rpc.endpoint import Endpoint

ROUNDS = int(os.environ.get("ROUNDS", "12"))
MIB = 1 << 20

pytestmark = pytest.mark.timeout(120 + 10 * ROUNDS)


class Upgraded:
    """A gateway whose process changes."""

    def __init__(self, stack: Stack, gateway: Gateway) -> None:
        self.stack = stack
        self.gateway = gateway
        self.pid = gateway.daemon.pid

    def upgrade(self) -> None:
        """`copygate nbd upgrade`, which has to succeed."""
        done = self.stack.copygate_json("nbd", "upgrade", "--listen", f"unix:{self.gateway.socket}")
        assert done["old_pid"] == self.pid
        self.pid = done["pid"]

    def supervise(self) -> bool:
        """Starts a server if none runs, as a service manager does. Returns whether the server has
        no successor, alive or dead."""
        if not self.runs(self.pid):
            self.gateway.daemon.kill()
            self.gateway.daemon.start()
            self.pid = self.gateway.daemon.pid
        return processes_of(self.pid) == [self.pid]

    def runs(self, pid: int) -> bool:
        """A zombie does not."""
        with contextlib.suppress(OSError):
            return ") Z" not in Path(f"/proc/{pid}/stat").read_text()
        return False


def successor_of(server: Upgraded, pid: int) -> int:
    """The process that the server `pid` has started to take over.

    It is a child of that server only until the handover is complete. Afterwards the log names it.
    """

    def successor() -> int | None:
        if server.runs(pid):
            return next(iter(processes_of(pid)[1:]), None)
        log = server.gateway.daemon.log.read_text()
        return int(re.findall(r"process (\d+) has taken over", log)[-1])

    return wait_until(successor, "the successor's start")


class Pauses:
    """A client that reads 4 KiB again and again: how long it had to wait at most, each time."""

    def __init__(self, uri: str) -> None:
        self.seconds: list[float] = []
        self._longest = 0.0
        self._uri = uri
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def _read(self) -> None:
        handle = connect(self._uri)
        while not self._stop.is_set():
            began = time.monotonic()
            handle.pread(4096, 0)
            self._longest = max(self._longest, time.monotonic() - began)
        close(handle)

    def note(self) -> None:
        """Takes the longest one since the last call."""
        self.seconds.append(self._longest)
        self._longest = 0.0

    def end(self) -> str:
        """Stops, and tells."""
        self._stop.set()
        self._thread.join(LIMIT_S)
        assert not self._thread.is_alive()
        middle, worst = statistics.median(self.seconds), max(self.seconds)
        return f"pauses: median {middle * 1000:.0f} ms, longest {worst * 1000:.0f} ms"


@pytest.fixture
def server(stack: Stack) -> Iterator[Upgraded]:
    """A volume of 1 GiB, served."""
    stack.create_volume("disk", "1G")
    upgraded = Upgraded(stack, stack.gateway("disk"))
    yield upgraded
    if upgraded.runs(upgraded.pid):
        os.kill(upgraded.pid, signal.SIGTERM)
    wait_until(lambda: not upgraded.runs(upgraded.pid), "the end of the last server")


@pytest.mark.unforked
def test_clients_see_a_pause_and_no_error(server: Upgraded) -> None:
    """32 verified operations are in flight all the time; no connection is lost."""
    writer = Writer(server.gateway.uri, default_layout(1 << 30), seed=1, depth=32).start()
    idle = connect(server.gateway.uri)
    pauses = Pauses(server.gateway.uri)
    wait_until(lambda: writer.stats.acknowledged > 200, "load")
    for _ in range(ROUNDS):
        before = writer.stats.acknowledged
        pauses.note()
        server.upgrade()
        wait_until(lambda n=before: writer.stats.acknowledged > n + 50, "IO goes on")
        writer.check()
    pauses.note()
    assert idle.pread(4096, (1 << 30) - 4096) is not None
    close(idle)
    print(f"{ROUNDS} upgrades, {pauses.end()}")
    writer.stop()
    assert writer.stats.reconnects == 0


@contextlib.contextmanager
def stuttering(daemon: Daemon) -> Iterator[None]:
    """Inside it stands still for most of the time, 200 ms at once."""
    over = threading.Event()

    def stutter() -> None:
        while not over.wait(0.05):
            os.kill(daemon.pid, signal.SIGSTOP)
            over.wait(0.2)
            os.kill(daemon.pid, signal.SIGCONT)

    thread = threading.Thread(target=stutter)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def test_a_store_that_is_slow_costs_no_connection(server: Upgraded, stack: Stack) -> None:
    """What is in flight is over late, and its replies are not out when the server looks."""
    writer = Writer(server.gateway.uri, default_layout(1 << 30), seed=6, depth=32).start()
    with stuttering(stack.chunkserver):
        for _ in range(ROUNDS):
            before = writer.stats.acknowledged
            server.upgrade()
            wait_until(lambda n=before: writer.stats.acknowledged > n + 50, "IO goes on")
    writer.stop()
    assert writer.stats.reconnects == 0


def test_a_killed_successor_or_predecessor_costs_a_connection_at_most(server: Upgraded) -> None:
    """At any moment of it. Who reconnects finds a server, or the service manager starts one."""
    writer = Writer(server.gateway.uri, default_layout(1 << 30), seed=2, depth=32).start()
    wait_until(lambda: writer.stats.acknowledged > 200, "load")
    pick = random.Random(5)
    for number in range(ROUNDS):
        old = server.pid
        os.kill(old, signal.SIGUSR2)
        new = successor_of(server, old)
        time.sleep(pick.choice([0.0, 0.3, 0.6, 0.9, 1.2]) + pick.random() * 0.3)
        victim, other = (new, old) if number % 2 else (old, new)
        with contextlib.suppress(ProcessLookupError):
            os.kill(victim, signal.SIGKILL)
        wait_until(lambda pid=victim: not server.runs(pid), "its end")
        server.pid = other
        # More writes than can have been in flight: the surviving process has served some.
        enough = writer.stats.acknowledged + 50
        wait_until(lambda n=enough: server.supervise() and writer.stats.acknowledged > n, "IO")
        writer.check()
    writer.stop()


def test_who_has_come_back_takes_the_volume_from_nobody_afterwards(
    server: Upgraded, stack: Stack
) -> None:
    """A client that has written before, with another server, goes on with what it knows."""
    place = Endpoint(path=str(server.gateway.socket))
    with Connection(place) as connection:
        seen = connection.go("disk").seen
        writer = connect(server.gateway.uri)
        writer.pwrite(bytes(512), 0)
        close(writer)
    early = connect(stack.gateway("disk").uri)
    server.gateway.daemon.kill()
    server.gateway.daemon.start()
    server.pid = server.gateway.daemon.pid
    with Connection(place) as connection:
        connection.go("disk", seen)
        server.upgrade()
        early.pwrite(b"newer", 0)
        connection.socket.settimeout(LIMIT_S)
        connection.socket.sendall(rawnbd.request(rawnbd.WRITE, 0, 512, data=bytes(512)))
        assert connection.socket.recv(8)[4:] != bytes(4)
    assert same(early.pread(5, 0), b"newer")
    close(early)


def test_a_volume_is_neither_won_nor_lost_by_it(server: Upgraded) -> None:
    """Who opened the volume before and writes after the upgrade takes it over, as without one; and
    who had lost it stays without."""
    writer = connect(server.gateway.uri)
    writer.pwrite(b"one", 0)
    elsewhere = connect(server.stack.gateway("disk").uri)
    server.upgrade()
    writer.pwrite(b"two", 0)
    elsewhere.pwrite(b"three", 0)
    for _ in range(2):
        with pytest.raises(nbd.Error):
            writer.pwrite(b"late", 0)
        server.upgrade()
    assert elsewhere.pread(5, 0) == b"three"
    elsewhere.pwrite(b"four", 0)
    close(writer)
    close(elsewhere)


def test_a_client_still_compares_with_a_snapshot(server: Upgraded) -> None:
    server.stack.copygate("snapshot", "create", "disk@monday")
    context = "qemu:dirty-bitmap:monday"
    handle = nbd.NBD()
    handle.add_meta_context(context)
    handle.set_uri_allow_local_file(True)
    handle.connect_uri(server.gateway.uri)
    handle.pwrite(b"new" * 4096, 4096)
    server.upgrade()
    told: list[list[int]] = []
    handle.block_status(MIB, 0, lambda name, offset, entries, error: told.append(entries))
    assert told == [[4096, 0, 12288, 1, MIB - 16384, 0]]
    # It is needed.
    held = server.stack.copygate("snapshot", "delete", "disk@monday", status=None)
    assert "is open at" in held.stderr
    close(handle)


def test_all_bitmaps_of_a_connection_are_handed_over(server: Upgraded) -> None:
    """Also those of a connection that is still negotiating."""
    contexts = ("qemu:dirty-bitmap:monday", "qemu:dirty-bitmap:tuesday")
    writer = connect(server.gateway.uri)
    for number, name in enumerate(("monday", "tuesday")):
        server.stack.copygate("snapshot", "create", f"disk@{name}")
        writer.pwrite(b"x" * 4096, number * 4096)
    handle = nbd.NBD()
    for context in contexts:
        handle.add_meta_context(context)
    handle.set_uri_allow_local_file(True)
    handle.connect_uri(server.gateway.uri)
    negotiating = Raw(server.gateway.socket)
    negotiating.receive(18)
    queries = b"".join(rawnbd.text(context.encode()) for context in contexts)
    selection = rawnbd.text(b"disk") + struct.pack(">I", 2) + queries
    negotiating.send(struct.pack(">I", 3) + rawnbd.option(rawnbd.STRUCTURED_REPLY))
    negotiating.send(rawnbd.option(rawnbd.SET_META_CONTEXT, selection))
    while negotiating._option_reply()[:2] != (rawnbd.SET_META_CONTEXT, 1):
        pass

    server.upgrade()

    status = {}
    handle.block_status(8192, 0, lambda name, _, entries, error: status.update({name: entries}))
    assert status == {contexts[0]: [8192, 1], contexts[1]: [4096, 0, 4096, 1]}
    negotiating.send(rawnbd.option(rawnbd.GO, rawnbd.text(b"disk") + bytes(2)))
    while negotiating._option_reply()[:2] != (rawnbd.GO, 1):
        pass
    negotiating.send(rawnbd.request(rawnbd.BLOCK_STATUS, 0, 4096))
    chunks = [struct.unpack(">20xIII", negotiating.receive(32)) for _ in contexts]
    assert chunks == [(2, 4096, 1), (3, 4096, 0)]
    negotiating.close()
    close(handle)
    close(writer)


@pytest.mark.parametrize("first_to_write", ["sleeper", "newcomer"])
def test_connections_keep_their_open_order(server: Upgraded, first_to_write: str) -> None:
    sleeper = connect(server.gateway.uri)
    writer = connect(server.stack.gateway("disk").uri)
    writer.pwrite(b"mine", 0)
    newcomer = connect(server.gateway.uri)
    server.upgrade()
    if first_to_write == "newcomer":
        newcomer.pwrite(b"ours", 0)
    winner, loser = (newcomer, writer) if first_to_write == "newcomer" else (writer, sleeper)
    with pytest.raises(nbd.Error):
        loser.pwrite(b"late", 0)
    winner.pwrite(b"still", 0)


def _sessions(stack: Stack) -> list[tuple[str, int]]:
    """Who has a volume open: session and process."""
    found = stack.copygate_json("status")["sessions"]
    return [(session["session"], session["pid"]) for session in found]


async def _end_session(stack: Stack, session: str) -> None:
    async with BaiduClient(Endpoint("127.0.0.1", stack.mds_port)) as mds:
        request = ns.CloseFileRequest(
            fileName="/disk", sessionID=session, owner="copygate", date=time.time_ns() // 1000
        )
        answer, _ = await mds.call(
            "curve.mds.CurveFSService", "CloseFile", request, ns.CloseFileResponse
        )
        assert answer.statusCode == ns.kOK


def test_the_metadata_server_knows_who_has_the_volume(server: Upgraded) -> None:
    """It is the same session, the new process's; if it was lost, a new one, and nothing else."""
    handle = connect(server.gateway.uri)
    handle.pwrite(b"one", 0)
    before = _sessions(server.stack)
    assert [pid for _, pid in before] == [server.pid]
    server.upgrade()
    handle.pwrite(b"two", 0)
    assert _sessions(server.stack) == [(before[0][0], server.pid)]
    asyncio.run(_end_session(server.stack, before[0][0]))
    server.upgrade()
    handle.pwrite(b"six", 0)
    assert [pid for _, pid in _sessions(server.stack)] == [server.pid]
    close(handle)


@pytest.mark.parametrize("upgrades", [False, True])
def test_sleeper_is_refused_after_a_query_and_a_lost_session(
    server: Upgraded, upgrades: bool
) -> None:
    """The query shows the server the new epoch, so the new session finds nothing changed."""
    sleeper = connect(server.gateway.uri)
    ((session, _),) = _sessions(server.stack)
    writer = connect(server.stack.gateway("disk").uri)
    writer.pwrite(b"mine", 0)
    close(connect(server.gateway.uri))
    asyncio.run(_end_session(server.stack, session))
    wait_until(lambda: server.pid in dict(_sessions(server.stack)).values(), "a new session")
    if upgrades:
        server.upgrade()
    with pytest.raises(nbd.Error):
        sleeper.pwrite(b"late", 0)
    writer.pwrite(b"still", 0)


def test_what_is_half_said_is_heard_to_the_end(server: Upgraded) -> None:
    """A request, an option and an answer that are under way when the server changes."""
    data = random.Random(6).randbytes(8 * MIB)
    handle = connect(server.gateway.uri)
    handle.pwrite(data, 0)
    writes, refused, reads, comes = (Raw(server.gateway.socket) for _ in range(4))
    for raw in (writes, refused, reads):
        raw.go("disk")
    request = rawnbd.request(rawnbd.WRITE, 16 * MIB, 8 * MIB, data=data)
    writes.send(request[: 3 * MIB])
    beyond = rawnbd.request(rawnbd.WRITE, 1 << 30, 8192, data=bytes(8192))
    refused.send(beyond[:5000])
    reads.send(rawnbd.request(rawnbd.READ, 0, 8 * MIB))
    head = reads.receive(16 + 1000)
    words = rawnbd.opening("disk")
    comes.receive(18)
    comes.send(words[:15])

    server.upgrade()
    server.stack.copygate("volume", "resize", "disk", "2G")
    server.upgrade()

    writes.send(request[3 * MIB :])
    assert writes.receive(16) == struct.pack(">IIQ", 0x67446698, 0, 1)
    assert same(handle.pread(8 * MIB, 16 * MIB), data)
    refused.send(beyond[5000:])
    assert struct.unpack(">IIQ", refused.receive(16))[1] != 0  # its first half is gone
    assert same(head[16:] + reads.receive(8 * MIB - 1000), data)
    comes.send(words[15:])
    comes.receive(20)
    for raw in (writes, refused, reads, comes):
        raw.close()
    close(handle)


def test_who_would_hold_it_up_for_ever_is_left_behind(server: Upgraded) -> None:
    """Somebody said goodbye and does not take the answers; somebody does not end an option."""
    handle = connect(server.gateway.uri)
    deaf, slow = (Raw(server.gateway.socket) for _ in range(2))
    deaf.go("disk")
    deaf.send(rawnbd.request(rawnbd.READ, 0, 8 * MIB))
    deaf.socket.shutdown(1)
    slow.receive(18)
    slow.send(struct.pack(">I", 3) + rawnbd.option(99, bytes(20_000))[:5000])
    server.upgrade()
    assert handle.pread(5, 0) == bytes(5)
    for raw in (deaf, slow):
        with pytest.raises((EOFError, ConnectionError)):
            raw.receive(16 * MIB)
        raw.close()
    close(handle)


def test_many_clients_are_passed_on(server: Upgraded) -> None:
    """More than one message has room for."""
    raws = []
    for _ in range(500):
        raws.append(Raw(server.gateway.socket))
        raws[-1].go("disk")  # at once: the server limits the time of a handshake
    server.upgrade()
    descriptors = Path(f"/proc/{server.pid}/fd")
    assert len(list(descriptors.iterdir())) < 600  # none is open twice
    for raw in raws:
        raw.send(rawnbd.request(rawnbd.READ, 0, 512))
    for raw in raws:
        raw.receive(16 + 512)
        raw.close()
    wait_until(lambda: len(list(descriptors.iterdir())) < 100, "their descriptors' end")


@pytest.mark.unforked
def test_told_to_end_during_an_upgrade_both_end(server: Upgraded) -> None:
    """Nobody else knows the new process yet."""
    old = server.pid
    os.kill(old, signal.SIGUSR2)
    new = successor_of(server, old)
    os.kill(old, signal.SIGTERM)
    wait_until(lambda: not server.runs(old) and not server.runs(new), "the end of both")


@pytest.mark.unforked
def test_asked_before_it_is_ready_it_upgrades_when_it_is(stack: Stack) -> None:
    """`systemctl reload` may come as soon as somebody can connect."""
    stack.create_volume("disk", "1G")
    gateway = stack.gateway_daemon("disk")
    gateway.daemon.launch()
    server = Upgraded(stack, gateway)
    wait_until(Path(str(gateway.socket)).exists, "the socket", interval=0.001)
    os.kill(server.pid, signal.SIGUSR2)
    new = successor_of(server, server.pid)
    wait_until(lambda: not server.runs(server.pid), "the end of the old server")
    assert server.runs(new)
    os.kill(new, signal.SIGTERM)
    wait_until(lambda: not server.runs(new), "the end of the new server")


def test_a_successor_that_does_not_start_changes_nothing(server: Upgraded) -> None:
    """Here it is killed while it loads. Clients notice nothing; who asked for it is told why."""
    handle = connect(server.gateway.uri)
    command = ("nbd", "upgrade", "--listen", f"unix:{server.gateway.socket}")
    with ThreadPoolExecutor() as pool:
        asked = pool.submit(copygate, *command, status=5)
        os.kill(successor_of(server, server.pid), signal.SIGKILL)
        assert "the other process has exited" in asked.result().stderr
    assert says(server.gateway.daemon.log, "the old version continues to serve")
    assert handle.pread(5, 0) == bytes(5)
    close(handle)
    server.upgrade()


def test_another_version_s_state_is_refused(server: Upgraded) -> None:
    """And one that is cut off anywhere."""
    volume = struct.pack(">Q4sQQ2sQQ", 4, b"disk", 0, 2, b"id", 7, 1)
    state = struct.pack(">QQ", FORMAT, 1) + volume
    unknown = [struct.pack(">Q", other) + state[8:] for other in (FORMAT - 1, FORMAT + 1)]
    where = {"mds": server.stack.mds_address, "owner": "copygate"}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        Server([listener.fileno()], **where, legacy=(state, [])).stop()
        for wrong in (*unknown, *(state[:at] for at in range(len(state)))):
            with pytest.raises(CopygateError):
                Server([listener.fileno()], **where, legacy=(wrong, []))


@pytest.fixture
def inside(stack: Stack, tmp_path: Path) -> Iterator[tuple[Server, Path]]:
    """A server in this process, whose successor is whatever the test says; and its socket."""
    stack.create_volume("disk", "1G")
    path = tmp_path / "nbd"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        server = Server([listener.fileno()], mds=stack.mds_address, owner="copygate")
        yield server, path
        server.stop()


def test_a_reply_that_was_half_sent_is_finished_if_the_successor_fails(
    inside: tuple[Server, Path],
) -> None:
    """The client makes room for the rest while nothing is sent."""
    server, path = inside
    client = Raw(path)
    client.go("disk")
    client.send(rawnbd.request(rawnbd.READ, 0, 32 * MIB))
    left = 16 + 32 * MIB - len(client.receive(MIB))
    time.sleep(0.05)
    server.pass_on()
    client.socket.settimeout(0.3)
    with contextlib.suppress(TimeoutError):
        while True:
            left -= len(client.socket.recv(MIB))
    assert left > 0
    client.socket.settimeout(LIMIT_S)
    server.resume()
    client.receive(left)
    client.close()


@pytest.mark.real_deadlines
def test_upgrade_is_declined_while_requests_do_not_drain(inside, stack):
    server, path = inside
    client = Raw(path)
    client.receive(18)
    with hanging(stack.mds):
        client.send(rawnbd.opening("disk"))
        wait_until(lambda: not _unread(client.socket), "the server to read the request")
        with pytest.raises(OSError, match=os.strerror(errno.EBUSY)):
            server.pass_on()
    while client._option_reply()[:2] != (rawnbd.GO, 1):
        pass
    client.send(rawnbd.request(rawnbd.READ, 0, 512))
    client.receive(16 + 512)
    client.close()


def _unread(connection):
    return struct.unpack("i", fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(4)))[0]


def test_who_is_being_let_in_is_passed_on(inside: tuple[Server, Path], stack: Stack) -> None:
    """The metadata server answers for it when the upgrade has begun."""
    server, path = inside
    client = Raw(path)
    client.receive(18)
    os.kill(stack.mds.pid, signal.SIGSTOP)
    try:
        client.send(rawnbd.opening("disk"))
        with ThreadPoolExecutor() as pool:
            passing = pool.submit(server.pass_on)
            time.sleep(0.2)
            os.kill(stack.mds.pid, signal.SIGCONT)
            assert len(passing.result(LIMIT_S)[1]) == 1
    finally:
        os.kill(stack.mds.pid, signal.SIGCONT)
    server.resume()
    while client._option_reply()[:2] != (rawnbd.GO, 1):
        pass
    client.send(rawnbd.request(rawnbd.READ, 0, 512))
    client.receive(16 + 512)
    client.close()
