# SPDX-License-Identifier: BSD-3-Clause
"""Checks the options of the service's TCP port."""

from typing import NamedTuple

from gateway.errors import ConfigError, InvalidArgumentError
from gateway.rpc.endpoint import Endpoint, parse_endpoint, parse_listen
from gateway.security import identity as identities
from gateway.security.identity import Identity

ROLE = "gateway"


class Port(NamedTuple):
    listen: Endpoint | None = None
    advertise: Endpoint | None = None
    identity: Identity | None = None


def choose(
    listen: str | None,
    advertise: str | None,
    named_identity: str | None,
    *,
    allow_remote: bool,
    option: str = "--listen",
) -> Port:
    """Raises InvalidArgumentError or ConfigError. A service without a port needs no identity."""
    if listen is None:
        if advertise is not None:
            raise InvalidArgumentError("--advertise requires --listen")
        return Port()
    identity = identities.find(named_identity, ROLE)
    if identity is not None and ROLE not in identity.roles:
        raise ConfigError(
            f"the identity {identity.name} does not have the role {ROLE}",
            context={"folder": identity.directory},
            hint=f"the file metadata service needs it for {option}; "
            "see `copygate manual filesystem`",
        )
    bound = parse_listen(listen, option, allow_remote=allow_remote or identity is not None)
    public = None if advertise is None else parse_endpoint(advertise, "--advertise")
    if bound.is_unix or (public or bound).is_unix or (public or bound).is_wildcard:
        raise InvalidArgumentError(
            f"other machines cannot connect to {public or bound}",
            hint=f"give {option} a host name or an IP address of this machine"
            + ", or add --advertise HOST:PORT" * (option == "--listen"),
        )
    return Port(bound, public, identity)
