# SPDX-License-Identifier: BSD-3-Clause
"""The sessions and reservations of an exported volume, as the MDS knows them."""

from dataclasses import dataclass, field
from datetime import datetime

from gateway.api import export_state
from gateway.api.export_state import Export
from gateway.base.session import Session
from gateway.client._requests import logins_request
from gateway.errors import BusyError, InvalidArgumentError
from gateway.proto.iscsi_pb2 import Host, LunState, ReservationState

_RESERVATION_TYPES = {
    1: "write exclusive",
    3: "exclusive access",
    5: "write exclusive, registrants only",
    6: "exclusive access, registrants only",
    7: "write exclusive, all registrants",
    8: "exclusive access, all registrants",
}
_HELD_BY_ALL = (7, 8)


@dataclass(frozen=True, slots=True)
class RefusedLogin:
    """A recent login that a target refused."""

    iqn: str
    time: str
    initiator: str
    address: str
    reason: str


@dataclass(frozen=True, slots=True)
class GatewaySession:
    """An initiator's session on one gateway."""

    gateway: str
    initiator: str
    address: str
    chap_user: str | None = None
    chap_outdated: bool = False
    """Its account has been changed or removed, so its next login may be refused."""


@dataclass(frozen=True, slots=True)
class Registration:
    """A persistent reservation key, in hexadecimal. An initiator registers once for each path."""

    initiator: str
    key: str
    holder: bool


@dataclass(frozen=True, slots=True)
class LunHost:
    """A host that has used the volume and has not logged out."""

    initiator: str
    connected: bool
    outdated: bool
    """Another writer has changed the volume, so the host is refused until it logs out."""


@dataclass(frozen=True, slots=True)
class ExportConnections:
    """Who uses an exported volume. Sessions belong to its target, which may have other volumes."""

    volume: str
    export: Export
    sessions: tuple[GatewaySession, ...]
    refused: tuple[RefusedLogin, ...]
    """Oldest first."""
    unknown: tuple[str, ...]
    """The gateways whose sessions are not known."""
    registrations: tuple[Registration, ...]
    reservation: str | None
    """The type of the reservation, in words."""
    revision: int = field(default=0, compare=False)
    """It grows with each change of the target's settings, LUNs or gateways."""
    hosts: tuple[LunHost, ...] = ()


def describe(session: Session, path: str) -> ExportConnections:
    """Asks only the MDS, which applies the caller's role and scope."""
    reply = session.call(logins_request(path))
    entry = export_state.find_export(reply.exports, path)
    [export] = export_state.describe(session, [entry], None, reply.gateways)
    known = {gateway.gateway for gateway in export.gateways if gateway.sessions is not None}
    logins = {
        report.gateway: target.logins
        for report in reply.gateways
        for target in report.targets
        if report.gateway in known and target.iqn == export.iqn
    }
    refused = [
        RefusedLogin(export.iqn, login.time, login.initiator, login.address, login.reason)
        for name in sorted(logins)
        for login in logins[name].refused
    ]
    shared = _lun_state(session, path)
    state = shared.reservations
    return ExportConnections(
        volume=path,
        export=export,
        sessions=tuple(
            GatewaySession(
                name, found.initiator, found.address, found.chap_user or None, found.chap_outdated
            )
            for name in sorted(logins)
            for found in logins[name].sessions
        ),
        refused=tuple(sorted(refused, key=lambda login: datetime.fromisoformat(login.time))),
        unknown=tuple(g.gateway for g in export.gateways if g.gateway not in known),
        registrations=tuple(
            Registration(
                _initiator(found.initiator_port),
                f"{found.key:#018x}",
                found.holder or state.type in _HELD_BY_ALL,
            )
            for found in state.registrations
        ),
        reservation=_reservation(state),
        revision=entry.revision,
        hosts=_hosts(shared),
    )


def reservations(session: Session, path: str) -> ReservationState:
    return _lun_state(session, path).reservations


def check_exclusive(session: Session, path: str) -> None:
    """Raises BusyError if several hosts use the volume."""
    hosts = _hosts(_lun_state(session, path))
    if len(names := [one.initiator for one in hosts if one.connected and not one.outdated]) > 1:
        raise BusyError(
            "several hosts use the volume",
            context={"volume": path, "hosts": ", ".join(names)},
            hint="disconnect all but one of them first",
        )


def _lun_state(session: Session, path: str) -> LunState:
    try:
        _, shared = session.run(lambda mds: mds.shared_state(path))
        return LunState.FromString(shared)
    except InvalidArgumentError:  # a snapshot has no shared state
        return LunState()


def _hosts(state: LunState) -> tuple[LunHost, ...]:
    return tuple(
        LunHost(one.name, one.presence == Host.LOGGED_IN, one.generation < state.hosts.generation)
        for one in state.hosts.hosts
    )


def _initiator(port: str) -> str:
    return port.rsplit(",i,", 1)[0]


def _reservation(state: ReservationState) -> str | None:
    if state.type:
        return _RESERVATION_TYPES.get(state.type, f"type {state.type}")
    return f"SCSI-2 RESERVE by {_initiator(state.reserved_by)}" if state.reserved_by else None
