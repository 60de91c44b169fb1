# SPDX-License-Identifier: BSD-3-Clause
"""Finds the restores that were interrupted, also before the MDS has noticed that."""

import socket
from collections.abc import Iterator, Sequence

from gateway.health.condition import VolumeCondition, describe_restore
from gateway.health.status import WaitingRestore
from gateway.proto import cluster_pb2 as cl
from gateway.rpc.endpoint import Endpoint
from gateway.unfinished import BACKUP_SOURCE

_PROBE_S = 0.5


def waiting(report: cl.ClusterStatusResponse) -> tuple[WaitingRestore, ...]:
    """The incomplete restores that no process is working on."""
    idle = {facts.volume for facts in report.conditions.volumes if facts.is_idle}
    return tuple(
        WaitingRestore(one.volume, one.source.removeprefix(BACKUP_SOURCE))
        for one in report.restores
        if one.volume in idle or not _is_running(one, report)
    )


def has_port(report: cl.ClusterStatusResponse, path: str) -> bool:
    """Whether the restore of a volume has served its missing data over TCP."""
    return any(one.volume == path and not one.ip.startswith("unix:") for one in report.restores)


def warnings(
    restores: Sequence[WaitingRestore], conditions: Sequence[VolumeCondition]
) -> Iterator[tuple[str, str]]:
    """Yields the restores that no condition reports, with their hints."""
    reported = {problem.what for one in conditions for problem in one.condition.problems}
    described = (describe_restore(one.volume, one.backup) for one in restores)
    return (parts for parts in described if parts[0] not in reported)


def _is_running(restore: cl.RestoreStatus, report: cl.ClusterStatusResponse) -> bool:
    """The restoring process has the volume open for reading, and listens at its address.

    The session alone proves nothing: it can be another client's, and outlives a killed process.
    """
    hosts = {s.process.host for s in report.sessions if s.volume == restore.volume and not s.writes}
    is_unix = restore.ip.startswith("unix:")
    endpoint = Endpoint(path=restore.ip[5:]) if is_unix else Endpoint(restore.ip, restore.port)
    if not hosts or (endpoint.is_local and socket.gethostname() not in hosts):
        return bool(hosts)
    try:
        if is_unix:
            with socket.socket(socket.AF_UNIX) as probe:
                probe.settimeout(_PROBE_S)
                probe.connect(endpoint.path)
        else:
            socket.create_connection((endpoint.host, endpoint.port), _PROBE_S).close()
    except OSError as error:  # other errors can be a firewall or a lack of permission
        return not isinstance(error, ConnectionRefusedError | FileNotFoundError)
    return True
