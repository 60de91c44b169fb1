# SPDX-License-Identifier: BSD-3-Clause
"""Accepts TLS and plain connections on one port, and bounds those that are not admitted.

A connection is *pending* until its first byte shows that it is plain, or its handshake completes.
If the policy does not admit it then, it is a *guest*: it reaches the server, so that it can join
the cluster or learn why it is refused. The server must therefore still check every call. Both
kinds are limited in number, bytes and time.
"""

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from dataclasses import replace
from typing import Protocol, cast

from gateway.rpc import tls
from gateway.rpc.endpoint import canonical_ip
from gateway.rpc.service import Peer
from gateway.rpc.sockets import keep_alive, socket_reason
from gateway.security.identity import Identity, describe

log = logging.getLogger(__name__)

DEADLINE_S = 8.0
UNADMITTED_BYTES_MAX = 64 << 10
PENDING_MAX = 1024
GUESTS_MAX = 64
REVIEW_S = 1.0
ACCEPTED_AT_ONCE = 16
"""Connections that asyncio takes before we see the first of them, and may refuse it."""
BACKLOG = 1024

Serve = Callable[[Peer], asyncio.Protocol]


class Policy(Protocol):
    def identity(self) -> Identity | None:
        """The server's identity now. Without one, the server does not speak TLS."""

    def admits(self, peer: Peer) -> bool:
        """Whether the caller may keep a connection. Asked again every second."""

    def refused(self, peer: Peer, reason: str) -> None:
        """Reports a handshake that failed or did not finish."""


class Acceptor:
    """``transport`` becomes Peer.transport. Over a limit, the oldest connection is closed."""

    def __init__(
        self, policy: Policy, transport: str = "tcp", pending_max: int = PENDING_MAX
    ) -> None:
        self.policy = policy
        self.transport = transport
        self._pending_max = pending_max
        self._pending: dict[_Accepted, asyncio.TimerHandle] = {}
        self._guests: dict[_Accepted, asyncio.TimerHandle] = {}
        self._admitted: set[_Accepted] = set()
        self._context: tuple[object, ssl.SSLContext] | None = None
        self._next_review: asyncio.TimerHandle | None = None
        self._closed = False

    async def listen(self, sock: socket.socket, serve: Serve) -> asyncio.Server:
        """Serves a bound TCP socket. ``serve`` creates the protocol for each connection."""
        keep_alive(sock)
        server = await asyncio.get_running_loop().create_server(
            lambda: _Accepted(self, serve), sock=sock, backlog=ACCEPTED_AT_ONCE, start_serving=False
        )
        try:
            await server.start_serving()
        except BaseException:
            server.close()  # after a cancellation, asyncio would keep listening
            raise
        sock.listen(BACKLOG)
        return server

    def close(self) -> None:
        """Closes the pending connections, now and from now on. The others are the server's."""
        self._closed = True
        for connection in list(self._pending):
            connection.abort()

    def review(self) -> None:
        """Applies a changed policy. A plain connection is closed at once, so that its caller
        comes back with TLS instead of receiving a refusal."""
        for connection in [c for c in self._admitted if not self.policy.admits(c.peer)]:
            if connection.peer.tls:
                self.classify(connection)
            else:
                connection.abort()

    def context(self) -> ssl.SSLContext | None:
        """For the identity's current certificate. If that is unusable, for the previous one."""
        identity = self.policy.identity()
        if identity is None:
            return None
        try:
            material = identity.read()
            if self._context is None or self._context[0] is not material:
                self._context = material, tls.server_context(identity)
        except OSError as error:
            log.debug("cannot load the identity in %s: %s", identity.directory, error)
        return self._context[1] if self._context is not None else None

    def begin(self, connection: _Accepted) -> None:
        self._hold(connection, self._pending, self._pending_max)
        if self._closed:
            connection.abort()

    def classify(self, connection: _Accepted) -> None:
        timer = self._pending.get(connection)
        self.forget(connection)
        if not self.policy.admits(connection.peer):
            self._hold(connection, self._guests, GUESTS_MAX, timer.when() if timer else None)
            return
        self._admitted.add(connection)
        if self._next_review is None:
            self._review_later()

    def is_admitted(self, connection: _Accepted) -> bool:
        return connection in self._admitted

    def forget(self, connection: _Accepted) -> None:
        self._admitted.discard(connection)
        for held in (self._pending, self._guests):
            if deadline := held.pop(connection, None):
                deadline.cancel()

    def expel(self, connection: _Accepted, reason: str) -> None:
        """Closes a connection that has reached a limit, unless it can be admitted by now."""
        if connection in self._pending:
            self.policy.refused(connection.peer, f"the handshake did not finish: {reason}")
        elif self.policy.admits(connection.peer):
            self.classify(connection)
            return
        connection.abort()

    def _hold(
        self,
        connection: _Accepted,
        held: dict[_Accepted, asyncio.TimerHandle],
        limit: int,
        deadline_s: float | None = None,
    ) -> None:
        if len(held) >= limit:
            self.expel(next(iter(held)), "too many connections")
        connection.received = 0
        loop = asyncio.get_running_loop()
        deadline_s = deadline_s or loop.time() + DEADLINE_S
        held[connection] = loop.call_at(deadline_s, self.expel, connection, "timed out")

    def _review_later(self) -> None:
        def review() -> None:
            self._next_review = None
            if self._admitted:
                self._review_later()
                self.review()

        self._next_review = asyncio.get_running_loop().call_later(REVIEW_S, review)


class _Accepted(asyncio.Protocol):
    """Stands between a TCP connection and the server's protocol."""

    _raw: asyncio.Transport
    peer: Peer

    def __init__(self, acceptor: Acceptor, serve: Serve) -> None:
        self._acceptor = acceptor
        self._serve = serve
        self._tls: tls.ServerTransport | None = None
        self._inner: asyncio.Protocol | None = None
        self.received = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._raw = cast(asyncio.Transport, transport)
        name, acceptor = transport.get_extra_info("peername"), self._acceptor
        if not name:
            self.abort()  # a Peer without an address would count as local
            return
        self.peer = Peer(canonical_ip(name[0]), name[1], acceptor.transport, connection=self)
        if acceptor.policy.identity() is None and acceptor.policy.admits(self.peer):
            self._hand_over(self._raw)
        else:
            acceptor.begin(self)

    def data_received(self, data: bytes) -> None:
        self.received += len(data)
        if self._inner is None and self._tls is None:
            self._choose(data[0])
        if self._tls is not None:
            data = self._decrypt(self._tls, data)
        if self._raw.is_closing():
            return
        if self.received > UNADMITTED_BYTES_MAX and not self._acceptor.is_admitted(self):
            self._acceptor.expel(self, "too much data")
        if data and self._inner is not None and not self._raw.is_closing():
            self._inner.data_received(data)
        if self._tls is not None and self._tls.ended:
            self._tls.close()

    def eof_received(self) -> bool | None:
        return self._inner.eof_received() if self._inner is not None else None

    def connection_lost(self, exc: Exception | None) -> None:
        self._acceptor.forget(self)
        inner, self._inner, self._tls = self._inner, None, None
        if inner is not None:
            inner.connection_lost(exc)

    def pause_writing(self) -> None:
        if self._inner is not None:
            self._inner.pause_writing()

    def resume_writing(self) -> None:
        if self._inner is not None:
            self._inner.resume_writing()

    def abort(self) -> None:
        self._acceptor.forget(self)
        self._raw.abort()

    def _choose(self, first: int) -> None:
        if first != tls.HANDSHAKE_RECORD:
            self._hand_over(self._raw)
        elif context := self._acceptor.context():
            self._tls = tls.ServerTransport(self._raw, context)
        else:
            self._acceptor.policy.refused(self.peer, "this server has no identity for TLS")
            self.abort()

    def _decrypt(self, transport: tls.ServerTransport, data: bytes) -> bytes:
        try:
            data = transport.receive(data)
            if transport.established and self._inner is None:
                der = transport.certificate
                self.peer = replace(self.peer, tls=True, principal=describe(der) if der else None)
                self._hand_over(transport)
        except (ssl.SSLError, ValueError) as error:
            if self._inner is None:
                reason = socket_reason(error) if isinstance(error, OSError) else str(error)
                self._acceptor.policy.refused(self.peer, reason)
            self.abort()  # the alert has been sent
        return data

    def _hand_over(self, transport: asyncio.Transport) -> None:
        self._acceptor.classify(self)
        self._inner = self._serve(self.peer)
        self._inner.connection_made(transport)
