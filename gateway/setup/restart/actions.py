# SPDX-License-Identifier: BSD-3-Clause
"""Finds the outdated units, and restarts one of them without harm to the clients."""

import contextlib
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from gateway import cancellation, filestat
from gateway.api.machines import survey
from gateway.base.session import Session
from gateway.daemon import installation
from gateway.errors import BusyError, CopygateError, DeadlineError, UnavailableError
from gateway.health import faults, health, switch_off
from gateway.health.status import Status
from gateway.health.switch_off import ServiceId, Survey
from gateway.rpc.endpoint import host_of, written
from gateway.setup import layout, settings, state, systemd
from gateway.setup.actions import Actions, patiently, session
from gateway.setup.model import Machine
from gateway.setup.observe import configuration
from gateway.setup.restart.turn import Turn

DEFERRED = state.DIRECTORY / "restart-deferred"
"""Names the installation whose restart copygate-setup.service is to finish."""
BEFORE_S, AFTER_S = 60, 300
"""How long the cluster may be unfit before and after a restart. Catching up does not count."""
SETTLE_S = 4
"""It must stay healthy for so long, because the MDS can have reports from before the restart."""
LOGIN_S = 60
"""For the iSCSI hosts to return to a restarted gateway."""
POLL_S = 2


@dataclass(frozen=True, slots=True)
class RestartFacts:
    machine: Machine
    version: str
    """The installed one."""
    outdated: frozenset[str]
    """The running units that have started before their program was installed."""
    status: Status
    other_restarts: bool = False
    is_deferred: bool = False
    is_installed_in_future: bool = False
    lacks_settings: bool = False


def observe() -> RestartFacts:
    machine, installed_s = state.finished_machine(), installation.THIS.installed_s()

    def is_outdated(unit: str) -> bool:
        program_s = Path("/usr/bin/etcd").stat().st_ctime if unit == layout.ETCD else installed_s
        return 0 < systemd.started_s(unit) < int(program_s) <= time.time()

    def ask() -> tuple[Status, bool]:
        before = turn.other_holder()
        return health.status(mds), bool(before or turn.other_holder())

    with session("machine") as mds:
        turn = Turn(mds, machine.name)
        deadline = time.monotonic() + 5 * SETTLE_S
        status, other_restarts = patiently(ask)
        while not (status.ready or other_restarts) and time.monotonic() < deadline:
            cancellation.sleep(POLL_S)  # an interrupted run may just have restarted a service
            status, other_restarts = patiently(ask)
    return RestartFacts(
        machine,
        installation.THIS.version,
        frozenset(filter(is_outdated, systemd.active_units())),
        status,
        other_restarts,
        is_deferred(),
        is_installed_in_future=installed_s > time.time(),
        lacks_settings=settings.are_lost(state.load().applied.settings, configuration()),
    )


def degraded(status: Status, effect: str) -> CopygateError:
    return _stopped(f"{effect}, because the cluster is degraded: {_faults(status)}")


def _faults(status: Status) -> str:
    return switch_off.listed([fault.what for fault in faults.of_cluster(status)])


def _stopped(reason: str) -> CopygateError:
    hint = "correct that with `copygate status`, then run `copygate machine restart` again"
    return UnavailableError(reason, hint=hint)


def is_deferred() -> bool:
    """A later installation waits for its own command."""
    return filestat.exists(DEFERRED) and DEFERRED.read_text() == str(
        installation.THIS.installed_s()
    )


def defer(_: Actions) -> None:
    DEFERRED.write_text(str(installation.THIS.installed_s()))
    systemd.systemctl("restart", layout.FOLLOWER)


def finish(_: Actions) -> None:
    """This process can be the follower."""
    DEFERRED.unlink(missing_ok=True)
    systemd.systemctl("try-restart", "--no-block", layout.FOLLOWER)


def reload(actions: Actions, *units: str) -> None:
    """A server of Ceph images cannot do that. Only its user may decide to restart it."""
    try:
        systemd.systemctl("reload", *units)
    except CopygateError as error:
        finish(actions)
        error.hint = "all else is done; restart that unit when its clients may be disconnected"
        raise


def restart(actions: Actions, machine: Machine, unit: str) -> None:
    with session("machine") as mds:
        _Restart(actions, mds, machine, unit).run()


def services_of(unit: str, machine: Machine, found: Survey) -> list[ServiceId]:
    """What stops with a unit of this machine. Pure."""
    status, own = found.status, machine.address
    disks = {written(own, disk.port) for disk in machine.disks if disk.unit == unit}
    services = [("chunkserver", str(one.id)) for one in status.chunkservers if one.address in disks]
    if unit == layout.ETCD:
        urls = (one.address for one in status.etcd)
        services += [("etcd", url) for url in urls if host_of(url.rpartition("/")[2]) == own]
    elif unit == layout.MDS:
        services += [
            ("mds", s.address) for s in status.metadata_servers if host_of(s.address) == own
        ]
    elif unit.startswith("copygate-fs"):
        services += [("fs", s.address) for s in status.file_services if host_of(s.address) == own]
    elif unit == layout.ISCSI:
        here = (one for one in found.gateways if one.installation.host == machine.name)
        services += [("iscsi", name) for name in {machine.name, *(one.gateway for one in here)}]
    return services


class _Restart:
    def __init__(self, actions: Actions, mds: Session, machine: Machine, unit: str) -> None:
        self._mds, self._machine, self._unit = mds, machine, unit
        self._notice, self._said = actions.notice, ""
        self._turn = Turn(mds, machine.name)

    def run(self) -> None:
        try:
            before = self._await_safety()
            services = services_of(self._unit, self._machine, before)
            for obstacle in switch_off.obstacles(before, services):
                self._say(f"some clients pause meanwhile: {obstacle.what}")
            systemd.systemctl("try-restart", self._unit)
            self._await_health()
            self._await_hosts(_hosts(before, services), services)
        finally:
            self._turn.release()

    def _say(self, text: str) -> None:
        if text != self._said:
            self._notice(f"  {text}")
        self._said = text

    def _await_safety(self) -> Survey:
        """Returns with the turn, when nothing is missing that waiting could bring."""
        deadline = time.monotonic() + BEFORE_S
        while True:
            if not patiently(self._turn.take):
                self._say(f"waiting for {patiently(self._turn.other_holder) or 'another machine'}")
                deadline = time.monotonic() + BEFORE_S
            else:
                found = patiently(lambda: survey(self._mds))
                services = services_of(self._unit, self._machine, found)
                passing = [
                    o.what for o in switch_off.obstacles(found, services) if not o.is_permanent
                ]
                if found.status.ready and not passing and patiently(self._turn.take):
                    return found
                if time.monotonic() > deadline:
                    effect = f"{self._unit} is not restarted"
                    raise (
                        _stopped(f"{effect}: {passing[0]}")
                        if passing
                        else degraded(found.status, effect)
                    )
            cancellation.sleep(POLL_S)

    def _await_health(self) -> None:
        deadline, unwell_s = time.monotonic() + AFTER_S, time.monotonic()
        while True:
            cancellation.sleep(POLL_S)
            problem = "no metadata server answers"
            with contextlib.suppress(UnavailableError, BusyError, DeadlineError):
                self._turn.take()
                status = health.status(self._mds)
                problem = _faults(status)
                if _catches_up(status):
                    self._say(f"catching up: {status.repair}")
                    deadline = time.monotonic() + AFTER_S
            if not problem and time.monotonic() >= unwell_s + SETTLE_S:
                return
            if problem:
                unwell_s = time.monotonic()
                if unwell_s > deadline:
                    raise _stopped(f"after the restart of {self._unit}, {problem}")

    def _await_hosts(self, before: Mapping[str, int], services: list[ServiceId]) -> None:
        """Otherwise the restart of the next gateway could take a host's last path."""
        deadline = time.monotonic() + LOGIN_S
        while before:
            patiently(self._turn.take)
            now = _hosts(patiently(lambda: survey(self._mds)), services)
            if not (missing := [iqn for iqn, count in before.items() if now.get(iqn, 0) < count]):
                return
            if time.monotonic() > deadline:
                self._say(f"not all hosts have logged in again to {switch_off.listed(missing)}")
                return
            cancellation.sleep(POLL_S)


def _catches_up(status: Status) -> bool:
    repair, disks = status.repair, [one for one in status.chunkservers if one.needed]
    all_run = all(one.online and not one.disk_error for one in disks)
    return all_run and repair is not None and not (repair.stalls or repair.outpaced)


def _hosts(found: Survey, services: list[ServiceId]) -> dict[str, int]:
    """The number of hosts of each target in use, on the gateways among these services. Those of a
    floating address do not return."""
    gateways = (one for one in found.gateways if ("iscsi", one.gateway) in services)
    floating = {one.iqn for one in found.exports if one.floating}
    targets = (t for one in gateways for t in one.targets if t.iqn not in floating)
    return {t.iqn: t.recent_hosts for t in targets if t.recent_hosts}
