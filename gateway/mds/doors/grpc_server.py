# SPDX-License-Identifier: BSD-3-Clause
"""Serves the same methods on gRPC.

A refusal is a normal response with CurveBS's status code; its sentence comes in the trailing
metadata ``copygate-detail-bin``. A refusal of ClusterService, whose messages have no status, is a
gRPC status.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from urllib.parse import unquote

import grpc
import grpc.aio

from gateway.daemon import installation
from gateway.errors import ConfigError, ProtocolError, StorageError
from gateway.mds.store.refusal import ClusterRefusalError, NotFitError, NotLeaderError
from gateway.proto.daemons_pb2 import Installation
from gateway.rpc import frame
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.grpc_checksums import REQUEST_MAX, Answer, Metadata, Outcome, Receiver
from gateway.rpc.service import AS_USER, LOGIN_KEY, Method, Peer, RpcError, decode_message
from gateway.rpc.sockets import (
    KEEPALIVE_IDLE_S,
    UNACKNOWLEDGED_MS,
    bind_error,
    bind_tcp,
    for_this_user,
    remove_stale_socket,
)

log = logging.getLogger(__name__)

DETAIL_KEY = "copygate-detail-bin"
LEADER_KEY = "copygate-leader-bin"
"""Where the server is that leads, when this one refuses for that reason; empty: nobody does."""
INSTALLATION_KEY = "copygate-installation-bin"
"""The Installation of a server that refuses because it does not lead. The refusal of an unparsable
request has only `knows_grants`, for Servers.probe."""
MESSAGE_MAX = REQUEST_MAX
REPLY_MAX = 64 << 20
CALLS_MAX = 1024
"""Calls of one service at a time; and as many that may wait for something to happen. So neither
clients nor long polls keep a chunkserver's heartbeat out."""
VITAL = {"Heartbeat", "RegisterChunkserver", "RefreshSession"}
"""These methods have a limit of their own, which other calls of their service cannot use up."""
DETAIL_MAX = 2000


class GrpcServer:
    """A grpc.aio server over the methods; listen on endpoints, then start."""

    def __init__(
        self,
        methods: Iterable[Method],
        connections: int = 1024,
        *,
        peer_of: Callable[[str], Peer] | None = None,
        on_checksum_error: Callable[[], None] = lambda: None,
    ) -> None:
        """``peer_of`` tells the caller from gRPC's text for the other end of a connection."""
        self._server = grpc.aio.server(
            options=[
                ("grpc.max_receive_message_length", MESSAGE_MAX),
                ("grpc.max_send_message_length", REPLY_MAX),
                ("grpc.so_reuseport", 0),
                ("grpc.max_allowed_incoming_connections", connections),
                # Who says nothing, and whose machine has died.
                ("grpc.server_handshake_timeout_ms", 10_000),
                ("grpc.keepalive_time_ms", 1000 * KEEPALIVE_IDLE_S),
                ("grpc.keepalive_timeout_ms", UNACKNOWLEDGED_MS),
                ("grpc.keepalive_permit_without_calls", 1),
                ("grpc.http2.min_ping_interval_without_data_ms", 10_000),  # of clients
            ],
        )
        answers: dict[str, Answer] = {}
        places: dict[tuple[str, bool, bool], _Places] = {}
        for method in methods:
            kind = method.service, method.waits, method.name in VITAL
            taken = places.setdefault(kind, _Places())
            for prefix in ("", AS_USER):
                answer = _answer(method, taken, peer_of or _peer, as_user=bool(prefix))
                answers[f"/{prefix}{method.service}/{method.name}"] = answer
        self._server.add_generic_rpc_handlers([Receiver(answers, on_checksum_error)])

    async def listen(self, endpoint: Endpoint) -> Endpoint:
        """Binds; returns the endpoint bound. Raises BusyError, ConfigError or
        InvalidArgumentError."""
        if endpoint.is_unix:
            remove_stale_socket(endpoint)
            self._bind(endpoint)
            return endpoint
        port = endpoint.port
        for host in await _probe(endpoint):
            port = self._bind(Endpoint(host=host, port=port))
        return Endpoint(host=endpoint.host, port=port)

    def _bind(self, endpoint: Endpoint) -> int:
        try:
            with for_this_user():
                return self._server.add_insecure_port(endpoint.grpc_target)
        except RuntimeError as error:
            raise ConfigError(
                "cannot listen",
                context={"address": endpoint, "reason": "the address cannot be bound"},
                hint="check that the address belongs to this machine and is not in use",
            ) from error

    async def start(self) -> None:
        await self._server.start()

    async def close(self, grace_s: float = 1.0) -> None:
        await self._server.stop(grace_s)


async def _probe(endpoint: Endpoint) -> list[str]:
    """The IP addresses to bind. Refuses an address that cannot be bound with its reason, which
    gRPC only prints."""
    try:
        bound = await asyncio.to_thread(bind_tcp, endpoint)
    except OSError as error:
        raise bind_error(endpoint, error) from error
    hosts = [sock.getsockname()[0] for sock in bound]
    for sock in bound:
        sock.close()
    return hosts if endpoint.is_name else [endpoint.host]


@dataclass(slots=True)
class _Places:
    """How many calls are being worked on that share a limit."""

    taken: int = 0


def _answer(
    method: Method, places: _Places, peer_of: Callable[[str], Peer], *, as_user: bool
) -> Answer:
    async def limited(data: bytes, metadata: Metadata, address: str) -> Outcome:
        if places.taken >= CALLS_MAX:
            return _refusal(
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                f"the metadata server is overloaded: {CALLS_MAX} calls to {method.service} are "
                "already in progress",
            )
        places.taken += 1
        try:
            return await call(data, metadata, address)
        except Exception as error:  # noqa: BLE001 - gRPC's own answer has no checksum
            return _failure(method, error)
        finally:
            places.taken -= 1

    async def call(data: bytes, metadata: Metadata, address: str) -> Outcome:
        # A thousand chunkservers ask again and again while nobody leads.
        method.refuse()
        request = decode_message(method.request, data)
        peer = peer_of(address)
        if as_user:
            peer = replace(peer, secret=metadata.get(LOGIN_KEY, b""))
        reply = await method.handler(request, b"", peer)
        detail = {DETAIL_KEY: reply.detail[:DETAIL_MAX].encode()} if reply.detail else {}
        return Outcome(reply.message.SerializeToString(), metadata=detail)

    return limited


def _failure(method: Method, error: Exception) -> Outcome:
    match error:
        case ProtocolError():
            metadata = {INSTALLATION_KEY: Installation(knows_grants=True).SerializeToString()}
            outcome = Outcome(b"", grpc.StatusCode.INVALID_ARGUMENT, str(error), metadata)
        case ClusterRefusalError():
            outcome = _refusal(grpc.StatusCode[error.code], error.detail)
        case NotLeaderError():
            # Who is told of a leader asks that one at once.
            metadata = {} if error.in_doubt else {LEADER_KEY: error.leader.encode()}
            metadata[INSTALLATION_KEY] = installation.THIS.describe().SerializeToString()
            outcome = Outcome(b"", grpc.StatusCode.UNAVAILABLE, error.text, metadata)
        case NotFitError():
            outcome = _refusal(grpc.StatusCode.ABORTED, error.text)
        case RpcError(code=frame.ERPCAUTH):
            outcome = _refusal(grpc.StatusCode.UNAUTHENTICATED, error.text)
        case RpcError():
            outcome = _refusal(grpc.StatusCode.UNKNOWN, error.text)
        case StorageError():
            outcome = _refusal(grpc.StatusCode.UNAVAILABLE, str(error))
        case _:
            log.error("%s failed unexpectedly", method.name, exc_info=error)
            outcome = _refusal(grpc.StatusCode.UNKNOWN, f"Unexpected {type(error)}: {error}")
    return outcome


def _refusal(code: grpc.StatusCode, details: str) -> Outcome:
    return Outcome(b"", code, details)


def _peer(text: str) -> Peer:
    """gRPC says "ipv4:1.2.3.4:5", "ipv6:[::1]:5" (percent-encoded) or "unix:..."."""
    kind, _, rest = text.partition(":")
    host, _, port = rest.rpartition(":")
    if kind in ("ipv4", "ipv6") and port.isdigit():
        return Peer(ip=unquote(host).strip("[]"), port=int(port))
    if kind not in ("unix", "unix-abstract"):  # a Peer without an address has every role
        raise ClusterRefusalError("UNAVAILABLE", "the caller's address is not known")
    return Peer(transport="grpc " + kind)
