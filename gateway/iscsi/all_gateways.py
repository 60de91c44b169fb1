# SPDX-License-Identifier: BSD-3-Clause
"""Chooses a portal on every gateway, all in one network, for `export --all-gateways`. Pure."""

import ipaddress
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from gateway.errors import InvalidArgumentError, UnavailableError
from gateway.iscsi import rules
from gateway.proto.export_pb2 import GatewayReport
from gateway.proto.iscsi_pb2 import ExportRecord

GATEWAYS_MAX = 16
"""BS_GROUPS_MAX of the tgtd module."""
Network = ipaddress.IPv4Network | ipaddress.IPv6Network
Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface


@dataclass(frozen=True, slots=True)
class Omitted:
    """A gateway that the export did not get."""

    gateway: str
    reason: str


@dataclass(frozen=True, slots=True)
class Choice:
    """The portals of the gateways that a target gains or changes."""

    network: str
    portals: dict[str, tuple[str, ...]]
    omitted: tuple[Omitted, ...]
    floating: str = ""
    addresses: dict[str, str] = field(default_factory=dict)
    """With a floating address: the own addresses of all the target's gateways."""


def parse_network(text: str) -> Network:
    try:
        if "/" in text:
            return ipaddress.ip_network(text.strip(), strict=False)
    except ValueError:
        pass
    raise InvalidArgumentError(
        f"'{text}' is not a valid network", hint="use ADDRESS/BITS, for example 192.0.2.0/24"
    )


def _addresses(records: Iterable[ExportRecord]) -> set[str]:
    return rules.machine_addresses(p for r in records for g in r.gateways for p in g.portals)


def interfaces_of(report: GatewayReport) -> list[Interface]:
    """A gateway of an earlier release reports no prefix, but can be in another's subnet."""
    found = (
        ipaddress.ip_interface(f"{one.ip}/{one.prefix_bits}" if one.prefix_bits else one.ip)
        for one in report.addresses
    )
    return [one for one in found if not one.ip.is_loopback]


class Gateways:
    """`records` are all exports. A network with an address of `preferred` wins a tie."""

    def __init__(
        self,
        running: Iterable[GatewayReport],
        stopped: Iterable[str],
        records: Sequence[ExportRecord],
        preferred: Iterable[str] = (),
    ) -> None:
        self._used, self._preferred = _addresses(records), set(preferred)
        self._running = {
            report.gateway: sorted(interfaces_of(report), key=lambda a: str(a.ip) not in self._used)
            for report in sorted(running, key=lambda report: report.gateway)
        }
        self._stopped = sorted(stopped)

    def choices(self, record: ExportRecord) -> list[Choice]:
        """One for each network, the best first. A target stays in the network of its portals."""
        interfaces = [one for some in self._running.values() for one in some]
        networks: list[Network] = [*dict.fromkeys(one.network for one in interfaces)]
        for everything in map(ipaddress.ip_network, ("0.0.0.0/0", "::/0")):
            counts = (sum(one.ip in everything for one in some) for some in self._running.values())
            if max(counts, default=0) == 1:  # routed subnets, and no address could be a wrong one
                networks.append(everything)
        own = _addresses([record])

        def rank(network: Network) -> tuple[int, ...]:
            inside = {str(one.ip) for one in interfaces if one.ip in network}
            paths = len(self._choose(ExportRecord(), network).portals)
            is_used, is_preferred = bool(inside & self._used), bool(inside & self._preferred)
            return paths > 1, is_used, paths, is_preferred

        if own:
            networks = [n for n in networks if any(ipaddress.ip_address(a) in n for a in own)]
        return [self._choose(record, one) for one in sorted(networks, key=rank, reverse=True)]

    def choose(self, record: ExportRecord, network: Network | None) -> Choice:
        """Raises a CopygateError if the target would have no portal that other hosts reach."""
        if not self._running:
            raise UnavailableError(
                "no iSCSI gateway is running", hint="start copygate-iscsi on each machine"
            )
        found = [self._choose(record, network)] if network else self.choices(record)
        if not found or not (found[0].portals or _remote(record)):
            raise InvalidArgumentError(
                f"no running gateway has an address in {network or 'a suitable network'}",
                hint="give the network of the initiators with --network",
            )
        return found[0]

    def _choose(self, record: ExportRecord, network: Network) -> Choice:
        present = {one.gateway: tuple(one.portals) for one in record.gateways}
        remote, taken = _remote(record), _addresses([record])
        port = rules.parse_portal(next(iter(remote.values())))[1] if remote else rules.DEFAULT_PORT
        portals: dict[str, tuple[str, ...]] = {}
        omitted = [Omitted(one, "it is not running") for one in self._stopped if one not in remote]
        for name in (name for name in self._running if name not in remote):
            inside = [str(one.ip) for one in self._running[name] if one.ip in network]
            if not inside:
                omitted.append(Omitted(name, f"it has no address in {network}"))
            elif inside[0] in taken:
                omitted.append(Omitted(name, f"another gateway has its address {inside[0]}"))
            elif len({*present, *portals, name}) > GATEWAYS_MAX:
                omitted.append(Omitted(name, f"a target has at most {GATEWAYS_MAX} gateways"))
            else:
                taken.add(inside[0])
                portals[name] = (*present.get(name, ()), rules.format_portal(inside[0], port))
        return Choice(str(network), portals, tuple(omitted))


def _remote(record: ExportRecord) -> dict[str, str]:
    """A portal of each gateway that other machines reach."""
    return {
        one.gateway: portal
        for one in record.gateways
        for portal in one.portals
        if not rules.is_local_portal(portal)
    }
