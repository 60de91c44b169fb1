# SPDX-License-Identifier: BSD-3-Clause
"""The version of each daemon, and which daemons have to be restarted after an upgrade."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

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


def warnings(daemons: Iterable[Daemon]) -> Iterator[str]:
    """Names the daemons that need a restart, if there are any."""
    if waiting := [label(daemon) for daemon in daemons if daemon.needs_restart]:
        more = f" and {len(waiting) - _NAMED} more" if len(waiting) > _NAMED else ""
        yield f"restart to run the installed version: {', '.join(waiting[:_NAMED])}{more}"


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
            is_outdated = bool(version and newest and is_older(version, newest))
            name = f"{process.program} (pid {process.pid})"
            yield Daemon("client", name, process.host or None, version, newest, is_outdated)


def is_older(version: str, other: str) -> bool:
    return _numbers(version) < _numbers(other)


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)))
