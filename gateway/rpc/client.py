# SPDX-License-Identifier: BSD-3-Clause
"""A baidu_std client on asyncio: one connection, many calls at once, replies in any order."""

import asyncio
import itertools
import logging
import math
import ssl
import time
from contextlib import nullcontext
from typing import cast

from google.protobuf.message import Message

from gateway.errors import DeadlineError, ProtocolError, UnavailableError
from gateway.rpc import frame
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.service import decode_message
from gateway.rpc.sockets import socket_reason

log = logging.getLogger(__name__)

_Answer = tuple[frame.Response, bytes, bytes]


class CallError(ProtocolError):
    """The server answered with an RPC error (brpc's code, e.g. 1002 for an unknown method)."""

    def __init__(self, code: int, text: str, method: str) -> None:
        super().__init__(
            f"the server refused the call: {text}", context={"method": method, "code": code}
        )
        self.code = code
        self.text = text


class BaiduClient:
    """Use as an asynchronous context manager, or connect() and close()."""

    def __init__(
        self,
        endpoint: Endpoint,
        *,
        inflight_max: int = 1024,
        body_max: int = frame.BODY_MAX,
        tls: ssl.SSLContext | None = None,
        server_name: str = "mds.copygate.internal",
    ) -> None:
        """With ``tls``, a TCP connection is encrypted and expects ``server_name``."""
        self._tls = tls
        self._server_name = server_name if tls is not None else None
        self._endpoint = endpoint
        self._body_max = body_max
        self._slots = asyncio.Semaphore(inflight_max)
        self._ids = itertools.count(1)
        self._connection: _Connection | None = None

    async def __aenter__(self) -> BaiduClient:
        await self.connect()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def connect(self, timeout_s: float = 5.0) -> None:
        """Raises UnavailableError when the server cannot be reached."""
        loop, is_plain = asyncio.get_running_loop(), not self._endpoint.is_unix and not self._tls
        connection = _Connection(self._endpoint, self._body_max, checksums=is_plain)
        try:
            async with asyncio.timeout(timeout_s):
                if self._endpoint.is_unix:
                    await loop.create_unix_connection(lambda: connection, self._endpoint.path)
                else:
                    await loop.create_connection(
                        lambda: connection,
                        self._endpoint.host,
                        self._endpoint.port,
                        ssl=self._tls,
                        server_hostname=self._server_name,
                    )
        except (OSError, TimeoutError) as error:
            reason = socket_reason(error) or f"no response within {timeout_s:g} s"
            raise UnavailableError(
                "cannot reach the server",
                context={"address": self._endpoint, "reason": reason},
                hint="check that the server is running and that the address is correct",
            ) from error
        self._connection = connection

    async def close(self) -> None:
        """Ends the connection; calls that wait fail with UnavailableError."""
        if self._connection is not None:
            await self._connection.close()

    def abort(self) -> None:
        """Ends the connection without waiting for the server, which may not respond."""
        if self._connection is not None:
            self._connection.abort()

    async def call[M: Message](
        self,
        service: str,
        method: str,
        request: Message,
        response_type: type[M],
        *,
        attachment: bytes = b"",
        timeout_s: float = 5.0,
    ) -> tuple[M, bytes]:
        """Calls and returns the response and its attachment.

        Raises CallError (the server's RPC error), DeadlineError, UnavailableError (connection
        lost, or a frame damaged), ProtocolError (the answer does not parse).
        """
        encoded, deadline_s = request.SerializeToString(), time.monotonic() + timeout_s
        try:
            async with asyncio.timeout(timeout_s) if self._slots.locked() else nullcontext():
                await self._slots.acquire()
            try:
                if self._connection is None:
                    raise _lost(self._endpoint)
                asked = frame.Request(service, method, next(self._ids))
                head, message, reply = await self._connection.exchange(
                    asked, encoded, attachment, deadline_s
                )
            finally:
                self._slots.release()
        except TimeoutError as error:
            name = f"{service}.{method}"
            raise DeadlineError(
                "the server did not respond in time",
                context={"address": self._endpoint, "method": name, "seconds": timeout_s},
            ) from error
        if head.error_code != 0:
            raise CallError(head.error_code, head.error_text, f"{service}.{method}")
        return decode_message(response_type, message), reply


class _Connection(asyncio.Protocol):
    """Matches replies to calls. One timer serves the deadlines of all calls."""

    _transport: asyncio.Transport

    def __init__(self, endpoint: Endpoint, body_max: int, *, checksums: bool) -> None:
        self._sends_checksums = checksums
        self._expects_checksums = False
        self._endpoint = endpoint
        self._body_max = body_max
        self._loop = asyncio.get_running_loop()
        self._buffer = bytearray()
        self._header: frame.Header | None = None
        self._waiting: dict[int, tuple[asyncio.Future[_Answer], float]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_s = math.inf
        self._violation: ProtocolError | None = None
        self._has_ended = False
        self._closed = asyncio.Event()

    async def exchange(
        self, head: frame.Request, message: bytes, attachment: bytes, deadline_s: float
    ) -> _Answer:
        """Raises TimeoutError when time.monotonic() reaches ``deadline_s``."""
        if self._has_ended or self._transport.is_closing():
            raise self._violation or _lost(self._endpoint)
        self._transport.write(
            frame.encode(head, message, attachment, checksums=self._sends_checksums)
        )
        future: asyncio.Future[_Answer] = self._loop.create_future()
        self._waiting[head.correlation_id] = future, deadline_s
        if deadline_s < self._timer_due_s:
            self._set_timer(deadline_s)
        try:
            return await future
        finally:
            del self._waiting[head.correlation_id]

    async def close(self) -> None:
        self._fail_calls()
        if not self._transport.is_closing():
            self._transport.close()
        await self._closed.wait()

    def abort(self) -> None:
        self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        try:
            self._take_replies()
        except frame.ChecksumError as error:
            log.warning("closed the connection to %s: %s", self._endpoint, error)
            self._transport.abort()  # callers repeat their calls as after any lost connection
        except ProtocolError as error:
            self._violation = error
            self._transport.abort()

    def eof_received(self) -> None:
        self._fail_calls()  # the transport closes only when it has sent everything

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail_calls()
        self._closed.set()

    def _take_replies(self) -> None:
        buffer = self._buffer
        while self._header is not None or len(buffer) >= frame.HEADER_SIZE:
            self._header = self._header or frame.take_header(buffer, self._body_max)
            if len(buffer) < self._header.body_size:
                return
            self._expects_checksums |= frame.has_checksums(buffer)
            take = frame.take_checked_body if self._expects_checksums else frame.take_body
            head, message, attachment = take(buffer, self._header)
            self._header = None
            if not isinstance(head, frame.Response):
                raise ProtocolError("a server sent a request")
            # No one waits for a reply whose deadline has passed.
            waiting = self._waiting.get(head.correlation_id)
            if waiting is not None and not waiting[0].done():
                waiting[0].set_result((head, message, attachment))

    def _set_timer(self, due_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_due_s = None, due_s
        if due_s < math.inf:
            self._timer = self._loop.call_later(due_s - time.monotonic(), self._expire_calls)

    def _expire_calls(self) -> None:
        now_s, next_s = time.monotonic(), math.inf
        for future, deadline_s in self._waiting.values():
            if deadline_s > now_s:
                next_s = min(next_s, deadline_s)
            elif not future.done():
                future.set_exception(TimeoutError())
        self._set_timer(next_s)

    def _fail_calls(self) -> None:
        self._has_ended = True
        self._set_timer(math.inf)
        for future, _ in self._waiting.values():
            if not future.done():
                future.set_exception(self._violation or _lost(self._endpoint))


def _lost(endpoint: Endpoint) -> UnavailableError:
    return UnavailableError("the connection was lost", context={"address": endpoint})
