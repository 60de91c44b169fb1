# SPDX-License-Identifier: BSD-3-Clause
"""The MDS's gRPC service on TCP.

A port of grpcio is either plain or TLS for as long as it is open. So grpcio has the port only while
the cluster is open. After that an Acceptor has it, and relays each connection to grpcio over a
private unix socket. See docs/internals/decisions/0056-mds-tls.md.
"""

import asyncio
import contextlib
import logging
import os
import secrets
import socket
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import cast

from gateway.errors import BusyError
from gateway.mds.doors.grpc_server import GrpcServer
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.rpc.acceptor import Acceptor
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.service import Method, Peer
from gateway.rpc.sockets import bind_error, bind_tcp

log = logging.getLogger(__name__)

SOCKET_NAME = ".grpc-relay.sock"
NAME_PREFIX = "copygate-relay-"
OPEN_CALLS_GRACE_S = 15.0
"""Longer than a long poll."""
REBIND_TRIES = 500
REBIND_PAUSE_S = 0.01


class GrpcPort:
    """``directory`` takes the relay's socket. At most ``connections`` are served directly, and at
    most ``relayed`` through the relay."""

    def __init__(
        self,
        methods: Sequence[Method],
        acceptor: Acceptor,
        directory: Path,
        connections: int,
        relayed: int,
        *,
        on_checksum_error: Callable[[], None] = lambda: None,
    ) -> None:
        self._new_server = partial(GrpcServer, methods, on_checksum_error=on_checksum_error)
        self._acceptor = acceptor
        self._directory = directory
        self._connections = connections
        self._relayed = relayed
        self._cleanup = contextlib.AsyncExitStack()
        self._direct: GrpcServer | None = None
        self._bound: list[Endpoint] = []
        self._socket_path = ""
        self._relays: dict[str, _Relay] = {}
        self._listeners: list[asyncio.Server] = []

    async def start(self, endpoints: Sequence[Endpoint], *, secured: bool) -> list[Endpoint]:
        """Returns the endpoints bound. Raises as GrpcServer.listen."""
        if endpoints and secured:
            await self._start_relay()
            self._bound = [await self._listen(endpoint) for endpoint in endpoints]
        elif endpoints:
            self._direct = self._new_server(self._connections)
            self._cleanup.push_async_callback(self._direct.close)
            self._bound = [await self._direct.listen(endpoint) for endpoint in endpoints]
            await self._direct.start()
        return list(self._bound)

    async def secure(self) -> None:
        """Takes the ports from grpcio, if it has them. Its calls can still finish."""
        direct, self._direct = self._direct, None
        if direct is None:
            return
        await self._start_relay()
        closing = asyncio.create_task(direct.close(OPEN_CALLS_GRACE_S))
        self._cleanup.callback(closing.cancel)
        for endpoint in self._bound:
            for tries_left in reversed(range(REBIND_TRIES)):
                try:
                    await self._listen(endpoint)
                    break
                except BusyError:
                    if not tries_left:
                        raise
                await asyncio.sleep(REBIND_PAUSE_S)

    async def close(self) -> None:
        for listener in self._listeners:
            listener.close()
        self._acceptor.close()
        await self._cleanup.aclose()

    async def _start_relay(self) -> None:
        # The directory's own path may be too long for a socket address.
        descriptor = os.open(self._directory, os.O_PATH | os.O_CLOEXEC)
        self._cleanup.callback(os.close, descriptor)
        self._cleanup.callback(self._end_relays)
        self._socket_path = f"/proc/self/fd/{descriptor}/{SOCKET_NAME}"
        server = self._new_server(2 * self._relayed, peer_of=self._peer_of)
        self._cleanup.push_async_callback(server.close)
        await server.listen(Endpoint(path=self._socket_path))
        await server.start()

    def _end_relays(self) -> None:
        for relay in list(self._relays.values()):
            relay.transport.abort()

    async def _listen(self, endpoint: Endpoint) -> Endpoint:
        try:
            bound = await asyncio.to_thread(bind_tcp, endpoint)
            for sock in bound:
                self._listeners.append(await self._acceptor.listen(sock, self._relay))
        except OSError as error:
            raise bind_error(endpoint, error) from error
        return Endpoint(host=endpoint.host, port=bound[0].getsockname()[1])

    def _relay(self, peer: Peer) -> asyncio.Protocol:
        is_full = len(self._relays) >= self._relayed
        return _Relay(peer, None if is_full else self._socket_path, self._relays)

    def _peer_of(self, text: str) -> Peer:
        """grpcio reports the name to which a relay has bound its end of the unix socket."""
        relay = self._relays.get(text.partition(NAME_PREFIX)[2])
        if relay is None:
            raise ClusterRefusalError("UNAVAILABLE", "the caller's connection is not known")
        return relay.peer


class _Half(asyncio.Protocol):
    """One of two connections that pass their data and their flow control to each other."""

    transport: asyncio.Transport
    other: _Half | None = None

    def data_received(self, data: bytes) -> None:
        if self.other is not None and not self.other.transport.is_closing():
            self.other.transport.write(data)

    def pause_writing(self) -> None:
        if self.other is not None:
            self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        if self.other is not None:
            self.other.transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        other, self.other = self.other, None
        if other is not None:
            other.other = None
            other.transport.close()
            # close() waits for ever for a peer that does not read.
            asyncio.get_running_loop().call_later(OPEN_CALLS_GRACE_S, other.abort)

    def abort(self) -> None:
        with contextlib.suppress(AttributeError):  # asyncio's, if the transport has been closed
            self.transport.abort()


class _Inner(_Half):
    """The connection to grpcio."""

    def __init__(self, relay: _Relay) -> None:
        self._relay = relay

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._relay.join(self)


class _Relay(_Half):
    """The caller's connection. It is closed at once if ``path`` is None."""

    def __init__(self, peer: Peer, path: str | None, relays: dict[str, _Relay]) -> None:
        self.peer = peer
        self._path = path
        self._relays = relays
        self._name = secrets.token_hex(16)
        self._early = b""
        self._connecting: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        if self._path is None:
            self.transport.abort()
            return
        self._relays[self._name] = self
        self.transport.pause_reading()
        self._connecting = asyncio.create_task(self._connect(self._path))

    def join(self, inner: _Inner) -> None:
        if self.transport.is_closing():
            inner.transport.close()
            return
        self.other, inner.other = inner, self
        self.transport.resume_reading()
        inner.transport.write(self._early)
        self._early = b""

    def data_received(self, data: bytes) -> None:
        if self.other is None:
            self._early += data  # what had been read before the pause
        super().data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._relays.pop(self._name, None)
        super().connection_lost(exc)

    async def _connect(self, path: str) -> None:
        try:
            with contextlib.ExitStack() as on_error:
                sock = on_error.enter_context(socket.socket(socket.AF_UNIX))
                sock.setblocking(False)
                sock.bind(f"\0{NAME_PREFIX}{self._name}")
                sock.connect(path)  # a unix socket connects at once or not at all
                on_error.pop_all()
            loop = asyncio.get_running_loop()
            await loop.create_unix_connection(lambda: _Inner(self), sock=sock)
        except OSError as error:
            log.warning("cannot serve the gRPC connection from %s: %s", self.peer, error)
            self.abort()
