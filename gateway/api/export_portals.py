# SPDX-License-Identifier: BSD-3-Clause
"""Refuses an export before it is recorded if a running gateway could not serve its portal."""

import contextlib
import time
from collections.abc import Collection, Sequence

from gateway.api import export_floating, gateway_portals
from gateway.api.export_confirmation import PATIENCE_S
from gateway.base.session import Session
from gateway.errors import InvalidArgumentError, UnsupportedError
from gateway.iscsi import rules
from gateway.iscsi.all_gateways import parse_network
from gateway.iscsi.listeners import refusal
from gateway.proto.export_pb2 import CheckPortalsRequest, PortalCheck
from gateway.proto.iscsi_pb2 import ExportRecord

WAIT_S = 2.0
"""How long the MDS waits for the gateways."""

type Portal = tuple[str, str]
"""A gateway, and one of its portals."""


def check_change(session: Session, old: ExportRecord, new: ExportRecord) -> None:
    """Raises BusyError if a new portal cannot be served, or if a volume joins a target that can
    serve none. A portal that has failed since it was set does not block other changes."""
    portals, before = _portals(new), _portals(old)
    added = portals - before
    gains_lun = len(new.luns) > len(old.luns)
    problems = _problems(session, portals if gains_lun else added, floating=bool(new.floating))
    for portal, problem in sorted(problems.items()):
        if portal in added or problems.keys() == portals:
            raise refusal(*portal, problem)


def check_planned(
    session: Session,
    *,
    gateway: str | None,
    portals: Sequence[str] | None,
    network: str | None,
    floating: str | None,
) -> list[str]:
    """As `check_change`, for a new target whose volume may not exist yet. Returns the portals."""
    record = ExportRecord(floating=floating)
    if floating:
        chosen = export_floating.choose(session, record, floating).portals
    elif network:
        chosen = gateway_portals.of_cluster(session).choose(record, parse_network(network)).portals
    elif gateway and portals:
        chosen = {gateway: tuple(map(rules.check_portal, portals))}
    else:
        raise InvalidArgumentError("give a gateway and a portal, a network or a floating address")
    for name, some in chosen.items():
        record.gateways.add(gateway=name, portals=some)
    check_change(session, ExportRecord(), record)
    return sorted({portal for _, portal in _portals(record)})


def _portals(record: ExportRecord) -> set[Portal]:
    return {(entry.gateway, portal) for entry in record.gateways for portal in entry.portals}


def _problems(
    session: Session, portals: Collection[Portal], *, floating: bool
) -> dict[Portal, str]:
    """A gateway that is down or runs 0.7.0 reports none."""
    checks = [PortalCheck(gateway=g, portal=portal, floating=floating) for g, portal in portals]
    found: dict[Portal, str] = {}
    deadline = time.monotonic() + PATIENCE_S
    with contextlib.suppress(UnsupportedError):  # an MDS of 0.7.0
        while checks and time.monotonic() < deadline:
            answers = session.call(CheckPortalsRequest(checks=checks), wait_s=WAIT_S).checks
            found |= {(one.gateway, one.portal): one.problem for one in answers if one.problem}
            checks = [one for one in answers if not one.HasField("problem")]
    return found
