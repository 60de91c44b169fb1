# SPDX-License-Identifier: BSD-3-Clause
"""The gRPC channel to one metadata server: with TLS if the caller has an identity."""

import asyncio
import contextlib
import math
import ssl
from dataclasses import dataclass
from datetime import UTC, datetime

import grpc
import grpc.aio

from gateway import forking
from gateway.errors import AccessError, ConfigError
from gateway.rpc import tls
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.rpc.grpc_checksums import Caller
from gateway.rpc.sockets import socket_reason
from gateway.security.identity import Identity, Material, find, server_name

REPLY_MAX = 64 << 20
PROBE_TIMEOUT_S = 2.0
PLAIN_FOR_S = 3.0
"""After this time, a server that did not speak TLS is tried with TLS again."""
RETIRED_FOR_S = 30.0
"""Calls on a replaced channel can finish in this time."""

_Options = tuple[tuple[str, int], ...]
_OPTIONS = (
    ("grpc.max_receive_message_length", REPLY_MAX),
    ("grpc.enable_http_proxy", 0),
    # A server that restarts is found again at once, not after gRPC's growing pauses.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # Also if its name has a new address then.
    ("grpc.dns_min_time_between_resolutions_ms", 1000),
    # One whose machine died does not say so.
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 10_000),
)
_OWN_CONNECTION = (*_OPTIONS, ("grpc.use_local_subchannel_pool", 1))
"""Otherwise a new channel shares the connection of the one that it replaces."""
_HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\x04\0\0\0\0\0"
"""The connection preface, with an empty SETTINGS frame."""
_NOT_YET_VALID, _EXPIRED, _OTHER_PURPOSE, _OTHER_NAME = 9, 10, 26, 62
"""OpenSSL's X509_V_ERR codes."""


@dataclass(frozen=True, slots=True)
class _Probe:
    speaks_tls: bool | None
    """None: the server did not respond."""
    problem: str = ""
    hint: str = ""


def identity_for(addresses: str, named: str | None) -> Identity | None:
    """The identity with which to call these servers. Raises ConfigError, unless all are unix
    sockets: they need none, and a server may be waiting for its own."""
    try:
        return find(named)
    except ConfigError:
        if all(parse_endpoint(address.strip()).is_unix for address in addresses.split(",")):
            return None
        raise


class Link:
    """Follows renewals of the identity, and falls back to plain only if `allow-plain` is `any`."""

    def __init__(self, address: str, identity: Identity | None) -> None:
        self._endpoint = parse_endpoint(address)
        self._identity = None if self._endpoint.is_unix else identity
        self._caller: Caller | None = None
        self._material: Material | None = None
        self._retired: list[tuple[float, Caller]] = []
        self._is_plain = False
        self._probe_at_s = -math.inf

    async def channel(self) -> grpc.aio.Channel:
        """The channel for the next call."""
        return (await self.caller()).channel

    async def caller(self) -> Caller:
        """Makes the next call, with checksums if it crosses a network without TLS."""
        forking.check_grpc()
        now_s = asyncio.get_running_loop().time()
        await self._close_retired(now_s)
        material = None
        if self._identity is not None and not await self._falls_back(self._identity, now_s):
            material = self._identity.read()
        old = self._caller
        if self._caller is None or self._caller.is_suspect or material is not self._material:
            if old is not None:
                self._retired.append((now_s + RETIRED_FOR_S, old))
            options = _OWN_CONNECTION if old is not None and old.is_suspect else _OPTIONS
            channel = _connect(self._endpoint, material, options)
            forking.keep_in_children(channel)
            is_exposed = material is None and not self._endpoint.is_unix
            self._caller, self._material = Caller(channel, checksums=is_exposed), material
        return self._caller

    async def _close_retired(self, now_s: float) -> None:
        """A server that does not answer must not collect connections."""
        for one in [*self._retired]:
            until_s, caller = one
            is_done = until_s < now_s or (caller.is_suspect and not caller.running)
            if is_done and one in self._retired:
                self._retired.remove(one)
                await caller.channel.close()

    async def ready(self) -> None:
        """Waits until the server accepts a connection."""
        while True:
            channel = await self.channel()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(None if self._identity is None else PLAIN_FOR_S):
                    return await channel.channel_ready()

    def lost(self) -> None:
        """The connection failed. The server may come back with or without TLS."""
        self._probe_at_s = -math.inf

    async def diagnose(self) -> AccessError | None:
        """Why TLS with the server fails, if it does. gRPC's errors do not tell."""
        identity = self._identity
        if identity is None:
            return None
        found = await _probe(self._endpoint, identity)
        if not found.problem or (not found.speaks_tls and "any" in identity.allow_plain()):
            return None
        context = {"address": self._endpoint, "identity": identity.directory}
        return AccessError(found.problem, context=context, hint=found.hint)

    async def close(self) -> None:
        if forking.is_grpc_inherited():
            return
        while self._retired:
            await self._retired.pop()[1].channel.close()
        if self._caller is not None:
            await self._caller.channel.close()

    async def _falls_back(self, identity: Identity, now_s: float) -> bool:
        if "any" not in identity.allow_plain():
            return False
        if now_s >= self._probe_at_s:
            speaks_tls = (await _probe(self._endpoint, identity)).speaks_tls
            if speaks_tls is not None:
                self._is_plain = not speaks_tls
                self._probe_at_s = math.inf if speaks_tls else now_s + PLAIN_FOR_S
        return self._is_plain


def _target(endpoint: Endpoint) -> str:
    """Without a scheme, gRPC would take a host named "dns" or "xds" for one."""
    if endpoint.is_name:
        return f"dns:///{endpoint}"
    return endpoint.grpc_target if endpoint.is_unix else str(endpoint).replace("%", "%25")


def _connect(endpoint: Endpoint, material: Material | None, options: _Options) -> grpc.aio.Channel:
    if material is None:
        return grpc.aio.insecure_channel(_target(endpoint), options=options)
    keys = grpc.ssl_channel_credentials(material.authority, material.key, material.certificate)
    name = ("grpc.ssl_target_name_override", server_name("mds"))
    return grpc.aio.secure_channel(_target(endpoint), keys, options=(*options, name))


async def _probe(endpoint: Endpoint, identity: Identity) -> _Probe:
    """Makes a handshake and reads one byte: in TLS 1.3 the server's verdict comes after it."""
    writer = None
    established = False
    try:
        context = tls.client_context(identity)
    except OSError as error:
        return _Probe(None, f"cannot load the identity: {socket_reason(error)}")
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
            await writer.start_tls(context, server_hostname=server_name("mds"))
            established = True
            await reader.read(1)
    except ssl.SSLCertVerificationError as error:
        return _invalid_authority(identity) or _untrusted(error)
    except OSError as error:
        if isinstance(error, ssl.SSLError) and (established or "ALERT" in (error.reason or "")):
            return _rejected(error, identity)
        if not established:
            is_cut = writer is not None and not isinstance(error, TimeoutError)
            return _PLAIN if is_cut and await _answers_in_plain(endpoint) else _Probe(None)
    finally:
        if writer is not None:
            writer.transport.abort()
    return _expired(identity) or _Probe(True)


async def _answers_in_plain(endpoint: Endpoint) -> bool:
    """A server that exits also ends a handshake, but does not answer afterwards."""
    with contextlib.suppress(OSError):
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
            try:
                writer.write(_HTTP2_GREETING)
                return bool(await reader.read(1))
            finally:
                writer.transport.abort()
    return False


_PLAIN = _Probe(
    False,
    "the metadata server does not use TLS",
    "give the server an identity with `copygate join`; for an open cluster, use --identity none",
)


def _untrusted(error: ssl.SSLCertVerificationError) -> _Probe:
    if error.verify_code in (_NOT_YET_VALID, _EXPIRED):
        state = "has expired" if error.verify_code == _EXPIRED else "is not valid yet"
        hint = "check the clocks of both machines, then see `copygate manual security`"
        return _Probe(True, f"the metadata server's certificate {state}", hint)
    if error.verify_code in (_OTHER_PURPOSE, _OTHER_NAME):
        return _Probe(True, "the server's certificate lacks the role mds", "check --mds")
    return _Probe(
        True,
        "the metadata server and this identity belong to different clusters",
        "check --mds, or select the cluster's identity with --identity",
    )


def _invalid_authority(identity: Identity) -> _Probe | None:
    start, end = identity.read().authority_validity
    if start <= (now := datetime.now(UTC)) < end:
        return None
    state = f"expired on {end:%Y-%m-%d}" if now >= end else f"is not valid before {start:%Y-%m-%d}"
    return _Probe(
        True,
        f"the certificate of the cluster's authority {state}",
        "check the clocks, then run `copygate cluster renew-authority` as root on the machine of "
        "the leading MDS",
    )


def _expired(identity: Identity) -> _Probe | None:
    expires = identity.principal.expires
    if expires > datetime.now(UTC):
        return None
    return _Probe(
        True,
        f"the certificate of {identity.name} expired on {expires:%Y-%m-%d %H:%M} UTC",
        "get a new token from an administrator and run `copygate join` again",
    )


def _rejected(error: ssl.SSLError, identity: Identity) -> _Probe:
    return _expired(identity) or _Probe(
        True,
        f"the metadata server rejected the certificate of {identity.name}: {socket_reason(error)}",
        "check the clocks of both machines, and that the identity is of this cluster",
    )
