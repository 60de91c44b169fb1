# SPDX-License-Identifier: BSD-3-Clause
"""The requests on snapshots that several features make."""

from __future__ import annotations

import secrets
from collections.abc import Sequence

from gateway.base.capabilities import Capability
from gateway.base.session import Session
from gateway.errors import InvalidArgumentError, NotFoundError
from gateway.proto import nameserver2_pb2 as ns
from gateway.records import Snapshot
from gateway.volumes import namespace
from gateway.volumes.names import MARK, volume_path

CONFIRM_S = 10
"""A snapshot stays pending if the volume's writer has not confirmed it in this time."""


def create(session: Session, name: str) -> Snapshot:
    """Creates "volume@name". Without a name, the snapshot's number becomes its name."""
    return create_group(session, [name])[0]


def create_group(session: Session, names: Sequence[str]) -> list[Snapshot]:
    """Creates snapshots at one point in time, or none. Of several, none is pending."""
    paths = [volume_path(name) for name in names]
    request = ns.CreateSnapShotRequest(
        fileName=paths[0], others=paths[1:], token=1 + secrets.randbits(63), waitMs=1000 * CONFIRM_S
    )
    reply = session.call(request, wait_s=CONFIRM_S)
    return [
        Snapshot.of(info, f"{path.rpartition('/')[0]}/{info.fileName.rpartition(MARK)[0]}")
        for path, info in zip(paths, [reply.snapShotFileInfo, *reply.others], strict=True)
    ]


def of_volume(session: Session, name: str) -> list[Snapshot]:
    """A volume's snapshots, oldest first, including those that are being deleted."""
    request = ns.ListSnapShotFileInfoRequest(fileName=name)
    if Capability.SNAPSHOTS not in session.capabilities:
        # CurveBS lists only the given numbers. A volume has at most one snapshot, its latest.
        request.seq.append(session.call(ns.GetFileInfoRequest(fileName=name)).fileInfo.seqNum - 1)
    reply = session.call(request)
    return [Snapshot.of(info, volume_path(name)) for info in reply.fileInfo]


def find(session: Session, name: str) -> Snapshot:
    """The snapshot "volume@name"."""
    path = volume_path(name)
    volume, mark, own = path.rpartition(MARK)
    if not mark:
        raise InvalidArgumentError(
            "expected a snapshot, not a volume",
            context={"path": path},
            hint=f"specify the snapshot as {path}@NAME",
        )
    session.capabilities.require(Capability.SNAPSHOTS, "this use of a snapshot")
    found = [s for s in of_volume(session, volume) if s.name == own and not s.is_being_deleted]
    if not found:
        namespace.get(session, path)  # raises the MDS's own error, unless it was just created
        raise NotFoundError(f"snapshot {path} does not exist")
    return found[0]
