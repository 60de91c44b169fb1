# SPDX-License-Identifier: BSD-3-Clause
"""Tests whether a server answers on a new connection, made in the way that the IO core makes it."""

import asyncio
import contextlib
import resource
import ssl
import time
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime
from uuid import UUID

from gateway.errors import CopygateError, ProtocolError, UnavailableError
from gateway.proto import recovery_pb2, security_pb2
from gateway.rpc import frame, tls
from gateway.rpc.client import BaiduClient, CallError
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.rpc.sockets import socket_reason
from gateway.security.identity import ANY, Identity, server_name

TIMEOUT_S = 3.0
PARALLEL = 256
BATCH = 4
BATCH_PAUSE_S = 0.02
"""Probes start in batches. Hundreds of simultaneous TLS handshakes would use up their time limit
waiting for this process's own CPU."""
REPLY_MAX = 1 << 16
REFUSED_FOR_S = 1.5
"""A chunkserver refuses a new user until the MDS has answered its next heartbeat."""
RETRY_S = 0.25

_UNLIMITED_S = 3600.0
"""For the steps of a probe, which has one time limit for all of them."""
_UNKNOWN_METHOD = (frame.ENOSERVICE, frame.ENOMETHOD)
_Question = Callable[[BaiduClient], Awaitable[str | None]]


def cluster_number(uuid: str) -> int:
    """The part of a cluster's UUID by which chunkservers tell clusters apart; 0 for none."""
    return UUID(uuid).time_low or 1 if uuid else 0


def invalidity(identity: Identity) -> str | None:
    """Why peers refuse the identity's certificate at this time, if they do."""
    principal, now = identity.principal, datetime.now(UTC)
    name = f"the certificate of {principal.name}"
    if now > principal.expires:
        return f"{name} expired on {principal.expires:%Y-%m-%d %H:%M} UTC"
    if now < principal.valid_from:
        return f"{name} is not valid before {principal.valid_from:%Y-%m-%d %H:%M} UTC"
    return None


class Prober:
    """Each method returns why the server cannot be used, or None. A probe changes nothing."""

    def __init__(self, identity: Identity | None, timeout_s: float = TIMEOUT_S) -> None:
        self._identity = identity
        self._timeout_s = timeout_s
        self._context: ssl.SSLContext | None = None

    async def chunkservers(self, addresses: Mapping[int, str], cluster: int) -> dict[int, str]:
        """Probes in parallel, and returns the problems by chunkserver ID."""
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        slots = asyncio.Semaphore(max(1, min(PARALLEL, files // 4)))
        starts = asyncio.Semaphore(BATCH)

        async def one(number: int, address: str) -> str | None:
            async with slots:
                await starts.acquire()
                asyncio.get_running_loop().call_later(BATCH_PAUSE_S, starts.release)
                return await self.chunkserver(address, number, cluster, shortcut=True)

        found = await asyncio.gather(*(one(*server) for server in addresses.items()))
        return {number: text for number, text in zip(addresses, found, strict=True) if text}

    async def chunkserver(
        self, address: str, number: int, cluster: int, *, shortcut: bool = False
    ) -> str | None:
        """With `shortcut`, an open chunkserver on this machine is asked through its Unix socket."""
        endpoint = parse_endpoint(address)
        local = Endpoint(path=f"\0copygate-rpc/{address}")
        return await self._probe(
            endpoint,
            "chunkserver",
            lambda client: _identify(client, number, cluster),
            local if shortcut and not endpoint.is_unix else None,
        )

    async def metadata_server(self, endpoint: Endpoint) -> str | None:
        """Probes the port of the data path."""
        return await self._probe(endpoint, "mds", _greet)

    async def _probe(
        self, endpoint: Endpoint, role: str, ask: _Question, shortcut: Endpoint | None = None
    ) -> str | None:
        patience_s = time.monotonic() + min(REFUSED_FOR_S, self._timeout_s / 2)
        try:
            async with asyncio.timeout(self._timeout_s):
                while True:
                    client = await self._connect(endpoint, role, shortcut)
                    try:
                        return await ask(client)
                    except CallError as error:
                        if error.code != frame.ERPCAUTH or time.monotonic() > patience_s:
                            raise
                    finally:
                        client.abort()
                    await asyncio.sleep(RETRY_S)
        except TimeoutError:
            return f"no response within {self._timeout_s:g} s"
        except OSError as error:
            return f"cannot load the identity: {socket_reason(error)}"
        except CopygateError as error:
            return _explain(error)

    async def _connect(
        self, endpoint: Endpoint, role: str, shortcut: Endpoint | None
    ) -> BaiduClient:
        if shortcut is not None:
            with contextlib.suppress(UnavailableError):
                return await _open(shortcut)
        identity = self._identity
        if identity is None or endpoint.is_unix:
            return await _open(endpoint)
        self._context = self._context or tls.client_context(identity)
        try:
            client = await _open(endpoint, self._context, role)
        except UnavailableError as error:
            is_untrusted = isinstance(error.__cause__, ssl.SSLCertVerificationError)
            if is_untrusted or ANY not in identity.allow_plain():
                raise
            return await _open(endpoint)
        if reason := invalidity(identity):  # in TLS 1.3, the refusal follows the handshake
            client.abort()
            raise UnavailableError(reason)
        return client


async def _open(
    endpoint: Endpoint, context: ssl.SSLContext | None = None, role: str = ""
) -> BaiduClient:
    client = BaiduClient(endpoint, body_max=REPLY_MAX, tls=context, server_name=server_name(role))
    await client.connect(timeout_s=_UNLIMITED_S)
    return client


async def _identify(client: BaiduClient, number: int, cluster: int) -> str | None:
    request, reply = recovery_pb2.IdentifyRequest(), recovery_pb2.IdentifyResponse
    try:
        found, _ = await client.call(
            "copygate.RaftService", "Identify", request, reply, timeout_s=_UNLIMITED_S
        )
    except CallError as error:
        if error.code not in _UNKNOWN_METHOD:
            raise
        return "the server that answers there is not a chunkserver, or it is too old"
    if cluster and found.cluster and found.cluster != cluster:
        return "a chunkserver of another cluster answers there"
    if found.chunkserver_id != number:
        return f"chunkserver {found.chunkserver_id} answers there"
    return None


async def _greet(client: BaiduClient) -> None:
    """An error reply also counts, because a standby sends one."""
    request, reply = security_pb2.GetAuthorityRequest(), security_pb2.GetAuthorityResponse
    with contextlib.suppress(CallError):
        await client.call(
            "copygate.JoinService", "GetAuthority", request, reply, timeout_s=_UNLIMITED_S
        )


def _explain(error: CopygateError) -> str:
    if isinstance(error, CallError):
        return f"it refuses the connection: {error.text}"
    if isinstance(error, ProtocolError):
        return "the server that answers there uses another protocol"
    if isinstance(error.__cause__, OSError):
        return socket_reason(error.__cause__) or "the connection was closed in the TLS handshake"
    return error.message
