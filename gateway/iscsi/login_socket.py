# SPDX-License-Identifier: BSD-3-Clause
"""Login requests and responses (RFC 7143, 11.12 and 11.13) on a connection that no tgtd has yet."""

import asyncio
import socket
import struct
from dataclasses import dataclass

HEADER = 48
TEXT_MAX = 8192
TRANSIT, TO_OPERATIONAL = 0x80, 0x81
AUTHENTICATION_FAILED, NOT_AUTHORIZED, SERVICE_UNAVAILABLE = 0x0201, 0x0202, 0x0301
_LOGIN, _RESPONSE, _OPCODE, _STAGE = 0x03, 0x23, 0x3F, 0x0C
_ESTABLISHED = b"\x01"


@dataclass(frozen=True)
class Request:
    header: bytes
    keys: dict[str, str]
    """Of a repeated key, it has the first value, as tgtd does."""
    length: int

    @property
    def is_security_stage(self) -> bool:
        return not self.header[1] & _STAGE

    @property
    def transits(self) -> bool:
        return bool(self.header[1] & TRANSIT)


class LoginSocket:
    """The methods raise OSError if the initiator disconnects or sends anything but a login."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self.responses = 0

    @property
    def is_abandoned(self) -> bool:
        """Whether the initiator has closed the connection, even behind an unread request."""
        return self.connection.getsockopt(socket.SOL_TCP, socket.TCP_INFO, 1) != _ESTABLISHED

    async def peek(self) -> Request:
        """The next request. It stays in the socket, so tgtd can still read it."""
        header = await self._peek(HEADER)
        start, text = HEADER + header[4] * 4, int.from_bytes(header[5:8], "big")
        if header[0] & _OPCODE != _LOGIN or start + text > HEADER + TEXT_MAX:
            self.connection.recv(HEADER + TEXT_MAX)  # so that closing does not reset it
            raise ConnectionError("not a login request")
        whole = await self._peek(start + text + -text % 4)
        pairs = whole[start : start + text].decode(errors="replace").split("\0")[:-1]
        keys = dict(pair.split("=", 1) for pair in reversed(pairs) if "=" in pair)
        return Request(header, keys, len(whole))

    def respond(self, request: Request, flags: int = 0, status: int = 0, **keys: str) -> None:
        """Takes the request out of the socket, and answers it."""
        self.connection.recv(request.length)
        text = "".join(f"{key}={value}\0" for key, value in keys.items()).encode()
        isid, tag, command = struct.unpack_from(">6s2xI4xI", request.header, 8)
        numbers = tag, self.responses, command, (command + 1) % (1 << 32), status
        header = struct.pack(">BBxxI6s2xI4xIIIH10x", _RESPONSE, flags, len(text), isid, *numbers)
        self.connection.sendall(header + text + bytes(-len(text) % 4))
        self.responses += 1

    async def _peek(self, length: int) -> bytes:
        loop, ready = asyncio.get_running_loop(), asyncio.Event()
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, length)
        loop.add_reader(self.connection, ready.set)
        try:
            await ready.wait()
        finally:
            loop.remove_reader(self.connection)
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
        if len(found := self.connection.recv(length, socket.MSG_PEEK)) < length:
            raise ConnectionError("the request is incomplete")
        return found
