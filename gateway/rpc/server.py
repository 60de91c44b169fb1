# SPDX-License-Identifier: BSD-3-Clause
"""A baidu_std server on asyncio."""

import asyncio
import contextlib
import logging
import socket
import sys
from collections import deque
from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import cast

from gateway.errors import ProtocolError
from gateway.rpc import frame
from gateway.rpc.acceptor import ACCEPTED_AT_ONCE, BACKLOG, Acceptor
from gateway.rpc.endpoint import Endpoint, canonical_ip
from gateway.rpc.service import Method, Peer, Reply, RpcError, decode_message, index_methods
from gateway.rpc.sockets import bind_error, bind_tcp, bind_unix, keep_alive

log = logging.getLogger(__name__)

WAITING_BODY = 4 << 10
"""The longest body of a request that waits without counting as one that is worked on."""
LARGE_BODY = 64 << 10
"""Bytes from which on a body counts against ServerLimits.large_bytes_max."""
INFLIGHT_WHEN_BUSY = 2
"""Requests that each connection may have in progress once the server has ServerLimits.inflight."""


@dataclass(frozen=True, slots=True)
class ServerLimits:
    """What bounds a server's memory: ``large_bytes_max``, and ``connections`` times
    ``inflight_per_connection`` bodies that are not large (``waiting_per_connection`` of
    WAITING_BODY bytes)."""

    connections: int = 512
    silence_s: float = 60.0
    """A connection that has not asked for anything after this is closed."""
    inflight_per_connection: int = 64
    waiting_per_connection: int = 1024
    """Requests of methods that wait, beside those: they must not keep others from being read."""
    body_max: int = frame.BODY_MAX
    large_bytes_max: int = 4 * frame.BODY_MAX
    """What bodies over LARGE_BODY may take together; at least ``body_max``."""
    body_timeout_s: float = 30.0
    """A frame that has begun must be complete after this; an idle connection may stay."""
    reply_timeout_s: float = 30.0
    """A peer that does not read its replies for this long is disconnected."""
    inflight: int = sys.maxsize
    """From this many requests on, all connections get the same share: see INFLIGHT_WHEN_BUSY."""


class _Budget:
    """Bytes that large bodies may take together; who finds too few left waits in turn."""

    def __init__(self, free: int) -> None:
        self._free = free
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    def take(self, size: int) -> asyncio.Future[None]:
        """The future is done when the caller has the bytes. Pass it to ``give`` in any case."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((size, turn))
        self._serve()
        return turn

    def give(self, turn: asyncio.Future[None], size: int) -> None:
        """Returns the bytes, or stops waiting for them."""
        if not turn.cancel():
            self._free += size
        self._serve()

    def _serve(self) -> None:
        while self._waiting:
            size, turn = self._waiting[0]
            if turn.cancelled():
                self._waiting.popleft()
                continue
            if self._free < size:
                break
            self._waiting.popleft()
            self._free -= size
            turn.set_result(None)


class BaiduServer:
    """Serves methods on any number of endpoints.

    A connection that sends what is not baidu_std, a frame over the limit, or half a frame is
    closed, and so is one that asks for nothing; an unknown method is answered 1002, a request that
    does not parse 1003. Requests of a connection run concurrently and are answered in the order
    they finish. When there are too many connections, idle ones make way for new ones: first those
    that never asked for anything. If a connection's requests have checksums, its replies get them
    too, and a damaged frame closes it.
    """

    def __init__(
        self,
        methods: Iterable[Method],
        limits: ServerLimits | None = None,
        cluster: Callable[[], int] = lambda: 0,
        *,
        acceptor: Acceptor | None = None,
        on_checksum_error: Callable[[], None] = lambda: None,
        droppable: Container[str] | None = None,
    ) -> None:
        """``cluster`` is what all replies say of whose server this is. With ``acceptor``, TCP
        connections can use TLS; the handlers must then check each call's Peer.

        With ``droppable``, the end of a peer's input means that it has gone. Its requests that have
        not started are discarded, and calls of the methods with these names are cancelled. Other
        calls finish, so that no change is left half done.
        """
        self._droppable = droppable
        self._inflight = 0
        self._acceptor = acceptor
        self._on_checksum_error = on_checksum_error
        self._cluster = cluster
        self._methods = index_methods(methods)
        self._limits = limits or ServerLimits()
        self._budget = _Budget(self._limits.large_bytes_max)
        self._servers: list[asyncio.Server] = []
        self._connections: dict[_Connection, None] = {}  # by when they came, or asked last
        self._full_told = False
        self._closing = False
        self._unix_paths: list[Path] = []

    async def listen(self, endpoint: Endpoint) -> Endpoint:
        """Binds and starts to serve; returns the endpoint bound (port 0 becomes the port picked).

        Raises BusyError when someone listens there, InvalidArgumentError when the address is not
        ours.
        """
        try:
            if endpoint.is_unix:
                sock = bind_unix(endpoint)
                loop = asyncio.get_running_loop()
                server = await loop.create_unix_server(self._protocol, sock=sock, backlog=BACKLOG)
                self._unix_paths.append(Path(endpoint.path))
                self._servers.append(server)
                return endpoint
            bound = await asyncio.to_thread(bind_tcp, endpoint)
            for sock in bound:
                self._servers.append(await self._listen_tcp(sock))
        except OSError as error:
            raise bind_error(endpoint, error) from error
        return Endpoint(host=endpoint.host, port=bound[0].getsockname()[1])

    async def _listen_tcp(self, sock: socket.socket) -> asyncio.Server:
        if self._acceptor is not None:
            return await self._acceptor.listen(sock, self._protocol)
        keep_alive(sock)
        loop = asyncio.get_running_loop()
        server = await loop.create_server(self._protocol, sock=sock, backlog=ACCEPTED_AT_ONCE)
        sock.listen(BACKLOG)
        return server

    def _protocol(self, peer: Peer | None = None) -> asyncio.Protocol:
        return _Connection(self, peer)

    async def close(self) -> None:
        """Stops listening, lets requests that run finish for a moment, closes the connections."""
        # One that was just accepted is not among them, and would be waited for.
        self._closing = True
        for server in self._servers:
            server.close()
        if self._acceptor is not None:
            self._acceptor.close()
        connections = list(self._connections)
        await asyncio.gather(*(connection.finish() for connection in connections))
        for server in self._servers:
            await server.wait_closed()
        self._servers.clear()
        for path in self._unix_paths:
            path.unlink(missing_ok=True)
        self._unix_paths.clear()

    @property
    def connection_count(self) -> int:
        return len(self._connections)

    def _admit(self, connection: _Connection) -> bool:
        full = len(self._connections) >= self._limits.connections
        if self._closing or (full and not self._make_room()):
            return False
        self._connections[connection] = None
        return True

    def _forget(self, connection: _Connection) -> None:
        self._connections.pop(connection, None)
        if len(self._connections) < self._limits.connections * 3 // 4:
            self._full_told = False

    def _asked(self, connection: _Connection) -> None:
        if self._connections.pop(connection, connection) is None:
            self._connections[connection] = None

    def _make_room(self) -> bool:
        """Closes the connection that is missed least; False if all are in use."""
        if not self._full_told:
            self._full_told = True
            log.warning(
                "reached the limit of %d open connections; closing idle connections",
                len(self._connections),
            )
        idle = [c for c in self._connections if c.idle]
        chosen = next((c for c in idle if not c.asked), idle[0] if idle else None)
        if chosen is None:
            return False
        del self._connections[chosen]
        chosen.abort()
        return True


class _Connection(asyncio.Protocol):
    """Starts a task for each request as soon as its frame is complete."""

    _transport: asyncio.Transport
    _peer: Peer

    def __init__(self, server: BaiduServer, peer: Peer | None) -> None:
        self.asked = False
        self._server = server
        self._limits = server._limits
        self._accepted_peer = peer
        self._loop = asyncio.get_running_loop()
        self._buffer = bytearray()
        self._header: frame.Header | None = None
        """Of the frame whose body is arriving. The buffer begins with that body."""
        self._turn: asyncio.Future[None] | None = None
        """That body's claim on the budget, if it is large."""
        self._timer: asyncio.TimerHandle | None = None
        """Runs while the peer owes its first byte, the rest of a header or the rest of a body."""
        self._calls: dict[asyncio.Task[None], str] = {}
        """With the names of their methods."""
        self._waiting = 0
        self._checksums = False
        """A request has had them, so all later frames must."""
        self._paused = self._at_eof = self._lost = False
        self._writable = asyncio.Event()
        self._writable.set()
        self._gone: asyncio.Future[None] = self._loop.create_future()

    @property
    def idle(self) -> bool:
        """Nothing is asked, answered or on its way."""
        return not self._calls and not self._within_frame

    @property
    def _within_frame(self) -> bool:
        return self._header is not None or bool(self._buffer)

    def abort(self) -> None:
        """Ends the connection at once."""
        self._transport.abort()

    async def finish(self) -> None:
        """Waits for the calls that run (a second at most), then ends the connection."""
        if self._calls:
            await asyncio.wait(list(self._calls), timeout=1.0)
        self._close()
        await asyncio.wait([self._gone], timeout=1.0)
        self.abort()  # unless it has ended: the peer may not read what it was sent

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if not self._server._admit(self):
            self.abort()
            return
        self._peer = self._accepted_peer or _peer_of(transport)
        sock = transport.get_extra_info("socket")
        if sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6):
            with contextlib.suppress(OSError):  # an Acceptor may have closed it already
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._timer = self._loop.call_later(self._limits.silence_s, self._time_out)

    def data_received(self, data: bytes) -> None:
        if not self.asked and not self._within_frame:
            self._stop_timer()
        self._buffer += data
        if not self._advance() and len(self._buffer) > LARGE_BODY:
            self._paused = True
            self._transport.pause_reading()

    def eof_received(self) -> bool:
        self._at_eof = True
        if self._server._droppable is not None:
            self._drop_work(self._server._droppable)
        self._advance()
        return True  # the peer has no more to ask, but may wait for answers

    def connection_lost(self, exc: Exception | None) -> None:
        """After an orderly end between two frames, the calls that run may finish."""
        self._lost = True
        self._writable.set()
        if self._server._droppable is not None:
            self._drop_work(self._server._droppable)
        elif exc is not None or (self._within_frame and not self._is_full()):
            self._close()
        self._drop_input()
        self._advance()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def _advance(self) -> bool:
        """Does what the connection's state allows. Returns whether it can take more input."""
        if self._lost and not self._calls and not self._gone.done():
            self._gone.set_result(None)
            self._server._forget(self)
        if self._transport.is_closing():
            return False
        try:
            if not self._start_calls():
                return False
        except ProtocolError as error:
            log.warning("closed the connection from %s: %s", self._peer, error)
            if isinstance(error, frame.ChecksumError):
                self._server._on_checksum_error()
            self._close()
            return False
        if self._paused:
            self._paused = False
            self._transport.resume_reading()
        if not self._within_frame:
            if self._at_eof and not self._calls:
                self._close()
        elif self._at_eof:
            log.debug("%s disconnected in the middle of a frame", self._peer)
            self._close()
        elif self._timer is None:
            self._timer = self._loop.call_later(self._limits.body_timeout_s, self._time_out)
        return True

    def _is_full(self) -> bool:
        own = len(self._calls) - self._waiting
        is_busy = self._server._inflight >= self._limits.inflight
        return own >= (INFLIGHT_WHEN_BUSY if is_busy else self._limits.inflight_per_connection)

    def _start_calls(self) -> bool:
        """Returns True when it needs more input, and False when it waits for a call to finish or
        for the budget. No timer runs then, because the delay is not the peer's."""
        buffer = self._buffer
        while not self._is_full():
            if self._header is None:
                if len(buffer) < frame.HEADER_SIZE:
                    return True
                self._header = frame.take_header(buffer, self._limits.body_max)
                self._stop_timer()
                if self._header.body_size > LARGE_BODY:
                    self._turn = self._server._budget.take(self._header.body_size)
                    self._turn.add_done_callback(lambda _: self._advance())
            if self._turn is not None and not self._turn.done():
                return False
            if len(buffer) < self._header.body_size:
                return True
            self._stop_timer()
            self._start_call(self._header)
        return False

    def _start_call(self, header: frame.Header) -> None:
        self._checksums |= frame.has_checksums(self._buffer)
        take = frame.take_checked_body if self._checksums else frame.take_body
        head, message, attachment = take(self._buffer, header)
        if not isinstance(head, frame.Request):
            raise ProtocolError("a client sent a response")
        self.asked = True
        self._server._asked(self)
        method = self._server._methods.get((head.service, head.method))
        waits = (
            method is not None
            and method.waits
            and header.body_size <= WAITING_BODY
            and self._waiting < self._limits.waiting_per_connection
        )
        self._waiting += waits
        self._server._inflight += not waits
        call = self._loop.create_task(
            self._call(head, message, attachment), name=f"{head.service}.{head.method}"[:128]
        )
        self._calls[call] = head.method
        call.add_done_callback(partial(self._done, self._turn, header.body_size, waits))
        self._header = self._turn = None

    def _done(
        self, turn: asyncio.Future[None] | None, size: int, waited: bool, call: asyncio.Task[None]
    ) -> None:
        del self._calls[call]
        self._waiting -= waited
        self._server._inflight -= not waited
        if turn is not None:
            self._server._budget.give(turn, size)
        if not call.cancelled() and (error := call.exception()) is not None:
            log.error("a reply to %s failed", self._peer, exc_info=error)
        if self._buffer or self._at_eof or self._lost:
            self._advance()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _time_out(self) -> None:
        if self._within_frame:
            log.warning(
                "closed the connection from %s: timed out waiting for the rest of a frame",
                self._peer,
            )
        self._close()

    def _drop_input(self) -> None:
        self._stop_timer()
        if self._turn is not None and self._header is not None:
            self._server._budget.give(self._turn, self._header.body_size)
        self._header = self._turn = None
        self._buffer.clear()

    def _drop_work(self, droppable: Container[str]) -> None:
        self._drop_input()
        for call, method in self._calls.items():
            if method in droppable:
                call.cancel()

    def _close(self) -> None:
        """Cancels the calls. Replies that have been written are still sent."""
        self._drop_input()
        for call in self._calls:
            call.cancel()
        if not self._transport.is_closing():
            self._transport.close()

    async def _call(self, head: frame.Request, message: bytes, attachment: bytes) -> None:
        reply = await self._answer(head, message, attachment)
        if self._transport.is_closing():
            log.debug("%s disconnected before the reply was sent", self._peer)
            return
        self._transport.write(reply)
        if self._writable.is_set():
            return
        try:
            async with asyncio.timeout(self._limits.reply_timeout_s):
                await self._writable.wait()
        except TimeoutError:
            log.warning("disconnected %s because it does not read its replies", self._peer)
            self.abort()

    async def _answer(self, head: frame.Request, message: bytes, attachment: bytes) -> bytes:
        try:
            reply = await self._handle(head, message, attachment)
            return frame.encode(
                frame.Response(
                    head.correlation_id,
                    error_text=reply.detail[: frame.DETAIL_MAX],
                    cluster=self._server._cluster(),
                ),
                reply.message.SerializeToString(),
                reply.attachment,
                checksums=self._checksums,
            )
        except RpcError as failure:
            code, text = failure.code, failure.text
        except Exception:  # a handler's defect must be answered, or the caller waits in vain
            log.exception("%s.%s failed", head.service, head.method)
            code, text = frame.EINTERNAL, "internal server error; see the server's log"
        refusal = frame.Response(head.correlation_id, code, text)
        return frame.encode(refusal, b"", checksums=self._checksums)

    async def _handle(self, head: frame.Request, message: bytes, attachment: bytes) -> Reply:
        method = self._server._methods.get((head.service, head.method))
        if method is None:
            name = f"{head.service[: frame.NAME_MAX]}.{head.method[: frame.NAME_MAX]}"
            raise RpcError(frame.ENOMETHOD, f"Fail to find method={name}")
        try:
            request = decode_message(method.request, message)
        except ProtocolError as error:
            raise RpcError(frame.EREQUEST, f"Fail to parse request: {error}") from error
        return await method.handler(request, attachment, self._peer)


def _peer_of(transport: asyncio.BaseTransport) -> Peer:
    name = transport.get_extra_info("peername")
    if isinstance(name, tuple):
        return Peer(ip=canonical_ip(name[0]), port=int(name[1]), transport="tcp")
    # pid, uid and gid of who connected, as the kernel noted them.
    sock = transport.get_extra_info("socket")
    there = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    return Peer(transport=f"process {int.from_bytes(there[:4], sys.byteorder)}")
