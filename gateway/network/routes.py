# SPDX-License-Identifier: BSD-3-Clause
"""The rules and routes. The functions can be repeated, and raise ERRORS.

Only TCP that this machine sends consults the table. VRRP, ARP and the LAN's probes stay on the LAN.
"""

import contextlib
import errno
import socket
from collections.abc import Iterator

from pyroute2 import IPRoute
from pyroute2.netlink.exceptions import NetlinkError

from gateway.network.files import End
from gateway.rpc.resolve import family_of

ERRORS = (OSError, NetlinkError)
TRAFFIC, CHECKS = 6704, 6705
"""The tables, and the priorities of their rules. The unit's ExecStopPost names them too."""
MARK_LAN, MARK_SECOND = 0x40, 0x60
"""A socket with such a mark takes that network, whichever is in use."""
_PORT_IS_DOWN = errno.ENETDOWN, errno.ENETUNREACH, errno.EHOSTUNREACH, errno.ENODEV
"""The probes show that."""


@contextlib.contextmanager
def _despite(*codes: int) -> Iterator[None]:
    try:
        yield
    except NetlinkError as error:
        if error.code not in codes:
            raise


def add_rules(netlink: IPRoute, family: int) -> None:
    common = {"family": family, "ip_proto": socket.IPPROTO_TCP, "iifname": "lo"}
    for table, mark, mask in ((TRAFFIC, 0, MARK_LAN), (CHECKS, MARK_SECOND, 0xFFFFFFFF)):
        with _despite(errno.EEXIST):
            netlink.rule("add", priority=table, table=table, fwmark=mark, fwmask=mask, **common)


def _remove_rule(netlink: IPRoute, family: int, table: int) -> None:
    with _despite(errno.ENOENT, errno.EAFNOSUPPORT, errno.EOPNOTSUPP):
        netlink.rule("del", family=family, priority=table, table=table)


def add(netlink: IPRoute, table: int, own: End, peer: End, index: int) -> None:
    """The source stays the first address, which the certificates and open connections have."""
    with _despite(errno.EEXIST, *_PORT_IS_DOWN):
        netlink.route(
            "add", **_key(table, peer), gateway=peer.second, oif=index, prefsrc=own.address
        )
        if table == TRAFFIC and (family := family_of(own.address)) == socket.AF_INET6:
            # Open IPv6 connections notice a change of the rules, but not one of another table.
            _remove_rule(netlink, family, CHECKS)
            add_rules(netlink, family)


def remove(netlink: IPRoute, table: int, peer: End) -> None:
    with _despite(errno.ESRCH, errno.ENOENT):
        netlink.route("del", **_key(table, peer))


def _key(table: int, peer: End) -> dict[str, object]:
    family = family_of(peer.address)
    length = 32 if family == socket.AF_INET else 128
    return {"table": table, "family": family, "dst": peer.address, "dst_len": length}


def forget_neighbour(netlink: IPRoute, address: str, index: int) -> None:
    """TCP does not repeat a segment that waits for ARP on the old path, which fails after 3 s."""
    with _despite(errno.ENOENT, errno.ENODEV):
        netlink.neigh("del", dst=address, ifindex=index, family=family_of(address))


def clear(netlink: IPRoute) -> None:
    for family in (socket.AF_INET, socket.AF_INET6):
        for table in (TRAFFIC, CHECKS):
            _remove_rule(netlink, family, table)
    for table in (TRAFFIC, CHECKS):
        netlink.flush_routes(table=table)
