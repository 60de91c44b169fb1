# SPDX-License-Identifier: BSD-3-Clause
"""Names and holds the volumes of which neither the descriptions nor the chunks tell everything."""

from gateway.held import UNKNOWN
from gateway.mds.rebuild.inventory import Knowledge
from gateway.mds.rebuild.result import Result, some
from gateway.mds.store import Space, Transaction, get_u64
from gateway.mds.volumes import epochs, layout, segments, snapshots, tree
from gateway.proto import nameserver2_pb2 as ns


def has_later_chunk(txn: Transaction, known: Knowledge) -> bool:
    """Whether a chunk was allocated after the descriptions, which may then lack any change."""
    following = get_u64(txn, Space.COUNTERS, b"chunk_id")
    return any(layout.number_of(chunk.id) >= following for chunk in known.inventory.chunks())


def name_volumes(txn: Transaction, known: Knowledge, result: Result) -> None:
    """A repeated recovery names a volume again for as long as it is held."""
    for file_id, (path, info) in tree.volumes(txn).items():
        if info.fileStatus == ns.kFileDeleting:
            result.volumes.pop(file_id, None)
            continue
        if known.outdated and not known.described:
            result.name(file_id, path, "changes")
        if known.fork and file_id in known.fork.lost:
            result.name(file_id, path, "identity")
        if info.held or file_id in result.volumes:
            result.name(file_id, path, *info.held)
            _hold(txn, info, result)
        # This alone holds no volume: the segments are known, so their reads wait for the copyset.
        if known.unlisted and any(
            (segment.logical_pool_id, copyset_id) in known.unlisted
            for _, segment in segments.of_volume(txn, file_id)
            for _, copyset_id in layout.unpack(segment)
        ):
            result.name(file_id, path, "data")
    if known.fork:
        result.unknown.append(
            "which changes are missing: an MDS has served with outdated metadata, so there are two "
            "histories, and the recovery keeps the one that more chunkservers have"
        )
        result.unknown += (
            f"what became of {path} (ID {file_id}): only the other history has it, so it is lost"
            for file_id, path in sorted(known.fork.lost.items())
            if not known.is_purged(file_id)
        )
    elif known.outdated and not known.described:
        result.unknown.append(
            "the latest changes to volumes, iSCSI exports and users: no chunkserver is known to "
            "have current descriptions, so check the exports, the users and each volume named here"
        )


def _hold(txn: Transaction, info: ns.FileInfo, result: Result) -> None:
    """Also fences the volume's clients, which may write to segments that the store lacks."""
    is_new = not info.held
    info.held[:] = [key for key in UNKNOWN if key in result.volumes[info.id][1]]
    tree.put(txn, info)
    result.held.add(info.id)
    if is_new and info.id not in result.fenced:
        epochs.raise_epoch(txn, info)
        result.fenced.add(info.id)


def suspect_snapshots(txn: Transaction, result: Result) -> None:
    """Chunks do not know which of them have been deleted since: they have forgotten these."""
    found = snapshots.suspect_all(txn)
    for file_id, (path, _) in sorted(tree.by_id(txn, found).items()):
        result.name(file_id, path, "snapshots")
        result.unknown.append(
            f"{path}: which snapshots were deleted after the backup and lack data: "
            f"{some(found[file_id])}"
        )
