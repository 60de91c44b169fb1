# SPDX-License-Identifier: BSD-3-Clause
"""Stops and starts all machines' services. site_units.py obeys on each machine (decision 116)."""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from gateway import cancellation
from gateway.api.export_state import is_running
from gateway.base.progress import NoticeCallback
from gateway.base.session import Session
from gateway.client._requests import logins_request, refresh_request
from gateway.errors import BusyError, ConfigError, DeadlineError
from gateway.health import health, outages, pairs, planned
from gateway.health.status import Status
from gateway.health.switch_off import listed
from gateway.proto.conditions_pb2 import PlannedStop
from gateway.proto.export_pb2 import ListExportsRequest, ListExportsResponse
from gateway.setup import state
from gateway.setup.systemd import START_S

STOP_S = 330
"""Longer than a chunkserver's unit may take to stop."""
_NOTICE_S = 10
_IF_STUCK = (
    "check that copygate-setup.service runs there, and is of this release; then repeat the "
    "command, or run: copygate cluster start"
)


@dataclass(frozen=True, slots=True)
class Stopped:
    until: str
    """When the stop becomes a fault that raises alerts."""
    disconnected: tuple[str, ...]
    """The hosts and programs that still used the cluster."""
    warnings: tuple[str, ...]
    """Why not every replica is current."""


def stop(session: Session, seconds: int, *, force: bool, notice: NoticeCallback) -> Stopped:
    """Returns when no chunkserver runs. It can be repeated, also after an interruption."""
    is_secured = session.status().security.has_authority  # as every cluster of setup is
    if not is_secured or not (setup := state.get(session, "cluster")).record.revision:
        raise ConfigError(
            "only a cluster of `copygate setup` can be stopped as a whole",
            hint="on each machine, stop the gateways, and then the chunkservers",
        )

    def enter(kind: PlannedStop.Kind.ValueType) -> PlannedStop:
        return session.call(PlannedStop(machine="", kind=kind, duration_s=seconds))

    def wait(what: str, find: Callable[[Status], list[str]], limit_s: float | None) -> Status:
        return _wait(session, what, lambda status: find(_still_stopped(status)), notice, limit_s)

    users: tuple[str, ...] = ()
    if setup.site_stop != PlannedStop.SITE:
        status = health.status(session)
        users = tuple(_users(session, status))
        if not force:
            _check(status, users)
        enter(PlannedStop.GATEWAYS)
        wait("the gateways to stop", lambda status: _front_ends(session, status), STOP_S)
        if not _absent(status):
            wait("all replicas to be current", _behind, None)
    until = planned.describe(enter(PlannedStop.SITE)).until
    status = wait("the chunkservers to stop", _running, STOP_S)
    return Stopped(until, users, tuple(_outdated(status)))


def start(session: Session, *, notice: NoticeCallback) -> Status:
    """Returns when the cluster is ready, and does not wait for replicas that catch up."""
    status = health.status(session)
    if all(one.machine is not None for one in status.planned):
        return status
    session.call(PlannedStop(machine="", kind=PlannedStop.SITE, returned=True))
    return _wait(session, "the services to start", _starting, notice, START_S)


def _check(status: Status, users: tuple[str, ...]) -> None:
    if users:
        raise BusyError(
            f"the cluster is in use by {'; '.join(users)}",
            hint="shut these hosts down or disconnect them; --force cuts them off",
        )
    if absent := _absent(status):
        raise BusyError(
            f"the replicas on {listed(absent)} are offline, so not all can be made current",
            hint="start them first; after --force, the other machines have the only copies",
        )


def _fresh_listing(session: Session) -> ListExportsResponse:
    """The gateways report once more, so that no recent login is missed."""
    began_s = time.monotonic()
    while True:
        elapsed_s = time.monotonic() - began_s
        listing: ListExportsResponse = session.call(refresh_request())
        ages_ms = (one.heard_ms_ago for one in filter(is_running, listing.gateways))
        if max(ages_ms, default=-1) < 1000 * elapsed_s:
            return listing
        cancellation.sleep(0.5)


def _users(session: Session, status: Status) -> Iterator[str]:
    listing = _fresh_listing(session)
    gateways = filter(is_running, listing.gateways)
    used = {target.iqn for one in gateways for target in one.targets if target.recent_hosts}
    hosts: set[str] = set()
    for record in (one.record for one in listing.exports if one.record.iqn in used):
        reports = filter(is_running, session.call(logins_request(record.luns[0].volume)).gateways)
        hosts |= {s.initiator for one in reports for t in one.targets for s in t.logins.sessions}
    yield from (f"{one} (iSCSI)" for one in sorted(hosts))
    known = {lun.volume for one in listing.exports for lun in one.record.luns}
    hidden = {one.volume for one in status.sessions if one.program == "tgtd"} - known
    yield from (f"any host of {one}, which another owner exports" for one in sorted(hidden))
    # The mounts stand for the sessions on the volumes of file systems.
    others = (s for s in status.sessions if not s.volume.startswith("/filesystems/"))
    yield from sorted({f"{s.process}, with {s.volume}" for s in others if s.program != "tgtd"})
    if mounts := sum(one.mounts or 0 for one in status.file_services):
        yield f"{mounts} mounts of file systems"


def _front_ends(session: Session, status: Status) -> list[str]:
    gateways = filter(is_running, session.call(ListExportsRequest()).gateways)
    names = [f"iSCSI gateway {one.gateway}" for one in gateways]
    services = (one for one in status.file_services if one.state in ("leads", "standby"))
    return [*names, *(f"the file metadata service at {one.address}" for one in services)]


def _absent(status: Status) -> list[str]:
    return sorted({one.server for one in status.chunkservers if one.copysets and not one.online})


def _running(status: Status) -> list[str]:
    return sorted({one.server for one in status.chunkservers if one.online})


def _behind(status: Status) -> list[str]:
    count = status.copysets.degraded + status.copysets.leaderless
    progress = f" ({status.repair})" if status.repair else ""
    return [f"{count} copysets{progress}"] if count else []


def _outdated(status: Status) -> Iterator[str]:
    for pool in status.pools:
        yield from (what for what, _, _ in pairs.faults(pool, ()))


def _starting(status: Status) -> list[str]:
    """A machine that is off keeps nobody waiting."""
    down = {one.machine for one in outages.find(status) if one.is_dead}
    names = [f"the chunkservers of {name}" for name in _absent(status) if name not in down]
    names += ["leaders of the copysets"] * bool(status.copysets.leaderless)
    names += ["the file metadata service"] * status.file_systems_wait
    return names + ["the iSCSI exports"] * bool(status.volume_problems.get("not_served"))


def _still_stopped(status: Status) -> Status:
    if not planned.is_site_stopped(status):
        raise BusyError(
            "the cluster was started meanwhile, by a command or by a machine that has booted",
            hint="repeat the command",
        )
    return status


def _wait(
    session: Session,
    what: str,
    find: Callable[[Status], list[str]],
    notice: NoticeCallback,
    limit_s: float | None,
) -> Status:
    """Until `find` names nothing."""
    began_s = due_s = time.monotonic()
    while names := find(status := health.status(session)):
        if limit_s is not None and time.monotonic() > began_s + limit_s:
            raise DeadlineError(f"waited too long for {what}: {listed(names)}", hint=_IF_STUCK)
        if time.monotonic() >= due_s:
            notice(f"waiting for {what}: {listed(names)}")
            due_s = time.monotonic() + _NOTICE_S
        cancellation.sleep(1)
    return status
