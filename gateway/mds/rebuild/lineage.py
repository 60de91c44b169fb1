# SPDX-License-Identifier: BSD-3-Clause
"""Which volumes are clones, and of what, as the chunkservers remember it (epochs.tell_parent).

Without that a clone that was made after the backup would have zeros where it has not been written,
and one that was flattened since would show its parent's data where it has zeros.
"""

from collections.abc import Callable, Collection

from gateway.mds.rebuild.inventory import Knowledge
from gateway.mds.rebuild.result import Result
from gateway.mds.store import Space, Transaction, get_record, u64
from gateway.mds.volumes import parents, snapshots, tree
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st

Volumes = dict[int, tuple[str, ns.FileInfo]]


def bring_up_to_date(
    txn: Transaction,
    known: Knowledge,
    before: Collection[int],
    make: Callable[[int], tuple[str, ns.FileInfo]],
    result: Result,
    *,
    now_us: int,
) -> None:
    """``before`` are the volumes that the store had, or has purged. ``make`` names one that it has
    lost."""
    volumes = tree.volumes(txn) if known.parents else {}
    for file_id, parent in sorted(known.parents.items()):  # a parent has a lower id than its clones
        if known.is_purged(file_id):
            continue
        if parent is None:
            path, info = volumes.get(file_id, ("", None))
            if info is not None and info.clone and info.HasField("cloneSource"):
                parents.let_go(txn, info)
                result.done.append(f"{path}: mark as flattened")
        elif file_id not in before:
            path, info = volumes.setdefault(file_id, make(file_id))
            if parent[0] in volumes:
                _link(txn, info, volumes[parent[0]], parent[1], now_us)
                result.done.append(f"{path}: mark as a clone of {info.cloneSource}")
            else:
                result.name(file_id, path, "parent")
                result.unknown.append(
                    f"{path}: the data of its parent, the lost volume {parent[0]}"
                )


def _link(
    txn: Transaction,
    info: ns.FileInfo,
    source: tuple[str, ns.FileInfo],
    number: int,
    now_us: int,
) -> None:
    path, volume = source
    key = u64(volume.id) + u64(number)
    if get_record(txn, Space.SNAPSHOTS, key, st.SnapshotRecord) is None:
        grandparent = next(parents.lineage(txn, volume), None)
        if grandparent is not None:
            parents.link(txn, (volume.id, number), grandparent)
        snapshots.make_anew(txn, volume, number, now_us)
        volume.newestSnapshot = max(volume.newestSnapshot, number)
        tree.put(txn, volume)
    record = get_record(txn, Space.SNAPSHOTS, key, st.SnapshotRecord)
    assert record is not None  # noqa: S101 - just made
    for name in ("stripeUnit", "stripeCount", "poolset"):
        setattr(info, name, getattr(volume, name))
    info.length = max(info.length, record.length)
    info.clone = True
    info.cloneSource = f"{path}@{record.name}"
    info.cloneLength = record.length
    tree.put(txn, info)
    parents.link(txn, (info.id, 0), (volume.id, number))
