# SPDX-License-Identifier: BSD-3-Clause
"""Volumes that begin as what a snapshot shows. Nothing is copied: see parents.py."""

from collections.abc import Collection, Mapping

from gateway.mds.store import Transaction, next_ids
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import (
    block_sizes,
    epochs,
    files,
    leases,
    limits,
    parents,
    snapshots,
    sources,
    states,
    tree,
    unfinished,
)
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.unfinished import REPLICAS
from gateway.volume_rules import Operation


def make(
    txn: Transaction, caller: Caller, path: str, new_path: str, now_us: int, *, pool: str = ""
) -> ns.FileInfo:
    """Makes a volume at ``new_path`` that has what the snapshot at ``path`` shows. Refuses as
    files.create does, and a snapshot that may still change, or is of a deleted volume. Its own
    data goes to ``pool``, or to the pool of the snapshot's volume."""
    found = tree.find_open_to_reads(txn, path, caller)
    states.check(txn, found, Operation.CLONE)
    volume, record = snapshots.find(txn, caller, path)
    if record.pending:
        raise RefusalError(
            ns.kFileUnderSnapShot,
            f"{path} is pending: a client that writes the volume has not acknowledged the "
            "snapshot yet; try again, or use another snapshot",
        )
    parents.check_depth(txn, found.info)
    new = files.NewFile(
        path=new_path,
        kind=ns.INODE_PAGEFILE,
        length=record.length,
        stripe_unit=volume.stripeUnit,
        stripe_count=volume.stripeCount,
        poolset=pool or volume.poolset,
    )
    info = files.create(txn, caller, new, now_us)
    info.clone = True
    info.cloneSource = found.path
    if found.path.startswith(f"{REPLICAS}/"):
        info.promotedFrom = found.path
    info.cloneLength = record.length
    limits.inherit(info, volume)
    tree.put(txn, info)
    if block_size := block_sizes.of(txn, found.info):
        block_sizes.change(txn, info, block_size)
    parents.link(txn, (info.id, 0), (volume.id, record.number))
    epochs.tell_parent(txn, info.id, (volume.id, record.number))
    return info


_NEXT: Mapping[int, Collection[int]] = {
    ns.kFileCloning: (ns.kFileCloneMetaInstalled,),
    ns.kFileCloneMetaInstalled: (ns.kFileCloned,),
    ns.kFileCloned: (ns.kFileBeingCloned,),
    ns.kFileCreated: (ns.kFileBeingCloned,),
    ns.kFileBeingCloned: (ns.kFileCreated, ns.kFileCloned),
}
"""What CurveBS lets a volume become."""


def begin(
    txn: Transaction, caller: Caller, new: files.NewFile, now_us: int, *, number: int, source: str
) -> ns.FileInfo:
    """Makes a volume as CurveBS's tools do that copy data into it, and then say so by set_status.
    Refuses as files.create does, and a number that no volume has."""
    if not number:
        raise RefusalError(ns.kParaError, "the sequence number of a volume must be at least 1")
    info = files.create(txn, caller, new, now_us)
    info.seqNum = number
    info.fileStatus = ns.kFileCloning
    info.cloneSource = source
    info.cloneLength = new.length
    tree.put(txn, info)
    return info


def set_status(txn: Transaction, found: tree.Found, status: ns.FileStatus.ValueType) -> None:
    """Refuses (kCloneStatusNotMatch) what cannot come next."""
    states.check(txn, found, Operation.FLATTEN, states.OWN)
    info = found.info
    if status != info.fileStatus and status not in _NEXT.get(info.fileStatus, ()):
        was, wanted = ns.FileStatus.Name(info.fileStatus), ns.FileStatus.Name(status)
        raise RefusalError(
            ns.kCloneStatusNotMatch, f"{found.path} cannot change from status {was} to {wanted}"
        )
    info.fileStatus = status
    tree.put(txn, info)


def restore(
    txn: Transaction,
    caller: Caller,
    path: str,
    source: st.SourceRecord,
    now_us: int,
    *,
    pool: str = "",
    mark: ns.Unfinished | None = None,
    block_size: int = 0,
) -> ns.FileInfo:
    """Makes a volume whose data are with ``source``, or notes where that is now. Refuses as
    files.create does."""
    place = tree.locate(txn, path, caller)
    if place.info is not None:
        info = tree.find_volume(txn, path, caller).info
        parent = next(parents.lineage(txn, info), None)
        known = sources.get(txn, parent[0]) if parent is not None else None
        if parent is None or known is None or known.name != source.name:
            raise RefusalError(ns.kFileExists, f"{place.path} already exists")
        sources.put(txn, parent[0], source)
        unfinished.mark(info, mark)
        tree.put(txn, info)
        return info
    new = files.NewFile(
        path=path, kind=ns.INODE_PAGEFILE, length=source.length, poolset=pool, unfinished=mark
    )
    info = files.create(txn, caller, new, now_us)
    info.clone = True
    info.cloneSource = source.name
    info.cloneLength = source.length
    tree.put(txn, info)
    if block_size:
        block_sizes.change(txn, info, block_size)
    (source_id,) = next_ids(txn, "file_id")
    sources.put(txn, source_id, source)
    parents.link(txn, (info.id, 0), (source_id, sources.NUMBER))
    return info


def detach(txn: Transaction, caller: Caller, path: str, file_id: int, clock: leases.Clock) -> None:
    """The clone with this id has all its data: whoever copied it says so."""
    found = tree.find_volume(txn, path, caller)
    if found.info.id != file_id:
        raise RefusalError(
            ns.kFileIdNotMatch, f"{found.path} has ID {found.info.id}, not {file_id}"
        )
    states.check(txn, found, Operation.FLATTEN)
    parents.complete(txn, found.info, clock)
