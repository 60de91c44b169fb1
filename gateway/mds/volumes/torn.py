# SPDX-License-Identifier: BSD-3-Clause
"""Marks snapshots that may hold a write without an earlier, acknowledged write of another client.

That happens if one client writes with the volume's new number while another still uses the old one.
Pausing the writers prevents it (groups.py). But a client that has lost only the MDS cannot be
paused, and the MDS cannot tell it from a dead one.
"""

from gateway.mds.store import Space, Transaction, put_record, u64
from gateway.mds.volumes import tree
from gateway.proto import nameserver2_pb2 as ns


def mark_pending(txn: Transaction, info: ns.FileInfo) -> None:
    """A client joins the volume's writers with the newest number, while the writers that pending
    snapshots wait for may use an older one. Those of a group are paused until they have it."""
    if txn.get(Space.UNSETTLED, u64(info.id)) is None:
        return
    for record in tree.snapshots(txn, info.id):
        if record.pending and not record.group and not record.may_be_torn:
            record.may_be_torn = True
            put_record(txn, Space.SNAPSHOTS, u64(info.id) + u64(record.number), record)
