# SPDX-License-Identifier: BSD-3-Clause
"""Finds a firewall that passes the probes on the second network, but not the cluster's TCP."""

import contextlib
import errno
import socket
import struct
from collections.abc import Sequence

from gateway.network.routes import MARK_LAN, MARK_SECOND
from gateway.rpc.resolve import family_of

_ESTABLISHED = 1
ROUNDS = 2
"""A service that starts, or a lost packet, can spoil one."""


class TcpCheck:
    """Each round begins a connection to each port of the peer, on both networks.

    The handshake's last packet is delayed, and a reset takes its place, so no service sees it.
    """

    def __init__(self, own: str, peer: str) -> None:
        self._own, self._peer = own, peer
        self._open: dict[tuple[int, int], socket.socket] = {}
        self._results: dict[tuple[int, int], int] = {}
        self._failures, self._has_passed = 0, False

    @property
    def passes(self) -> bool | None:
        """None until that is known."""
        return False if self._failures >= ROUNDS else self._has_passed or None

    def next_round(self, ports: Sequence[int]) -> None:
        """Judges the last round. Without ports, the check begins again."""
        self.collect()
        self.close()
        if not ports:
            self._failures, self._has_passed = 0, False
        elif self._results and self._is_blocked():
            self._failures += 1
        elif self._results:
            self._failures, self._has_passed = 0, True
        self._results = {}
        for port in ports:
            for mark in (MARK_LAN, MARK_SECOND):
                self._results[mark, port] = errno.ETIMEDOUT
                with contextlib.suppress(OSError):  # there is no route or no address
                    self._connect(mark, port)

    def _is_blocked(self) -> bool:
        """While the replies take the second network, a block there also silences the LAN's half."""
        second = {port: code for (mark, port), code in self._results.items() if mark == MARK_SECOND}
        is_silent = {0, errno.ECONNREFUSED}.isdisjoint(second.values())
        return is_silent or any(
            code and not self._results[MARK_LAN, port] for port, code in second.items()
        )

    def _connect(self, mark: int, port: int) -> None:
        sock = socket.socket(family_of(self._own), socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._open[mark, port] = sock
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, mark)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_BIND_ADDRESS_NO_PORT, 1)
        sock.bind((self._own, 0))
        sock.connect_ex((self._peer, port))

    def collect(self) -> None:
        """Call it often: the kernel sends the delayed packet after 200 ms."""
        for key, sock in [*self._open.items()]:
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code or sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == _ESTABLISHED:
                self._results[key] = code
                self._open.pop(key).close()

    def close(self) -> None:
        while self._open:
            self._open.popitem()[1].close()
