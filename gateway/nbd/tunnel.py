# SPDX-License-Identifier: BSD-3-Clause
"""The client's end of a TLS connection, presented as a plain socket that the kernel can use."""

import ctypes
import select
import socket
import threading
import time

from gateway.nbd.gnutls import TlsSession, WouldBlockError
from gateway.nbd.tls import CredentialFiles, Tls
from gateway.rpc.endpoint import Endpoint
from gateway.security.identity import server_name

_PR_SET_IO_FLUSHER = 57


class Tunnel:
    """A thread copies between `socket` and the server until either end is closed."""

    def __init__(self, link: socket.socket, server: Endpoint, tls: Tls, timeout_s: float) -> None:
        """Takes over `link`, on which STARTTLS was accepted. Raises OSError or ConfigError."""
        name = server_name("gateway") if tls.kind == "cluster" else server.host or "localhost"
        link.setblocking(False)
        self._session = TlsSession(CredentialFiles(tls).load(), link.fileno(), name)
        self._handshake(link, time.monotonic() + timeout_s)
        self.socket, ours = socket.socketpair()
        self.socket.settimeout(timeout_s)
        threading.Thread(target=self._run, args=(link, ours), name="nbd-tls", daemon=True).start()

    @property
    def error(self) -> str:
        """After `socket` has ended: why the session failed, or an empty string."""
        return self._session.error

    def _handshake(self, link: socket.socket, deadline: float) -> None:
        while True:
            try:
                self._session.handshake()
            except WouldBlockError as blocked:
                poller = select.poll()
                poller.register(link, select.POLLOUT if blocked.writes else select.POLLIN)
                if not poller.poll(max(0.0, deadline - time.monotonic()) * 1000):
                    raise TimeoutError("the TLS handshake timed out") from None
            else:
                return

    def _run(self, link: socket.socket, plain: socket.socket) -> None:
        # When memory is short, this thread must not wait for writeback to the device that it
        # carries. The call fails without CAP_SYS_RESOURCE, and such a caller has no device.
        ctypes.CDLL(None).prctl(_PR_SET_IO_FLUSHER, *map(ctypes.c_ulong, (1, 0, 0, 0)))
        with link, plain:
            self._session.forward(plain.fileno())
