# SPDX-License-Identifier: BSD-3-Clause
"""Marks a volume that an import, restore, move or transfer fills, and recognizes that operation."""

from gateway.proto import nameserver2_pb2 as ns
from gateway.unfinished import PART, REPLICATION, is_reserved, operation_of

TEXT_MAX = 128


def mark(info: ns.FileInfo, wanted: ns.Unfinished | None) -> None:
    """Sets the mark, or removes it if ``wanted`` names no operation; ``info`` is changed."""
    info.ClearField("unfinished")
    if wanted is not None and wanted.operation:
        info.unfinished.operation = wanted.operation[:TEXT_MAX]
        info.unfinished.name = info.fileName
        if wanted.pid:
            info.unfinished.pid = wanted.pid


def is_owned(info: ns.FileInfo, file_id: int) -> bool:
    """Whether a request comes from the volume's operation, which proves that by giving the ID."""
    return file_id == info.id and is_reserved(info)


def note_snapshot(info: ns.FileInfo, name: str) -> None:
    """A replica is finished with its first complete snapshot; ``info`` is changed."""
    if operation_of(info) == REPLICATION and PART not in name:
        mark(info, None)
