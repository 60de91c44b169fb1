# SPDX-License-Identifier: BSD-3-Clause
"""Unaligned and extreme values of the negotiated lengths, and NOP-Outs that ask for no reply."""

import itertools
import random
import socket
import struct
from collections.abc import Mapping

import pytest
from support import scsi
from support.iscsi import Target
from support.iscsi_targets import Targets
from support.raw_iscsi import RawSession, Task

from gateway.iscsi import plan
from gateway.rpc.crc32c import crc32c

pytestmark = pytest.mark.shared_stack

TEXT, TEXT_RESPONSE, DATA_IN, R2T = 0x04, 0x24, 0x25, 0x31
IMMEDIATE, FINAL, WRITES, HAS_STATUS = 0x40, 0x80, 0x20, 0x01
NO_TAG = 0xFFFFFFFF
MOST = (1 << 24) - 1
DATA = random.Random(1).randbytes(3 << 20)
# Digests, ImmediateData, InitialR2T.
MODES = list(itertools.product(("None", "CRC32C"), ("Yes", "No"), ("Yes", "No")))
# The initiator's MaxRecvDataSegmentLength, MaxBurstLength, FirstBurstLength, and the length of the
# segments that the initiator sends. None: the key is omitted, or the target's limit is used.
LENGTHS = [
    (None, None, None, None),
    ("512", "512", "512", 512),
    ("513", "515", "514", 511),
    ("514", "1027", "513", None),
    ("515", str(MOST), str(MOST), 1021),
    (None, "513", None, None),
    ("8191", "16383", "8193", 4099),
    ("65535", None, None, 65535),
    ("65536", "262144", "65536", 65536),
    ("0xffff", "0X2FFFD", "0x1001", 8190),
    ("262143", "1048575", "262143", None),
    (str(MOST), "512", "512", None),
    (str(MOST), None, "65535", 100_001),
    ("0xFFFFFF", "0xffffff", "0xffffff", None),
]


class StrictSession(RawSession):
    """Sends as much unsolicited data as it may, and checks each PDU against what was negotiated."""

    digests = False

    def __init__(self, target: Target, offer: Mapping[str, str], sends: int | None = None) -> None:
        self.receives = 8192  # during the login
        super().__init__(f"127.0.0.1:{target.ports[0]}", target.name, parameters=offer)
        self.digests = self.negotiated.get("DataDigest") == "CRC32C"
        self.receives = int(offer.get("MaxRecvDataSegmentLength", "8192"), 0)
        self.burst = int(self.negotiated.get("MaxBurstLength", 262144))
        self._first_burst = min(self._first_burst, self.burst)
        self._segment = sends or self._segment
        self._sequence = 0  # bytes of Data-In since the last final bit
        assert self.run(scsi.test_unit_ready()).status == scsi.GOOD

    def _encode(self, header: bytes, data: bytes) -> bytes:
        parts = [header, data + bytes(-len(data) % 4)] if data else [header]
        if self.digests:
            parts = [part + crc32c(part).to_bytes(4, "little") for part in parts]
        return b"".join(parts)

    def _send(self, header: bytes, data: bytes = b"") -> None:
        header = header[:5] + len(data).to_bytes(3, "big") + header[8:].ljust(40, b"\0")
        self.socket.sendall(self._encode(header, data))

    def _next_pdu(self) -> tuple[bytes, bytes] | None:
        length = int.from_bytes(self._received[5:8], "big")
        start = 48 + 4 * self.digests
        whole = start + length + -length % 4 + 4 * (self.digests and length > 0)
        if len(self._received) < whole:
            return None
        pdu = bytes(self._received[:whole])
        del self._received[:whole]
        header, data = pdu[:48], pdu[start : start + length]
        assert length <= self.receives
        assert pdu == self._encode(header, data)
        return header, data

    def _request(self, opcode: int, flags: int, word: int, tail: bytes, out: bytes = b"") -> Task:
        if not flags & WRITES:
            return super()._request(opcode, flags, word, tail, out)
        self._tag += 1
        task = self._tasks[self._tag] = Task(self._tag, out)
        first = min(len(out), self._first_burst)
        immediate = min(first, self._segment) if self.negotiated["ImmediateData"] == "Yes" else 0
        unsolicited = first - immediate if self.negotiated["InitialR2T"] == "No" else 0
        flags |= 0 if unsolicited else FINAL
        numbers = (task.tag, word, self._command_sn, self._status_sn)
        header = struct.pack(">BB6xH6xIIII", opcode, flags, self.lun, *numbers)
        self._send(header + tail, out[:immediate])
        as_r2t = header[:20] + struct.pack(">I16xII", NO_TAG, immediate, unsolicited)
        self._send_requested_data(task, as_r2t)
        return task

    def _handle(self, header: bytes, data: bytes) -> None:
        offset, length = struct.unpack(">II", header[40:48])
        task = self._tasks[int.from_bytes(header[16:20], "big")]
        if header[0] == R2T:
            assert 0 < length <= self.burst
        elif header[0] == DATA_IN:
            assert offset == len(task.data)
            assert header[1] & FINAL or not header[1] & HAS_STATUS
            self._sequence += len(data)
            assert self._sequence <= self.burst
            self._sequence *= not header[1] & FINAL
        elif header[0] == TEXT_RESPONSE and not header[1] & FINAL:
            task.data += data
            numbers = struct.pack(">II", self._command_sn, self._status_sn)
            self._send(bytes([TEXT, FINAL]) + bytes(6) + header[8:24] + numbers)
            self._command_sn += 1
            return
        super()._handle(header, data)

    def nop_without_reply(self, data: bytes = b"") -> None:
        numbers = (NO_TAG, NO_TAG, self._command_sn, self._status_sn)
        self._send(struct.pack(">BB14xIIII", IMMEDIATE, FINAL, *numbers), data)


@pytest.fixture
def target(targets: Targets) -> Target:
    """A target with the gateway's parameters."""
    targets.volume()
    return targets.target(parameters=plan.PARAMETERS)


def _offer(mode: tuple[str, str, str], *lengths: str | None) -> dict[str, str]:
    keys = ("HeaderDigest", "DataDigest", "ImmediateData", "InitialR2T")
    keys += ("MaxRecvDataSegmentLength", "MaxBurstLength", "FirstBurstLength")
    return {
        key: value for key, value in zip(keys, (mode[0], *mode, *lengths), strict=False) if value
    }


def test_reads_writes_and_text_are_right_with_every_length(target: Target) -> None:
    keys = [b"X-%d" % number for number in range(70)]  # 480 bytes, answered with 1320
    for number, (mode, (*lengths, sends)) in enumerate(itertools.product(MODES, LENGTHS)):
        offer = _offer(mode, *lengths)
        with StrictSession(target, offer, sends) as session:
            blocks = min(session.burst, 64 * session.receives) * 2 // 512 + 3
            data = DATA[number : number + blocks * 512]  # differs from the previous session's
            assert session.run(scsi.write16(0, blocks), data).status == scsi.GOOD, offer
            read = session.run(scsi.read16(0, blocks), in_length=len(data))
            assert (read.status, len(read.data), read.data == data) == (0, len(data), True), offer
            text = session.text(b"".join(key + b"=1\0" for key in keys))
            assert session.wait([text]), offer
            assert text.data == b"".join(key + b"=NotUnderstood\0" for key in keys), offer


def test_padding_after_an_unaligned_offset_stays_out_of_other_memory(target: Target) -> None:
    """glibc leaves no spare byte behind these parameter lists, and aborts if one is written."""
    for mode in MODES:
        with StrictSession(target, _offer(mode, None, "513", "513")) as session:
            for ranges in range(64, 96):
                data = scsi.unmap_list([(0, 0)] * ranges)
                assert session.run(scsi.unmap(len(data)), data).status == scsi.GOOD


def test_replies_follow_nop_outs_that_ask_for_none(target: Target) -> None:
    for digests, nops, ping in itertools.product(("None", "CRC32C"), (1, 2, 40), (b"", b"abcde")):
        with StrictSession(target, _offer((digests, "Yes", "No"))) as session:
            session.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
            tasks = [session.submit(scsi.inquiry(), in_length=255) for _ in range(8)]
            for _ in range(nops):
                session.nop_without_reply(ping)
            tasks.append(session.submit(scsi.inquiry(), in_length=255))
            session.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)
            assert session.wait(tasks), (digests, nops, ping)
