# SPDX-License-Identifier: BSD-3-Clause
"""Tells the cluster that a machine stops on purpose, or is back (decision 116)."""

import time

from gateway import cancellation
from gateway.api import machines
from gateway.api.export_state import is_running
from gateway.base.session import Session
from gateway.errors import NotFoundError, UnavailableError
from gateway.health import health, paths, planned
from gateway.health.status import PlannedStop
from gateway.proto import conditions_pb2 as co
from gateway.proto.export_pb2 import ListExportsRequest
from gateway.rpc import resolve
from gateway.rpc.endpoint import host_of

START_S = 1800
"""After that, the record of the shutdown has expired."""
HAND_OVER_S = 12
"""A standby gateway activates a LUN after two checks, which are 3 s apart."""


def maintain(session: Session, name: str, seconds: int | None) -> PlannedStop | None:
    """Puts a machine into maintenance, or ends that if `seconds` is None. Needs the role admin."""
    machine = machines.get_machine(session, name)
    addresses = [one.name for one in machine.services if one.kind in ("etcd", "mds")]
    request = co.PlannedStop(
        machine=machine.name,
        hosts=sorted({*map(_host, addresses)}),
        kind=co.PlannedStop.MAINTENANCE,
        duration_s=seconds,
        returned=seconds is None,
    )
    stop = session.call(request)
    return planned.describe(stop) if stop.until_s else None


def announce(session: Session, *, returned: bool) -> None:
    """Reports this machine's shutdown or start. A start waits for an MDS, which may boot later."""
    deadline = time.monotonic() + START_S * returned
    while True:
        try:
            return _announce(session, returned=returned)
        except NotFoundError, UnavailableError:
            if time.monotonic() >= deadline:
                raise
        cancellation.sleep(5)


def _announce(session: Session, *, returned: bool) -> None:
    status = health.describe(session.status(), "", {})
    named = [(one.server, one.address) for one in status.chunkservers if one.address]
    named += [(one.witness or _host(one.address), one.address) for one in status.etcd]
    own = [(name, _host(at)) for name, at in named if resolve.is_own(_host(at) or "127.0.0.1")]
    if not own:
        raise NotFoundError("this machine runs no chunkserver and no member of etcd")
    hosts = sorted({host for _, host in own})
    kind = co.PlannedStop.SHUTDOWN
    session.call(co.PlannedStop(machine=own[0][0], hosts=hosts, kind=kind, returned=returned))


def await_hand_over(session: Session) -> None:
    """Lets the other gateways activate their LUNs while both replicas of a pair still run.

    An activation is a write to every copyset, which this machine's replicas would otherwise miss.
    """
    if not any(pool.replicas == 2 and pool.min_replicas == 1 for pool in session.status().pools):
        return
    deadline = time.monotonic() + HAND_OVER_S
    while _has_waiting_lun(session) and time.monotonic() < deadline:
        cancellation.sleep(0.5)


def _has_waiting_lun(session: Session) -> bool:
    gateways = filter(is_running, session.call(ListExportsRequest()).gateways)
    luns = {(t.iqn, one.lun, one.state) for g in gateways for t in g.targets for one in t.luns}
    standby = ((iqn, lun) for iqn, lun, state in luns if state == paths.STANDBY)
    return any((*one, paths.ACTIVE) not in luns for one in standby)


def _host(address: str) -> str:
    return host_of(address.rpartition("//")[2])
