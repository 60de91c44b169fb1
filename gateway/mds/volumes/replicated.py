# SPDX-License-Identifier: BSD-3-Clause
"""The volumes that iSCSI hosts must not get because of replication (decision 39)."""

from __future__ import annotations

from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import tree
from gateway.proto import nameserver2_pb2 as ns
from gateway.unfinished import REPLICAS


def refuse_export(txn: Transaction, found: tree.Found) -> None:
    """Refuses (kFileOccupied) a replica, but not its snapshots."""
    info, path = found.info, found.path
    if tree.is_snapshot(info):
        return
    names = [record.name for record in tree.snapshots(txn, info.id) if not record.deleting]
    # The replica of a failback starts as a clone, without snapshots of its own.
    has_states = "@replica-" in info.cloneSource or any(n.startswith("replica-") for n in names)
    if has_states and path.startswith(f"{REPLICAS}/"):
        raise RefusalError(
            ns.kFileOccupied,
            f"{path} is a replica, which transfers overwrite; export one of its snapshots, or a "
            "volume from: copygate promote",
        )
