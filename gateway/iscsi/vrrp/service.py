# SPDX-License-Identifier: BSD-3-Clause
"""The loop of copygate-portal: asks the gateway for its floating addresses, and acts on them."""

import contextlib
import logging
import math
import re
import signal
import time
from collections.abc import Mapping, Set
from dataclasses import dataclass
from pathlib import Path

from gateway.daemon.lifecycle import INTERRUPTED, take_notify_socket, tell_ready, tell_systemd
from gateway.errors import AccessError, CopygateError, reason_of
from gateway.iscsi import addresses, control, floating
from gateway.iscsi.vrrp import keepalived, network, offer, packets
from gateway.iscsi.vrrp.keepalived import Instance, Keepalived
from gateway.iscsi.vrrp.offer import Address, Offer

log = logging.getLogger("gateway.iscsi")

TICK_S = 0.3
IDLE_TICK_S = 1.0
ASK_S = 1.0
SILENCE_S = 3.0
"""Without an answer from the gateway for this long, the machine gives its addresses up."""
CHECK_S = 5.0
SOLICIT_S = 1.5
"""The kernel asks twice in this time. Other gateways take an address only later."""
ARP_S = 3.0
RESET_S = 0.9
CONTEST_S = 0.55
"""Linux answers an unexpected ACK at most twice a second."""
_GIVING_UP = "giving up the floating address %s: %s"
_CAPABILITIES = 1 << 12 | 1 << 13


def check_privileges() -> None:
    status = Path("/proc/self/status").read_text()
    if int(re.findall(r"CapEff:\s*(\w+)", status)[0], 16) & _CAPABILITIES != _CAPABILITIES:
        raise AccessError(
            "moving addresses needs the capabilities CAP_NET_ADMIN and CAP_NET_RAW",
            hint="run the command as root, or start the unit copygate-portal",
        )


def _problem_of(link: network.Link) -> str:
    if link.is_tentative:
        return f"{link.address.ip} on {link.name} is tentative, or another device has it"
    if not re.fullmatch(r"[\w.@-]+", link.name):
        return f"the name of the interface {link.name} is not supported"
    return ""


@dataclass(slots=True)
class _Address:
    link: network.Link | None = None
    checked_s: float = -math.inf
    solicited_s: float | None = None
    is_ours: bool = False
    """No device other than a gateway had it when it was first offered."""
    problem: str = ""
    reset_s: float = -math.inf
    contested_s: float = -math.inf


class Service:
    """`folder` must be locked."""

    def __init__(self, gateway_folder: Path, folder: Path) -> None:
        self._gateway_folder = gateway_folder
        self._keepalived = Keepalived(folder)
        self._offers: list[Offer] = []
        self._heard_s = -math.inf
        self._addresses: dict[Address, _Address] = {}
        self._held: set[Address] = set()
        self._problem = ""

    def run(self) -> int:
        """Returns the exit status after SIGTERM or SIGINT."""
        received: list[int] = []
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda number, _: received.append(number))
        systemd = take_notify_socket()
        self._keepalived.stop()
        tell_ready(systemd)
        try:
            while not received:
                self.tick()
                tell_systemd(systemd, "WATCHDOG=1")
                time.sleep(TICK_S if self._offers else IDLE_TICK_S)
        finally:
            for ip in self._held:
                log.warning(_GIVING_UP, ip, "copygate-portal is stopping")
            self._keepalived.stop()
        return INTERRUPTED if received[0] == signal.SIGINT else 0

    def tick(self) -> None:
        self._ask()
        problem = "" if keepalived.find() else keepalived.MISSING
        try:
            self._act([] if problem else self._offers)
        except network.ERRORS as error:
            problem = f"copygate-portal cannot configure the network: {reason_of(error)}"
        if self._offers and problem not in ("", self._problem):
            log.error("%s", problem)
        self._problem = problem

    def _ask(self) -> None:
        problems = {
            f"{one.ip} {one.source}": address.problem or self._keepalived.problem(one.ip)
            for one in self._offers
            if (address := self._addresses.get(one.ip))
        }
        request = {"ask": "floating", "problem": self._problem, "problems": problems}
        with contextlib.suppress(CopygateError, ValueError, KeyError, TypeError):
            answer = control.ask(self._gateway_folder, ASK_S, **request)
            self._offers = [offer.parse(one) for one in answer["offers"]]
            self._heard_s = time.monotonic()

    def _act(self, offers: list[Offer]) -> None:
        self._addresses = {one.ip: self._addresses.get(one.ip) or _Address() for one in offers}
        instances = set()
        # In this order, so that a lost link is known when keepalived has reacted to it.
        held, assigned = self._keepalived.held(), addresses.assigned() if offers else set()
        for one in offers:
            address = self._addresses[one.ip]
            before = address.problem
            try:
                address.problem = self._check(one, address, has_link=str(one.source) in assigned)
            except network.ERRORS as error:  # the other addresses may still work
                address.problem = f"copygate-portal cannot check the address: {reason_of(error)}"
            if address.problem not in ("", before):
                log.error("cannot hold %s: %s", one.ip, address.problem)
            if address.is_ours and (link := address.link) is not None:
                instances.add(Instance(one.ip, link.name, link.index, one.source, one.peers))
        refusals = {one.ip: self._refusal(one, assigned) for one in offers}
        self._keepalived.update(
            instances, {one.ip: one.priority for one in offers if not refusals[one.ip]}
        )
        self._log_losses(held, refusals)
        for one in offers:
            may_hold, address = not refusals[one.ip], self._addresses[one.ip]
            self._contest(one, address, holds=may_hold and one.ip in held)
            if may_hold and one.held_s is not None:
                self._reset_connections(one, address)

    def _refusal(self, one: Offer, assigned: Set[str]) -> str:
        """Why this machine must not have the address, or an empty text."""
        address = self._addresses[one.ip]
        if not self._is_answered():
            return f"the gateway has not answered for {SILENCE_S:.0f} s"
        if address.link is None or not address.is_ours:
            return address.problem or "it is being checked"
        if str(one.source) not in assigned:
            return f"the interface {address.link.name} has no link"
        return "" if one.priority else one.reason or "the gateway has withdrawn"

    def _is_answered(self) -> bool:
        return time.monotonic() < self._heard_s + SILENCE_S

    def _log_losses(self, held: set[Address], refusals: Mapping[Address, str]) -> None:
        weaknesses = {one.ip: one.reason for one in self._offers}
        for ip in self._held - held:
            why = refusals.get(ip, "this gateway no longer serves it")
            why = why or self._keepalived.problem(ip) or weaknesses[ip]
            log.warning(_GIVING_UP, ip, why or "keepalived has yielded it; see its messages")
        self._held = held

    def _check(self, one: Offer, address: _Address, *, has_link: bool) -> str:
        """Finds the interface, and whether the address is free. Returns the problem."""
        now_s = time.monotonic()
        link, solicited_s = address.link, address.solicited_s
        if link is not None and solicited_s is not None and now_s > solicited_s + SOLICIT_S:
            address.solicited_s, owner = None, network.neighbour(one.ip, link)
            address.is_ours = owner is None or one.peer_holds
            return "" if address.is_ours else f"{floating.IN_USE} by the device {owner}"
        is_same = link is not None and link.address.ip == one.source and link.is_current()
        if is_same and now_s < address.checked_s + (CHECK_S if has_link else 0):
            return address.problem
        links, address.checked_s = network.links(), now_s
        link, address.link, address.solicited_s = links.get(one.source), None, None
        if link is None or one.ip not in link.address.network:
            return f"no interface has {one.source} in the same subnet"
        if problem := _problem_of(link):
            return problem
        address.link = link
        if not address.is_ours and one.ip in links:
            return f"{floating.IN_USE} by the interface {links[one.ip].name} of this machine"
        address.is_ours |= one.peer_holds
        if not address.is_ours:
            network.solicit(one.ip, link)
            address.solicited_s = time.monotonic()
        return "" if address.is_ours else address.problem

    def _reset_connections(self, one: Offer, address: _Address) -> None:
        if not one.stale or time.monotonic() < address.reset_s + RESET_S:
            return
        address.reset_s, link = time.monotonic(), address.link
        # Two holders must not keep drawing the hosts away from each other.
        announces = one.ip.version == 4 and ((one.held_s or 0) < ARP_S or not one.peer_holds)
        for host in {host for host, _ in one.stale}:
            if announces and link is not None and host in link.address.network:
                with contextlib.suppress(OSError):  # the link has just gone down
                    packets.request_arp(one.ip, host, link)
        for host, port in one.stale:
            with contextlib.suppress(OSError):  # the address has moved on, or the host is gone
                packets.provoke_reset(one.ip, host, port)

    def _contest(self, one: Offer, address: _Address, *, holds: bool) -> None:
        """While a gateway is silent, the one that serves keeps announcing itself. The other makes
        its hosts send, so that the first one resets their connections."""
        link = address.link
        if link is None or time.monotonic() < address.contested_s + CONTEST_S:
            return
        address.contested_s = time.monotonic()
        if holds and one.announces:
            with contextlib.suppress(OSError):  # the link has just gone down
                packets.announce(one.ip, link)
                for host in one.contested if one.ip.version == 4 else ():
                    if host in link.address.network:
                        packets.request_arp(one.ip, host, link)
        for host, port in one.doubtful if self._is_answered() else ():
            with contextlib.suppress(OSError):  # the host is gone
                packets.provoke_reset(one.ip, host, port)
