# SPDX-License-Identifier: BSD-3-Clause
"""Derives the state of a LUN's paths from the reports of the iSCSI gateways. Pure."""

from collections.abc import Callable, Mapping

from gateway.proto.conditions_pb2 import LunFacts
from gateway.proto.export_pb2 import GatewayReport
from gateway.proto.iscsi_pb2 import ExportLun, ExportRecord, GatewayPortals

SILENCE_S = 15
"""A running gateway reports every 5 s."""
LOGIN_S = 10
"""A multipath host has this long to log in to its other gateways, and they to report it."""
ACTIVE, STANDBY, DOWN = "active", "standby", "down"
REPORTS = "reports: "
"""Precedes the error of a gateway that is running."""
STRANDS = "is active, but has no session of "
SHARES = "has the floating address together with "

Targets = Mapping[str, Mapping[str, GatewayReport.Target]]
"""The targets of each running gateway, by gateway and IQN."""


def is_replaced(gateway: str, record: ExportRecord, active_gateway: str | None) -> bool:
    """Whether another gateway has taken a LUN over. A killed gateway cannot report that."""
    return any(gateway != other.gateway == active_gateway for other in record.gateways)


def describe(
    record: ExportRecord, lun: ExportLun, targets: Targets, active_gateway: Callable[[], str]
) -> LunFacts:
    """`active_gateway` reads the LUN's shared state, which decides between conflicting reports."""
    paths = [_path(record.iqn, lun.lun, entry, targets) for entry in record.gateways]
    volume = "/" + lun.volume.removeprefix("/")
    if record.floating:
        _follow_address(record, paths, targets)
        return LunFacts(volume=volume, paths=paths, floating=record.floating)
    active = [path for path in paths if path.state == ACTIVE]
    assumed = {path.gateway for path in active if not targets[path.gateway][record.iqn].luns}
    if (len(active) > 1 or assumed) and not lun.read_only:
        successor = active_gateway()
        for path in (path for path in active if is_replaced(path.gateway, record, successor)):
            if path.gateway in assumed:
                path.state = STANDBY
            else:
                path.state, path.problem = DOWN, f"has not reported since {successor} took over"
    if stranded := _stranded(record.iqn, paths, targets):
        host, gateway = min(stranded.items())
        others = f" and {len(stranded) - 1} more" if len(stranded) > 1 else ""
        for path in (path for path in paths if path.state == ACTIVE):
            path.state = DOWN
            path.problem = f"{STRANDS}{host} (logged in at {gateway}){others}"
    return LunFacts(volume=volume, paths=paths)


def holders(record: ExportRecord, targets: Targets) -> list[str]:
    """The gateways that have the floating address. A dead one's last report still claims it, so
    an earlier holder counts only if one of the two has seen the other with the address."""
    found = {g.gateway: targets.get(g.gateway, {}).get(record.iqn) for g in record.gateways}
    held = {name: one for name, one in found.items() if one is not None and one.HasField("held_s")}
    rivals = {n for name, one in held.items() if one.rival in held for n in (name, one.rival)}
    return sorted(rivals) or sorted(held, key=lambda name: held[name].held_s)[:1]


def _follow_address(record: ExportRecord, paths: list[LunFacts.Path], targets: Targets) -> None:
    """The holder serves, because a login activates its LUN."""
    names = holders(record, targets)
    for path in (path for path in paths if path.state != DOWN):
        if path.gateway not in names:
            path.state = STANDBY
        elif others := [name for name in names if name != path.gateway]:
            path.state, path.problem = DOWN, SHARES + ", ".join(others)
        else:
            path.state = ACTIVE


def _stranded(iqn: str, paths: list[LunFacts.Path], targets: Targets) -> dict[str, str]:
    """The hosts that are logged in, but at no active gateway, each with one of its gateways."""
    served: set[str] = set()
    waiting: dict[str, str] = {}
    for path in paths:
        if (target := targets.get(path.gateway, {}).get(iqn)) is None:
            continue
        sessions = target.logins.sessions
        if path.state != ACTIVE:
            settled = (s for s in sessions if s.age_s >= LOGIN_S or not s.HasField("age_s"))
            waiting |= {session.initiator: path.gateway for session in settled}
        elif target.HasField("logins"):
            # The other gateway may not have reported yet that a host has left it too.
            served.update((session.initiator for session in sessions), target.logins.departed)
        else:
            return {}
    return {host: gateway for host, gateway in waiting.items() if host not in served}


def _path(iqn: str, number: int, entry: GatewayPortals, targets: Targets) -> LunFacts.Path:
    def path(state: str, problem: str | None = None) -> LunFacts.Path:
        return LunFacts.Path(gateway=entry.gateway, state=state, problem=problem)

    if entry.gateway not in targets:
        return path(DOWN, "is not running, or cannot reach the MDS")
    if (target := targets[entry.gateway].get(iqn)) is None:
        return path(DOWN, "has not set up the target")
    state = next((lun.state for lun in target.luns if lun.lun == number), DOWN)
    reason = REPORTS + target.reason if target.reason else "has not set up the LUN"
    if state not in (ACTIVE, STANDBY) or not target.open_portals:
        return path(DOWN, reason)
    lacks_portal = not target.serving and target.open_portals < len(entry.portals)
    return path(state, reason if lacks_portal else None)
