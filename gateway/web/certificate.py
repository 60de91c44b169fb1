# SPDX-License-Identifier: BSD-3-Clause
"""The web server's TLS certificate, which it reads again when its files change."""

import logging
import os
import ssl
import time
from pathlib import Path

from gateway import syscalls
from gateway.errors import ConfigError
from gateway.rpc.sockets import socket_reason
from gateway.security import pem

log = logging.getLogger("gateway.web")

REREAD_S = 1.0
_CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20"


class Certificate:
    """The constructor raises ConfigError. After that, unusable files change nothing."""

    def __init__(self, certificate: Path, key: Path) -> None:
        self._certificate, self._key = certificate, key
        self._loaded = self._read()
        self.context = self._current = self._load(self._loaded)
        self.context.sni_callback = self._choose
        self._read_at, self._problem = time.monotonic(), ""

    def _read(self) -> bytes:
        chain = pem.read(self._certificate, pem.CERTIFICATE, "the TLS certificate")
        return chain + pem.read(self._key, pem.KEY, "the TLS key")

    def _load(self, contents: bytes) -> ssl.SSLContext:
        """OpenSSL reads a copy in memory, because it does not accept the encodings of Windows."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.set_ciphers(_CIPHERS)
        try:
            with os.fdopen(syscalls.memfd_create("tls"), "wb", buffering=0) as copy:
                copy.write(contents)
                context.load_cert_chain(f"/proc/self/fd/{copy.fileno()}")
        except OSError as error:
            raise ConfigError(
                f"cannot use {self._certificate} with the key in {self._key}: "
                f"{socket_reason(error)}"
            ) from error
        return context

    def _choose(self, connection: ssl.SSLObject | ssl.SSLSocket, *_: object) -> None:
        """OpenSSL calls this in every handshake, also if the client names no server."""
        if time.monotonic() - self._read_at >= REREAD_S:
            self._read_at = time.monotonic()
            try:
                if (contents := self._read()) != self._loaded:
                    self._current, self._loaded = self._load(contents), contents
                    log.info("loaded the new certificate in %s", self._certificate)
                self._problem = ""
            except ConfigError as error:
                if str(error) != self._problem:
                    log.warning("continuing with the previous certificate: %s", error)
                self._problem = str(error)
        connection.context = self._current
