# SPDX-License-Identifier: BSD-3-Clause
"""Where a server listens: ``127.0.0.1:67``, ``[::1]:67``, ``localhost:67`` or ``unix:/path``."""

import ipaddress
import os
import re
import socket
from dataclasses import dataclass

from gateway.errors import InvalidArgumentError

UNIX_PATH_MAX = 107
"""Bytes that a unix socket's path may have (sun_path less its NUL)."""
PORT_MAX = 65535
UNIX_PORT = 1
HOST_NAME_MAX = 253
ANYWHERE = ("0.0.0.0", "::")  # noqa: S104 - nothing is bound here

_HOST_NAME = re.compile(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?", re.ASCII)


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A TCP address (``host`` and ``port``) or a unix socket (``path``, then host is empty)."""

    host: str = ""
    port: int = 0
    path: str = ""

    @property
    def is_unix(self) -> bool:
        return bool(self.path)

    @property
    def is_local(self) -> bool:
        """Whether only this machine reaches it."""
        if self.is_unix or self.host.lower() in ("localhost", "localhost."):
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False

    @property
    def is_wildcard(self) -> bool:
        """Whether it stands for all addresses of a machine. No client can connect to it."""
        return self.host in ANYWHERE

    @property
    def is_name(self) -> bool:
        """Whether the host has to be looked up (gateway.rpc.resolve)."""
        try:
            ipaddress.ip_address(self.host)
        except ValueError:
            return not self.is_unix
        return False

    @property
    def ip(self) -> str:
        """As `written` takes it."""
        return f"unix:{self.path}" if self.is_unix else self.host

    @property
    def grpc_beside(self) -> Endpoint:
        """Where the same MDS serves gRPC if nothing else is said: one port above, or path.grpc."""
        if self.is_unix:
            return Endpoint(path=f"{self.path}.grpc")
        return Endpoint(host=self.host, port=self.port and self.port + 1)

    @property
    def grpc_target(self) -> str:
        """The form that gRPC takes."""
        return f"unix:{self.path}" if self.is_unix else str(self)

    def __str__(self) -> str:
        if self.is_unix:
            return f"unix:{self.path}"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


def reached_at(told: str, peer: str) -> str:
    """Where others find what a program says to serve at ``told``; ``peer`` is where it called from.
    "": they do not reach it."""
    try:
        endpoint = parse_endpoint(told)
    except InvalidArgumentError:
        return ""
    if endpoint.is_wildcard:
        host = host_of(peer)
        return str(Endpoint(host=host, port=endpoint.port)) if host else ""
    return "" if endpoint.is_unix else str(endpoint)


def written(ip: str, port: int) -> str:
    """A chunkserver's address from the fields of CurveBS's messages, which know ip and port alone:
    that of a unix socket is "unix:/path" and UNIX_PORT."""
    return ip if ip.startswith("unix:") else str(Endpoint(ip, port))


def host_of(address: str) -> str:
    """The host of "host:port", without brackets; "" if there is none, as for a Unix socket."""
    return "" if address.startswith("unix:") else address.rpartition(":")[0].strip("[]")


def canonical_ip(text: str) -> str:
    """The one spelling of an IP address, which is IPv4 for ``::ffff:a.b.c.d``. Raises ValueError
    if ``text`` is not an IP address."""
    address = ipaddress.ip_address(text)
    return str(getattr(address, "ipv4_mapped", None) or address)


def parse_endpoint(text: str, what: str = "the address", *, any_port: bool = False) -> Endpoint:
    """Reads an endpoint. ``what`` is an option's name, for the message; ``any_port`` allows port 0
    (a server then picks one).

    Raises InvalidArgumentError with what is wrong and the form that was expected.
    """
    if text.startswith("unix:"):
        return _parse_unix(text.removeprefix("unix:"), what)
    host, _, port_text = text.rpartition(":")
    port = int(port_text) if port_text.isascii() and port_text.isdigit() else -1
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host or "[" in host:
        raise InvalidArgumentError(
            f"{what} is not a valid address: '{text}'",
            hint="put an IPv6 address in brackets, as in [::1]:6700",
        )
    if not host or not (0 if any_port else 1) <= port <= PORT_MAX:
        raise InvalidArgumentError(
            f"{what} is not a valid address: '{text}'",
            hint="write HOST:PORT, as in 127.0.0.1:6700, or unix:/path",
        )
    try:
        return Endpoint(host=_parse_host(host), port=port)
    except ValueError, OSError:
        raise InvalidArgumentError(
            f"{what} is not a valid address: '{text}'",
            hint="the host must be a name, an IPv4 address or an IPv6 address in brackets",
        ) from None


def _parse_host(host: str) -> str:
    if ":" in host:
        return canonical_ip(host)
    if re.fullmatch(r"[0-9.]+", host):  # as the resolver reads it: "0" is 0.0.0.0
        return socket.inet_ntoa(socket.inet_aton(host))
    name = host if host.isascii() else host.encode("idna").decode()
    if len(name.removesuffix(".")) > HOST_NAME_MAX or not _HOST_NAME.fullmatch(name):
        raise ValueError(host)
    return name


def _parse_unix(text: str, what: str) -> Endpoint:
    path = os.path.abspath(os.path.expanduser(text))  # noqa: PTH100, PTH111 - no file is touched
    if not text or text.endswith("/") or "\0" in text:
        raise InvalidArgumentError(f"{what} has no path: 'unix:{text}'", hint="write unix:/run/x")
    if len(os.fsencode(path)) > UNIX_PATH_MAX:
        raise InvalidArgumentError(
            f"the path of {what} is longer than {UNIX_PATH_MAX} bytes",
            context={"path": path},
            hint="choose a shorter path; the kernel limits the length of socket paths",
        )
    return Endpoint(path=path)


def parse_listen(text: str, option: str, *, allow_remote: bool) -> Endpoint:
    """Reads where to listen: only this machine may reach it, unless ``allow_remote``."""
    endpoint = parse_endpoint(text, option, any_port=True)
    if not endpoint.is_local and not allow_remote:
        raise InvalidArgumentError(
            f"{option} {text} is reachable from other machines, and clients are not authenticated",
            hint="use 127.0.0.1, or add --allow-remote if every host on that network may read "
            "and write the data",
        )
    return endpoint
