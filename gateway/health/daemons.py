# SPDX-License-Identifier: BSD-3-Clause
"""The version of each daemon, and which daemons have to be restarted after an upgrade."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from gateway import releases
from gateway.health.status import Daemon
from gateway.proto.cluster_pb2 import SessionStatus
from gateway.proto.daemons_pb2 import DaemonStatus, Installation

_LABELS = {"mds": "MDS", "iscsi": "iSCSI gateway", "fs": "file metadata service"}
_NAMED = 5


def describe(
    reports: Sequence[DaemonStatus], sessions: Iterable[SessionStatus], here: Installation
) -> tuple[Daemon, ...]:
    """The daemons, then the programs that have volumes open. `here` is the caller's own."""
    machines = (here, *(report.installation for report in reports))
    installed = {one.host: one.replaced_by or one.version for one in machines if one.host}
    clients = dict.fromkeys(_clients(sessions, installed))
    return (*map(_daemon, reports), *clients)


def label(daemon: Daemon) -> str:
    """The daemon in a few words, such as "chunkserver 3"."""
    return f"{_LABELS.get(daemon.kind, daemon.kind)} {daemon.name}"


def is_too_old(daemon: Daemon) -> bool:
    """A standby that tells no version is. Of other kinds it may be unknown for other reasons."""
    return releases.is_too_old(daemon.version) if daemon.version else daemon.kind == "mds"


def warnings(daemons: Sequence[Daemon]) -> Iterator[str]:
    """Names the daemons that are too old, and those that need a restart."""
    if old := [*filter(is_too_old, daemons)]:
        yield releases.refusal(each_of(old))
    if waiting := [daemon for daemon in daemons if daemon.needs_restart]:
        yield f"restart to run the installed version: {_listed(waiting)}"


def each_of(daemons: Sequence[Daemon]) -> str:
    """The daemons as the subject of a verb in the singular."""
    return "each of " * (len(daemons) > 1) + _listed(daemons)


def _listed(daemons: Sequence[Daemon]) -> str:
    more = f" and {len(daemons) - _NAMED} more" if len(daemons) > _NAMED else ""
    return ", ".join(map(label, daemons[:_NAMED])) + more


def _daemon(report: DaemonStatus) -> Daemon:
    found = report.installation
    return Daemon(
        kind=report.kind,
        name=report.name,
        host=found.host or None,
        version=found.version or None,
        installed=found.replaced_by or found.version or None,
        needs_restart=bool(found.replaced_by),
    )


def _clients(sessions: Iterable[SessionStatus], installed: Mapping[str, str]) -> Iterator[Daemon]:
    """A client knows only its own version. A daemon on its machine tells which is installed."""
    for process in (session.process for session in sessions):
        if process.program:
            version, newest = process.version or None, installed.get(process.host)
            is_outdated = bool(version and newest and releases.is_older(version, newest))
            name = f"{process.program} (pid {process.pid})"
            yield Daemon("client", name, process.host or None, version, newest, is_outdated)
