# SPDX-License-Identifier: BSD-3-Clause
"""A small iSCSI initiator for what libiscsi cannot do: task attributes, several task management
requests in flight, and a connection that stops reading.

It has no threads and never reconnects. A write is sent as immediate data or on R2T.
"""

import socket
import struct
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from support import scsi
from support.descriptors import any_readable
from support.iscsi_login import chap as chap_response
from support.libiscsi import Answer
from support.waiting import LIMIT_S

UNTAGGED, SIMPLE, ORDERED, HEAD_OF_QUEUE, ACA = range(5)
ABORT_TASK, ABORT_TASK_SET, CLEAR_ACA, CLEAR_TASK_SET, LUN_RESET = range(1, 6)
TARGET_WARM_RESET, TARGET_COLD_RESET = 6, 7
FUNCTION_COMPLETE, TASK_DOES_NOT_EXIST, FUNCTION_NOT_SUPPORTED, FUNCTION_REJECTED = 0, 1, 5, 255

_COMMAND, _MANAGEMENT, _LOGIN, _TEXT, _DATA_OUT, _LOGOUT = 0x01, 0x02, 0x03, 0x04, 0x05, 0x06
_RESPONSE, _MANAGEMENT_RESPONSE, _TEXT_RESPONSE, _DATA_IN, _R2T = 0x21, 0x22, 0x24, 0x25, 0x31
_IMMEDIATE, _FINAL, _READS, _WRITES = 0x40, 0x80, 0x40, 0x20
_HEADER = 48
_NO_TAG = 0xFFFFFFFF
_SECURITY, _OPERATIONAL, _FULL_FEATURE = 0, 1, 3

PARAMETERS = {
    "HeaderDigest": "None",
    "DataDigest": "None",
    "ImmediateData": "Yes",
    "MaxRecvDataSegmentLength": "65536",
}


class LoginRefusedError(OSError):
    """`status` is the status class and detail, as in 0x0203."""

    def __init__(self, status: int) -> None:
        super().__init__(f"login refused with status {status:04x}")
        self.status = status


@dataclass
class Task:
    """A command, or a task management request, whose response code is `answer.status`."""

    tag: int
    out: bytes = b""
    data: bytearray = field(default_factory=bytearray)
    answer: Answer | None = None
    sent: int = 0  # bytes of `out`


class RawSession:
    """`chap` is a user and a secret. Raises OSError. `answers` lists tasks as they complete."""

    def __init__(
        self,
        portal: str,
        target: str,
        *,
        initiator: str = "iqn.2026-11.test:raw",
        isid: int = 1,
        lun: int = 1,
        parameters: Mapping[str, str] = PARAMETERS,
        timeout_s: float = LIMIT_S,
        chap: tuple[str, str] | None = None,
    ) -> None:
        host, _, port = portal.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.lun = lun
        self.connected = True
        self.answers: list[Task] = []
        self.negotiated: dict[str, str] = {}
        self._tasks: dict[int, Task] = {}
        self._tag = 0
        self._command_sn = 1
        self._status_sn = 0
        self._received = bytearray()
        names = {"InitiatorName": initiator, "TargetName": target, "SessionType": "Normal"}
        try:
            proof = self._authenticate(isid, names, *chap) if chap else None
            self._login(isid, _SECURITY, _OPERATIONAL, proof or names | {"AuthMethod": "None"})
            self._login(isid, _OPERATIONAL, _FULL_FEATURE, parameters)
        except OSError:
            self.close()
            raise
        self._segment = int(self.negotiated.get("MaxRecvDataSegmentLength", 8192))
        self._first_burst = int(self.negotiated.get("FirstBurstLength", 65536))

    def __enter__(self) -> RawSession:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Drops the connection without a logout."""
        self.connected = False
        self.socket.close()

    def logout(self) -> None:
        assert self.wait([self._request(_IMMEDIATE | _LOGOUT, 0, 0, b"")])
        self.close()

    def _authenticate(
        self, isid: int, names: dict[str, str], user: str, secret: str
    ) -> dict[str, str]:
        """Asks for a challenge, and returns the keys that answer it."""
        self._login(isid, _SECURITY, None, names | {"AuthMethod": "CHAP"})
        self._login(isid, _SECURITY, None, {"CHAP_A": "5"})
        identifier, challenge = int(self.negotiated["CHAP_I"]), self.negotiated["CHAP_C"]
        return {"CHAP_N": user, "CHAP_R": chap_response(identifier, secret, challenge)}

    def _login(self, isid: int, stage: int, then: int | None, keys: Mapping[str, str]) -> None:
        """Without `then`, it makes one exchange and stays in the stage."""
        flags = stage << 2 | (0 if then is None else _FINAL | then)
        text = "".join(f"{key}={value}\0" for key, value in keys.items()).encode()
        while True:
            head = struct.pack(">BB6xHI", _IMMEDIATE | _LOGIN, flags, 0x4000, isid)
            self._send(head + struct.pack(">10xII", self._command_sn, self._status_sn), text)
            while (pdu := self._next_pdu()) is None:
                if not self._receive():
                    raise ConnectionError("the target closed the connection during login")
            header, data = pdu
            self._status_sn = int.from_bytes(header[24:28], "big") + 1
            if header[36]:
                raise LoginRefusedError(int.from_bytes(header[36:38], "big"))
            pairs = (pair.partition("=") for pair in data.decode().split("\0") if pair)
            self.negotiated |= {key: value for key, _, value in pairs}
            if header[1] & _FINAL or then is None:
                return
            text = b""

    def _send(self, header: bytes, data: bytes = b"") -> None:
        whole = bytearray(header.ljust(_HEADER, b"\0"))
        whole[5:8] = len(data).to_bytes(3, "big")
        try:
            self.socket.sendall(whole + data + bytes(-len(data) % 4))
        except OSError:
            self.connected = False

    def _receive(self) -> bool:
        try:
            chunk = self.socket.recv(1 << 20)
        except ConnectionError:
            chunk = b""
        self._received += chunk
        return bool(chunk)

    def _next_pdu(self) -> tuple[bytes, bytes] | None:
        length = int.from_bytes(self._received[5:8], "big")
        whole = _HEADER + length + -length % 4
        if len(self._received) < whole:
            return None
        pdu = bytes(self._received[:whole])
        del self._received[:whole]
        return pdu[:_HEADER], pdu[_HEADER : _HEADER + length]

    def _request(self, opcode: int, flags: int, word: int, tail: bytes, out: bytes = b"") -> Task:
        self._tag += 1
        task = self._tasks[self._tag] = Task(self._tag, out)
        numbers = (self._tag, word, self._command_sn, self._status_sn)
        header = struct.pack(">BB6xH6xIIII", opcode, _FINAL | flags, self.lun, *numbers)
        task.sent = min(len(out), self._segment, self._first_burst)
        self._send(header + tail, out[: task.sent])
        return task

    def submit(
        self, cdb: bytes, data: bytes = b"", *, in_length: int = 0, attribute: int = SIMPLE
    ) -> Task:
        """Sends a command and returns without waiting for its response."""
        direction = _WRITES if data else _READS if in_length else 0
        task = self._request(_COMMAND, direction | attribute, len(data) or in_length, cdb, data)
        self._command_sn += 1
        return task

    def manage(self, function: int, task: Task | None = None) -> Task:
        """Sends a task management request and returns without waiting for its response."""
        referenced = task.tag if task is not None else _NO_TAG
        return self._request(_IMMEDIATE | _MANAGEMENT, function, referenced, b"")

    def text(self, keys: bytes, *, immediate: bool = False) -> Task:
        """Sends a text request and returns without waiting for its response."""
        task = self._request(_TEXT | _IMMEDIATE * immediate, 0, _NO_TAG, b"", keys)
        self._command_sn += not immediate
        return task

    def _send_requested_data(self, task: Task, r2t: bytes) -> None:
        offset, length = struct.unpack(">II", r2t[40:48])
        for number, start in enumerate(range(offset, offset + length, self._segment)):
            end = min(start + self._segment, offset + length)
            flags = _FINAL if end == offset + length else 0
            numbers = struct.pack(">4xI4xII", self._status_sn, number, start)
            self._send(
                bytes([_DATA_OUT, flags]) + bytes(6) + r2t[8:24] + numbers, task.out[start:end]
            )
        task.sent += length

    def _handle(self, header: bytes, data: bytes) -> None:
        opcode = header[0] & 0x3F
        task = self._tasks[int.from_bytes(header[16:20], "big")]  # KeyError: a second response
        if opcode == _R2T:
            self._send_requested_data(task, header)
            return
        if opcode == _DATA_IN:
            task.data += data
            if not header[1] & 1:
                return
        if opcode == _TEXT_RESPONSE:
            task.data += data
        status = header[2] if opcode == _MANAGEMENT_RESPONSE else header[3]
        task.answer = Answer(status, bytes(task.data), data[2:] if opcode == _RESPONSE else b"")
        self._status_sn = int.from_bytes(header[24:28], "big") + 1
        self.answers.append(self._tasks.pop(task.tag))

    def pump(self, seconds: float = 0.0) -> None:
        """Handles what arrives next, within `seconds`. Clears `connected` at the end of input."""
        if self.connected and any_readable([self.socket], seconds):
            self.connected = self._receive()
        while (pdu := self._next_pdu()) is not None:
            self._handle(*pdu)

    def wait(self, tasks: Iterable[Task], seconds: float = LIMIT_S) -> bool:
        """Returns whether all have a response. Returns early when the connection closes."""
        waiting = list(tasks)
        deadline = time.monotonic() + seconds
        while waiting := [task for task in waiting if task.answer is None]:
            left = deadline - time.monotonic()
            if left <= 0 or not self.connected:
                return False
            self.pump(left)
        return True

    def execute(
        self, cdb: bytes, data: bytes = b"", *, in_length: int = 0, attribute: int = SIMPLE
    ) -> Answer:
        """Sends a command and waits. Raises ConnectionError or TimeoutError."""
        task = self.submit(cdb, data, in_length=in_length, attribute=attribute)
        self.wait([task])
        if task.answer is None:
            raise (TimeoutError if self.connected else ConnectionError)(f"no response: {cdb.hex()}")
        return task.answer

    def run(self, cdb: bytes, data: bytes = b"", *, in_length: int = 0) -> Answer:
        """execute(), repeated after each unit attention."""
        while (answer := self.execute(cdb, data, in_length=in_length)).key == scsi.UNIT_ATTENTION:
            pass
        return answer
