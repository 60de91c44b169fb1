# SPDX-License-Identifier: BSD-3-Clause
"""How many snapshots a volume can have, and which ones the MDS may delete by itself.

The temporary snapshots of exports are counted apart, so that an export and a schedule or backup
never block each other.
"""

from gateway.mds.store import Space, Transaction, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import leases, states, tree
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.unfinished import is_temporary
from gateway.volume_rules import Operation

SNAPSHOTS_MAX = 200
"""Of a volume, with those that are being deleted; CG_SNAPSHOTS_MAX of the chunkserver."""
TEMPORARY_MAX = 48
"""NBD_BITMAPS_MAX has room for both kinds."""


def count(txn: Transaction, file_id: int, *, temporary: bool = False) -> int:
    """The snapshots that count towards SNAPSHOTS_MAX, or towards TEMPORARY_MAX."""
    return sum(is_temporary(record.name) == temporary for record in tree.snapshots(txn, file_id))


def check(txn: Transaction, info: ns.FileInfo, name: str) -> None:
    """Refuses (kNotSupported) a snapshot of this name if the volume has no room for it."""
    temporary = is_temporary(name)
    kind, limit = ("temporary ", TEMPORARY_MAX) if temporary else ("", SNAPSHOTS_MAX)
    if txn.count(Space.SNAPSHOTS, u64(info.id)) < limit:
        return
    if (found := count(txn, info.id, temporary=temporary)) >= limit:
        raise RefusalError(
            ns.kNotSupported,
            f"{tree.full_path(txn, info)} has {found} {kind}snapshots, and the limit is "
            f"{limit}; delete some (a snapshot counts until its deletion completes)",
        )


def can_prune(txn: Transaction, info: ns.FileInfo) -> bool:
    """A prune lists the snapshots that stay. Temporary ones can make that list too long."""
    if txn.get(Space.PRUNES, u64(info.id)) is not None:
        return False
    return sum(not record.deleting for record in tree.taken(txn, info)) <= SNAPSHOTS_MAX


def may_delete(txn: Transaction, info: ns.FileInfo, record: st.SnapshotRecord) -> bool:
    """Whether the snapshot is neither protected, cloned nor exported."""
    shown = tree.describe_snapshot(info, record)
    path = tree.full_path(txn, shown)
    return states.refusal_of(txn, path, shown, Operation.DELETE_SNAPSHOT) is None


def temporaries(txn: Transaction, file_id: int) -> list[st.SnapshotRecord]:
    """The temporary snapshots that are not being deleted."""
    return [r for r in tree.snapshots(txn, file_id) if is_temporary(r.name) and not r.deleting]


def is_abandoned(
    txn: Transaction, info: ns.FileInfo, record: st.SnapshotRecord, clock: leases.Clock
) -> bool:
    """Whether a temporary snapshot has been final and without a reader for a lease."""
    readers = (r for r in leases.of_file(txn, info.id) if r.snapshot == record.number)
    used_us = max(
        record.changed_us if record.run == clock.run else clock.started_us,
        clock.hears_us,
        *(leases.expires_us(reader, clock) for reader in readers),
    )
    is_idle = not record.pending and clock.now_us > used_us + clock.lease_us
    return is_idle and may_delete(txn, info, record)
