# SPDX-License-Identifier: BSD-3-Clause
"""The NBD protocol by hand: for what libnbd never says, or does not know yet."""

import socket
import struct
from pathlib import Path

from support.waiting import LIMIT_S

OPTION_MAGIC = b"IHAVEOPT"
READ, WRITE, DISC, FLUSH, TRIM, CACHE, WRITE_ZEROES, BLOCK_STATUS = range(8)
GO, STRUCTURED_REPLY, LIST_META_CONTEXT, SET_META_CONTEXT, EXTENDED_HEADERS = range(7, 12)
PAYLOAD = 1 << 5


def text(value: bytes) -> bytes:
    """A string with its length."""
    return struct.pack(">I", len(value)) + value


def option(number: int, data: bytes = b"") -> bytes:
    """An option of the handshake."""
    return OPTION_MAGIC + struct.pack(">II", number, len(data)) + data


def request(kind: int, offset: int, length: int, *, cookie: int = 1, data: bytes = b"") -> bytes:
    """A request as most clients send it."""
    return struct.pack(">IHHQQI", 0x25609513, 0, kind, cookie, offset, length) + data


def extended(kind: int, offset: int, length: int, *, cookie: int = 1, data: bytes = b"") -> bytes:
    """A request with an extended header."""
    flags = PAYLOAD if kind == WRITE else 0
    return struct.pack(">IHHQQQ", 0x21E41C71, flags, kind, cookie, offset, length) + data


def opening(export: str, *, options: bytes = b"") -> bytes:
    """What a client says from the connection on until requests may follow."""
    return struct.pack(">I", 3) + options + option(GO, text(export.encode()) + b"\0\0")


class Raw:
    """A connection to a unix socket."""

    def __init__(self, path: Path | str, timeout: float = LIMIT_S) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.settimeout(timeout)
        self.socket.connect(str(path))

    def send(self, data: bytes) -> None:
        """All of it."""
        self.socket.sendall(data)

    def receive(self, length: int) -> bytes:
        """So many bytes; EOFError if the server closes before."""
        found = b""
        while len(found) < length:
            piece = self.socket.recv(length - len(found))
            if not piece:
                raise EOFError(f"{len(found)} of {length} bytes came")
            found += piece
        return found

    def _option_reply(self) -> tuple[int, int, bytes]:
        _magic, number, kind, length = struct.unpack(">QIII", self.receive(20))
        return number, kind, self.receive(length)

    def go(self, export: str, *options: bytes) -> None:
        """The handshake; options that the server refuses raise AssertionError."""
        self.receive(18)
        self.send(opening(export, options=b"".join(options)))
        while True:
            number, kind, said = self._option_reply()
            assert kind < 1 << 31, said
            if number == GO and kind == 1:
                return

    def extended_reply(self) -> tuple[int, int, bytes]:
        """The next chunk: its type, the request's cookie, its payload."""
        head = struct.unpack(">IHHQQQ", self.receive(32))
        assert head[0] == 0x6E8A278C
        assert head[1] == 1  # the reply's last
        return head[2], head[3], self.receive(head[5])

    def close(self) -> None:
        """Without a word."""
        self.socket.close()
