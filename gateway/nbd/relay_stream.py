# SPDX-License-Identifier: BSD-3-Clause
"""A socket of the TLS relay. It never reads ahead, so no plain byte can pass for a TLS one."""

import asyncio
import contextlib
import socket
import threading
from collections.abc import Callable
from functools import partial

from gateway.nbd.gnutls import Credentials, TlsSession, WouldBlockError

UNIX_BUFFER_BYTES = 1 << 20


class Stream:
    """The methods raise OSError, or EOFError if the peer has closed the connection."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        if sock.family == socket.AF_UNIX:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, UNIX_BUFFER_BYTES)
        else:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = sock
        self.session: TlsSession | None = None

    async def start_tls(self, credentials: Credentials) -> TlsSession:
        self.session = TlsSession(credentials, self.socket.fileno())
        await self._complete(self.session.handshake, writes=False)
        return self.session

    async def read(self, length: int) -> bytes:
        receive = self.session.receive if self.session else self.socket.recv
        data = b""
        while len(data) < length:
            part = await self._complete(partial(receive, length - len(data)), writes=False)
            if not part:
                raise EOFError
            data += part
        return data

    async def write(self, data: bytes) -> None:
        send = self.session.send if self.session else self.socket.send
        while data:
            data = data[await self._complete(partial(send, data), writes=True) :]

    async def forward(self, plain: Stream) -> None:
        """Copies between this TLS stream and a plain one, on a thread, until the connection ends.
        Cancelling ends the connection."""
        session = self.session
        assert session is not None  # noqa: S101 - after start_tls
        loop, ended = asyncio.get_running_loop(), asyncio.Event()

        def run() -> None:
            session.forward(plain.socket.fileno())
            loop.call_soon_threadsafe(ended.set)

        thread = threading.Thread(target=run, name="nbd-tls")
        try:
            thread.start()
        except RuntimeError as error:
            raise OSError("cannot start a thread") from error
        try:
            await ended.wait()
        except asyncio.CancelledError:
            for stream in (plain, self):
                with contextlib.suppress(OSError):
                    stream.socket.shutdown(socket.SHUT_RDWR)
            raise
        finally:
            thread.join()  # it uses the descriptors, which the caller closes next

    async def _complete[T](self, call: Callable[[], T], *, writes: bool) -> T:
        await asyncio.sleep(0)  # a peer that never pauses must not stall others and the deadlines
        while True:
            try:
                return call()
            except BlockingIOError:
                wait_for_room = writes
            except WouldBlockError as blocked:
                wait_for_room = blocked.writes
            await ready(self.socket, writes=wait_for_room)


async def ready(sock: socket.socket, *, writes: bool) -> None:
    """Waits until a socket is readable, or writable."""
    loop, event = asyncio.get_running_loop(), asyncio.Event()
    (loop.add_writer if writes else loop.add_reader)(sock, event.set)
    try:
        await event.wait()
    finally:
        (loop.remove_writer if writes else loop.remove_reader)(sock)
