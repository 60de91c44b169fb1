# SPDX-License-Identifier: BSD-3-Clause
"""The packets that draw hosts to a holder, and end their connections to another one."""

import itertools
import socket
import struct

from gateway.iscsi import rules
from gateway.iscsi.vrrp.network import Link, family_of
from gateway.iscsi.vrrp.offer import Address

_ETH_P_IP, _ETH_P_ARP, _ARP_REQUEST = 0x0800, 0x0806, 1
_HEADER_AND_ACK = 0x5010
_IPV6_TRANSPARENT = 75
_ADVERTISEMENT, _OVERRIDE, _TARGET_HARDWARE = 136, 1 << 29, 2


def _ack(source: Address, host: Address, port: int, sequence: int, acknowledged: int) -> bytes:
    head = struct.pack(
        ">HHIIHH", rules.DEFAULT_PORT, port, sequence, acknowledged, _HEADER_AND_ACK, 1024
    )
    # The pseudo-headers of IPv4 and IPv6 have the same sum.
    summed = source.packed + host.packed + struct.pack(">HH", socket.IPPROTO_TCP, 20) + head
    return head + struct.pack(">HH", -int.from_bytes(summed, "big") % 0xFFFF, 0)


def provoke_reset(floating: Address, host: Address, port: int) -> None:
    """The host answers an unexpected ACK with its sequence numbers, to the machine that it takes
    for the holder. If that one's kernel has no such connection, it resets it. Raises OSError.

    A stateful firewall passes only numbers on one side of the connection's own, so each number is
    sent from both halves of its range.
    """
    kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
    with socket.socket(family_of(floating), kind, socket.IPPROTO_TCP) as sock:
        # The address may have left this machine.
        if floating.version == 4:
            sock.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
        else:
            sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_TRANSPARENT, 1)
        sock.bind((str(floating), 0))
        for numbers in itertools.product((0, 1 << 31), repeat=2):
            sock.sendto(_ack(floating, host, port, *numbers), (str(host), 0))


def request_arp(floating: Address, host: Address, link: Link) -> None:
    """Some Windows versions ignore gratuitous ARP, but learn the sender of a request for their own
    address. Raises OSError."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock:
        sock.bind((link.name, 0))
        *_, hardware, own = sock.getsockname()
        request = struct.pack(">HHBBH", hardware, _ETH_P_IP, len(own), 4, _ARP_REQUEST)
        request += own + floating.packed + bytes(len(own)) + host.packed
        sock.sendto(request, (link.name, _ETH_P_ARP, 0, 0, b"\xff" * len(own)))


def announce(floating: Address, link: Link) -> None:
    """Sends gratuitous ARP, or a neighbour advertisement (RFC 4861, 7.2.6). Raises OSError."""
    if floating.version == 4:
        request_arp(floating, floating, link)
        return
    head = struct.pack(">B3xI", _ADVERTISEMENT, _OVERRIDE)  # the kernel adds the checksum
    option = struct.pack("BB6s", _TARGET_HARDWARE, 1, _hardware_address(link))
    kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
    with socket.socket(socket.AF_INET6, kind, socket.IPPROTO_ICMPV6) as sock:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        sock.bind((str(floating), 0))
        sock.sendto(head + floating.packed + option, ("ff02::1", 0, 0, link.index))


def _hardware_address(link: Link) -> bytes:
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as sock:
        sock.bind((link.name, 0))
        return bytes(sock.getsockname()[-1])
