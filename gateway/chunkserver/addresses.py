# SPDX-License-Identifier: BSD-3-Clause
"""Turns a chunkserver's --listen and --advertise into IP addresses.

The chunkserver registers an IP address, so its clients and peers never look up a name during IO.
"""

import contextlib
import logging
import socket
from collections.abc import Sequence
from dataclasses import replace

from gateway.errors import InvalidArgumentError
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.rpc.resolve import family_of, is_own, own_address, reaches_few, resolve, source_towards

log = logging.getLogger("gateway.chunkserver")


def choose(listen: str, advertise: str | None, mds: str) -> tuple[str, str | None]:
    """Returns ``listen`` and ``advertise`` without host names; ``mds`` lists the metadata servers.

    Blocks. Raises InvalidArgumentError for a name that does not resolve, and if clients could not
    connect to the address that would be registered.
    """
    given = [parse_endpoint(text, "--listen", any_port=True) for text in listen.split(",") if text]
    bound = [own_address(endpoint, "--listen") for endpoint in given]
    tcp = [endpoint for endpoint in bound if not endpoint.is_unix]
    listen = ",".join(map(str, bound))
    if advertise is not None:
        return listen, str(_advertised(parse_endpoint(advertise, "--advertise"), tcp, mds))
    if tcp and tcp[0].is_wildcard:
        raise InvalidArgumentError(
            f"clients cannot reach {tcp[0]}; advertise the real address",
            hint="add --advertise HOST:PORT with a host name or an IP address of this machine, "
            "or listen on that address",
        )
    return listen, None


def _advertised(given: Endpoint, tcp: Sequence[Endpoint], mds: str) -> Endpoint:
    if given.is_unix:
        return given
    found = resolve(given, "--advertise")
    usable = [one for one in found if not one.is_wildcard]
    if not usable:
        raise InvalidArgumentError(
            f"clients cannot reach --advertise {given}; advertise the real address",
            hint="use a host name or an IP address of this machine",
        )
    served = [one for one in usable if _is_served(one, tcp)]
    # An address of another machine, or another port, may be forwarded to this chunkserver.
    own_ports = {listener.port for listener in tcp}
    forwarded = [one for one in usable if one.port not in own_ports or not is_own(one.host)]
    if not served and not forwarded:
        raise InvalidArgumentError(
            f"the chunkserver does not listen on --advertise {given}",
            context={"advertise": usable[0], "listen": ",".join(map(str, tcp))},
            hint=f"listen on that address, or on all addresses with --listen [::]:{given.port}",
        )
    chosen = min(served + forwarded, key=reaches_few)
    if given.is_name and chosen.is_local and not given.is_local:
        return _instead_of_loopback(given, chosen, tcp, mds)
    return chosen


def _is_served(address: Endpoint, tcp: Sequence[Endpoint]) -> bool:
    """Whether a listener accepts connections to this host. One on [::] also accepts IPv4."""
    return any(
        listener.host == address.host
        or (
            listener.is_wildcard
            and family_of(listener.host) in (socket.AF_INET6, family_of(address.host))
            and is_own(address.host)
        )
        for listener in tcp
    )


def _instead_of_loopback(
    given: Endpoint, loopback: Endpoint, tcp: Sequence[Endpoint], mds: str
) -> Endpoint:
    """Debian resolves a machine's own name to 127.0.1.1, which is not what other machines find."""
    for text in mds.split(","):
        with contextlib.suppress(InvalidArgumentError):
            for server in resolve(parse_endpoint(text.strip())):
                source = replace(given, host="" if server.is_local else source_towards(server))
                if source.host and not reaches_few(source) and _is_served(source, tcp):
                    log.warning(
                        "%s resolves to %s here; advertising %s, from which the MDS is reached",
                        given.host, loopback.host, source,
                    )  # fmt: skip
                    return source
    log.warning("%s resolves to %s, which other machines cannot reach", given.host, loopback.host)
    return loopback
