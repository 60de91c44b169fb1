# SPDX-License-Identifier: BSD-3-Clause
"""The probes' socket on one network."""

import contextlib
import socket
from collections.abc import Iterator

from gateway.network import probes
from gateway.network.interfaces import Interface
from gateway.network.probes import Probe
from gateway.rpc.resolve import family_of

_IP_MTU_DISCOVER, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE = 10, 23, 3
_CONTROL_PRIORITY = 7
_UDP_MAX = 65_000
_BATCH = 256


class Prober:
    """With an interface, it uses only that one, and fills its MTU. Raises OSError."""

    def __init__(self, address: str, key: str, interface: Interface | None = None) -> None:
        self._address, self._key, self._size = address, key, 0
        family = family_of(address)
        self.socket = sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, _CONTROL_PRIORITY)
            if interface is not None:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.name.encode())
                level, option, headers = socket.IPPROTO_IP, _IP_MTU_DISCOVER, 28
                if family == socket.AF_INET6:
                    level, option, headers = socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, 48
                sock.setsockopt(level, option, _PMTUDISC_PROBE)  # no fragments
                self._size = min(interface.mtu - headers, _UDP_MAX)
            sock.bind((address, probes.PORT))
        except OSError:
            sock.close()
            raise

    def send(self, probe: Probe, receiver: str) -> None:
        data = probes.encode(probe, self._key, self._address, receiver).ljust(self._size, b"\0")
        with contextlib.suppress(OSError):  # the silence will show it
            self.socket.sendto(data, (receiver, probes.PORT))

    def receive(self) -> Iterator[tuple[str, Probe]]:
        """The signed probes that have arrived, with their senders."""
        with contextlib.suppress(OSError):
            for _ in range(_BATCH):
                data, (sender, *_rest) = self.socket.recvfrom(probes.SIZE)
                if probe := probes.decode(data, self._key, sender, self._address):
                    yield sender, probe

    def close(self) -> None:
        self.socket.close()
