# SPDX-License-Identifier: BSD-3-Clause
"""A client's part of NBD's handshake (fixed newstyle), up to where requests may follow."""

import socket
import struct
from dataclasses import dataclass, replace
from types import TracebackType

from gateway.errors import (
    AccessError,
    CopygateError,
    FencedError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
    UnsupportedError,
)
from gateway.nbd import protocol as nbd
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.sockets import keep_alive
lazy from gateway.nbd.gnutls import TlsError
lazy from gateway.nbd.tls import Tls
lazy from gateway.nbd.tunnel import Tunnel

READ_ONLY = 1 << 1
"""Of an export's flags."""

_REPLY_MAX = 1 << 16
_REFUSALS = {
    nbd.ERR_UNSUPPORTED: UnsupportedError,
    nbd.ERR_POLICY: AccessError,
    nbd.ERR_TLS_REQUIRED: AccessError,
    nbd.ERR_UNKNOWN: NotFoundError,
    nbd.ERR_OVERTAKEN: FencedError,
}
_INFO_EXPORT = 0
_INFO_SEEN = 0x4347
TIMEOUT_S = 20.0


@dataclass(frozen=True)
class ExportInfo:
    """What a server tells of an export."""

    size: int
    flags: int
    seen: bytes = b""
    """For `Connection.go`, should the connection be lost; empty: the server cannot tell."""


def _connect(server: Endpoint) -> socket.socket:
    if not server.is_unix:
        link = socket.create_connection((server.host, server.port), TIMEOUT_S)
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        keep_alive(link)
        return link
    link = socket.socket(socket.AF_UNIX)
    try:
        link.settimeout(TIMEOUT_S)
        link.connect(server.path)
    except OSError:
        link.close()
        raise
    return link


class Connection:
    """To a server; `socket` is to be handed on after `go`. Raises UnavailableError when nobody
    answers, and what the server says.

    With `tls`, a thread of this process encrypts what passes through `socket`.
    """

    def __init__(self, server: Endpoint, tls: Tls | None = None) -> None:
        self._server = server
        self._tunnel: Tunnel | None = None
        try:
            self.socket = _connect(server)
        except OSError as error:
            raise self._away(error) from error
        try:
            self._greet()
            if tls is not None:
                self._start_tls(tls)
        except BaseException:
            self.close()
            raise

    def _greet(self) -> None:
        greeting = self._receive(len(nbd.GREETING) + 2)
        if not greeting.startswith(nbd.GREETING) or not greeting[-1] & 1:
            raise InvalidArgumentError(
                "the server is not an NBD server, or its NBD version is too old",
                context=self._where,
            )
        self._send(struct.pack(">I", nbd.FIXED_NEWSTYLE | nbd.NO_ZEROES))

    def _start_tls(self, tls: Tls) -> None:
        self._send(nbd.pack_option(nbd.OPT_STARTTLS))
        if self._reply(nbd.OPT_STARTTLS)[0] != nbd.REP_ACK:
            raise AccessError(
                "the NBD server does not offer TLS",
                context=self._where,
                hint="start the server with a --tls option",
            )
        try:
            self._tunnel = Tunnel(self.socket, self._server, tls, TIMEOUT_S)
        except TlsError as error:
            raise self._tls_failure(str(error)) from error
        except OSError as error:
            raise self._away(error) from error
        self.socket = self._tunnel.socket

    def close(self) -> None:
        """Leaves."""
        self.socket.close()

    def __enter__(self) -> Connection:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def info(self, export: str) -> ExportInfo:
        """Asks what an export is like now; may be repeated."""
        return self._ask(nbd.OPT_INFO, export)

    def go(self, export: str, seen: bytes = b"") -> ExportInfo:
        """Chooses an export: requests may follow on `socket`, which waits for ever from now on.
        `seen`: what the connection was told that this one replaces; raises FencedError if somebody
        else has written since. Servers that are not ours, and nbdkit, do not know."""
        try:
            found = self._ask(nbd.OPT_RECONNECT, export, seen or bytes(nbd.SEEN_SIZE))
        except UnsupportedError:
            found = self._ask(nbd.OPT_GO, export)
        self.socket.settimeout(None)
        return found

    def _ask(self, option: int, export: str, seen: bytes = b"") -> ExportInfo:
        name = export.encode()
        data = seen + struct.pack(">I", len(name)) + name + struct.pack(">H", 0)
        self._send(nbd.pack_option(option, data))
        found = None
        told = b""
        while True:
            kind, said = self._reply(option)
            if kind & nbd.ERROR:
                raise self._refusal(kind, said, export)
            if kind == nbd.REP_INFO and said[:2] == struct.pack(">H", _INFO_EXPORT):
                found = ExportInfo(*struct.unpack(">QH", said[2:12]))
            if kind == nbd.REP_INFO and said[:2] == struct.pack(">H", _INFO_SEEN):
                told = said[2:]
            if kind == nbd.REP_ACK and found is not None:
                return replace(found, seen=told)

    def _reply(self, option: int) -> tuple[int, bytes]:
        magic, answered, kind, length = nbd.REPLY.unpack(self._receive(nbd.REPLY.size))
        if (magic, answered) != (nbd.REPLY_MAGIC, option) or length > _REPLY_MAX:
            raise CopygateError("the server sent an invalid NBD reply", context=self._where)
        return kind, self._receive(length)

    def _refusal(self, kind: int, said: bytes, export: str) -> CopygateError:
        refusal = _REFUSALS.get(kind, UnavailableError)
        reason = said.decode(errors="replace") or f"error {kind & ~nbd.ERROR}"
        hint = "add --tls, --tls-certificates or --tls-psk" if kind == nbd.ERR_TLS_REQUIRED else ""
        message = f"the NBD server refused volume {export}: {reason}"
        return refusal(message, context=self._where, hint=hint)

    @property
    def _where(self) -> dict[str, object]:
        return {"server": self._server}

    def _tls_failure(self, reason: str) -> AccessError:
        return AccessError(
            f"TLS with the NBD server failed: {reason}",
            context=self._where,
            hint="check the TLS options of both ends, and the server's audit log",
        )

    def _away(self, error: OSError | None) -> CopygateError:
        """`error` is None at the end of the stream."""
        # In TLS 1.3 a server refuses a certificate after the client's handshake has completed.
        if self._tunnel is not None and self._tunnel.error:
            return self._tls_failure(self._tunnel.error)
        if error is None:
            return UnavailableError("the NBD server closed the connection", context=self._where)
        reason = error.strerror or str(error)
        return UnavailableError(f"the NBD server does not respond: {reason}", context=self._where)

    def _send(self, data: bytes) -> None:
        try:
            self.socket.sendall(data)
        except OSError as error:
            raise self._away(error) from error

    def _receive(self, length: int) -> bytes:
        found = b""
        while len(found) < length:
            try:
                piece = self.socket.recv(length - len(found))
            except OSError as error:
                raise self._away(error) from error
            if not piece:
                raise self._away(None)
            found += piece
        return found
