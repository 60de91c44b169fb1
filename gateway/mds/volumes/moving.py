# SPDX-License-Identifier: BSD-3-Clause
"""What a move to another pool (moves.py) means for the other operations on a volume."""

from gateway.mds.store import Transaction, parse
from gateway.mds.volumes import leases, tree, unfinished
from gateway.proto import moves_pb2 as mv
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.unfinished import MOVE


def record_of(info: ns.FileInfo) -> mv.MoveRecord:
    """The record of a volume or of its copy. It is empty for any other volume."""
    return parse(mv.MoveRecord, info.move)


def put(txn: Transaction, info: ns.FileInfo, record: mv.MoveRecord | None) -> None:
    """Sets or removes the record; ``info`` is changed and stored."""
    if record is None:
        info.ClearField("move")
    else:
        info.move = record.SerializeToString()
    tree.put(txn, info)


def copy_of(txn: Transaction, volume: ns.FileInfo) -> tuple[str, ns.FileInfo] | None:
    """The path and record of the volume's copy, unless there is none or it was deleted."""
    copy_id = record_of(volume).copy_id
    found = tree.by_id(txn, [copy_id]).get(copy_id) if copy_id else None
    if found is None or found[1].parentId == tree.RECYCLE_BIN_ID:
        return None
    return found if record_of(found[1]).source_id == volume.id else None


def note_session(txn: Transaction, info: ns.FileInfo, session: st.SessionRecord) -> None:
    """Records that a new session may write; ``info`` is changed and stored.

    The epoch alone does not show it: clients that share a volume write without raising it.
    """
    if not info.move or session.snapshot or not (session.number or leases.may_write(session)):
        return
    record = record_of(info)
    record.ClearField("fenced_epoch")
    if record.source_id:
        record.openings += 1
    put(txn, info, record)


def release_copy(txn: Transaction, info: ns.FileInfo) -> None:
    """If this is a copy, ends its move. It stays unfinished; ``info`` is changed."""
    source_id = record_of(info).source_id
    if not source_id:
        return
    source = tree.by_id(txn, [source_id]).get(source_id)
    if source is not None and record_of(source[1]).copy_id == info.id:
        put(txn, source[1], None)
    info.ClearField("move")
    unfinished.mark(info, ns.Unfinished(operation=MOVE))
