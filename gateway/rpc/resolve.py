# SPDX-License-Identifier: BSD-3-Clause
"""Host name lookups. They block, so a daemon makes them when it starts or in a thread."""

import ipaddress
import socket

from gateway.errors import InvalidArgumentError
from gateway.rpc.endpoint import Endpoint, canonical_ip


def family_of(ip: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in ip else socket.AF_INET


def resolve(endpoint: Endpoint, what: str = "the address") -> list[Endpoint]:
    """The IP addresses of an endpoint, IPv4 first: CurveBS's clients can use no others.

    An endpoint without a host name is returned as it is. Raises InvalidArgumentError, which names
    the option ``what``, if the name does not resolve.
    """
    if not endpoint.is_name:
        return [endpoint]
    try:
        found = socket.getaddrinfo(endpoint.host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        raise InvalidArgumentError(
            f"cannot resolve the host name of {what}",
            context={"address": endpoint, "reason": error.strerror},
            hint=f"check the name with: getent ahosts {endpoint.host}",
        ) from error
    hosts = dict.fromkeys(canonical_ip(str(entry[4][0])) for entry in found)
    return [Endpoint(host, endpoint.port) for host in sorted(hosts, key=family_of)]


def is_own(ip: str) -> bool:
    """Whether an IP address is one of this machine's."""
    try:
        with socket.socket(family_of(ip), socket.SOCK_DGRAM) as probe:
            probe.bind((ip, 0))
    except OSError:
        return False
    return True


def own_address(endpoint: Endpoint, what: str) -> Endpoint:
    """The IP address for a server that listens on one socket and publishes its address.

    Of a name's addresses on this machine it is the first that other machines can reach. Raises as
    `resolve`.
    """
    found = resolve(endpoint, what)
    own = [one for one in found if one.is_unix or is_own(one.host)] or found
    return min(own, key=reaches_few)


def reaches_few(endpoint: Endpoint) -> bool:
    """Whether a resolved address is valid only on one machine or one link."""
    return endpoint.is_local or ipaddress.ip_address(endpoint.host).is_link_local


def source_towards(server: Endpoint) -> str:
    """This machine's IP address on the route to a resolved address; "" if there is no route.
    No packet is sent."""
    try:
        with socket.socket(family_of(server.host), socket.SOCK_DGRAM) as probe:
            probe.connect((server.host, server.port))
            return canonical_ip(probe.getsockname()[0])
    except OSError:
        return ""


def published(endpoint: Endpoint, what: str) -> Endpoint:
    """As `own_address`, for a server without another address to advertise: refuses a wildcard."""
    found = own_address(endpoint, what)
    if found.is_wildcard:
        raise InvalidArgumentError(
            f"clients cannot connect to {what} {endpoint}",
            hint="use a host name or an IP address of this machine",
        )
    return found
