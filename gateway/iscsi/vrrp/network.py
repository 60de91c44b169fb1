# SPDX-License-Identifier: BSD-3-Clause
"""Interfaces, neighbours and addresses, through netlink. The functions raise ERRORS."""

import contextlib
import ipaddress
import socket
from collections.abc import Collection
from dataclasses import dataclass

from pyroute2 import IPRoute
from pyroute2.netlink.exceptions import NetlinkError

from gateway.iscsi.all_gateways import Interface
from gateway.iscsi.vrrp.offer import Address

ERRORS = (OSError, NetlinkError)
_NUD_REACHABLE = 0x02
_IFA_F_TENTATIVE = 0x40
_DISCARD_PORT = 9


@dataclass(frozen=True, slots=True)
class Link:
    """An interface, and one of its addresses."""

    index: int
    name: str
    address: Interface
    is_tentative: bool
    """No socket can use an IPv6 address until it is known to be unique."""

    def is_current(self) -> bool:
        """An interface that is created again has another index."""
        return (self.index, self.name) in socket.if_nameindex()


def family_of(ip: Address) -> socket.AddressFamily:
    return socket.AF_INET if ip.version == 4 else socket.AF_INET6


def links() -> dict[Address, Link]:
    """By each address of this machine."""
    found, names = {}, dict(socket.if_nameindex())
    with IPRoute() as netlink:
        for one in netlink.get_addr():
            ip = one.get_attr("IFA_LOCAL") or one.get_attr("IFA_ADDRESS")
            address, index = ipaddress.ip_interface(f"{ip}/{one['prefixlen']}"), one["index"]
            if index in names:
                is_tentative = bool(one["flags"] & _IFA_F_TENTATIVE)
                found[address.ip] = Link(index, names[index], address, is_tentative)
    return found


def remove(ips: Collection[Address]) -> list[Address]:
    """Removes those that this machine has as keepalived adds them, without a subnet."""
    found = {ip: link for ip, link in links().items() if ip in ips}
    found = {ip: link for ip, link in found.items() if link.address.network.num_addresses == 1}
    with IPRoute() as netlink:
        for ip, link in found.items():
            netlink.addr("del", index=link.index, address=str(ip), prefixlen=ip.max_prefixlen)
    return [*found]


def solicit(ip: Address, link: Link) -> None:
    """Makes the kernel ask the subnet who has an address. `neighbour` later has the answer."""
    with IPRoute() as netlink, contextlib.suppress(NetlinkError):  # there is no entry
        netlink.neigh("del", dst=str(ip), ifindex=link.index, family=family_of(ip))
    with socket.socket(family_of(ip), socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, link.name.encode())
        sock.sendto(b"", (str(ip), _DISCARD_PORT))


def neighbour(ip: Address, link: Link) -> str | None:
    """The hardware address of the device that has answered."""
    with IPRoute() as netlink:
        for one in netlink.get_neighbours(family=family_of(ip), ifindex=link.index, dst=str(ip)):
            if one["state"] & _NUD_REACHABLE:
                return str(one.get_attr("NDA_LLADDR"))
    return None
