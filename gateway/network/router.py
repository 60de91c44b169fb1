# SPDX-License-Identifier: BSD-3-Clause
"""Probes the peers of one set of settings, and keeps their routes as their choices say."""

import ipaddress
import logging
import secrets
import select
import time
from dataclasses import dataclass, field, replace

from pyroute2 import IPRoute

from gateway.errors import reason_of
from gateway.network import interfaces, probes, routes
from gateway.network.choice import Choice
from gateway.network.files import End, Settings
from gateway.network.interfaces import Inspector, Interface
from gateway.network.obstacles import Obstacle, words
from gateway.network.prober import Prober
from gateway.network.probes import Kind, Probe
from gateway.network.tcp_check import TcpCheck
from gateway.rpc.resolve import family_of

log = logging.getLogger("gateway.network")

PROBE_S = 0.05


@dataclass(slots=True)
class _Peer:
    end: End
    tcp: TcpCheck
    choice: Choice = field(default_factory=Choice)
    ports: int = 0
    is_on_link: bool = True


class Router:
    """Call `repair` once a second, and `step` in between."""

    def __init__(self, netlink: IPRoute, settings: Settings) -> None:
        self.settings = settings
        self._netlink, self._own, self._run = netlink, settings.own, secrets.randbits(64)
        self._ports = probes.mask_of(settings.ports)
        self._peers = [
            _Peer(one, TcpCheck(self._own.address, one.address)) for one in settings.peers
        ]
        self._interfaces: tuple[Interface | None, Interface | None] = None, None
        self._lan: Prober | None = None
        self._second: Prober | None = None
        self._inspector: Inspector | None = None
        self._local: Obstacle | None = None
        self._error, self._probe_s = "", 0.0

    def obstacles(self) -> dict[str, str]:
        return {one.end.second: one.choice.obstacle or "" for one in self._peers}

    def close(self) -> None:
        self._close_sockets()
        for peer in self._peers:
            peer.tcp.close()

    def _close_sockets(self) -> None:
        for one in (self._lan, self._second, self._inspector):
            if one is not None:
                one.close()
        self._lan = self._second = self._inspector = None

    def repair(self) -> None:
        """Network managers remove foreign rules and routes, and addresses without a carrier."""
        try:
            self._local = self._inspect()
            routes.add_rules(self._netlink, family_of(self._own.address))
            for peer in self._peers:
                self._route(peer)
            self._error = ""
        except routes.ERRORS as error:
            self._fail(error)
        for peer in self._peers:
            is_heard = peer.choice.obstacle in (None, Obstacle.WAITING, Obstacle.TCP)
            peer.tcp.next_round(probes.ports_of(peer.ports) if is_heard else ())

    def _fail(self, error: Exception) -> None:
        self._local = Obstacle.SYSTEM
        if reason_of(error) != self._error:
            log.error("cannot use the second network: %s", reason_of(error))
        self._error = reason_of(error)

    def _inspect(self) -> Obstacle | None:
        lan, second = found = interfaces.find(self._netlink, self._own)
        if found != self._interfaces:
            self._close_sockets()
            routes.clear(self._netlink)
        self._interfaces, key = found, self.settings.key
        if lan is not None:
            self._lan = self._lan or Prober(self._own.address, key)
        if second is None:
            return Obstacle.ADDRESS
        self._second = self._second or Prober(self._own.second, key, second)
        for peer in self._peers:
            peer.is_on_link = ipaddress.ip_address(peer.end.second) in second.subnet
        if lan is None:
            return Obstacle.LAN_SILENT
        self._inspector = self._inspector or Inspector(lan, second)
        return self._inspector.obstacle()

    def _route(self, peer: _Peer) -> None:
        netlink, second, obstacle = self._netlink, self._interfaces[1], peer.choice.obstacle
        if obstacle is not None:
            routes.remove(netlink, routes.TRAFFIC, peer.end)
        if second is not None and not self._local and peer.is_on_link:
            for table in (routes.CHECKS,) if obstacle else (routes.TRAFFIC, routes.CHECKS):
                routes.add(netlink, table, self._own, peer.end, second.index)

    def step(self) -> None:
        """Waits for a probe, or until the next ones are due."""
        sockets = [one.socket for one in (self._lan, self._second) if one]
        select.select(sockets, [], [], max(0, self._probe_s - time.monotonic()))
        for prober in filter(None, (self._second, self._lan)):
            for sender, probe in prober.receive():
                self._receive(prober, sender, probe)
        now_s = time.monotonic()
        for peer in self._peers:
            peer.tcp.collect()
            self._decide(peer, now_s)
        if now_s >= self._probe_s:
            self._probe_s = now_s + PROBE_S
            request = Probe(Kind.REQUEST, self._run, time.monotonic_ns())
            for peer in self._peers:
                if self._second and peer.is_on_link:
                    self._second.send(request, peer.end.second)
                if self._lan:
                    self._lan.send(request, peer.end.address)

    def _receive(self, prober: Prober, sender: str, probe: Probe) -> None:
        is_lan = prober is self._lan
        for peer in self._peers:
            if sender != (peer.end.address if is_lan else peer.end.second):
                continue
            choice, sent_s = peer.choice, probe.sent_ns / 1e9
            if probe.kind == Kind.REQUEST:
                kind = Kind.READY if choice.is_ready else Kind.ANSWER
                prober.send(replace(probe, kind=kind, ports=self._ports), sender)
            elif probe.run != self._run:
                return
            elif is_lan:
                choice.lan_s = max(choice.lan_s, sent_s)
            elif sent_s > choice.second_s:
                choice.second_s, choice.peer_is_ready = sent_s, probe.kind == Kind.READY
                peer.ports = probe.ports

    def _decide(self, peer: _Peer, now_s: float) -> None:
        before = peer.choice.obstacle
        local = self._local or (None if peer.is_on_link else Obstacle.SUBNET)
        peer.choice.decide(now_s, local, passes_tcp=peer.tcp.passes)
        if (obstacle := peer.choice.obstacle) == before:
            return
        if obstacle is None or before is None:
            self._switch(peer)
        if obstacle is None:
            log.info("the traffic to %s takes the second network", peer.end.address)
        else:
            reason, _ = words(obstacle, "this machine")
            level = logging.INFO if before else logging.WARNING
            log.log(level, "the second network to %s is not used: %s", peer.end.address, reason)

    def _switch(self, peer: _Peer) -> None:
        lan, second = self._interfaces
        is_used = peer.choice.obstacle is None
        old, neighbour = (lan, peer.end.address) if is_used else (second, peer.end.second)
        try:
            self._route(peer)
            if old is not None:
                routes.forget_neighbour(self._netlink, neighbour, old.index)
        except routes.ERRORS as error:
            self._fail(error)
