# SPDX-License-Identifier: BSD-3-Clause
"""Finds the restores that were interrupted."""

import re
import socket

from gateway.health.status import WaitingRestore
from gateway.proto import cluster_pb2 as cl
from gateway.rpc.endpoint import Endpoint
from gateway.volumes.restore_state import SOURCE, part_path

_PROBE_S = 0.5


def waiting(report: cl.ClusterStatusResponse) -> tuple[WaitingRestore, ...]:
    """The incomplete restores that no process is working on."""
    return tuple(
        WaitingRestore(one.volume, one.source.removeprefix(SOURCE))
        for one in report.restores
        if not _is_running(one, report)
    )


def describe(restore: WaitingRestore) -> tuple[str, str]:
    """A warning about the restore, and the way to resume it."""
    name = re.sub(r"\.part-[0-9a-f]{8}$", "", restore.volume)
    arguments = name if part_path(name) == restore.volume else f"{restore.volume} --lazy"
    return (
        f"volume {restore.volume} is waiting for an interrupted restore",
        f"run: copygate backup restore TARGET {restore.backup} {arguments}",
    )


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
