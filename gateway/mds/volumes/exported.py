# SPDX-License-Identifier: BSD-3-Clause
"""The exports of a volume. Their records follow its name and its block size."""

from collections.abc import Callable, Iterator

from gateway.mds.store import Space, Transaction, add_u64, get_record, parse, put_record, u64
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import rules, tree
from gateway.proto import iscsi_pb2
from gateway.proto import store_pb2 as st

REVISION = b"exports"
"""Counter: the revision of all exports."""
RENAMES_KEPT = 4


def targets(txn: Transaction, file_id: int) -> list[str]:
    """The names of the targets that export the volume."""
    return [key[8:].decode() for key, _ in txn.scan(Space.EXPORTED_FILES, u64(file_id))]


def path_of(lun: iscsi_pb2.ExportLun) -> str:
    """The path of its volume or snapshot."""
    return lun.volume if lun.volume.startswith("/") else "/" + lun.volume


def _luns(txn: Transaction, file_id: int) -> Iterator[tuple[str, iscsi_pb2.ExportLun]]:
    """The LUNs of the volume and of its snapshots, each with the name of its target."""
    for iqn in targets(txn, file_id):
        stored = get_record(txn, Space.EXPORTS, iqn.encode(), st.StoredExport)
        if stored is not None:
            record = parse(iscsi_pb2.ExportRecord, stored.record)
            for lun, lun_file_id in zip(record.luns, stored.file_ids, strict=True):
                if lun_file_id == file_id:
                    yield iqn, lun


def _is_snapshot(lun: iscsi_pb2.ExportLun) -> bool:
    return rules.SNAPSHOT_MARK in lun.volume.rpartition("/")[2]


def exporting(txn: Transaction, file_id: int) -> dict[str, str]:
    """The volume's path, and those of its snapshots, as far as targets export them; with a target's
    name."""
    return {path_of(lun): iqn for iqn, lun in _luns(txn, file_id)}


def lun_of(txn: Transaction, file_id: int) -> iscsi_pb2.ExportLun | None:
    """The LUN of the volume itself."""
    return next((lun for _, lun in _luns(txn, file_id) if not _is_snapshot(lun)), None)


def _record_of(txn: Transaction, file_id: int) -> iscsi_pb2.ExportRecord:
    """The export of the volume itself, or an empty record."""
    for iqn, lun in _luns(txn, file_id):
        stored = get_record(txn, Space.EXPORTS, iqn.encode(), st.StoredExport)
        if stored is not None and not _is_snapshot(lun):
            return parse(iscsi_pb2.ExportRecord, stored.record)
    return iscsi_pb2.ExportRecord()


def target_of(txn: Transaction, file_id: int) -> tuple[str, list[str]]:
    """The target of the volume itself, or "", and the paths of all its LUNs."""
    record = _record_of(txn, file_id)
    return record.iqn, [*map(path_of, record.luns)]


def is_floating(txn: Transaction, file_id: int) -> bool:
    """Whether the volume's export has a floating address. False if its record is damaged."""
    try:
        return bool(_record_of(txn, file_id).floating)
    except DamagedRecordError:
        return False


def follow_rename(txn: Transaction, file_id: int, path: str) -> None:
    """The volume has another path now: so it has in the records, and its snapshots."""
    snapshots = {record.name for record in tree.snapshots(txn, file_id)}

    def rename(lun: iscsi_pb2.ExportLun) -> None:
        _, mark, name = lun.volume.rpartition(rules.SNAPSHOT_MARK)
        if name in snapshots:
            lun.volume = path + mark + name
        else:
            earlier = [old for old in (*lun.renamed_from, path_of(lun)) if old != path]
            lun.renamed_from[:] = earlier[-RENAMES_KEPT:]
            lun.volume = path

    _change_luns(txn, file_id, rename)


def follow_block_size(txn: Transaction, file_id: int, size: int) -> None:
    """Gives the volume's LUN the block size that the volume has now."""

    def resize(lun: iscsi_pb2.ExportLun) -> None:
        if not _is_snapshot(lun):
            lun.block_size = size

    _change_luns(txn, file_id, resize)


def _change_luns(
    txn: Transaction, file_id: int, change: Callable[[iscsi_pb2.ExportLun], None]
) -> None:
    for iqn in targets(txn, file_id):
        stored = get_record(txn, Space.EXPORTS, iqn.encode(), st.StoredExport)
        if stored is None:
            continue
        record = parse(iscsi_pb2.ExportRecord, stored.record)
        for lun, lun_file_id in zip(record.luns, stored.file_ids, strict=True):
            if lun_file_id == file_id:
                change(lun)
        stored.record = record.SerializeToString()
        stored.revision = add_u64(txn, Space.COUNTERS, REVISION, 1)
        put_record(txn, Space.EXPORTS, iqn.encode(), stored)
