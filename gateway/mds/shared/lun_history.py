# SPDX-License-Identifier: BSD-3-Clause
"""Records which volume last had each LUN of a target name, and chooses automatic numbers.

A host addresses a disk by target name and LUN, also after it has reconnected. So an automatic
number never passes to another volume, and the history outlives the target.
"""

from gateway.mds.store import Space, Transaction, get_record, parse, put_record
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import exported, tree
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st

AUTOMATIC = range(1, 256)
TARGETS_MAX = 16384
"""Beyond this number of names, the targets that were removed longest ago are forgotten."""
FORGET_STEP = 256

History = dict[int, bytes]
"""LUN -> UUID of the volume or snapshot."""


def load(txn: Transaction, iqn: str, stored: st.StoredExport | None) -> History:
    """Includes the LUNs of the stored export, which an earlier release may have recorded."""
    found = get_record(txn, Space.LUN_HISTORY, iqn.encode(), st.LunHistory) or st.LunHistory()
    history = {entry.lun: entry.uuid for entry in found.entries}
    if stored is not None:
        update(txn, history, parse(iscsi_pb2.ExportRecord, stored.record))
    return history


def update(txn: Transaction, history: History, record: iscsi_pb2.ExportRecord) -> None:
    """Enters the LUNs that a record uses, as the latest entries."""
    for lun in record.luns:
        history.pop(lun.lun, None)
        history[lun.lun] = lun.uuid or uuid_of(txn, lun)


def uuid_of(txn: Transaction, lun: iscsi_pb2.ExportLun) -> bytes:
    """The UUID of what now has the LUN's path; empty if nothing has."""
    try:
        return tree.find_readable(txn, exported.path_of(lun), None).info.uuid
    except RefusalError:
        return b""


def choose(history: History, record: iscsi_pb2.ExportRecord, new: iscsi_pb2.ExportLun) -> int:
    """The volume's earlier number, or else the lowest that no volume has had."""
    taken = {lun.lun for lun in record.luns if lun.volume != new.volume}
    own = [number for number, uuid in history.items() if uuid and uuid == new.uuid]
    unused = [number for number in AUTOMATIC if number not in history]
    for number in (*reversed(own), *unused):
        if number not in taken:
            return number
    raise RefusalError(
        ns.kParaError,
        f"other volumes have had every LUN of {record.iqn}; choose another target with --iqn, or "
        "remove the old disk from all hosts and give its number with --lun and --force",
    )


def save(txn: Transaction, iqn: str, history: History, revision: int) -> None:
    """Stores the history in its order, in which `choose` prefers later entries."""
    entries = [st.LunHistory.Entry(lun=number, uuid=uuid) for number, uuid in history.items()]
    record = st.LunHistory(revision=revision, entries=entries)
    put_record(txn, Space.LUN_HISTORY, iqn.encode(), record)
    if txn.count(Space.LUN_HISTORY) > TARGETS_MAX:
        _forget_oldest(txn)


def _forget_oldest(txn: Transaction) -> None:
    existing = {key for key, _ in txn.scan(Space.EXPORTS, skip_damaged=True)}
    removed = [
        (parse(st.LunHistory, value).revision, key)
        for key, value in txn.scan(Space.LUN_HISTORY, skip_damaged=True)
        if key not in existing
    ]
    for _, key in sorted(removed)[:FORGET_STEP]:
        txn.delete(Space.LUN_HISTORY, key)
