# SPDX-License-Identifier: BSD-3-Clause
"""Groups a cluster's services and disks by machine. Pure."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from gateway.health import switch_off
from gateway.health.status import Chunkserver, Daemon
from gateway.health.switch_off import Survey
from gateway.rpc.endpoint import Endpoint, host_of, parse_endpoint


@dataclass(frozen=True, slots=True)
class Service:
    """A daemon of a machine."""

    kind: str
    """One of etcd, mds, chunkserver, fs and iscsi."""
    name: str
    """Its address, ID or gateway name."""
    state: str
    running: bool
    version: str | None
    needs_restart: bool


@dataclass(frozen=True, slots=True)
class Machine:
    """A machine that runs services of the cluster. Sizes are in bytes."""

    name: str
    state: str
    """One of online, degraded (a service is down, or a disk is impaired) and offline."""
    version: str | None
    """Of its running services. Several are separated by commas."""
    needs_restart: bool
    used: int
    capacity: int
    can_switch_off: bool
    obstacles: tuple[str, ...]
    """What would stop working without the machine."""
    services: tuple[Service, ...]
    disks: tuple[Chunkserver, ...]

    @property
    def is_use_known(self) -> bool:
        return all(one.is_use_known for one in self.disks if one.needed)


def describe(survey: Survey) -> list[Machine]:
    """The machines by name."""
    names, found = _Names(survey), defaultdict(list)
    daemons = {(one.kind, one.name): one for one in survey.status.daemons}
    for kind, name, address, state, running in _services(survey):
        daemon = daemons.get((kind, name)) if running else None
        version, is_outdated = (daemon.version, daemon.needs_restart) if daemon else (None, False)
        machine = names.of(kind, name, address, daemons.get((kind, name)))
        found[machine].append(Service(kind, name, state, running, version, is_outdated))
    return [_machine(name, found[name], survey, names) for name in sorted(found)]


def _services(survey: Survey) -> Iterator[tuple[str, str, str, str, bool]]:
    """The kind, name, address and state of each service, and whether it runs."""
    status = survey.status
    for member in status.etcd:
        address = member.address.rpartition("/")[2]
        yield "etcd", member.address, address, member.problem or "online", not member.problem
    for server in status.metadata_servers:
        state = "offline" if server.problem else server.state
        yield "mds", server.address, server.address, state, not server.problem
    for disk in status.chunkservers:
        running = disk.online and not disk.disk_error
        yield "chunkserver", str(disk.id), disk.address, disk.condition, running
    for one in status.file_services:
        yield "fs", one.address, one.address, one.state, one.state != "offline"
    reporting = {one.gateway: "" for one in survey.gateways}
    portals = {
        g.gateway: str(Endpoint(host=g.address, port=parse_endpoint(portal).port))
        if g.address
        else portal
        for e in survey.exports
        for g in e.gateways
        for portal in g.portals
    }
    for name, portal in (reporting | portals).items():
        yield "iscsi", name, portal, "online" if name in reporting else "offline", name in reporting


class _Names:
    """A machine has the name that its chunkservers give it, or else its host name or address."""

    def __init__(self, survey: Survey) -> None:
        status = survey.status
        self._disks = {str(one.id): one.server for one in status.chunkservers}
        hosts = [(one.kind, one.name, one.host) for one in status.daemons if one.host]
        meanings = defaultdict(set)
        for disk in status.chunkservers:
            if disk.address:
                meanings[host_of(disk.address)].add(disk.server)
        for kind, name, host in hosts:
            if kind == "chunkserver" and name in self._disks:
                meanings[host].add(self._disks[name])
        self._aliases = {alias: min(names) for alias, names in meanings.items() if len(names) == 1}
        for member in status.etcd:
            if member.witness:
                self._aliases[host_of(member.address.rpartition("/")[2])] = member.witness
        for kind, name, host in hosts:
            if kind == "mds":
                self._aliases.setdefault(host_of(name), self.of_host(host))

    def of_host(self, host: str) -> str:
        return self._aliases.get(host, host)

    def of(self, kind: str, name: str, address: str, daemon: Daemon | None) -> str:
        if kind == "chunkserver":
            return self._disks[name]
        host = daemon.host if daemon else None
        if kind == "iscsi":  # its portals can be on another network
            return self.of_host(host) if host else self._aliases.get(host_of(address), name)
        ip = host_of(address)
        return self._aliases.get(ip) or self.of_host(host or ip or "localhost")


def _machine(name: str, services: Sequence[Service], survey: Survey, names: _Names) -> Machine:
    disks = tuple(one for one in survey.status.chunkservers if one.server == name)
    unneeded = {("chunkserver", str(one.id)) for one in disks if not one.needed}
    running = [one.running for one in services if (one.kind, one.name) not in unneeded]
    found = switch_off.obstacles(survey, [(one.kind, one.name) for one in services])
    obstacles = [one.what for one in found]
    # NBD has no second path. The volumes of file systems are shared by all their mounts.
    sessions = (one for one in survey.status.sessions if names.of_host(one.host or "") == name)
    opened = {one.volume for one in sessions if one.program != "tgtd"}
    if volumes := sorted(one for one in opened if not one.startswith("/filesystems/")):
        obstacles.append(f"NBD clients or other programs on it use {switch_off.listed(volumes)}")
    is_well = all(running) and not any(one.is_impaired for one in disks)
    return Machine(
        name=name,
        state="offline" if not any(running) else "online" if is_well else "degraded",
        version=", ".join(sorted({one.version for one in services if one.version})) or None,
        needs_restart=any(one.needs_restart for one in services),
        used=sum(one.used for one in disks if one.needed),
        capacity=sum(one.capacity for one in disks if one.needed),
        can_switch_off=not obstacles,
        obstacles=tuple(obstacles),
        services=tuple(services),
        disks=disks,
    )
