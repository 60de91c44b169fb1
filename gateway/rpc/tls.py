# SPDX-License-Identifier: BSD-3-Clause
"""TLS 1.3 with the cluster's certificates, through Python's ssl module."""

import asyncio
import contextlib
import os
import ssl
from typing import Any

from gateway import syscalls
lazy from gateway.security.identity import Identity

HANDSHAKE_RECORD = 0x16
RECORD_MAX = 16 << 10


def server_context(identity: Identity) -> ssl.SSLContext:
    """Verifies a caller's certificate if it presents one. Raises OSError."""
    context = _context(ssl.PROTOCOL_TLS_SERVER, identity)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.num_tickets = 0  # a resumed session would outlive its certificate
    return context


def client_context(identity: Identity) -> ssl.SSLContext:
    """Trusts only the cluster's authority. Raises OSError."""
    return _context(ssl.PROTOCOL_TLS_CLIENT, identity)


def lenient(context: ssl.SSLContext) -> ssl.SSLContext:
    """For an authority that the user has named or installed. Python would reject one without a
    key usage, which `openssl req` omits and other programs accept."""
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def _context(side: ssl._SSLMethod, identity: Identity) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.hostname_checks_common_name = False
    material = identity.read()
    # The ssl module takes a key only from a file, and the identity's own may not be standard PEM.
    with os.fdopen(syscalls.memfd_create("identity"), "wb", buffering=0) as file:
        file.write(material.certificate + material.key)
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    context.load_verify_locations(cadata=material.authority.decode())
    context.set_alpn_protocols(["h2"])  # gRPC requires it; other peers do not offer any
    return context


class ServerTransport(asyncio.Transport):
    """The server's end of a TLS connection over ``raw``.

    asyncio's own cannot take bytes that were already read, sends no alert when it refuses a
    certificate, and allocates 256 KiB before the handshake.
    """

    def __init__(self, raw: asyncio.Transport, context: ssl.SSLContext) -> None:
        super().__init__()
        self._raw = raw
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self.established = False
        self.ended = False
        """The peer has closed its side."""

    @property
    def certificate(self) -> bytes | None:
        """The peer's verified certificate in DER, once the connection is established."""
        return self._tls.getpeercert(binary_form=True)

    def receive(self, data: bytes) -> bytes:
        """Takes bytes from the network and returns the plain text. Raises ssl.SSLError."""
        self._incoming.write(data)
        parts = []
        try:
            if not self.established:
                self._tls.do_handshake()
                self.established = True
            while part := self._tls.read(RECORD_MAX):
                parts.append(part)
            self.ended = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.ended = True
        finally:
            self._flush()
        return b"".join(parts)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        left = memoryview(data)
        try:
            while left and not self.is_closing():
                left = left[self._tls.write(left) :]
        except ssl.SSLError:
            self.abort()
        self._flush()

    def close(self) -> None:
        with contextlib.suppress(ssl.SSLError):
            self._tls.unwrap()
        self._flush()
        self._raw.close()

    def abort(self) -> None:
        self._raw.abort()

    def is_closing(self) -> bool:
        return self._raw.is_closing()

    def pause_reading(self) -> None:
        self._raw.pause_reading()

    def resume_reading(self) -> None:
        self._raw.resume_reading()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._raw.get_extra_info(name, default)

    def _flush(self) -> None:
        if (data := self._outgoing.read()) and not self._raw.is_closing():
            self._raw.write(data)
