# SPDX-License-Identifier: BSD-3-Clause
"""The settings with which a volume or snapshot was last exported over iSCSI.

They apply on request, and after a move, which has required the export to be removed.
"""

from gateway.mds.store import Space, Transaction, get_record, parse, put_record, u64
from gateway.mds.volumes import exported, tree
from gateway.mds.volumes.rules import SNAPSHOT_MARK, Caller
from gateway.proto import iscsi_pb2
from gateway.proto import store_pb2 as st


def _key(file_id: int, path: str) -> bytes:
    _, mark, snapshot = path.rpartition("/")[2].rpartition(SNAPSHOT_MARK)
    return u64(file_id) + (snapshot.encode() if mark else b"")


def remember(txn: Transaction, old: st.StoredExport, new: iscsi_pb2.ExportRecord | None) -> None:
    """Stores the settings of each LUN that the new record no longer has."""
    record = parse(iscsi_pb2.ExportRecord, old.record)
    kept = {exported.path_of(lun) for lun in new.luns} if new is not None else set()
    for lun, file_id in zip(record.luns, old.file_ids, strict=True):
        path = exported.path_of(lun)
        if file_id and path not in kept:
            alone = parse(iscsi_pb2.ExportRecord, old.record)
            del alone.luns[:]
            alone.luns.append(lun)
            data = alone.SerializeToString()
            former = st.StoredExport(owner=old.owner, revision=0, record=data, file_ids=[file_id])
            put_record(txn, Space.FORMER_EXPORTS, _key(file_id, path), former)


def lookup(
    txn: Transaction, caller: Caller, path: str, *, as_before: bool = False
) -> iscsi_pb2.ExportRecord | None:
    """The settings for a new export, with one LUN. The IQN is empty if only the LUN's apply."""
    info = tree.find_readable(txn, path, caller).info
    former = get_record(txn, Space.FORMER_EXPORTS, _key(info.id, path), st.StoredExport)
    if former is None:
        return None
    record = parse(iscsi_pb2.ExportRecord, former.record)
    lun = record.luns[0]
    if lun.uuid not in (b"", info.uuid):
        return None  # of a deleted snapshot that had this name
    if (as_before or former.file_ids[0] != info.id) and caller.may_use(former.owner):
        return record
    if not lun.HasField("block_size"):
        return None
    size = iscsi_pb2.ExportLun(lun=lun.lun, volume=path, block_size=lun.block_size)
    return iscsi_pb2.ExportRecord(iqn="", luns=[size])


def lun_of(txn: Transaction, file_id: int) -> iscsi_pb2.ExportLun | None:
    """The LUN that the volume itself last had."""
    former = get_record(txn, Space.FORMER_EXPORTS, u64(file_id), st.StoredExport)
    return None if former is None else parse(iscsi_pb2.ExportRecord, former.record).luns[0]


def pass_on(txn: Transaction, old_id: int, new_id: int) -> None:
    """A move has given the volume a new ID. The records keep the old one, which shows that."""
    for key, value in list(txn.scan(Space.FORMER_EXPORTS, u64(old_id), skip_damaged=True)):
        txn.put(Space.FORMER_EXPORTS, u64(new_id) + key[8:], value)


def forget(txn: Transaction, file_id: int) -> None:
    """The volume is purged."""
    for key, _ in list(txn.scan(Space.FORMER_EXPORTS, u64(file_id), skip_damaged=True)):
        txn.delete(Space.FORMER_EXPORTS, key)
