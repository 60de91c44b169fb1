# SPDX-License-Identifier: BSD-3-Clause
"""Which faults follow from planned work, and therefore raise no alert (decision 116). Pure."""

from gateway.health import pairs
from gateway.health.scrub import iso_time
from gateway.health.status import PlannedStop, Status
from gateway.proto import conditions_pb2 as co
from gateway.rpc.endpoint import host_of

_OF_REDUNDANCY = ("copysets have a missing", "grants of ", "replicas of ")
"""The beginnings of keys that name no machine. Any other cause has a fault of its own."""
_OF_SITE = (
    *("copysets serve no IO", "sole copy of ", "zones", "placement", "volume: not_served "),
    *("the cluster is stopped", "volume: no_standby", "network: "),
    *("file service", "the health of the file systems"),
)
_KINDS = {co.PlannedStop.SHUTDOWN: "shutdown", co.PlannedStop.MAINTENANCE: "maintenance"}


def describe(stop: co.PlannedStop) -> PlannedStop:
    return PlannedStop(
        machine=stop.machine or None,
        kind=_KINDS.get(stop.kind, "cluster stop"),
        until=iso_time(stop.until_s) or "",
        returned=stop.returned,
        overdue=stop.overdue,
        hosts=tuple(stop.hosts),
    )


def sentence(stop: PlannedStop) -> str:
    """What the status says about it."""
    until = pairs.shown(stop.until)
    if stop.overdue:
        return f"the cluster is stopped, and was expected back by {until}"
    if stop.machine is None:
        what = f"the cluster is {'starting' if stop.returned else 'stopped'}"
    elif stop.returned:
        what = f"{stop.machine} is back, and may still be catching up"
    else:
        what = (
            f"{stop.machine} {'was shut down' if stop.kind == 'shutdown' else 'is in maintenance'}"
        )
    return f"{what}; that raises no alert until {until}"


def is_site_stopped(status: Status) -> bool:
    return any(one.machine is None and not one.returned for one in status.planned)


def explains(status: Status, key: str) -> bool:
    """Whether planned work accounts for the fault with this key (see faults.Problem)."""
    stops = [one for one in status.planned if not one.overdue]
    if not stops:
        return False
    is_site = any(one.machine is None for one in stops)
    if key.startswith(_OF_REDUNDANCY) or (is_site and key.startswith(_OF_SITE)):
        return True
    names = {name for one in stops for name in (one.machine, *one.hosts)}
    if key == "volume: no_standby":
        problems = (one for v in status.volume_conditions for one in v.condition.problems)
        return names.issuperset(name for one in problems for name in one.gateways)
    if key.startswith("network: "):
        return not names.isdisjoint(key.removeprefix("network: ").split(" and "))
    for pool in status.pools:
        for one in pool.sole_copies:
            if key == pairs.sole_copy_key(pool, one):
                return one.online and names.issuperset(one.outdated)
    away = {name for one in stops if not one.returned for name in (one.machine, *one.hosts)}
    machine = _machine_of(status, key)
    return machine is not None and (is_site or machine in away)


def _machine_of(status: Status, key: str) -> str | None:
    """The name or address of the machine, if the fault is that it or a service does not answer."""
    kind, _, name = key.partition(" ")
    if kind in ("silent", "route", "self-check"):
        return next((one.server for one in status.chunkservers if str(one.id) == name), None)
    if kind in ("mds", "etcd"):
        return host_of(name.rpartition("//")[2])
    return name if kind == "machine" else None
