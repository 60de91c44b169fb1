# SPDX-License-Identifier: BSD-3-Clause
"""This machine's two interfaces, and the settings that rule the second one out."""

import contextlib
import ipaddress
import math
import secrets
import socket
import time
from dataclasses import dataclass
from pathlib import Path

from pyroute2 import IPRoute

from gateway.network.files import End
from gateway.network.obstacles import Obstacle
from gateway.rpc.resolve import family_of

_EXPERIMENTAL_ETHERTYPE = 0x88B5
_SHARED_S = 5.0
_FRAME_S = 0.3


@dataclass(frozen=True, slots=True)
class Interface:
    index: int
    name: str
    mtu: int
    subnet: ipaddress.IPv4Network | ipaddress.IPv6Network


def find(netlink: IPRoute, own: End) -> tuple[Interface | None, Interface | None]:
    """Those of the LAN and of the second network. Raises OSError or NetlinkError."""
    found = {}
    for one in [*netlink.get_addr(family=family_of(own.address))]:
        ip = one.get_attr("IFA_LOCAL") or one.get_attr("IFA_ADDRESS")
        if ip in (own.address, own.second):
            [link] = netlink.link("get", index=one["index"])
            subnet = ipaddress.ip_network(f"{ip}/{one['prefixlen']}", strict=False)
            name, mtu = link.get_attr("IFLA_IFNAME"), link.get_attr("IFLA_MTU")
            found[ip] = Interface(one["index"], name, mtu, subnet)
    return found.get(own.address), found.get(own.second)


class Inspector:
    """It sends a frame from the second port, to learn whether that arrives at the LAN port."""

    def __init__(self, lan: Interface, second: Interface) -> None:
        self._lan, self._second = lan, second
        self._token, self._shared_s = secrets.token_bytes(46), -math.inf
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._socket.bind((lan.name, _EXPERIMENTAL_ETHERTYPE))

    def close(self) -> None:
        self._socket.close()

    def obstacle(self) -> Obstacle | None:
        """A shared switch shows from the second call on."""
        lan, second = self._lan, self._second
        if lan.index == second.index or lan.subnet.overlaps(second.subnet):
            return Obstacle.INTERFACE
        if lan.subnet.version != 4:
            return None
        if 1 in (_setting(lan, "rp_filter"), _setting(second, "rp_filter")):
            return Obstacle.RP_FILTER
        # The second port's own requests would otherwise announce the first address.
        is_quiet = _setting(second, "arp_announce") == 2 and all(
            _setting(one, "arp_ignore") in (1, 2) for one in (lan, second)
        )
        return None if is_quiet or not self._shares_switch() else Obstacle.ARP

    def _shares_switch(self) -> bool:
        with contextlib.suppress(OSError):  # nothing more has arrived
            for _ in range(64):
                if self._socket.recv(len(self._token)) == self._token:
                    self._shared_s = time.monotonic()
        with contextlib.suppress(OSError):  # the port is down
            everyone = self._second.name, _EXPERIMENTAL_ETHERTYPE, 0, 0, b"\xff" * 6
            self._socket.sendto(self._token, everyone)
        return time.monotonic() < self._shared_s + _SHARED_S


def _setting(interface: Interface, name: str) -> int:
    """The kernel uses the higher of the two values."""
    paths = (Path("/proc/sys/net/ipv4/conf", one, name) for one in ("all", interface.name))
    return max(int(path.read_text()) for path in paths)


def inspect(own: End) -> Obstacle | None:
    """For a second address that is new."""
    with IPRoute() as netlink:
        lan, second = find(netlink, own)
    if lan is None or second is None:
        return Obstacle.ADDRESS
    with contextlib.closing(Inspector(lan, second)) as inspector:
        inspector.obstacle()
        time.sleep(_FRAME_S)
        return inspector.obstacle()
