# SPDX-License-Identifier: BSD-3-Clause
"""A client of etcd on grpc.aio: several members, of which any that answers will do, and TLS."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

import grpc
import grpc.aio
from google.protobuf.message import Message

from gateway import textfile
from gateway.errors import (
    AccessError,
    ConfigError,
    NoSpaceError,
    NotFoundError,
    StorageError,
    UnavailableError,
)
from gateway.proto import etcd_pb2 as et
from gateway.rpc.grpc_errors import cause

log = logging.getLogger(__name__)

M = TypeVar("M", bound=Message)

DEFAULT_PORT = 2379
TRY_S = 1.0
"""A member that is silent for longer is taken for one that does not answer."""
PAUSE_S = 0.05
"""After all members were asked in vain."""
LONG_S = 5.0
"""For what may take a member longer."""
PAGE = 50_000
"""Records that are read at a time. For each page etcd looks at all that are left."""
PAGE_S = 60.0
NO_SPACE = 1
"""The alarm."""
STATUS = "Maintenance/Status"
DEFRAGMENT = "Maintenance/Defragment"
KEEP_ALIVE = "Lease/LeaseKeepAlive"
"""A stream, of which one answer is taken."""
HAS_LEADER = (("hasleader", "true"),)
"""A member that is cut off from the others says so at once."""
_REFUSED = {
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.UNIMPLEMENTED,
}
OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 500),
    ("grpc.max_reconnect_backoff_ms", 1000),
]


class CompactedError(Exception):
    """What is asked for is no more, or has never been, in etcd's history."""


@dataclass(frozen=True, slots=True)
class EtcdConfig:
    """Where etcd's members are ("http://a:2379"), and for https:// the files of certificates."""

    endpoints: tuple[str, ...]
    ca: Path | None = None
    """Who signed the members' certificates; None: one that the system trusts."""
    certificate: Path | None = None
    """Ours, if etcd wants to know its clients; and its key."""
    key: Path | None = None

    def channels(self) -> list[grpc.aio.Channel]:
        """One a member. Raises ConfigError."""
        return [self._channel(url) for url in self.endpoints]

    def _channel(self, url: str) -> grpc.aio.Channel:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        try:
            port = parts.port or DEFAULT_PORT
        except ValueError:
            port = 0
        if parts.scheme not in ("http", "https") or not parts.hostname or not port:
            raise ConfigError(
                "invalid etcd address",
                context={"--etcd": url},
                hint="use a URL such as http://a:2379",
            )
        host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
        if parts.scheme == "http":
            return grpc.aio.insecure_channel(f"{host}:{port}", options=OPTIONS)
        if (self.certificate is None) != (self.key is None):
            raise ConfigError("--etcd-cert and --etcd-key must be specified together")
        credentials = grpc.ssl_channel_credentials(
            _read(self.ca), _read(self.key), _read(self.certificate)
        )
        return grpc.aio.secure_channel(f"{host}:{port}", credentials, options=OPTIONS)


def _read(path: Path | None) -> bytes | None:
    """Reads a PEM file, which may have been saved on Windows."""
    if path is None:
        return None
    raw = textfile.read_bytes(path, "the certificate for etcd", textfile.TEXT_MAX)
    try:
        return textfile.decode(raw).encode()
    except ValueError:
        return raw  # PEM allows comments in any encoding


def after(prefix: bytes) -> bytes:
    """The end of the range of keys with the prefix, whose last byte is not 255."""
    return prefix[:-1] + bytes((prefix[-1] + 1,))


class EtcdClient:
    """All methods raise UnavailableError when no member answers, NoSpaceError when etcd takes no
    more, AccessError, and StorageError for what else it refuses.

    Members are asked one after the other until one answers: what is asked for may be done twice.
    """

    def __init__(self, config: EtcdConfig) -> None:
        self._endpoints = config.endpoints
        self._channels = config.channels()
        self.member = 0
        """The number of the one that is asked."""
        self._hint = "check that the etcd members are running and that these are their client URLs"
        if any(endpoint.startswith("https:") for endpoint in config.endpoints):
            self._hint += "; also check the certificates (--etcd-ca, --etcd-cert)"

    async def close(self) -> None:
        await asyncio.gather(*(channel.close() for channel in self._channels))

    async def get(self, key: bytes, revision: int = 0) -> et.KeyValue | None:
        """The record as of a revision, or of now. Raises CompactedError."""
        request = et.RangeRequest(key=key, revision=revision)
        found = (await self._call("KV/Range", request, et.RangeResponse)).kvs
        return found[0] if found else None

    async def revision(self) -> int:
        """Of the last change."""
        answer = await self._call("KV/Range", et.RangeRequest(key=b"\0"), et.RangeResponse)
        return answer.header.revision

    async def pages(self, prefix: bytes) -> AsyncIterator[et.RangeResponse]:
        """All records whose keys have the prefix, as of the revision in each page's header."""
        request = et.RangeRequest(key=prefix, range_end=after(prefix), limit=PAGE)
        more = True
        while more:
            page = await self._call("KV/Range", request, et.RangeResponse, PAGE_S, PAGE_S)
            request.revision = page.header.revision = request.revision or page.header.revision
            more = page.more
            if more:
                request.key = page.kvs[-1].key + b"\0"
            yield page

    async def try_txn(self, request: et.TxnRequest, try_s: float = LONG_S) -> et.TxnResponse:
        """Asks one member, once: when that raises UnavailableError the transaction may be made, and
        may still be made later."""
        return await self._call("KV/Txn", request, et.TxnResponse, 0, try_s)

    async def compact(self, revision: int) -> None:
        """Forgets what was before the revision."""
        request = et.CompactionRequest(revision=revision, physical=True)
        with contextlib.suppress(CompactedError):
            await self._call("KV/Compact", request, et.CompactionResponse, try_s=LONG_S)

    async def grant(self, ttl_s: int) -> et.LeaseResponse:
        """A new lease; one that nobody heard of ends by itself."""
        return await self._call(
            "Lease/LeaseGrant", et.LeaseGrantRequest(ttl=ttl_s), et.LeaseResponse
        )

    async def try_renew(self, lease: int, try_s: float) -> int:
        """For how many seconds the lease goes on from when this was called; 0 if it has ended. Asks
        one member."""
        request = et.LeaseRequest(id=lease)
        return (await self._call(KEEP_ALIVE, request, et.LeaseResponse, 0, try_s)).ttl

    async def revoke(self, lease: int) -> None:
        """Ends the lease, and deletes its keys."""
        with contextlib.suppress(NotFoundError):
            await self._call("Lease/LeaseRevoke", et.LeaseRequest(id=lease), et.LeaseResponse, 2)

    async def watch(self, prefix: bytes, revision: int) -> AsyncIterator[et.WatchResponse]:
        """Changes of keys with the prefix from the revision on, whole revisions at a time, from one
        member: raises UnavailableError when it is lost. Raises CompactedError."""
        member = self.member
        call = self._channels[member].stream_stream(
            "/etcdserverpb.Watch/Watch",
            request_serializer=et.WatchRequest.SerializeToString,
            response_deserializer=et.WatchResponse.FromString,
        )(metadata=HAS_LEADER)
        try:
            create = et.WatchCreateRequest(
                key=prefix, range_end=after(prefix), start_revision=revision
            )
            await call.write(et.WatchRequest(create=create))
            async for response in call:
                if response.compact_revision:
                    raise CompactedError
                if response.canceled:
                    break
                yield response
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError) as error:
            self.leave(member)
            raise UnavailableError(
                "lost the connection to an etcd member", context={"member": self._endpoints[member]}
            ) from error
        finally:
            call.cancel()
        self.leave(member)
        raise UnavailableError("etcd closed a watch stream")

    def leave(self, member: int) -> None:
        """Asks another one from now on, unless somebody else saw to that: two that left a silent
        member one after the other would pass by the next one, and may come back to the silent one
        for ever."""
        if self.member == member:
            self.member = (member + 1) % len(self._channels)

    async def look(self) -> dict[str, str]:
        """By member: why it does not answer, or is cut off from the others; empty if it is well."""

        async def ask(channel: grpc.aio.Channel) -> str:
            try:
                await _ask(channel, STATUS, et.StatusRequest(), et.StatusResponse, 2 * TRY_S)
            except grpc.aio.AioRpcError as error:
                return cause(error, 2 * TRY_S)
            return ""

        found = await asyncio.gather(*map(ask, self._channels))
        return dict(zip(self._endpoints, found, strict=True))

    async def tidy(self, unused_bytes: int) -> None:
        """Gives space back to the disks of members that have more than that which they do not use,
        one after the other; then etcd takes records again if it had run out of space."""
        for endpoint, channel in zip(self._endpoints, self._channels, strict=True):
            try:
                status = await _ask(channel, STATUS, et.StatusRequest(), et.StatusResponse)
                if status.db_size - status.db_size_in_use > unused_bytes:
                    request = et.DefragmentRequest()
                    await _ask(channel, DEFRAGMENT, request, et.DefragmentResponse, 10 * LONG_S)
            except grpc.aio.AioRpcError as error:
                log.warning("cannot defragment etcd member %s: %s", endpoint, cause(error))
        alarms = await self._call("Maintenance/Alarm", et.AlarmRequest(), et.AlarmResponse)
        for alarm in alarms.alarms:
            if alarm.alarm == NO_SPACE:
                lift = et.AlarmRequest(
                    action=et.AlarmRequest.DEACTIVATE, member_id=alarm.member_id, alarm=alarm.alarm
                )
                await self._call("Maintenance/Alarm", lift, et.AlarmResponse)

    async def _call(
        self,
        method: str,
        request: Message,
        kind: type[M],
        timeout_s: float = 2 * LONG_S,
        try_s: float = TRY_S,
    ) -> M:
        loop = asyncio.get_running_loop()
        deadline, failures = loop.time() + timeout_s, 0
        while True:
            member = self.member
            try:
                return await _ask(self._channels[member], method, request, kind, try_s)
            except grpc.aio.AioRpcError as error:
                failure = _failure(error)
                if failure is not None:
                    raise failure from error
                self.leave(member)
                if loop.time() >= deadline:
                    raise UnavailableError(
                        "etcd does not answer",
                        context={
                            "members": ",".join(self._endpoints),
                            "reason": cause(error, try_s),
                        },
                        hint=self._hint,
                    ) from error
            failures += 1
            if failures % len(self._channels) == 0:
                await asyncio.sleep(PAUSE_S)


async def _ask(
    channel: grpc.aio.Channel,
    method: str,
    request: Message,
    kind: type[M],
    timeout_s: float = LONG_S,
) -> M:
    """One try at one member."""
    path = f"/etcdserverpb.{method}"
    if method != KEEP_ALIVE:
        unary: grpc.aio.UnaryUnaryMultiCallable[Message, M] = channel.unary_unary(
            path, request_serializer=_serialize, response_deserializer=kind.FromString
        )
        return await unary(request, timeout=timeout_s, metadata=HAS_LEADER)
    stream: grpc.aio.StreamStreamMultiCallable[Message, M] = channel.stream_stream(
        path, request_serializer=_serialize, response_deserializer=kind.FromString
    )
    call = stream(iter([request]), timeout=timeout_s, metadata=HAS_LEADER)
    answer = await call.read()
    call.cancel()
    assert isinstance(answer, kind)  # noqa: S101 - the end would have been an error
    return answer


def _serialize(message: Message) -> bytes:
    return message.SerializeToString()


def _failure(error: grpc.aio.AioRpcError) -> Exception | None:
    """What is wrong with the request, which has changed nothing; None if it is not known what has
    become of it, and another member, or another try, may do it."""
    code, reason = error.code(), cause(error)
    if code is grpc.StatusCode.OUT_OF_RANGE:
        return CompactedError(reason)
    if code is grpc.StatusCode.NOT_FOUND:
        return NotFoundError(reason)
    if code is grpc.StatusCode.RESOURCE_EXHAUSTED and "too many requests" not in reason:
        return NoSpaceError(
            "etcd is out of space",
            context={"reason": reason},
            hint="raise etcd's --quota-backend-bytes, or remove other applications' data from etcd",
        )
    if code in (grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED):
        return AccessError("etcd denied access to this client", context={"reason": reason})
    if code in _REFUSED:
        return StorageError("etcd refused a request", context={"reason": reason})
    return None
