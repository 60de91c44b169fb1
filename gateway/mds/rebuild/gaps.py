# SPDX-License-Identifier: BSD-3-Clause
"""Names the volumes of which neither the descriptions nor the chunks tell everything."""

from __future__ import annotations

from gateway.mds.rebuild.inventory import Knowledge
from gateway.mds.rebuild.result import LOST, Result, some
from gateway.mds.store import Transaction
from gateway.mds.volumes import layout, segments, snapshots, tree
from gateway.proto import nameserver2_pb2 as ns


def name_volumes(txn: Transaction, known: Knowledge, result: Result) -> None:
    """What is unknown follows from the state alone, so a repeated recovery names it again."""
    for file_id, (path, info) in tree.volumes(txn).items():
        if info.fileStatus == ns.kFileDeleting:
            result.volumes.pop(file_id, None)
            continue
        if info.fileName.replace("-again", "") == f"recovered-{file_id}":
            result.name(file_id, path, *LOST)
        elif known.outdated and not known.described:
            result.name(file_id, path, "changes")
        if known.unlisted and any(
            (segment.logical_pool_id, copyset_id) in known.unlisted
            for _, segment in segments.of_volume(txn, file_id)
            for _, copyset_id in layout.unpack(segment)
        ):
            result.name(file_id, path, "data")
    if known.outdated and not known.described:
        result.unknown.append(
            "the latest changes to volumes and iSCSI exports: no chunkserver has current "
            "descriptions, so check the exports and each volume that is named here"
        )


def suspect_snapshots(txn: Transaction, result: Result) -> None:
    """Chunks do not know which of them have been deleted since: they have forgotten these."""
    found = snapshots.suspect_all(txn)
    for file_id, (path, _) in sorted(tree.by_id(txn, found).items()):
        result.name(file_id, path, "snapshots")
        result.unknown.append(
            f"{path}: which snapshots were deleted after the backup and lack data: "
            f"{some(found[file_id])}"
        )
