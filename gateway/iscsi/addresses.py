# SPDX-License-Identifier: BSD-3-Clause
"""The IP addresses of this machine, which a gateway reports as possible portals and watches.

The units forbid netlink sockets, which getifaddrs and pyroute2 need. See netdevice(7).
"""

import array
import contextlib
import errno
import fcntl
import ipaddress
import re
import socket
import struct
from collections.abc import Container, Iterable, Iterator
from pathlib import Path

from gateway.iscsi import rules

ADDRESSES_MAX = 32
ABSENT = "this machine does not have its address"
_SCANNED_MAX = 1024
_TABLE_READS = 3
_SIOCGIFCONF, _SIOCGIFFLAGS, _SIOCGIFNETMASK = 0x8912, 0x8913, 0x891B
_IFF_RUNNING = 0x40
_IFREQ_SIZE = struct.calcsize("16sLLHBBB0L")
_UNSTABLE = 0x01 | 0x08 | 0x20 | 0x40
"""The flags of a temporary, duplicate, deprecated or tentative IPv6 address."""


def of_this_machine(omitted: Container[str] = ()) -> list[tuple[str, str]]:
    """Each address with its interface, if that has a link. IPv4 is first, and loopback last."""
    found = []
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        for packed, interface in (*_ipv4(sock), *_ipv6(_UNSTABLE)):
            address = ipaddress.ip_address(packed)
            is_wanted = not address.is_link_local and str(address) not in omitted
            if is_wanted and _has_link(sock, interface):
                found.append((address, interface.decode(errors="replace")))
    found.sort(key=lambda one: (one[0].is_loopback, one[0].version))
    return [(str(address), interface) for address, interface in found[:ADDRESSES_MAX]]


def assigned() -> set[str]:
    """All addresses of the interfaces that have a link."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        found = (*_ipv4(sock), *_ipv6(0))
        return {str(ipaddress.ip_address(ip)) for ip, name in found if _has_link(sock, name)}
    return set()


def connections(ip: str, port: int) -> list[str]:
    """The other ends of the established TCP connections to an address of this machine, sorted."""
    found = re.findall(rf": {_in_table(ip, port)} (\w+):(\w+) 01 ", _tcp_table(ip))
    return sorted(_from_table(*peer) for peer in found)


def listening(wildcard: str, port: int) -> list[str]:
    """Where this machine listens on a TCP port, in the family of the wildcard address."""
    found = re.findall(rf": (\w+):({port:04X}) \S+ 0A ", _tcp_table(wildcard))
    return [_from_table(*own) for own in found]


def _from_table(ip: str, port: str) -> str:
    packed = b"".join(struct.pack("I", int(word, 16)) for word in re.findall(".{8}", ip))
    return rules.format_portal(str(ipaddress.ip_address(packed)), int(port, 16))


def peer_uid(own: tuple[str, int], peer: tuple[str, int]) -> int | None:
    """The user who made the socket at the other end of a connection within this machine.

    None unless that socket is established and has an inode: the kernel lists a closed one as
    root's. A read of the table can skip a line while other sockets close, so it is repeated.
    """
    prefixes = ("",) if ":" in own[0] else ("", "::ffff:")  # an IPv6 socket can use IPv4
    for prefix in prefixes * _TABLE_READS:
        ends = " ".join(_in_table(prefix + ip, port) for ip, port in (peer, own))
        line = rf": {ends} 01 \S+ \S+ \S+ +(\d+) +\d+ [1-9]"
        if found := re.search(line, _tcp_table(prefix + own[0])):
            return int(found[1])
    return None


def _tcp_table(ip: str) -> str:
    with contextlib.suppress(OSError):
        return Path("/proc/net/tcp6" if ":" in ip else "/proc/net/tcp").read_text()
    return ""


def _in_table(ip: str, port: int) -> str:
    words = struct.iter_unpack("I", ipaddress.ip_address(ip).packed)
    return "".join(f"{word:08X}" for (word,) in words) + f":{port:04X}"


def prefix_bits(ip: str, interface: str) -> int | None:
    """The length of the subnet's prefix. None if the address has just been removed."""
    address = ipaddress.ip_address(ip)
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        if address.version == 4:
            request = struct.pack("16sH2x4s", interface.encode(), socket.AF_INET, address.packed)
            answer = fcntl.ioctl(sock, _SIOCGIFNETMASK, request.ljust(_IFREQ_SIZE, b"\0"))
            return int.from_bytes(answer[20:24], "big").bit_count()
        for line in Path("/proc/net/if_inet6").read_bytes().splitlines()[:_SCANNED_MAX]:
            if line.startswith(address.packed.hex().encode()):
                return int(line.split()[2], 16)
    return None


def unreachable(portals: Iterable[str]) -> dict[str, str]:
    """The portals whose address has gone or has no link, each with the reason."""
    found = {}
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        assigned = [*_ipv4(sock), *_ipv6(0)]
        for portal in portals:
            address = ipaddress.ip_address(rules.parse_portal(portal)[0])
            if address.is_unspecified or address.is_loopback:
                continue
            interfaces = [name for packed, name in assigned if packed == address.packed]
            if not interfaces and not _is_routed_here(address):
                found[portal] = ABSENT
            elif interfaces and not any(_has_link(sock, name) for name in interfaces):
                found[portal] = f"interface {interfaces[0].decode(errors='replace')} has no link"
    return found


def _is_routed_here(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    """A local route makes an address usable although no interface has it. A successful bind shows
    that, unless the machine allows binding to any address, as for keepalived."""
    with contextlib.suppress(OSError):
        if Path(f"/proc/sys/net/ipv{address.version}/ip_nonlocal_bind").read_text().strip() != "0":
            return False
    try:
        with socket.socket(socket.AF_INET6 if address.version == 6 else socket.AF_INET) as sock:
            sock.bind((str(address), 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _ipv4(sock: socket.socket) -> Iterator[tuple[bytes, bytes]]:
    table = array.array("B", bytes(_SCANNED_MAX * _IFREQ_SIZE))
    request = struct.pack("iP", len(table), table.buffer_info()[0])
    length, _ = struct.unpack("iP", fcntl.ioctl(sock, _SIOCGIFCONF, request))
    for offset in range(0, length, _IFREQ_SIZE):
        interface, address = struct.unpack_from("16s4x4s", table, offset)
        yield address, interface.partition(b"\0")[0]


def _ipv6(omitted_flags: int) -> Iterator[tuple[bytes, bytes]]:
    with contextlib.suppress(OSError):  # the kernel has no IPv6
        for line in Path("/proc/net/if_inet6").read_bytes().splitlines()[:_SCANNED_MAX]:
            address, *_, flags, interface = line.split()
            if not int(flags, 16) & omitted_flags:
                yield bytes.fromhex(address.decode()), interface


def _has_link(sock: socket.socket, interface: bytes) -> bool:
    with contextlib.suppress(OSError):  # it has just been removed
        answer = fcntl.ioctl(sock, _SIOCGIFFLAGS, interface.ljust(_IFREQ_SIZE, b"\0"))
        return bool(struct.unpack_from("16xH", answer)[0] & _IFF_RUNNING)
    return False
