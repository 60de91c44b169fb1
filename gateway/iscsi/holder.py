# SPDX-License-Identifier: BSD-3-Clause
"""A gateway's part in its floating addresses: it tells copygate-portal which addresses to compete
for and how well it could serve them, and reports which ones this machine holds (decision 106)."""

import asyncio
import contextlib
import logging
import math
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from gateway.client.mds import MdsClient
from gateway.errors import CopygateError
from gateway.iscsi import addresses, floating, luns, rules
from gateway.iscsi.peers import RESET_S, Peers
from gateway.iscsi.probes import Probes
from gateway.iscsi.target import Target
from gateway.proto.export_pb2 import GatewayReport
from gateway.proto.iscsi_pb2 import ExportRecord

log = logging.getLogger("gateway.iscsi")

LOOK_S = 0.5
PEERS_S = 2.0
SPREAD_S = PEERS_S + 1.0
"""The other gateways know of a connection this long after it was first reported."""
MDS_SILENCE_S = 5.0
"""Shorter than the time after which a LUN on standby becomes unavailable without the MDS."""
CUT_OFF_S = 8.0
"""Longer than a failover of the MDS. A gateway that gives an address up needs 3 s to retake it."""
CONTEST_S = 60.0
"""A gateway that is cut off may keep an address for this long, until its LUNs have noticed."""
UNIT_SILENCE_S = 5.0
RELEASE_S = 3.0
REMOVAL_S = 15.0
REPORTED_MAX = 1024
"""Connections in one report."""
NO_UNIT = "copygate-portal is not running; start it with: systemctl start copygate-portal"
STOPPING = "the gateway is stopping"
CUT_OFF = "the gateway has no active LUN, and reaches neither the MDS nor all other gateways"
REPLACED = "none of its LUNs is usable here, and another gateway serves them"
WEAKER = "the gateway cannot serve all its LUNs, and another gateway is healthier"
_RANKS = 24


def priority(usable: Sequence[bool], rank: int, *, holds: bool, has_hosts: bool) -> int:
    """The VRRP priority, from whether each LUN is usable. `rank` is from 1 to _RANKS.

    Each criterion outweighs all later ones. So the holder keeps the address until another gateway
    is healthier, also when the whole cluster is down. Of two holders, the one with hosts remains.
    """
    health = any(usable) + all(usable)
    return rank + (_RANKS + 1) * (3 * health + holds + (holds and has_hosts))


def _states(target: Target | None, ip: str) -> list[str]:
    """A target that has not started counts as one unavailable LUN."""
    if target is None or target.wanted.floating != ip:
        return [luns.UNAVAILABLE]
    states = target.states() if target.open_portals else {}
    return [states.get(lun.number, luns.UNAVAILABLE) for lun in target.wanted.luns]


@dataclass(slots=True)
class _Address:
    peers: Peers
    members: dict[str, str] = field(default_factory=dict)
    exports: dict[str, set[str]] = field(default_factory=dict)
    """The gateways of each target."""
    knows_peers: bool = False
    held_since_s: float | None = None
    hosts: list[str] = field(default_factory=list)
    seen_s: dict[str, float] = field(default_factory=dict)
    """The recent connections. A host may still wait on one that has ended here."""
    doubted_s: float = -math.inf
    """When it was last unknown whether this gateway or a silent one should have the hosts."""


class Holder:
    """`on_change` is called when the gateway's report has news."""

    def __init__(
        self,
        client: MdsClient,
        gateway: str,
        targets: Mapping[str, Target],
        on_change: Callable[[], None],
    ) -> None:
        self._client = client
        self._gateway = gateway
        self._targets = targets
        self._on_change = on_change
        self._addresses: dict[str, _Address] = {}
        self._probes = Probes()
        self._removed_s: dict[str, float] = {}
        """When each address that this machine may still have has left the records."""
        self._mds_heard_s = self._unit_heard_s = time.monotonic()
        self._unit_problem = ""
        self._problems: Mapping[str, str] = {}
        """By floating and own address, so that none outlasts a change of the latter."""
        self._is_releasing = False
        self._spread_s = 0.0
        """When the other gateways know of the newest connection."""

    def follow(self, records: Sequence[ExportRecord]) -> None:
        """Takes all exports."""
        before, self._addresses = self._addresses, {}
        for ip in {*map(floating.ip_of, records)} - {""}:
            address = self._addresses[ip] = before.get(ip) or _Address(Peers(ip))
            sharing = sorted((r for r in records if floating.ip_of(r) == ip), key=lambda r: r.iqn)
            address.members = floating.members(sharing, ip)
            address.exports = {r.iqn: {g.gateway for g in r.gateways} for r in sharing}

        self._removed_s |= dict.fromkeys(before.keys() - self._addresses.keys(), time.monotonic())

    def floating_ips(self) -> set[str]:
        """The addresses that are not this machine's own, even if it has them."""
        since_s = time.monotonic() - REMOVAL_S
        self._removed_s = {ip: s for ip, s in self._removed_s.items() if s > since_s}
        return {*self._addresses, *self._removed_s}

    @staticmethod
    def holds(ip: str) -> bool:
        return bool(ip) and ip in addresses.assigned()

    def may_claim(self, ip: str) -> bool:
        """A takeover that waited behind a cut would fence the working holder after the repair."""
        address = self._addresses.get(ip)
        silent_s = self._probes.silent_since(self._others(address)) if address else None
        return self.holds(ip) and (silent_s is None or self._hears_mds(silent_s))

    def _hears_mds(self, silent_s: float) -> bool:
        """Only a reply that has arrived since a cut shows on which side the MDS is."""
        return self._mds_heard_s > max(silent_s, time.monotonic() - SPREAD_S)

    def problem(self, ip: str) -> str:
        """Why this machine cannot hold the address, or an empty text."""
        if (address := self._addresses.get(ip)) is None:
            return ""
        if (own := address.members.get(self._gateway)) is None:
            lacking = min(n for n, names in address.exports.items() if self._gateway not in names)
            return f"{lacking} shares the address, but lacks this gateway; repeat its --floating"
        lost = addresses.unreachable([rules.format_portal(own, rules.DEFAULT_PORT)])
        found = (self._of_unit(), *(f"{own}: {why}" for why in lost.values()))
        return next(filter(None, found), self._problems.get(f"{ip} {own}", ""))

    def _of_unit(self) -> str:
        is_silent = time.monotonic() > self._unit_heard_s + UNIT_SILENCE_S
        return NO_UNIT if is_silent else self._unit_problem

    def answer_portal(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        """Takes the problems of copygate-portal, and returns its work (vrrp/offer.py)."""
        before = self._of_unit(), self._problems
        self._unit_heard_s = time.monotonic()
        self._unit_problem, self._problems = request["problem"], request["problems"]
        if before != (self._unit_problem, self._problems):
            self._on_change()
        self._look(addresses.assigned() if self._addresses else set())
        mine = {ip: a for ip, a in self._addresses.items() if self._gateway in a.members}
        return {"offers": [self._offer(ip, a) for ip, a in mine.items() if a.knows_peers]}

    def _offer(self, ip: str, address: _Address) -> dict[str, Any]:
        states = [s for iqn in address.exports for s in _states(self._targets.get(iqn), ip)]
        usable = [state != luns.UNAVAILABLE for state in states]
        names, since_s, now_s = [*address.members], address.held_since_s, time.monotonic()
        # A takeover needs the MDS. Without it, the holder's idle LUNs may be the first to fail.
        if since_s is None and now_s > self._mds_heard_s + MDS_SILENCE_S:
            usable = [False]
        # Consecutive addresses prefer different gateways.
        place = (names.index(self._gateway) + floating.router_id(ip)) % len(names)
        rank = _RANKS - place * (_RANKS // len(names))
        own = priority(usable, rank, holds=since_s is not None, has_hosts=bool(address.hosts))
        silent_s = self._probes.silent_since(self._others(address))
        refusal = self._refusal(address, states, silent_s)
        return {
            "ip": ip,
            "source": address.members[self._gateway],
            "peers": self._others(address),
            "priority": 0 if refusal else own,
            "reason": refusal or ("" if all(usable) else WEAKER),
            "peer_holds": address.peers.has_holder,
            "held_s": None if since_s is None else now_s - since_s,
            **self._for_hosts(address, silent_s, is_usable=any(usable)),
        }

    def _others(self, address: _Address) -> list[str]:
        """The own addresses of the gateways with which this one competes."""
        members = address.members if self._gateway in address.members else {}
        return [own for name, own in members.items() if name != self._gateway]

    def _refusal(self, address: _Address, states: Sequence[str], silent_s: float | None) -> str:
        """Why this machine must not have the address. A silent gateway does not hear priorities,
        so each side of a cut decides for itself."""
        if self._is_releasing:
            return STOPPING
        if silent_s is None or luns.ACTIVE in states:
            return ""
        now_s = time.monotonic()
        if now_s > max(silent_s, self._mds_heard_s) + CUT_OFF_S:
            return CUT_OFF
        is_useless = {*states} == {luns.UNAVAILABLE}
        return REPLACED if is_useless and address.peers.serves(silent_s, now_s) else ""

    def _for_hosts(
        self, address: _Address, silent_s: float | None, *, is_usable: bool
    ) -> dict[str, Any]:
        """The part of an offer that leads the hosts to the gateway that can serve them."""
        since_s, now_s = address.held_since_s, time.monotonic()
        recent = {host: s for host, s in address.seen_s.items() if now_s < s + RESET_S}
        address.seen_s = recent | dict.fromkeys(address.hosts, now_s)
        if silent_s is not None and not (is_usable and self._hears_mds(silent_s)):
            address.doubted_s = now_s
            # While a reply of the MDS is due, this may be the working holder, whose idle hosts
            # would answer a rival.
            waits = is_usable and now_s < self._mds_heard_s + SPREAD_S
            return {"stale": [], "doubtful": [] if waits else sorted(address.seen_s)}
        if since_s is None:
            return {"stale": []}
        sure_s = max(since_s, address.doubted_s)
        stale = sorted(address.peers.to_reset(sure_s, now_s).difference(address.hosts))
        if silent_s is None or address.peers.rival(since_s, now_s):
            return {"stale": stale}
        hosts = [*stale, *address.seen_s] if now_s < max(sure_s, silent_s) + CONTEST_S else []
        return {"stale": stale, "announces": True, "contested": hosts}

    async def release(self) -> None:
        """Passes the addresses on. A host that lost its connection first would find the portal
        closed, and wait for seconds before its next attempt."""
        self._look_at_hosts(self._addresses)
        await asyncio.sleep(self._spread_s - time.monotonic())
        self._is_releasing = True
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RELEASE_S):
                while any(map(self.holds, self._addresses)):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)

    async def watch_machine(self) -> None:
        """Runs until it is cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            self._look(addresses.assigned() if self._addresses else set())
            self._look_at_hosts(
                ip for ip, a in self._addresses.items() if a.held_since_s is not None or a.hosts
            )

    def _look_at_hosts(self, ips: Iterable[str]) -> None:
        for ip in ips:
            address, hosts = self._addresses[ip], addresses.connections(ip, rules.DEFAULT_PORT)
            if not set(hosts).issubset(address.hosts):
                self._spread_s = time.monotonic() + SPREAD_S
            if hosts != address.hosts:
                address.hosts = hosts
                self._on_change()

    def _look(self, assigned: set[str]) -> None:
        for ip, address in self._addresses.items():
            if (holds := ip in assigned) != (address.held_since_s is not None):
                log.info("this machine %s the floating address %s", "has" if holds else "lost", ip)
                address.held_since_s = time.monotonic() if holds else None
                self._on_change()

    async def probe_peers(self) -> None:
        """Runs until it is cancelled."""
        await self._probes.run(
            lambda: {own for one in self._addresses.values() for own in self._others(one)}
        )

    async def watch_peers(self) -> None:
        """Runs until it is cancelled."""
        while True:
            if is_member := any(self._gateway in one.members for one in self._addresses.values()):
                with contextlib.suppress(CopygateError):
                    self._hear(await self._client.list_gateways())
            await asyncio.sleep(PEERS_S if is_member else LOOK_S)

    def _hear(self, reports: Sequence[GatewayReport]) -> None:
        self._mds_heard_s = time.monotonic()
        for address in self._addresses.values():
            address.knows_peers = True
            for report in (one for one in reports if one.gateway != self._gateway):
                address.peers.hear(report, address.exports, time.monotonic())

    def add_to(self, report: GatewayReport) -> None:
        report.floating.problem = self._of_unit()
        now_s, room = time.monotonic(), REPORTED_MAX
        for ip, address in self._addresses.items():
            if hosts := address.hosts[:room]:
                report.floating.connections.add(ip=ip, hosts=hosts)
                room -= len(hosts)
            if (since_s := address.held_since_s) is not None:
                for entry in (one for one in report.targets if one.iqn in address.exports):
                    entry.held_s = int(now_s - since_s)
                    entry.rival = address.peers.rival(since_s, now_s) or ""
