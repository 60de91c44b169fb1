# SPDX-License-Identifier: BSD-3-Clause
"""A volume's epoch: who writes it. It only grows, and is durable before it is told to anybody.
Chunkservers that were away learn the raises they missed by revision.

Who opens a volume and may write later gets a number above the epoch and above all earlier numbers.
With its first write it becomes the epoch, unless somebody writes who opened the volume later. See
docs/internals/decisions/0022-first-write.md."""

from collections.abc import Sequence

from gateway.mds.copysets import copysets
from gateway.mds.store import (
    Space,
    Transaction,
    add_u64,
    get_record,
    get_u64,
    parse,
    put_record,
    u64,
)
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes.tree import full_path, put
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st

REVISION = copysets.EPOCH_REVISION
BATCH_MAX = 4096
PURGED = 2**64 - 1
"""The epoch of a volume that is gone for good: chunkservers refuse everybody, and need no record of
it but a range of ids."""
TOLD = b"purges_told"
NUMBER_BIT = 1 << 63
"""With a volume's id: what is raised is its sequence number. Chunkservers refuse changes with lower
ones (CG_NUMBER_BIT)."""
PARENT_BIT = 1 << 62
"""With a clone's id: its parent, or WHOLE. Chunkservers keep that (CG_PARENT_BIT) for a metadata
server that has lost it."""
WHOLE = 1 << 63
"""The clone has had a parent, and needs it no more. Higher than every parent: these values only
grow, too."""
WRITERS_MAX = 8
"""Of FileInfo.writers; the IO core has room for as many."""
FORGET_STEP = 500
"""Purges that one transaction forgets."""


def number(txn: Transaction, info: ns.FileInfo) -> int:
    """The number of an opening that begins now; ``info`` is changed and stored."""
    info.lastOpening = max(info.epoch, info.lastOpening) + 1
    put(txn, info)
    return info.lastOpening


def raise_epoch(
    txn: Transaction, info: ns.FileInfo, epoch: int = 0, writers: Sequence[int] = ()
) -> None:
    """Raises the volume's epoch to ``epoch``, an opening's number; without one beyond all numbers,
    so that nobody who has the volume open now can take it over. ``writers``: FileInfo.writers from
    now on. ``info`` is changed and stored."""
    info.epoch = epoch or number(txn, info)
    info.writers[:] = writers[-WRITERS_MAX:]
    put(txn, info)
    forget(txn, info.id)
    _announce(txn, info)


def _announce(txn: Transaction, info: ns.FileInfo) -> None:
    _put(txn, info.id, info.epoch)


def _put(txn: Transaction, file_id: int, epoch: int) -> int:
    revision = add_u64(txn, Space.COUNTERS, REVISION, 1)
    record = st.EpochRecord(file_id=file_id, epoch=epoch, revision=revision)
    put_record(txn, Space.EPOCHS, u64(revision), record)
    txn.put(Space.EPOCH_REVISIONS, u64(file_id), u64(revision))
    return revision


def told(txn: Transaction, file_id: int) -> int:
    """The volume's epoch as chunkservers are told it; 0: they are not."""
    revision = txn.get(Space.EPOCH_REVISIONS, u64(file_id))
    record = get_record(txn, Space.EPOCHS, revision, st.EpochRecord) if revision else None
    return record.epoch if record is not None else 0


def is_told(txn: Transaction, file_id: int, told: int) -> bool:
    """Whether who has heard everything up to the revision ``told`` knows the volume's epoch."""
    revision = txn.get(Space.EPOCH_REVISIONS, u64(file_id))
    return revision is not None and revision <= u64(told)


def refuse_below(txn: Transaction, file_id: int, number: int) -> int:
    """Has the chunkservers refuse changes of the volume with a lower sequence number; returns the
    revision that says so."""
    named = file_id | NUMBER_BIT
    revision = txn.get(Space.EPOCH_REVISIONS, u64(named))
    record = get_record(txn, Space.EPOCHS, revision, st.EpochRecord) if revision else None
    if record is not None and record.epoch >= number:
        return record.revision
    forget(txn, named)
    return _put(txn, named, number)


def tell_parent(txn: Transaction, file_id: int, parent: tuple[int, int] | None) -> None:
    """Has the chunkservers remember of which snapshot, by its volume's id and its number, a clone
    was made; None: that it needs it no more."""
    named = file_id | PARENT_BIT
    forget(txn, named)
    _put(txn, named, WHOLE if parent is None else parent[0] << 32 | parent[1])


def parent_of(told: int) -> tuple[int, int] | None:
    """What tell_parent was given."""
    return None if told == WHOLE else (told >> 32, told & 0xFFFF_FFFF)


def announce_all(txn: Transaction) -> None:
    """All volumes' epochs are told to all chunkservers anew."""
    for key, _ in txn.scan(Space.EPOCHS, skip_damaged=True):
        txn.delete(Space.EPOCHS, key)
    for _, value in txn.scan(Space.FILES, skip_damaged=True):
        info = parse(ns.FileInfo, value)
        if info.epoch:
            _announce(txn, info)


def check(txn: Transaction, info: ns.FileInfo, epoch: int, *, exactly: bool = False) -> None:
    """Refuses (kEpochTooOld) a client that someone else has taken over from. ``exactly`` refuses
    an epoch that the volume never had, too."""
    if info.epoch > epoch or (exactly and info.epoch != epoch):
        raise RefusalError(
            ns.kEpochTooOld,
            f"{full_path(txn, info)} was opened by another client: the volume has epoch "
            f"{info.epoch}, but the request has epoch {epoch}",
        )


def forget(txn: Transaction, file_id: int) -> None:
    """Drops the volume from what chunkservers are told (it is raised anew, or purged)."""
    revision = txn.get(Space.EPOCH_REVISIONS, u64(file_id))
    if revision is not None:
        txn.delete(Space.EPOCHS, revision)
        txn.delete(Space.EPOCH_REVISIONS, u64(file_id))


def purge(txn: Transaction, file_id: int) -> None:
    """Chunkservers hear that the volume is gone for good."""
    forget(txn, file_id)
    forget(txn, file_id | NUMBER_BIT)
    forget(txn, file_id | PARENT_BIT)
    revision = add_u64(txn, Space.COUNTERS, REVISION, 1)
    record = st.EpochRecord(file_id=file_id, epoch=PURGED, revision=revision)
    put_record(txn, Space.EPOCHS, u64(revision), record)
    txn.put(Space.PURGED, u64(revision), b"")


def purges_told(txn: Transaction) -> int:
    """To be called for each hour that the server has run: the revision up to which purges have been
    told for an hour at least. Who was away hears of them from the leaders of its copysets."""
    told = get_u64(txn, Space.COUNTERS, TOLD)
    txn.put(Space.COUNTERS, TOLD, u64(get_u64(txn, Space.COUNTERS, REVISION)))
    return told


def forget_purges(txn: Transaction, told: int) -> bool:
    """Tells no more of some purges up to this revision; whether there are more."""
    found = [k for k, _ in txn.scan(Space.PURGED, limit=FORGET_STEP, skip_damaged=True)]
    old = [key for key in found if key <= u64(told)]
    for key in old:
        txn.delete(Space.PURGED, key)
        txn.delete(Space.EPOCHS, key)
    return len(old) == FORGET_STEP


def since(txn: Transaction, revision: int) -> tuple[list[st.EpochRecord], int]:
    """The newest epoch of each volume raised after ``revision``, oldest first, and the revision
    that these reach to. A revision that this store never had (it was made anew) counts as none."""
    newest = get_u64(txn, Space.COUNTERS, REVISION)
    if revision > newest:
        revision = 0
    records = [
        parse(st.EpochRecord, value)
        for _, value in txn.scan(Space.EPOCHS, after=u64(revision), limit=BATCH_MAX)
    ]
    if len(records) == BATCH_MAX:
        return records, records[-1].revision
    return records, newest
