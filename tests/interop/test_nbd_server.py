# SPDX-License-Identifier: BSD-3-Clause
"""The core's own NBD server: extended headers, clients that misbehave, and its bounds."""

import asyncio
import contextlib
import random
import struct
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from support import rawnbd
from support.blockmodel import RandomIO, work_in_threads
from support.descriptors import any_readable
from support.doors import Server
from support.libnbd import close, connect
from support.rawnbd import Raw
from support.stack import Gateway, Stack, hanging
from support.tools import same
from support.up import Up
from support.waiting import LIMIT_S, wait_until

from gateway.client.mds import MdsClient

MIB = 1 << 20


@pytest.fixture
def served(stack: Stack) -> Gateway:
    """A volume "disk" of 1 GiB."""
    stack.create_volume("disk", "1G")
    return stack.gateway("disk")


@pytest.fixture
def bystander(served: Gateway) -> Iterator[RandomIO]:
    """A client that does its work and must notice nothing."""
    io = RandomIO(connect(served.uri), 512 * MIB, 3_000_001, seed=1)
    yield io
    io.check_all()
    close(io.handle)


def _work(bystander: RandomIO, steps: int = 20) -> None:
    """Some of its work."""
    for _ in range(steps):
        bystander.step()


def test_extended_headers(served: Gateway) -> None:
    """64-bit lengths both ways; each reply repeats the request's offset."""
    raw = Raw(str(served.socket))
    raw.go(
        "disk",
        rawnbd.option(rawnbd.EXTENDED_HEADERS),
        rawnbd.option(
            rawnbd.SET_META_CONTEXT,
            rawnbd.text(b"disk") + struct.pack(">I", 1) + rawnbd.text(b"base:allocation"),
        ),
    )
    raw.send(rawnbd.extended(rawnbd.WRITE, 4096, 4096, cookie=5, data=b"e" * 4096))
    assert raw.extended_reply() == (0, 5, b"")
    raw.send(rawnbd.extended(rawnbd.READ, 4096, 4096, cookie=6))
    kind, cookie, data = raw.extended_reply()
    assert (kind, cookie, data[:8]) == (1, 6, struct.pack(">Q", 4096))
    assert same(data[8:], b"e" * 4096)
    raw.send(rawnbd.extended(rawnbd.BLOCK_STATUS, 0, 1 << 30, cookie=7))
    kind, cookie, data = raw.extended_reply()
    assert (kind, cookie) == (6, 7)
    count = struct.unpack(">I", data[4:8])[0]
    extents = [struct.unpack(">QQ", data[8 + 16 * i : 24 + 16 * i]) for i in range(count)]
    assert extents == [(4096, 3), (4096, 0), ((1 << 30) - 8192, 3)]
    raw.send(rawnbd.extended(rawnbd.TRIM, 0, 1 << 30, cookie=8))
    assert raw.extended_reply() == (0, 8, b"")
    raw.close()


def test_a_client_may_leave_at_any_byte(served: Gateway, bystander: RandomIO) -> None:
    """In its greeting, in an option, in a head, in a payload, with its replies unread."""
    words = rawnbd.opening("disk", options=rawnbd.option(rawnbd.STRUCTURED_REPLY))
    words += rawnbd.request(rawnbd.WRITE, 0, 300, data=b"a" * 300)
    words += rawnbd.request(rawnbd.READ, 0, 70000)
    words += rawnbd.request(rawnbd.WRITE, 0, MIB, data=b"b" * 5000)
    pick = random.Random(3)
    cuts = [*range(0, 160), *(pick.randrange(160, len(words)) for _ in range(150))]
    for cut in cuts:
        raw = Raw(str(served.socket))
        raw.send(words[:cut])
        if cut % 3 == 0:
            raw.socket.shutdown(1)
        raw.close()
        if cut % 10 == 0:
            _work(bystander, 2)
    assert served.daemon.running


def test_garbage_harms_nobody(served: Gateway, bystander: RandomIO) -> None:
    """Conversations with damaged bytes; none of them writes."""
    contexts = rawnbd.text(b"disk") + struct.pack(">I", 1) + rawnbd.text(b"base:allocation")
    options = rawnbd.option(rawnbd.STRUCTURED_REPLY)
    options += rawnbd.option(rawnbd.SET_META_CONTEXT, contexts)
    words = rawnbd.opening("disk", options=options)
    handshake = len(words)
    for kind in (rawnbd.READ, rawnbd.CACHE, rawnbd.BLOCK_STATUS, 77):
        words += rawnbd.request(kind, 0, 4096)
    pick = random.Random(8)
    for number in range(400):
        said = bytearray(words)
        for _ in range(pick.choice((1, 1, 2, 8))):
            # Of a request the command stays as it is: byte 7 of 28.
            at = pick.randrange(len(said))
            if at < handshake or (at - handshake) % 28 not in {6, 7}:
                said[at] = pick.randrange(256)
        raw = Raw(str(served.socket))
        with contextlib.suppress(ConnectionError):
            raw.send(said)
            raw.socket.shutdown(1)
            while number % 2 and raw.socket.recv(1 << 16):
                pass  # to the end: the server closes
        raw.close()
        if number % 20 == 0:
            _work(bystander, 2)
    assert served.daemon.running


def test_requests_may_come_in_any_pieces(served: Gateway) -> None:
    """Also a byte at a time, and many in one."""
    raw = Raw(str(served.socket))
    raw.go("disk")
    data = random.Random(4).randbytes(40_000)
    words = b"".join(
        rawnbd.request(rawnbd.WRITE, at, 4000, cookie=at, data=data[at : at + 4000])
        for at in range(0, 40_000, 4000)
    )
    for byte in words[:5000]:
        raw.send(bytes([byte]))
    at = 5000
    while at < len(words):
        raw.send(words[at : at + 7777])
        at += 7777
    cookies = {struct.unpack(">IIQ", raw.receive(16)) for _ in range(10)}
    assert cookies == {(0x67446698, 0, at) for at in range(0, 40_000, 4000)}
    raw.send(rawnbd.request(rawnbd.READ, 0, 40_000))
    raw.receive(16)
    assert same(raw.receive(40_000), data)
    raw.send(rawnbd.request(rawnbd.DISC, 0, 0))
    with pytest.raises(EOFError):
        raw.receive(1)
    raw.close()


def test_who_is_behind_with_its_replies_gets_them_all_and_may_leave(served: Gateway) -> None:
    """One request for each reply that it takes, as fio does: the server takes pauses for it."""
    data = random.Random(5).randbytes(MIB)
    blocks, depth = len(data) // 4096, 32

    def ask(raw: Raw, number: int) -> None:
        at = number % blocks * 4096
        raw.send(rawnbd.request(rawnbd.READ, at, 4096, cookie=at))

    for turn in range(20):
        raw = Raw(str(served.socket))
        raw.go("disk")
        if turn == 0:
            raw.send(rawnbd.request(rawnbd.WRITE, 0, len(data), data=data))
            raw.receive(16)
        for number in range(depth):
            ask(raw, number)
        for number in range(depth, 500):
            _magic, error, at = struct.unpack(">IIQ", raw.receive(16))
            assert error == 0
            assert same(raw.receive(4096), data[at : at + 4096])
            ask(raw, number)
        raw.close()


def test_who_does_not_read_harms_nobody(served: Gateway, bystander: RandomIO) -> None:
    """Ten clients ask for 100 GiB each and take none of it."""
    deaf = []
    for _ in range(10):
        raw = Raw(str(served.socket))
        raw.go("disk")
        raw.socket.setblocking(False)
        asked = rawnbd.request(rawnbd.READ, 0, 16 * MIB) * 6400
        with contextlib.suppress(BlockingIOError):
            raw.socket.send(asked)
        deaf.append(raw)
    _work(bystander, 100)
    for raw in deaf:
        raw.close()
    _work(bystander)


def test_who_says_goodbye_and_does_not_read_keeps_nobody_out(served: Gateway) -> None:
    """Its answers stay unsent for as long as it likes; others connect to the volume."""
    deaf = Raw(str(served.socket))
    deaf.go("disk")
    deaf.send(rawnbd.request(rawnbd.READ, 0, 16 * MIB))
    deaf.socket.shutdown(1)
    for _ in range(3):
        raw = Raw(str(served.socket))
        raw.go("disk")
        raw.close()
    deaf.close()


def test_who_holds_memory_and_stops_is_closed(served: Gateway, bystander: RandomIO) -> None:
    """Ten clients begin writes of 32 MiB and send no more than that: more than there is memory."""
    slow = []
    for _ in range(10):
        raw = Raw(str(served.socket))
        raw.go("disk")
        raw.send(rawnbd.request(rawnbd.WRITE, 0, 32 * MIB, data=b"x" * 100))
        slow.append(raw)
    _work(bystander, 100)
    raw = Raw(str(served.socket))
    raw.go("disk")
    raw.send(rawnbd.request(rawnbd.READ, 0, 32 * MIB))
    assert raw.receive(16)[:8] == struct.pack(">II", 0x67446698, 0)
    raw.receive(32 * MIB)
    raw.close()
    assert any_readable([other.socket for other in slow], LIMIT_S), "one of them is closed"
    assert (
        "the client is stalled and holds memory that other clients need"
        in served.daemon.log.read_text()
    )
    for other in slow:
        other.close()


def test_who_reconnects_waits_for_the_writes_that_its_lost_connection_left(
    stack: Stack, served: Gateway
) -> None:
    """It sends them again. A first copy that is late must not overwrite what comes afterwards."""
    lost = Raw(served.socket)
    lost.go("disk")
    lost.send(rawnbd.request(rawnbd.WRITE, 0, 4096, data=b"1" * 4096))
    lost.receive(16)
    with hanging(stack.chunkserver):
        lost.send(rawnbd.request(rawnbd.WRITE, 0, 4096, data=b"2" * 4096))
        lost.socket.close()
        again = Raw(served.socket, timeout=3)
        with pytest.raises(TimeoutError):
            again.go("disk")
    client = connect(served.uri)
    assert client.pread(4096, 0) == b"2" * 4096
    close(client)


def test_a_resize_holds_for_connections_that_are_open(stack: Stack, served: Gateway) -> None:
    """Who asks again is told the new size, and everybody may use it."""
    handle = connect(served.uri)
    handle.pwrite(b"old end", (1 << 30) - 7)
    stack.copygate("volume", "resize", "disk", "2G")

    def grown() -> bool:
        later = connect(served.uri)
        size = later.get_size()
        close(later)
        return bool(size == 2 << 30)

    wait_until(grown, "the new size")
    raw = Raw(str(served.socket))
    raw.go("disk")
    raw.send(rawnbd.request(rawnbd.WRITE, (2 << 30) - 4, 4, data=b"last"))
    assert raw.receive(16)[:8] == struct.pack(">II", 0x67446698, 0)
    raw.close()
    close(handle)


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.unforked
def test_in_a_store_of_one_process(tmp_path: Path, replicas: int) -> None:
    """With one replica it lives in the chunkserver's thread: requests are calls, and the log takes
    the buffers into which they were received."""
    with Up(tmp_path, "--replicas", str(replicas)) as up:
        work_in_threads(up.uri, 300)
        handle = connect(up.uri)
        data = random.Random(5).randbytes(5 * MIB + 5000)
        for offset in (64 * MIB, 80 * MIB - MIB, 100 * MIB + 77):
            handle.pwrite(data, offset)
            assert same(handle.pread(len(data), offset), data)
        up.daemon.kill()
        up.daemon.start()
        handle = connect(up.uri)
        assert same(handle.pread(len(data), 100 * MIB + 77), data)
        close(handle)
        assert up.daemon.stop() == 0


@pytest.mark.unforked
def test_it_ends_at_once_with_clients_connected(served: Gateway) -> None:
    """They may not know that they should go. What was written is kept."""
    handle = connect(served.uri)
    handle.pwrite(b"kept", 0)
    assert served.daemon.stop() == 0
    served.daemon.start()
    handle = connect(served.uri)
    assert handle.pread(4, 0) == b"kept"
    close(handle)


async def _create_volumes(stack: Stack, count: int) -> None:
    async with MdsClient(f"127.0.0.1:{stack.grpc_port}") as mds:
        for number in range(count):
            await mds.create_volume(f"v{number}", 1 << 30)


@pytest.mark.timeout(300)
@pytest.mark.unforked
def test_1000_connections_to_500_volumes_fit_into_256_mib(stack: Stack, tmp_path: Path) -> None:
    """All of them written to and read, 64 KiB each time."""
    asyncio.run(_create_volumes(stack, 500))
    with Server(tmp_path, "core", f"mds={stack.mds_address}") as server, ExitStack() as opened:
        raws = []
        for number in range(1000):  # the server closes a connection that delays its handshake
            raws.append(opened.enter_context(closing(Raw(server.socket))))
            raws[-1].go(f"v{number // 2}")
        data = random.Random(9).randbytes(1 << 16)
        for kind, said in ((rawnbd.WRITE, data), (rawnbd.READ, b"")):
            for raw in raws:
                raw.send(rawnbd.request(kind, 0, 1 << 16, data=said))
            for raw in raws:
                assert raw.receive(16)[:8] == struct.pack(">II", 0x67446698, 0)
                assert said or same(raw.receive(1 << 16), data)
        status = Path(f"/proc/{server.daemon.pid}/status").read_text()
        peak = int(status.partition("VmHWM:")[2].split()[0])
        print(f"peak of {peak >> 10} MiB")
        assert peak < 256 << 10
