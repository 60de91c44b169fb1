# SPDX-License-Identifier: BSD-3-Clause
"""Damaged records that can be made anew from the others, from their own keys, or from what the
chunkservers say; the rest waits for an operator. So damage costs one volume at most."""

import logging
from collections.abc import Callable, Mapping

from gateway.mds.copysets import copysets
from gateway.mds.copysets.changes import NO_PORT
from gateway.mds.store import Space, Transaction, put_record, u64
from gateway.mds.store.seal import Damage, describe
from gateway.mds.volumes import epochs, leases, linked, reclaim, rules, snapshots, tree
from gateway.proto import store_pb2 as st

log = logging.getLogger(__name__)

CHECK_RECORDS = 500
"""Records that one transaction checks."""


def check_some(txn: Transaction, space: Space, after: bytes) -> bytes | None:
    """Reads some records above ``after``, so that damage is met before somebody needs them.
    Returns the last key, None at the end of the space."""
    keys = [k for k, _ in txn.scan(space, after=after, limit=CHECK_RECORDS, skip_damaged=True)]
    return keys[-1] if keys else None


def repair(txn: Transaction, damage: Damage, clock: leases.Clock) -> int:
    """Makes anew what can be; returns how many records."""
    found = [
        (space, key)
        for space, key in damage.current(txn)
        if space in _REPAIRS and (space is not Space.COUNTERS or tree.is_total(key))
    ]
    for space, key in found:
        txn.delete(space, key)
        _REPAIRS[space](txn, key, clock)
        log.warning("rebuilt the damaged record of %s", describe(space, key))
    return len(found)


def _drop(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    """A change of members is asked for again; a disk's uuid is in its chunkserver's record; of a
    purge chunkservers are told for longer; what chunks are to forget they are told anew; where a
    file is can be searched; a join token is void."""


def _session(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    """Whoever has the volume open renews the session; else it runs out."""
    record = st.SessionRecord(
        session_id=key[8:].decode(errors="replace"),
        file_id=int.from_bytes(key[:8], "big"),
        path="",
        client="unknown",
        created_us=clock.date_us,
        expires_us=clock.now_us + clock.lease_us,
        run=clock.run,
        lease_us=clock.lease_us,
    )
    put_record(txn, Space.SESSIONS, key, record)


def _chunkserver(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    """It registers again, because it has no address."""
    disks = txn.scan(Space.CHUNKSERVER_UUIDS, skip_damaged=True)
    record = st.ChunkserverRecord(
        id=int.from_bytes(key, "big"),
        uuid=next((disk.decode() for disk, holder in disks if holder == key), ""),
        ip="",
        port=NO_PORT,
        data_directory="",
        capacity_bytes=0,
        used_bytes=0,
        registered_us=clock.date_us,
        # It has its replicas: none may be made, because a blank one could vote again.
        assigned_revision=copysets.revision(txn),
    )
    put_record(txn, Space.CHUNKSERVERS, key, record)


def _copyset(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    """Its leader tells the members."""
    record = st.CopysetRecord(
        logical_pool_id=int.from_bytes(key[:4], "big"),
        copyset_id=int.from_bytes(key[4:], "big"),
        # Above what it was: each change of the members has raised the revision, too.
        configuration_epoch=copysets.tell_everybody(txn),
    )
    txn.delete(Space.CHANGES, key)
    put_record(txn, Space.COPYSETS, key, record)


def _reclaim(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    reclaim.make_anew(txn, key)


def _removal(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    removal = st.RemovalRecord(
        logical_pool_id=int.from_bytes(key[4:8], "big"),
        copyset_id=int.from_bytes(key[8:12], "big"),
        member_id=int.from_bytes(key[12:], "big"),
        revision=copysets.revision(txn),
    )
    put_record(txn, Space.REMOVALS, key, removal)


def _epochs(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    epochs.announce_all(txn)


def _allocated(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    txn.put(Space.ALLOCATED, key, u64(txn.count(Space.SEGMENTS, key[:8]) * rules.SEGMENT_SIZE))


def _purge(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    for info in tree.children(txn, tree.RECYCLE_BIN_ID):
        if info.id == int.from_bytes(key, "big"):
            txn.put(Space.PURGES, key, tree.file_key(info.parentId, info.fileName))


def _snapshot(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    """It has its number for a name then. One that may have been deleted is gone: what chunks have
    forgotten must not be shown."""
    file_id, number = int.from_bytes(key[:8], "big"), int.from_bytes(key[8:], "big")
    if txn.count(Space.UNSETTLED, key[:8]):
        return
    for _, info in tree.by_id(txn, [file_id]).values():
        snapshots.make_anew(txn, info, number, clock.date_us)


def _unsettled(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    _put_place(txn, Space.UNSETTLED, key)


def _scheduled(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    _put_place(txn, Space.SCHEDULED, key)


def _put_place(txn: Transaction, space: Space, key: bytes) -> None:
    for _, info in tree.by_id(txn, [int.from_bytes(key, "big")]).values():
        txn.put(space, key, tree.file_key(info.parentId, info.fileName))


def _total(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    """Ids and revisions have to wait for what the chunkservers know: none may come again."""
    tree.recount(txn)


def _exported(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    txn.put(Space.EXPORTED_FILES, key, b"")


def _clones(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    txn.put(Space.CLONES, key, b"")


def _links(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    linked.reindex(txn)


_REPAIRS: Mapping[Space, Callable[[Transaction, bytes, leases.Clock], None]] = {
    Space.COUNTERS: _total,
    Space.SESSIONS: _session,
    Space.CHUNKSERVERS: _chunkserver,
    Space.CHUNKSERVER_UUIDS: _drop,
    Space.COPYSETS: _copyset,
    Space.CHANGES: _drop,
    Space.GRANTS: _drop,
    Space.REMOVALS: _removal,
    Space.RECLAIM: _reclaim,
    Space.EPOCHS: _epochs,
    Space.EPOCH_REVISIONS: _epochs,
    Space.ALLOCATED: _allocated,
    Space.PURGES: _purge,
    Space.PURGED: _drop,
    Space.SNAPSHOTS: _snapshot,
    Space.PRUNES: _drop,
    Space.UNSETTLED: _unsettled,
    Space.SCHEDULED: _scheduled,
    Space.EXPORTED_FILES: _exported,
    Space.CLONES: _clones,
    Space.LINKS: _links,
    Space.PLACES: _drop,
    Space.TOKENS: _drop,
    Space.LOGINS: _drop,
    Space.DESCRIPTION_LOG: _drop,
    Space.JOBS: _drop,
}
