# SPDX-License-Identifier: BSD-3-Clause
"""Finds restores that are not complete.

A volume that is being restored is a clone of its backup. The MDS therefore knows the backup and
the blocks that are still missing, and any machine can resume the restore.
"""

from __future__ import annotations

import hashlib
import re
import socket
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gateway.api.names import volume_path
from gateway.api.status import WaitingRestore
from gateway.errors import ExistsError
from gateway.rpc.endpoint import Endpoint

if TYPE_CHECKING:
    from gateway.api.cluster import Cluster
    from gateway.proto import cluster_pb2 as cl

SOURCE = "backup "
"""The parent of a volume that is being restored is this text and the ID of the backup."""
_NAME_MAX = 180
"""Leaves room for the suffix in a name of 200 characters."""
_PROBE_S = 0.5


@dataclass(frozen=True, slots=True)
class Unfinished:
    """A volume whose restore is running or was interrupted."""

    path: str
    backup: str


def part_path(new: str) -> str:
    """The name of the volume `new` until a restore that is not lazy completes."""
    path = volume_path(new)
    directory, _, name = path.rpartition("/")
    return f"{directory}/{name[:_NAME_MAX]}.part-{hashlib.sha256(name.encode()).hexdigest()[:8]}"


def unfinished(cluster: Cluster, new: str) -> Unfinished | None:
    """The incomplete restore to the name `new`. Raises ExistsError if another volume has it."""
    for path in (volume_path(new), part_path(new)):
        if (volume := cluster.find(path)) is None:
            continue
        if not (volume.is_clone and volume.parent.startswith(SOURCE)):
            raise ExistsError("the volume already exists", context={"volume": path})
        return Unfinished(path, volume.parent.removeprefix(SOURCE))
    return None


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
