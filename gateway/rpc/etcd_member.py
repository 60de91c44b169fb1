# SPDX-License-Identifier: BSD-3-Clause
"""The connection to one etcd member, and the login to it."""

import asyncio
import logging

import grpc
import grpc.aio
from google.protobuf.message import Message

from gateway.errors import ConfigError
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd_config import EtcdConfig, parse_url

log = logging.getLogger(__name__)


TRY_S = 1.0
"""A member that is silent for longer counts as unreachable."""
LONG_S = 5.0
"""For requests that can take a member longer."""
LOGIN_PAUSE_S = 1.0
"""After a rejected login. Each attempt costs the member a bcrypt hash."""
STATUS = "Maintenance/Status"
KEEP_ALIVE = "Lease/LeaseKeepAlive"
"""A stream, of which one response is read."""
HAS_LEADER = (("hasleader", "true"),)
"""Makes a member that is cut off from the others fail a request immediately."""
OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 500),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.dns_min_time_between_resolutions_ms", 1000),
]
# etcd reports most of these as INVALID_ARGUMENT, so only the text identifies them.
_NEEDS_LOGIN = ("user name is empty", "invalid auth token", "revision of auth store is old")
_DENIED = (*_NEEDS_LOGIN, "authentication failed")


def is_denial(error: grpc.aio.AioRpcError) -> bool:
    """Whether etcd rejected the client's credentials or permissions."""
    codes = (grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED)
    return error.code() in codes or _mentions(error, _DENIED)


def _mentions(error: grpc.aio.AioRpcError, texts: tuple[str, ...]) -> bool:
    return any(text in (error.details() or "") for text in texts)


def _error(code: grpc.StatusCode, details: str | None) -> grpc.aio.AioRpcError:
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), details)


class Member:
    """Requests raise AioRpcError. The constructor raises ConfigError."""

    def __init__(self, url: str, config: EtcdConfig) -> None:
        self.url = url
        self.address = parse_url(url)
        self.id = 0
        """The member ID that was last seen at this URL; 0 before the first response."""
        self.cluster_id = 0
        self.is_learner = False
        self._config = config
        self._password = config.password() if config.user else ""
        self._token: str | None = None if config.user else ""
        """None: a login is needed. Empty: no user is set, or authentication is disabled."""
        self._login: asyncio.Task[grpc.aio.AioRpcError | None] | None = None
        self._next_login_s = 0.0
        self._is_closed = False
        target = self.address.endpoint.grpc_target
        self._channel = (
            grpc.aio.secure_channel(target, config.tls_credentials(), options=OPTIONS)
            if self.address.tls
            else grpc.aio.insecure_channel(target, options=OPTIONS)
        )

    async def close(self) -> None:
        """Cancels the requests in flight. Later requests fail with UNAVAILABLE."""
        self._is_closed = True
        if self._login is not None:
            self._login.cancel()
        await self._channel.close()

    async def ask[M: Message](
        self, method: str, request: Message, kind: type[M], timeout_s: float = LONG_S
    ) -> M:
        """Sends a request, and repeats it after a login if the member rejects the token."""
        await self._await_login(timeout_s)
        token = self._token
        try:
            return await self._send(method, request, kind, timeout_s, token)
        except grpc.aio.AioRpcError as error:
            if not self._config.user or not _mentions(error, _NEEDS_LOGIN):
                raise
        if self._token == token:
            self._token = None
        await self._await_login(timeout_s)
        return await self._send(method, request, kind, timeout_s, self._token)

    def open_watch(self) -> grpc.aio.StreamStreamCall[et.WatchRequest, et.WatchResponse]:
        """Opens a watch stream with the token of the last request."""
        stream: grpc.aio.StreamStreamMultiCallable[et.WatchRequest, et.WatchResponse]
        stream = self._channel.stream_stream(
            "/etcdserverpb.Watch/Watch",
            request_serializer=et.WatchRequest.SerializeToString,
            response_deserializer=et.WatchResponse.FromString,
        )
        return stream(metadata=_metadata(self._token))

    async def _await_login(self, timeout_s: float) -> None:
        """Concurrent requests share one login, which continues if they time out."""
        if self._token is not None:
            return
        now_s = asyncio.get_running_loop().time()
        if self._login is None or (self._login.done() and now_s >= self._next_login_s):
            self._login = asyncio.create_task(self._log_in())
        login = self._login
        await asyncio.wait([login], timeout=timeout_s)
        if not login.done() or login.cancelled():
            raise _error(grpc.StatusCode.DEADLINE_EXCEEDED, None)
        if (failure := login.result()) is not None:
            raise _error(failure.code(), failure.details())

    async def _log_in(self) -> grpc.aio.AioRpcError | None:
        try:
            self._password = self._config.password()
        except ConfigError as error:
            log.warning("%s; using the previous password", error)
        request = et.AuthenticateRequest(name=self._config.user or "", password=self._password)
        try:
            reply = await self._send("Auth/Authenticate", request, et.AuthenticateResponse, LONG_S)
            self._token = reply.token
        except grpc.aio.AioRpcError as error:
            if is_denial(error):
                self._next_login_s = asyncio.get_running_loop().time() + LOGIN_PAUSE_S
            if not _mentions(error, ("authentication is not enabled",)):
                return error
            self._token = ""
        return None

    async def _send[M: Message](
        self,
        method: str,
        request: Message,
        kind: type[M],
        timeout_s: float,
        token: str | None = None,
    ) -> M:
        if self._is_closed:
            raise _error(grpc.StatusCode.UNAVAILABLE, "channel closed")
        path, metadata = f"/etcdserverpb.{method}", _metadata(token)
        if method != KEEP_ALIVE:
            unary: grpc.aio.UnaryUnaryMultiCallable[Message, M] = self._channel.unary_unary(
                path, request_serializer=_serialize, response_deserializer=kind.FromString
            )
            return await unary(request, timeout=timeout_s, metadata=metadata)
        stream: grpc.aio.StreamStreamMultiCallable[Message, M] = self._channel.stream_stream(
            path, request_serializer=_serialize, response_deserializer=kind.FromString
        )
        call = stream(iter([request]), timeout=timeout_s, metadata=metadata)
        answer = await call.read()
        call.cancel()
        assert isinstance(answer, kind)  # noqa: S101 - the end would have been an error
        return answer


def _metadata(token: str | None) -> tuple[tuple[str, str], ...]:
    return (*HAS_LEADER, ("token", token)) if token else HAS_LEADER


def _serialize(message: Message) -> bytes:
    return message.SerializeToString()
