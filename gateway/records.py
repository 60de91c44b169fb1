# SPDX-License-Identifier: BSD-3-Clause
"""Converts to and from the MDS's messages. Unlike the client, it does not import gRPC."""

import os
from dataclasses import dataclass, field
from datetime import UTC, datetime

from gateway.errors import InvalidArgumentError
from gateway.proto import moves_pb2 as mv
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.endpoint import written
from gateway.unfinished import REPLICATION, ROLLBACK, operation_of, rewrite_of

PAGE = 1000
"""Entries of a folder that one call lists: as many as a server tells at once."""


@dataclass(frozen=True, slots=True)
class Volume:
    """A volume or folder as the metadata server knows it; sizes in bytes."""

    name: str
    id: int
    owner: str
    is_folder: bool
    size: int
    allocated: int
    created: datetime
    epoch: int
    stripe_unit: int
    stripe_count: int
    uuid: bytes
    original_path: str
    """In the recycle bin: where it was."""
    is_being_purged: bool
    pool: str = ""
    segment_size: int = 0
    chunk_size: int = 0
    is_snapshot: bool = False
    schedule: ns.SnapshotSchedule | None = None
    """Of the snapshots that the server takes of it by itself."""
    is_clone: bool = False
    """It may lack data that its parent has."""
    parent: str = ""
    """Of a clone: what the snapshot was called from which it was made."""
    moving_to: str = ""
    """The pool to which the volume is being moved."""
    is_move_copy: bool = False
    """It is the incomplete copy of a volume that is being moved."""
    may_be_torn: bool = False
    """Of a snapshot, as in Snapshot."""
    is_pending: bool = False
    """Of a snapshot, as in Snapshot."""
    limits: tuple[ns.ThrottleParams, ...] = field(default=(), hash=False)
    inherited_limits: int = 0
    """As FileInfo.inheritedLimits."""
    unfinished: str = ""
    """The operation that has yet to complete the volume; see gateway.unfinished."""
    link: ns.RbdLink | None = field(default=None, hash=False)
    """The Ceph image that holds the data."""
    partial_rollback: bool = False
    block_size: int = 0
    """The logical block size for iSCSI hosts; 0: none has been chosen."""
    rewrite: str = ""
    """The operation that has yet to replace the volume's content; see gateway.unfinished."""
    held: tuple[str, ...] = ()
    """Why the volume is held; see gateway.held."""
    rewrite_source: str = ""
    """With `rewrite`: the snapshot or backup that it copies, as it was named at the start."""
    promoted_from: str = ""
    """The snapshot of a replica from which it was cloned, also after a flatten or a move."""
    deleted: datetime | None = None
    """Only a search of the recycle bin sets this and `expires`."""
    expires: datetime | None = None

    @property
    def is_read_only(self) -> bool:
        """It is a snapshot, or a link to one."""
        return self.is_snapshot or (self.link is not None and self.link.HasField("snapshotId"))

    @classmethod
    def of(cls, info: ns.FileInfo) -> Volume:
        move = mv.MoveRecord.FromString(info.move)
        return cls(
            name=info.fileName,
            id=info.id,
            owner=info.owner,
            is_folder=info.fileType == ns.INODE_DIRECTORY,
            size=info.length,
            allocated=info.allocatedBytes,
            created=datetime.fromtimestamp(info.ctime / 1e6, UTC),
            epoch=info.epoch,
            stripe_unit=info.stripeUnit,
            stripe_count=info.stripeCount,
            uuid=info.uuid,
            original_path=info.originalFullPathName,
            is_being_purged=info.fileStatus == ns.kFileDeleting,
            pool=info.poolset,
            segment_size=info.segmentSize,
            chunk_size=info.chunkSize,
            is_snapshot=info.fileType == ns.INODE_SNAPSHOT_PAGEFILE,
            schedule=info.snapshotSchedule if info.HasField("snapshotSchedule") else None,
            is_clone=info.clone and info.HasField("cloneSource"),
            parent=info.cloneSource if info.clone else "",
            moving_to=move.pool if move.copy_id else "",
            is_move_copy=bool(move.source_id),
            limits=tuple(info.throttleParams.throttleParams),
            inherited_limits=info.inheritedLimits,
            unfinished=operation_of(info),
            link=info.link if info.HasField("link") else None,
            partial_rollback=rewrite_of(info) == ROLLBACK,
            rewrite=rewrite_of(info),
            held=tuple(info.held),
            promoted_from=info.promotedFrom,
            rewrite_source=info.rewrite.source,
            block_size=info.logicalBlockSize,
            may_be_torn=info.mayBeTorn,
            is_pending=info.pending,
            deleted=datetime.fromtimestamp(info.deletedS, UTC) if info.deletedS else None,
            expires=datetime.fromtimestamp(info.expiresS, UTC) if info.expiresS else None,
        )


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot of a volume; ``path`` is "/volume@name"."""

    path: str
    name: str
    number: int
    size: int
    created: datetime
    uuid: bytes
    is_pending: bool
    """A client that writes the volume has not said yet that it knows of the snapshot: what it
    writes may still become a part of it."""
    is_protected: bool
    is_being_deleted: bool
    is_suspect: bool
    """Some of its data may be gone, and what has changed since cannot be told."""
    may_be_torn: bool = False
    """A writer could not be paused, so it may hold a write without an earlier one of another
    client."""

    @classmethod
    def of(cls, info: ns.FileInfo, volume: str) -> Snapshot:
        name = info.fileName.rpartition("@")[2] if "@" in info.fileName else str(info.seqNum)
        return cls(
            path=f"{volume}@{name}",
            name=name,
            number=info.seqNum,
            size=info.length,
            created=datetime.fromtimestamp(info.ctime / 1e6, UTC),
            uuid=info.uuid,
            is_pending=info.pending,
            is_protected=info.isProtected,
            is_being_deleted=info.fileStatus == ns.kFileDeleting,
            is_suspect=info.suspect,
            may_be_torn=info.mayBeTorn,
        )


def mark(operation: str) -> ns.Unfinished | None:
    """Reserves a volume for this process. Any process may resume the transfer to a replica."""
    pid = None if operation == REPLICATION else os.getpid()
    return ns.Unfinished(operation=operation, pid=pid) if operation else None


def describe_client(client: ns.ClientInfo) -> str:
    """Who has a volume open, and from where; CurveBS's clients do not say which program it is."""
    address = written(client.ip, client.port) if client.port else client.ip
    process = client.process
    if not process.program:
        return address
    served = "NBD client through " * (process.servesNbd or process.program == "nbdkit")
    return f"{served}{process.program} (pid {process.pid}) on {process.host}, {address}"


def check_range(what: str, value: int) -> None:
    if not 0 <= value < 1 << 64:
        raise InvalidArgumentError(f"the {what} is out of range", context={what: value})
