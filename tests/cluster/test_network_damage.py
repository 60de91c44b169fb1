# SPDX-License-Identifier: BSD-3-Clause
"""A network without TLS flips bits: every damaged message is repeated and counted."""

import contextlib
import ctypes
import os
import random
import re
import socket
import threading
import urllib.request

import pytest
from chaos import replicas
from support.process import free_address
from support.relay import Relay
from support.stack import Stack
from support.waiting import LIMIT_S, wait_until

from gateway import core
from gateway.base.loop import wait

pytestmark = pytest.mark.timeout(240)

BLOCK = 4096
MIB = 1 << 20
ERRORS = "network_checksum_errors_total"


class Network:
    """Relays in front of three chunkservers, and between the client and the MDS."""

    def __init__(self, stack: Stack, held: contextlib.ExitStack) -> None:
        self.stack, self._held = stack, held
        self._choose = None
        self.flips = 0
        self.mds_metrics = free_address()
        stack.mds.argv += ["--metrics", self.mds_metrics]
        self.mds = f"127.0.0.1:{self._relay(stack.mds_port)}"
        for daemon, port in zip(stack.chunkservers, stack.chunkserver_ports, strict=True):
            relayed = self._relay(port)
            daemon.argv += ["--advertise", f"127.0.0.1:{relayed}"]
            # A chunkserver offers a Unix socket, unless its name is taken.
            taken = held.enter_context(socket.socket(socket.AF_UNIX))
            taken.bind(f"\0copygate-rpc/127.0.0.1:{relayed}")

    def _relay(self, port):
        relay = wait(Relay(port).start())
        relay.alter = self._alter
        self._held.callback(lambda: wait(relay.close()))
        return relay.port

    def _alter(self, data, is_request):
        at = self._choose(data, is_request) if self._choose else None
        if at is None:
            return data
        self._choose = None
        self.flips += 1
        return data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]

    @contextlib.contextmanager
    def damaging(self, choose):
        """Flips a bit in the first byte whose offset `choose(data, is_request)` returns."""
        flips, errors = self.flips, self.errors()
        self._choose = choose
        yield
        wait_until(lambda: self.flips > flips, "the damage")
        wait_until(lambda: self.errors() > errors, "a counted error")

    def errors(self):
        return self.client_errors() + self.chunkserver_errors() + self.mds_errors()

    def chunkserver_errors(self):
        count = len(self.stack.chunkservers)
        return sum(self.stack.chunkserver_metric(ERRORS, n) for n in range(count))

    def mds_errors(self):
        with urllib.request.urlopen(f"http://{self.mds_metrics}/metrics", timeout=LIMIT_S) as page:
            return _metric(page.read(), "mds")

    def client_errors(self):
        metrics = ctypes.CDLL(core.__file__).cg_metrics
        metrics.restype = ctypes.c_char_p
        return _metric(metrics(), "client")

    @contextlib.contextmanager
    def open(self, name, **options):
        with (
            core.Client(self.mds, identity="none") as client,
            client.open_volume(f"/{name}", io_timeout=LIMIT_S, **options) as volume,
        ):
            yield volume


def _metric(page, part):
    [value] = re.findall(rf"^copygate_{part}_{ERRORS} (.+)$", page.decode(), re.MULTILINE)
    return float(value)


def _network(folder):
    stack = Stack(folder, replicas=3, mds_options=("--copysets", "1"))
    with contextlib.ExitStack() as held:
        held.enter_context(pytest.MonkeyPatch.context()).setenv("COPYGATE_LOCAL_READS", "off")
        found = Network(stack, held)
        held.enter_context(stack)
        stack.create_volume("disk", "4G")
        yield found


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    yield from _network(tmp_path_factory.mktemp("damage"))


@pytest.fixture
def own_network(tmp_path):
    """For a test that moves replicas or leaves the chunkservers stopped."""
    yield from _network(tmp_path)


def within(marker, offset=0, *, request, beside=b""):
    """Chooses the byte `offset` bytes after the start of `marker`."""

    def choose(data, is_request):
        at = data.find(marker)
        return at + offset if is_request == request and at >= 0 and beside in data else None

    return choose


def test_intact_traffic_counts_no_error(network):
    """Stored checksums stand in for those of replies, also for holes, snapshots and clones."""
    errors, pick, model = network.errors(), random.Random(1), bytearray(2 * MIB)

    def ranges():
        for unit in (1, 512, BLOCK, BLOCK) * 5:
            yield pick.randrange(MIB // unit) * unit, pick.randint(1, 40) * unit

    def exercise(volume):
        for offset, length in ranges():
            model[offset : offset + length] = pick.randbytes(length)
            volume.pwrite(model[offset : offset + length], offset)
        volume.write_zeroes(8 * BLOCK, 16 * BLOCK)
        model[16 * BLOCK : 24 * BLOCK] = bytes(8 * BLOCK)
        assert volume.compare_and_write(model[:BLOCK], b"C" * BLOCK, 0) is None
        model[:BLOCK] = b"C" * BLOCK
        for offset, length in (*ranges(), (0, len(model))):
            assert volume.pread(length, offset) == model[offset : offset + length]

    network.stack.create_volume("intact", "1G")
    with network.open("intact") as volume:
        exercise(volume)
    network.stack.copygate("snapshot", "create", "intact@first")
    network.stack.copygate("clone", "intact@first", "clone")
    first = bytes(model)
    for name in ("intact", "clone"):
        model[:] = first
        with network.open(name) as volume:
            exercise(volume)
    with network.open("intact@first", read_only=True) as snapshot:
        assert snapshot.pread(len(first), 0) == first
    assert network.errors() == errors


@pytest.mark.parametrize("length", [1000, BLOCK, MIB])
def test_damaged_data_is_sent_again(network, length):
    data = os.urandom(length)
    with network.open("disk") as volume:
        before = network.client_errors(), network.chunkserver_errors()
        with network.damaging(within(data[500:516], request=True)):
            volume.pwrite(data, 0)
        assert (network.client_errors() - 1, network.chunkserver_errors() - 1) == before
        with network.damaging(within(data[500:516], request=False)):
            assert volume.pread(length, 0) == data


def test_damaged_offset_is_neither_written_nor_read(network):
    offset_field = b"\x30\x80\x80\x08"  # 128 KiB; the flipped bit adds 16 KiB
    old, new = os.urandom(MIB), os.urandom(BLOCK)
    with network.open("disk") as volume:
        volume.pwrite(old, 0)
        with network.damaging(within(offset_field, 3, request=True, beside=b"WriteChunk")):
            volume.pwrite(new, 32 * BLOCK)
        with network.damaging(within(offset_field, 3, request=True, beside=b"ReadChunk")):
            assert volume.pread(BLOCK, 32 * BLOCK) == new
        assert volume.pread(MIB, 0) == old[: 32 * BLOCK] + new + old[33 * BLOCK :]


def test_damaged_segment_map_is_requested_again(network):
    def last_chunk(data, is_request):
        return len(data) - 3 if not is_request and b"\x2a" in data and len(data) > 400 else None

    data, offset = os.urandom(BLOCK), (2 << 30) - BLOCK
    with network.open("disk") as volume:
        with network.damaging(within(b"/disk", 1, request=True, beside=b"AllocateSegment")):
            volume.pwrite(data, offset)
        assert network.mds_errors() == 1
    with network.damaging(last_chunk), network.open("disk", read_only=True) as volume:
        assert volume.pread(BLOCK, offset) == data


def test_buffer_that_keeps_changing_is_written_and_read(network):
    buffer, done = bytearray(MIB), threading.Event()

    def change():
        address = ctypes.addressof(ctypes.c_char.from_buffer(buffer))
        while not done.is_set():
            for value in range(256):
                ctypes.memset(address, value, MIB // 2)

    changer = threading.Thread(target=change)
    with network.open("disk") as volume:
        changer.start()
        try:
            for transfer in (volume.pwrite, volume.readinto):
                errors, retries = network.client_errors(), volume.stats().retries

                def collides(transfer=transfer, errors=errors):
                    before = network.client_errors()
                    transfer(buffer, 0)
                    assert network.client_errors() - before <= 1
                    return network.client_errors() > errors

                wait_until(collides, "a change during a request")
                assert volume.stats().retries > retries
        finally:
            done.set()
            changer.join()


def test_replicas_are_identical_after_damaged_replication_and_copies(own_network):
    network, stack, data = own_network, own_network.stack, os.urandom(8 * BLOCK)

    def settled():
        return all(
            copyset["state"] == "healthy"
            and copyset["change"] is None
            and not any(m["behind"] for m in copyset["members"] if m["role"] != "leader")
            for copyset in stack.copysets()
        )

    with network.open("disk") as volume:
        volume.pwrite(os.urandom(MIB), 0)  # block_mask() expects a copy of 64 blocks with data
        with network.damaging(within(data[:16], request=True, beside=b"CGRS")):
            volume.pwrite(data, 0)
        with network.damaging(within(b"CGRS", 64, request=True)):  # the term
            volume.pwrite(data, MIB)
    wait_until(settled, "the replicas to catch up", interval=0.2)

    # A checkpoint at the stop makes the new replica copy the chunks instead of the log.
    for daemon in stack.chunkservers:
        daemon.stop()
        daemon.start()
    stack.copygate("cluster", "balance", "--pause")
    stack.add_chunkserver()

    def block_mask(found, is_request):
        """Of a reply to CopyBlocks. It says which blocks are not holes."""
        at = found.find(data[:16])
        return at - 8 - 4 * 64 if not is_request and at >= 8 + 4 * 64 else None

    with network.damaging(block_mask):
        stack.copygate("copyset", "move", "1-1", "--from", "1", "--to", "4")
    wait_until(settled, "the move", interval=0.2)
    members = {
        copyset["copyset"]: {f"chunkserver-{m['chunkserver']}" for m in copyset["members"]}
        for copyset in stack.copysets()
    }
    assert "chunkserver-4" in members["1-1"]
    for daemon in stack.chunkservers:
        assert daemon.stop() == 0
    folders = {folder.name: folder for folder in stack.data_folders}
    assert replicas.compare(folders, members) == []
