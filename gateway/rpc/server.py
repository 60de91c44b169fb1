# SPDX-License-Identifier: BSD-3-Clause
"""A baidu_std server on asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import sys
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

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


class _Budget:
    """Bytes that large bodies may take together; who finds too few left waits in turn."""

    def __init__(self, free: int) -> None:
        self._free = free
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    async def take(self, size: int) -> int:
        """Waits for ``size`` bytes; returns what to give back (nothing for a small body)."""
        if size <= LARGE_BODY:
            return 0
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((size, turn))
        self._serve()
        try:
            await turn
        except asyncio.CancelledError:
            if turn.done() and not turn.cancelled():
                self.give(size)
            raise
        return size

    def give(self, size: int) -> None:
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
    that never asked for anything.
    """

    def __init__(
        self,
        methods: Iterable[Method],
        limits: ServerLimits | None = None,
        cluster: Callable[[], int] = lambda: 0,
        *,
        acceptor: Acceptor | None = None,
    ) -> None:
        """``cluster`` is what all replies say of whose server this is. With ``acceptor``, TCP
        connections can use TLS; the handlers must then check each call's Peer."""
        self._acceptor = acceptor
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
                server = await asyncio.start_unix_server(self._accept, sock=sock, backlog=BACKLOG)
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
        server = await asyncio.start_server(self._accept, sock=sock, backlog=ACCEPTED_AT_ONCE)
        sock.listen(BACKLOG)
        return server

    def _protocol(self, peer: Peer) -> asyncio.Protocol:
        accept = partial(self._accept, peer=peer)
        return asyncio.StreamReaderProtocol(asyncio.StreamReader(), accept)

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

    async def _accept(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, peer: Peer | None = None
    ) -> None:
        full = len(self._connections) >= self._limits.connections
        if self._closing or (full and not self._make_room()):
            writer.transport.abort()
            return
        connection = _Connection(
            self._methods,
            self._limits,
            self._budget,
            reader,
            writer,
            cluster=self._cluster,
            peer=peer or _peer_of(writer),
        )
        connection.on_request = self._asked
        self._connections[connection] = None
        try:
            await connection.run()
        finally:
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


class _Connection:
    def __init__(
        self,
        methods: dict[tuple[str, str], Method],
        limits: ServerLimits,
        budget: _Budget,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        *,
        cluster: Callable[[], int],
        peer: Peer,
    ) -> None:
        self.asked = False
        self._within_frame = False
        self.on_request: Callable[[_Connection], None] = lambda _: None
        self._methods = methods
        self._limits = limits
        self._budget = budget
        self._cluster = cluster
        self._reader = reader
        self._writer = writer
        self._slots = asyncio.Semaphore(limits.inflight_per_connection)
        self._calls: set[asyncio.Task[None]] = set()
        self._waiting = 0
        self._reading: asyncio.Task[None] | None = None
        self._peer = peer
        sock = writer.get_extra_info("socket")
        if sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6):
            with contextlib.suppress(OSError):  # an Acceptor may have closed it already
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    @property
    def idle(self) -> bool:
        """Nothing is asked, answered or on its way."""
        return not self._calls and not self._within_frame

    def abort(self) -> None:
        """Ends the connection at once."""
        self._writer.transport.abort()

    async def run(self) -> None:
        self._reading = asyncio.current_task()
        try:
            while await self._serve_one():
                pass
            if self._calls:  # the peer has no more to ask, but may wait for answers
                await asyncio.wait(list(self._calls))
        except ProtocolError as error:
            log.warning("closed the connection from %s: %s", self._peer, error)
        except TimeoutError:
            if self._within_frame:
                log.warning(
                    "closed the connection from %s: timed out waiting for the rest of a frame",
                    self._peer,
                )
        except (ConnectionError, asyncio.IncompleteReadError):
            log.debug("%s disconnected in the middle of a frame", self._peer)
        except asyncio.CancelledError:
            pass  # close() ends the reading; the calls were waited for there
        finally:
            for call in self._calls:
                call.cancel()
            self._writer.close()
            with contextlib.suppress(ConnectionError, OSError):
                await self._writer.wait_closed()

    async def finish(self) -> None:
        """Waits for the calls that run (a second at most), then ends the connection."""
        if self._calls:
            await asyncio.wait(list(self._calls), timeout=1.0)
        if self._reading is not None and not self._reading.done():
            self._reading.cancel()
            await asyncio.wait([self._reading], timeout=1.0)
        self.abort()  # unless it has ended: the peer may not read what it was sent

    async def _serve_one(self) -> bool:
        # The wait for a slot is what stops reading from a peer with too much in flight.
        await self._slots.acquire()
        taken = 0
        started = False
        try:
            async with asyncio.timeout(None if self.asked else self._limits.silence_s):
                first = await self._reader.read(1)
            if not first:
                return False
            self._within_frame = True
            async with asyncio.timeout(self._limits.body_timeout_s):
                rest = await self._reader.readexactly(frame.HEADER_SIZE - 1)
            header = frame.decode_header(first + rest, self._limits.body_max)
            taken = await self._budget.take(header.body_size)
            async with asyncio.timeout(self._limits.body_timeout_s):
                body = await self._reader.readexactly(header.body_size)
            head = frame.decode_meta(body[: header.meta_size], header)
            if not isinstance(head, frame.Request):
                raise ProtocolError("a client sent a response")
            self._within_frame = False
            self.asked = True
            self.on_request(self)
            waits = self._may_wait(head, len(body))
            end = len(body) - head.attachment_size
            call = asyncio.create_task(
                self._call(head, body[header.meta_size : end], body[end:]),
                name=f"{head.service}.{head.method}"[:128],
            )
            self._calls.add(call)
            call.add_done_callback(partial(self._done, taken, waits))
            started = True
            if waits:
                self._waiting += 1
                self._slots.release()
        finally:
            if not started:
                self._slots.release()
                self._budget.give(taken)
        return True

    def _may_wait(self, head: frame.Request, size: int) -> bool:
        method = self._methods.get((head.service, head.method))
        return (
            method is not None
            and method.waits
            and size <= WAITING_BODY
            and self._waiting < self._limits.waiting_per_connection
        )

    def _done(self, taken: int, waited: bool, call: asyncio.Task[None]) -> None:
        self._calls.discard(call)
        if waited:
            self._waiting -= 1
        else:
            self._slots.release()
        self._budget.give(taken)
        if not call.cancelled() and (error := call.exception()) is not None:
            log.error("a reply to %s failed", self._peer, exc_info=error)

    async def _call(self, head: frame.Request, message: bytes, attachment: bytes) -> None:
        try:
            reply = await self._answer(head, message, attachment)
            if not self._writer.is_closing():  # asyncio warns about writes to a lost connection
                self._writer.write(reply)
            async with asyncio.timeout(self._limits.reply_timeout_s):
                await self._writer.drain()
        except TimeoutError:
            log.warning("disconnected %s because it does not read its replies", self._peer)
            self._writer.transport.abort()
        except ConnectionError:
            log.debug("%s disconnected before the reply was sent", self._peer)

    async def _answer(self, head: frame.Request, message: bytes, attachment: bytes) -> bytes:
        try:
            reply = await self._handle(head, message, attachment)
            return frame.encode(
                frame.Response(
                    head.correlation_id,
                    error_text=reply.detail[: frame.DETAIL_MAX],
                    cluster=self._cluster(),
                ),
                reply.message.SerializeToString(),
                reply.attachment,
            )
        except RpcError as failure:
            code, text = failure.code, failure.text
        except Exception:  # a handler's defect must be answered, or the caller waits in vain
            log.exception("%s.%s failed", head.service, head.method)
            code, text = frame.EINTERNAL, "internal server error; see the server's log"
        return frame.encode(frame.Response(head.correlation_id, code, text), b"")

    async def _handle(self, head: frame.Request, message: bytes, attachment: bytes) -> Reply:
        method = self._methods.get((head.service, head.method))
        if method is None:
            name = f"{head.service[: frame.NAME_MAX]}.{head.method[: frame.NAME_MAX]}"
            raise RpcError(frame.ENOMETHOD, f"Fail to find method={name}")
        try:
            request = decode_message(method.request, message)
        except ProtocolError as error:
            raise RpcError(frame.EREQUEST, f"Fail to parse request: {error}") from error
        return await method.handler(request, attachment, self._peer)


def _peer_of(writer: asyncio.StreamWriter) -> Peer:
    name = writer.get_extra_info("peername")
    if isinstance(name, tuple):
        return Peer(ip=canonical_ip(name[0]), port=int(name[1]), transport="tcp")
    # pid, uid and gid of who connected, as the kernel noted them.
    there = writer.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    return Peer(transport=f"process {int.from_bytes(there[:4], sys.byteorder)}")
