# SPDX-License-Identifier: BSD-3-Clause
"""The listening sockets of a gateway's portals."""

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable, Set

from gateway.errors import BusyError
from gateway.iscsi import addresses, rules

PAUSE_S = 0.1
"""How long a socket is ignored when the process has no descriptor left."""
PORT_IN_USE = "another program uses the port"
NO_ADDRESS = "its machine does not have that address"
_IP_FREEBIND = 15


def _bind(portal: str, *, is_floating: bool, any_port: bool = False) -> socket.socket:
    host, port = rules.parse_portal(portal)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with contextlib.ExitStack() as stack:
            bound = stack.enter_context(socket.socket(family))
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            bound.setsockopt(socket.SOL_IP, _IP_FREEBIND, is_floating)
            if family == socket.AF_INET6:
                bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            bound.bind(socket.getaddrinfo(host, 0 if any_port else port, family)[0][4])
            stack.pop_all()
    except OSError as error:
        raise _cannot_listen(portal, error) from error
    return bound


def _cannot_listen(portal: str, error: OSError) -> BusyError:
    return BusyError(
        f"cannot listen for iSCSI: {(error.strerror or str(error)).lower()}",
        context={"portal": portal},
        hint="choose another portal with --portal, or stop the process that uses it "
        "(see `ss -tlnp`); Debian's tgt.service listens on port 3260 by default",
    )


def refusal(gateway: str, portal: str, problem: str) -> BusyError:
    """For an export that is not recorded because of a `Listeners.problem`."""
    hint = "choose another portal"
    if problem == PORT_IN_USE:
        hint += ", or stop the program that `ss -tlnp` shows on that machine"
        if rules.parse_portal(portal)[1] == rules.DEFAULT_PORT:
            hint += "; for Debian's own target, run `systemctl disable --now tgt`"
    return BusyError(f"gateway {gateway} cannot serve the portal {portal}: {problem}", hint=hint)


class Listeners:
    """A wildcard portal's socket also serves the other portals of its port, because the kernel
    allows no second one. `on_connection` gets each new connection, which does not block. A
    floating portal listens also while another machine has its address."""

    def __init__(
        self,
        on_connection: Callable[[socket.socket], None],
        is_floating: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self._on_connection = on_connection
        self._is_floating = is_floating
        self._sockets: dict[str, socket.socket] = {}

    def check(self, portal: str) -> None:
        """Raises BusyError if another process has the portal, or it is not this machine's."""
        self._try(portal, is_floating=self._is_floating(portal))

    def problem(self, portal: str, *, is_floating: bool = False) -> str:
        """Why a portal that no target has yet could not be served. Empty if it could."""
        if not is_floating and (lost := addresses.unreachable([portal]).get(portal)):
            return NO_ADDRESS if lost == addresses.ABSENT else lost
        parts = [portal]
        if rules.is_wildcard(portal) and self._conflicting(portal):  # our sockets hide the others
            parts += addresses.listening(*rules.parse_portal(portal))
        try:
            for part in parts:
                self._try(part, is_floating=is_floating)
        except BusyError as error:
            cause = error.__cause__
            is_taken = isinstance(cause, OSError) and cause.errno == errno.EADDRINUSE
            return PORT_IN_USE if is_taken else error.message
        return ""

    def _try(self, portal: str, *, is_floating: bool) -> None:
        is_ours = portal in self._sockets or bool(self._conflicting(portal))
        _bind(portal, is_floating=is_floating, any_port=is_ours).close()

    def set(self, portals: Set[str]) -> dict[str, BusyError]:
        """Listens at exactly these portals, and returns those at which that fails. `[::]` serves
        IPv6 alone while another process has its port in IPv4."""
        portals = {*rules.with_ipv4(portals)}
        wildcards = [portal for portal in portals if rules.is_wildcard(portal)]
        self._close([portal for portal in self._sockets if portal not in portals])
        errors = {}
        for portal in (*wildcards, *portals - {*wildcards}):
            if portal in self._sockets or portal in errors:
                continue
            others = self._conflicting(portal)
            if others and portal not in wildcards:
                continue
            self._close(others)
            try:
                self._listen(portal)
            except BusyError as error:
                errors[portal] = error
        return errors

    def _conflicting(self, portal: str) -> list[str]:
        """The open sockets beside which the portal cannot be bound."""
        family = (one for one in self._sockets if one.startswith("[") == portal.startswith("["))
        return [one for one in family if rules.overlap(portal, one)]

    def _listen(self, portal: str) -> None:
        bound = _bind(portal, is_floating=self._is_floating(portal))
        try:
            bound.listen(socket.SOMAXCONN)
        except OSError as error:
            bound.close()
            raise _cannot_listen(portal, error) from error
        bound.setblocking(False)
        self._sockets[portal] = bound
        self._watch(bound)

    def _close(self, portals: list[str]) -> None:
        for portal in portals:
            with self._sockets.pop(portal) as bound:
                asyncio.get_running_loop().remove_reader(bound)

    def _watch(self, bound: socket.socket) -> None:
        if bound.fileno() >= 0:
            asyncio.get_running_loop().add_reader(bound, self._accept, bound)

    def _accept(self, bound: socket.socket) -> None:
        try:
            connection, _ = bound.accept()
        except BlockingIOError, ConnectionError:
            return
        except OSError:
            asyncio.get_running_loop().remove_reader(bound)
            asyncio.get_running_loop().call_later(PAUSE_S, self._watch, bound)
            return
        connection.setblocking(False)
        self._on_connection(connection)
