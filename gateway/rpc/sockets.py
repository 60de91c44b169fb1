# SPDX-License-Identifier: BSD-3-Clause
"""What every socket that we serve on has in common, and how many of them a process may have."""

import contextlib
import errno
import os
import re
import resource
import socket
import ssl
import stat
from collections.abc import Iterator
from pathlib import Path

from gateway.errors import BusyError, ConfigError, CopygateError, InvalidArgumentError
from gateway.rpc.endpoint import Endpoint

KEEPALIVE_IDLE_S = 30
KEEPALIVE_INTERVAL_S = 10
KEEPALIVE_PROBES = 3
UNACKNOWLEDGED_MS = 30_000

FILES_MAX = 1 << 20
"""More than these nobody needs, and some programs go through all that there could be."""


def keep_alive(sock: socket.socket) -> None:
    """A peer whose machine died is noticed within a minute. On a listening socket: the connections
    that it accepts inherit it."""
    if sock.family not in (socket.AF_INET, socket.AF_INET6):
        return
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        (socket.TCP_KEEPIDLE, KEEPALIVE_IDLE_S),
        (socket.TCP_KEEPINTVL, KEEPALIVE_INTERVAL_S),
        (socket.TCP_KEEPCNT, KEEPALIVE_PROBES),
        (socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS),
    ):
        sock.setsockopt(socket.IPPROTO_TCP, option, value)


def socket_reason(error: OSError) -> str:
    """The cause of a failed bind or connect, without the errno and address that asyncio adds."""
    if isinstance(error, socket.gaierror):
        return "cannot resolve the host name"
    if isinstance(error, ssl.SSLError):  # its errno is OpenSSL's
        words = getattr(error, "verify_message", None) or error.reason or "connection closed"
        return "TLS: " + words.lower().replace("_", " ")
    if error.errno:
        return os.strerror(error.errno).lower()
    # asyncio joins the errors of a host's addresses into one text.
    number = re.search(r"\[Errno (\d+)\]", str(error))
    return (os.strerror(int(number[1])) if number else str(error)).lower()


def bind_error(endpoint: Endpoint, error: OSError) -> CopygateError:
    """What to tell when an endpoint cannot be bound."""
    reason = socket_reason(error)
    if error.errno == errno.EADDRINUSE:
        return BusyError(
            f"cannot listen: {reason}",
            context={"address": endpoint},
            hint="stop the server that uses the address (see: ss -lxtp), or choose another address",
        )
    return InvalidArgumentError(
        f"cannot listen: {reason}",
        context={"address": endpoint},
        hint="check that the socket's directory exists and is writable"
        if endpoint.is_unix
        else f"check the name with: getent ahosts {endpoint.host}"
        if isinstance(error, socket.gaierror)
        else "use a port above 1023, or give the process the capability CAP_NET_BIND_SERVICE"
        if error.errno == errno.EACCES
        else "use an address of this machine",
    )


@contextlib.contextmanager
def for_this_user() -> Iterator[None]:
    """Sockets that are bound meanwhile can be opened by this user alone."""
    old = os.umask(0o177)
    try:
        yield
    finally:
        os.umask(old)


def accepts(endpoint: Endpoint, timeout_s: float = 1.0, *, source: str = "") -> bool:
    """Whether somebody listens there. A TCP connection comes from the IP address `source`."""
    try:
        if endpoint.is_unix:
            with socket.socket(socket.AF_UNIX) as probe:
                probe.settimeout(timeout_s)
                probe.connect(endpoint.path)
        else:
            own = (source, 0) if source else None
            socket.create_connection((endpoint.host, endpoint.port), timeout_s, own).close()
    except OSError:
        return False
    return True


def bind_unix(endpoint: Endpoint) -> socket.socket:
    """Binds a unix socket for this user alone. It does not listen yet. Raises what `bind_error`
    says, and as `remove_stale_socket`."""
    remove_stale_socket(endpoint)
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with for_this_user():
            sock.bind(endpoint.path)
    except OSError as error:
        sock.close()
        raise bind_error(endpoint, error) from error
    return sock


def bind_tcp(endpoint: Endpoint) -> list[socket.socket]:
    """Binds all addresses that a host has on this machine, IPv4 first, to one port. The sockets do
    not listen yet. One on [::] also accepts IPv4. Blocks to look up a name; raises OSError."""
    found = socket.getaddrinfo(endpoint.host, endpoint.port, type=socket.SOCK_STREAM)
    bound: list[socket.socket] = []
    for family, address in sorted({(entry[0], entry[4]) for entry in found}):
        port = bound[0].getsockname()[1] if bound else endpoint.port
        try:
            bound.append(_bind_one(family, (address[0], port, *address[2:])))
        except OSError as error:
            if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                for sock in bound:
                    sock.close()
                raise
    if not bound:
        raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
    return bound


def _bind_one(family: socket.AddressFamily, address: tuple[object, ...]) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.bind(address)
    except OSError:
        sock.close()
        raise
    return sock


def remove_stale_socket(endpoint: Endpoint) -> None:
    """Removes the file of a socket that nobody serves, as a killed server leaves it. Raises
    BusyError when somebody listens there, InvalidArgumentError for a file that is no socket."""
    path = Path(endpoint.path)
    try:
        if not stat.S_ISSOCK(path.lstat().st_mode):
            raise InvalidArgumentError(
                "cannot listen: a file of that name exists and is not a socket",
                context={"path": path},
                hint="choose another path",
            )
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.settimeout(2)
            answer = probe.connect_ex(str(path))
        if answer not in (errno.ECONNREFUSED, errno.ENOENT):
            raise BusyError(
                "another server is already listening on this socket",
                context={"path": path},
                hint="stop it (see: ss -xlp), or choose another path",
            )
        path.unlink(missing_ok=True)
    except FileNotFoundError:
        return
    except OSError as error:
        raise bind_error(endpoint, error) from error


def raise_open_files() -> None:
    """Lets this process, and those that it starts, open as many files as the system permits.

    The usual limit of 1024 is for programs that call select() with any descriptor; of ours and of
    those that we start none does.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, FILES_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def share_of_files(part: int, least: int, most: int) -> int:
    """One part in `part` of the files that this process may have open, at most `most`.

    Raises ConfigError when that is less than `least`.
    """
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if limit == resource.RLIM_INFINITY:
        return most
    if limit < least * part:
        raise ConfigError(
            "the open file limit of this process is too low",
            context={"limit": limit, "needed": least * part},
            hint="raise the limit with LimitNOFILE= in the systemd unit, or with ulimit -n",
        )
    return min(most, limit // part)
