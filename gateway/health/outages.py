# SPDX-License-Identifier: BSD-3-Clause
"""Finds the machines whose chunkservers are all down, and what follows from that. Pure.

It uses only what the MDS knows too, so that a fault has one key in the status and in the timeline.
"""

import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from gateway.health.status import Chunkserver, Pool, Status
from gateway.rpc.endpoint import host_of


@dataclass(frozen=True, slots=True)
class Outage:
    """A machine on which no chunkserver runs."""

    machine: str
    disks: tuple[Chunkserver, ...]
    is_dead: bool
    """Nothing else on it answers either."""
    services: tuple[str, ...]
    """If it is dead: the addresses of its MDS, etcd member and file metadata services."""

    @property
    def what(self) -> str:
        count = len(self.disks)
        if not self.is_dead:
            return f"all {count} chunkservers of machine {self.machine} are down"
        disks = f" with {count} chunkserver{'s' * (count > 1)}" if count else ""
        return f"machine {self.machine}{disks} is unreachable"

    @property
    def has_one_service(self) -> bool:
        """Then the loss of its disk looks like the loss of the machine."""
        return len(self.disks) + len(self.services) == 1


def find(status: Status) -> list[Outage]:
    """Omits a lone service, unless setup has installed it: that needs no fault of its machine."""
    disks, others = defaultdict(list), defaultdict(list)
    for disk in status.chunkservers:
        if disk.needed:
            disks[disk.server].append(disk)
    names = {host_of(one.address): one.server for one in status.chunkservers if one.address}
    alive = {""}  # a Unix socket is on the machine of the MDS
    for address, answers in _services(status):
        host = host_of(address.rpartition("//")[2])
        others[names.get(host, host)].append(address)
        if answers:
            alive |= {host, names.get(host, host)}
    found = []
    for name in sorted({*disks, *others}):
        own = disks[name]
        if any(one.online or one.refused for one in own):
            continue
        is_dead = alive.isdisjoint({name, *(host_of(one.address) for one in own if one.address)})
        outage = Outage(name, tuple(own), is_dead, tuple(others[name]) if is_dead else ())
        is_whole = len(own) > 1 or any(one.given_up for one in own)
        if is_whole or (is_dead and (not outage.has_one_service or setup_path(status, own))):
            found.append(outage)
    return found


def _services(status: Status) -> Iterator[tuple[str, bool]]:
    """The address of each service that is no chunkserver, and whether it answers."""
    for server in status.metadata_servers:
        yield server.address, not server.problem
    for member in status.etcd:
        yield member.address, not member.problem or member.refuses_writes
    for service in status.file_services:
        if service.state != "unknown":
            yield service.address, service.state != "offline"


def setup_path(status: Status, disks: Sequence[Chunkserver]) -> str | None:
    """The first disk's --disk of `copygate setup`, quoted. None if it was set up by hand."""
    if status.etcd and disks and disks[0].data.endswith("/copygate"):
        return shlex.quote(disks[0].data.removesuffix("/copygate"))
    return None


def remedy(status: Status, outage: Outage) -> str:
    name = outage.machine
    if fates := {one.given_up for one in outage.disks if one.given_up}:
        then = replacement(status, outage)
        if "disk" in fates:
            then = f"when new machines have joined: copygate retire {outage.disks[0].id} --wait"
        return f"keep {name} turned off, because the cluster has continued without it; {then}"
    if not outage.is_dead:
        return f"start the chunkservers of machine {name}; if they run, check their logs"
    start = f"start machine {name}, or check its network and services; if it is lost for good,"
    return f"{start} {replacement(status, outage)}"


def replacement(status: Status, outage: Outage) -> str:
    name, count = outage.machine, len(outage.disks)
    if path := setup_path(status, outage.disks):
        return (
            "run `copygate machine token` on a server, and on its replacement: "
            f"copygate machine replace {shlex.quote(name)} --disk {path}"
        ) + f" (with one --disk for each of its {count} disks)" * (count > 1)
    return "replace it; see: copygate manual recovery"


def disks_of(outages: Iterable[Outage]) -> list[Chunkserver]:
    return [disk for outage in outages for disk in outage.disks]


def services_of(outages: Iterable[Outage]) -> set[str]:
    return {address for outage in outages for address in outage.services}


def explain_zones(outages: Iterable[Outage], pool: Pool) -> bool:
    """Whether the pool is short of zones only because these machines have been down for long."""
    lost = (one for one in disks_of(outages) if one.state == "offline" and not one.retiring)
    zones = {one.zone for one in lost if one.pool == pool.name and one.copysets}
    return 0 < pool.zones_missing <= len(zones)
