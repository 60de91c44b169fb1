# SPDX-License-Identifier: BSD-3-Clause
"""The logical block size of a volume, in which its partition table and file systems count.

A volume has none (0) until it is exported, or is created from a volume that has one. A snapshot has
that of its volume, and keeps it when the volume's changes. The gateways read the size from the
export record, which always agrees with the volume.
"""

import contextlib

from gateway.mds.store import Space, Transaction, get_record, put_record, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import exported, former_exports, hosts, rules, tree
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st

DEFAULT = 512
SIZES = (DEFAULT, 4096)


def of(txn: Transaction, info: ns.FileInfo) -> int:
    """The size of a volume or snapshot. Earlier releases stored it only with the export."""
    if info.logicalBlockSize:
        return info.logicalBlockSize
    lun = exported.lun_of(txn, info.id) or former_exports.lun_of(txn, info.id)
    return 0 if lun is None else lun.block_size or DEFAULT


def describe(txn: Transaction, info: ns.FileInfo) -> None:
    """Completes `info` for a reply. A damaged export record must not hide the volume."""
    with contextlib.suppress(DamagedRecordError):
        if size := of(txn, info):
            info.logicalBlockSize = size


def change(txn: Transaction, info: ns.FileInfo, size: int) -> None:
    """Stores the size of a volume or snapshot. Refuses (kParaError) one that is not supported."""
    if size not in SIZES:
        raise RefusalError(ns.kParaError, f"the block size must be 512 or 4096, not {size}")
    if size == info.logicalBlockSize:
        return
    if tree.is_snapshot(info):
        key = u64(info.id) + u64(info.seqNum)
        if (record := get_record(txn, Space.SNAPSHOTS, key, st.SnapshotRecord)) is not None:
            _change_snapshot(txn, info.id, record, size)
        return
    if (before := of(txn, info)) not in (0, size):
        hosts.outdate(txn, info.id)  # one that reconnects would address the wrong blocks
        for record in list(tree.snapshots(txn, info.id)):
            if not record.block_size:
                _change_snapshot(txn, info.id, record, before)
    info.logicalBlockSize = size
    tree.put(txn, info)


def _change_snapshot(txn: Transaction, file_id: int, record: st.SnapshotRecord, size: int) -> None:
    record.block_size = size
    put_record(txn, Space.SNAPSHOTS, u64(file_id) + u64(record.number), record)


def export(txn: Transaction, lun: iscsi_pb2.ExportLun, before: iscsi_pb2.ExportLun | None) -> None:
    """A new LUN without a size gets that of its volume. Otherwise the volume gets the LUN's."""
    if before is not None and before.block_size == lun.block_size:
        return
    info = tree.find_readable(txn, exported.path_of(lun), None).info
    if before is None and not lun.block_size and (size := of(txn, info)) not in (0, DEFAULT):
        lun.block_size = size
    change(txn, info, lun.block_size or DEFAULT)


def roll_back(txn: Transaction, info: ns.FileInfo, snapshot: str) -> None:
    """The volume has the content of one of its snapshots again. It and its export get that size."""
    name = snapshot.rpartition(rules.SNAPSHOT_MARK)[2]
    for record in list(tree.snapshots(txn, info.id)):
        if record.name == name and not record.deleting and record.block_size:
            change(txn, info, record.block_size)
            exported.follow_block_size(txn, info.id, record.block_size)
