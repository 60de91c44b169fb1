# SPDX-License-Identifier: BSD-3-Clause
"""Checksums for gRPC calls without TLS, for both ends (docs/internals/wire.md).

They travel in the metadata, which CurveBS and earlier releases ignore. Each is sent under two keys,
so that a damaged key does not make a message look like one of those.
"""

import logging
import struct
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

import grpc
import grpc.aio

from gateway.rpc.crc32c import crc32c

log = logging.getLogger(__name__)

KEYS = "copygate-checksum-bin", "copygate-checksum-copy-bin"
DAMAGED_KEY = "copygate-damaged-bin"
"""In a refusal: the request failed its checksum, and has had no effect. The value is both
checksums of the request as they arrived, of which one intact copy identifies the call."""
REQUEST_MAX = 1 << 20
UNANSWERED_MAX = 2
"""After so many timeouts in a row, a connection is replaced."""
_OURS = "copygate-"
"""The checksum covers the metadata with this prefix, which is all binary."""
_INTERRUPTED = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
}
"""The caller's library generates these when no reply arrives."""
_MALFORMED = {grpc.StatusCode.UNKNOWN, grpc.StatusCode.INTERNAL}
"""Either library generates these for damaged HTTP/2, but an earlier release may also mean them."""
_NUMBER = struct.Struct("<I")

Metadata = Mapping[str, bytes]


@dataclass(frozen=True, slots=True)
class Outcome:
    """All that a server answers."""

    message: bytes = b""
    code: grpc.StatusCode = grpc.StatusCode.OK
    details: str = ""
    metadata: Metadata = field(default_factory=dict)


class DamageError(Exception):
    """A request or its reply was damaged on its way."""

    def __init__(self, *, is_request: bool) -> None:
        super().__init__(f"a {'request' if is_request else 'reply'} was damaged in the network")
        self.is_request = is_request
        """The server has refused the call. Otherwise it may have taken effect."""


class Caller:
    """Makes the calls of one channel."""

    def __init__(self, channel: grpc.aio.Channel, *, checksums: bool) -> None:
        self.channel = channel
        self.running = 0
        """Calls in flight."""
        self.is_suspect = False
        """Later calls need another connection. Damage can last as long as this one does: in the
        table with which HTTP/2 compresses headers, or as a frame that swallows those after it."""
        self._sends = checksums
        self._expects = False
        self._unanswered = 0

    async def call(
        self, path: str, request: bytes, timeout_s: float, metadata: Metadata
    ) -> tuple[bytes, Metadata]:
        """Returns the response and its trailing metadata. Raises AioRpcError or DamageError."""
        self.running += 1
        try:
            return await self._call(path, request, timeout_s, metadata)
        except DamageError:
            self.is_suspect = True
            raise
        finally:
            self.running -= 1

    async def _call(
        self, path: str, request: bytes, timeout_s: float, metadata: Metadata
    ) -> tuple[bytes, Metadata]:
        sent = _checksum((path.encode(), request), metadata) if self._sends else b""
        method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = self.channel.unary_unary(path)
        call = method(request, timeout=timeout_s, metadata=_pairs(metadata, sent))
        try:
            response = await call
        except grpc.aio.AioRpcError as error:
            if self._sends and len(request) <= REQUEST_MAX:  # else the server's library refuses it
                self._examine(sent, error)
            raise
        trailing = _our_part(await call.trailing_metadata())
        if not isinstance(response, bytes):  # the status has arrived without the message
            raise DamageError(is_request=False)
        if self._sends:
            self._verify(sent, Outcome(response, metadata=trailing))
        return response, trailing

    def _examine(self, sent: bytes, error: grpc.aio.AioRpcError) -> None:
        code, trailing = error.code(), _our_part(error.trailing_metadata())
        if _has_checksum(trailing) or code not in _INTERRUPTED:
            self._verify(sent, Outcome(b"", code, error.details() or "", trailing))
            self.is_suspect |= code in _MALFORMED and not self._expects
        elif code is not grpc.StatusCode.UNAVAILABLE:
            self._unanswered += 1
            self.is_suspect |= self._unanswered >= UNANSWERED_MAX

    def _verify(self, sent: bytes, outcome: Outcome) -> None:
        self._unanswered = 0
        if _has_checksum(outcome.metadata):
            self._expects = True
        if self._expects and not _matches(outcome.metadata, _reply_checksum(sent, outcome)):
            raise DamageError(is_request=False)
        if DAMAGED_KEY in outcome.metadata:
            raise DamageError(is_request=sent in outcome.metadata[DAMAGED_KEY])


Answer = Callable[[bytes, Metadata, str], Awaitable[Outcome]]
"""Takes the request, its metadata, and gRPC's text for the caller's address."""


class Receiver(grpc.GenericRpcHandler):
    """Serves `answers` by path. A reply has a checksum if its request has one."""

    def __init__(self, answers: Mapping[str, Answer], on_damage: Callable[[], None]) -> None:
        self._on_damage = on_damage
        self._handlers = {path: self._handler(path, answer) for path, answer in answers.items()}

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any]:
        """An unknown path may be a damaged one, which must not pass for a missing feature."""
        return self._handlers.get(details.method) or self._handler(details.method, _unknown)

    def _handler(self, path: str, answer: Answer) -> grpc.RpcMethodHandler[Any, Any]:
        async def handle(request: bytes, context: grpc.aio.ServicerContext[Any, Any]) -> bytes:
            metadata = _our_part(context.invocation_metadata())
            sent = _checksum((path.encode(), request), metadata) if _has_checksum(metadata) else b""
            if sent and not _matches(metadata, sent):
                outcome = self._refuse(metadata, context.peer())
            else:
                outcome = await answer(request, metadata, context.peer())
            trailing = _pairs(outcome.metadata, sent and _reply_checksum(sent, outcome))
            if outcome.code is not grpc.StatusCode.OK:
                await context.abort(outcome.code, outcome.details, trailing)
            context.set_trailing_metadata(trailing)
            return outcome.message

        return grpc.unary_unary_rpc_method_handler(handle)

    def _refuse(self, metadata: Metadata, peer: str) -> Outcome:
        log.warning(
            "a request from %s failed its checksum; if this recurs, check the network", peer
        )
        self._on_damage()
        details = "the request failed its checksum"
        received = b"".join(metadata.get(key, b"") for key in KEYS)
        return Outcome(b"", grpc.StatusCode.UNAVAILABLE, details, {DAMAGED_KEY: received})


async def _unknown(*_: object) -> Outcome:
    return Outcome(b"", grpc.StatusCode.UNIMPLEMENTED, "Method not found!")


def _our_part(metadata: Iterable[tuple[str, str | bytes]] | None) -> Metadata:
    pairs = metadata or ()
    return {k: value for k, value in pairs if k.startswith(_OURS) and isinstance(value, bytes)}


def _pairs(metadata: Metadata, checksum: bytes) -> tuple[tuple[str, bytes], ...]:
    return (*((key, checksum) for key in KEYS if checksum), *metadata.items())


def _has_checksum(metadata: Metadata) -> bool:
    return any(key in metadata for key in KEYS)


def _matches(metadata: Metadata, checksum: bytes) -> bool:
    return all(metadata.get(key) == checksum for key in KEYS)


def _reply_checksum(request_checksum: bytes, outcome: Outcome) -> bytes:
    """Includes that of the request, so that a reply does not fit another call."""
    if DAMAGED_KEY in outcome.metadata:
        request_checksum = b""
    status = outcome.code.name.encode(), outcome.details.encode(errors="replace")
    return _checksum((request_checksum, *status, outcome.message), outcome.metadata)


def _checksum(parts: Iterable[bytes], metadata: Metadata) -> bytes:
    covered = (
        part for k in sorted(metadata) if k not in KEYS for part in (k.encode(), metadata[k])
    )
    crc = 0
    for part in (*parts, *covered):
        crc = crc32c(part, crc32c(_NUMBER.pack(len(part)), crc))
    return _NUMBER.pack(crc)
