# SPDX-License-Identifier: BSD-3-Clause
"""Where the data is that a clone lacks: in a snapshot of another volume, its parent.

A clone has a record of that, and so has each snapshot of a clone, which may need the parent for
longer than the clone itself. What the parent lacks is in its own parent in turn. A snapshot that
somebody needs cannot be deleted, nor can its volume.

A clone that has all its data (``complete``) lets go of its parent when all who have it open have
renewed their lease since, and with that have learned it, or wait for it. Who writes the clone does
not wait, and goes on without us: for that one the parent stays until another one writes. So long
the clone makes no holes: who has not learned it yet would look for them in the parent.

Nor does it as long as it has snapshots from before. What these inherit are holes in its chunks, and
another hole there would not count as a change since.
"""

from collections.abc import Iterator

from gateway.errors import StorageError
from gateway.mds.store import Space, Transaction, get_record, parse, put_record, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import epochs, leases, rules, sources, tree
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.volume_rules import AWAITS_DELETION

DEPTH_MAX = 100
"""Snapshots that the data of a clone can be in."""

Place = tuple[int, int]
"""A volume's id, and the number of its snapshot; 0: the volume itself."""


def _key(place: Place) -> bytes:
    return u64(place[0]) + u64(place[1])


def _reference(record: st.ParentRecord, place: Place) -> bytes:
    return _key((record.file_id, record.snapshot)) + _key(place)


def place_of(info: ns.FileInfo) -> Place:
    return info.id, info.seqNum if tree.is_snapshot(info) else 0


def link(txn: Transaction, place: Place, parent: Place) -> None:
    """What is missing at ``place`` is what the snapshot ``parent`` shows."""
    inherits = txn.get(Space.PARENTS, _key(parent)) is not None
    record = st.ParentRecord(file_id=parent[0], snapshot=parent[1], inherits=inherits)
    put_record(txn, Space.PARENTS, _key(place), record)
    txn.put(Space.CLONES, _reference(record, place), b"")


def unlink(txn: Transaction, place: Place) -> None:
    """Nothing is there any more, or nothing is missing. Harmless if there was no parent."""
    record = get_record(txn, Space.PARENTS, _key(place), st.ParentRecord)
    if record is not None:
        txn.delete(Space.PARENTS, _key(place))
        txn.delete(Space.CLONES, _reference(record, place))
        if not has_clones(txn, record.file_id, record.snapshot):
            sources.forget(txn, record.file_id)


def unlink_all(txn: Transaction, file_id: int) -> None:
    """The volume is gone, with its snapshots."""
    for key, _ in list(txn.scan(Space.PARENTS, u64(file_id))):
        unlink(txn, (file_id, int.from_bytes(key[8:], "big")))


def has_parent(txn: Transaction, place: Place) -> bool:
    return txn.get(Space.PARENTS, _key(place)) is not None


def of_volumes(txn: Transaction) -> dict[int, bytes]:
    """The stored parent of each clone, by the clone's ID. Clones of one snapshot have the same."""
    found = txn.scan(Space.PARENTS, skip_damaged=True)
    return {int.from_bytes(key[:8], "big"): value for key, value in found if key[8:] == u64(0)}


def lineage(txn: Transaction, info: ns.FileInfo) -> Iterator[Place]:
    """The snapshots that may have what the volume or snapshot lacks, the nearest first. Raises
    StorageError if one is not known any more: its data must not pass for zeros."""
    place, inherits = place_of(info), info.clone and not info.complete
    while inherits:
        record = get_record(txn, Space.PARENTS, _key(place), st.ParentRecord)
        if record is not None and record.HasField("source"):
            return  # a backup, and no clone of anything
        if record is None:
            raise StorageError(
                f"{tree.full_path(txn, info)} is a clone, but the record of its parent "
                "snapshot is missing from the metadata store",
                hint="restore the metadata from a backup: copygate mds restore --help",
            )
        place, inherits = (record.file_id, record.snapshot), record.inherits
        yield place


def has_clones(txn: Transaction, file_id: int, snapshot: int) -> bool:
    return txn.count(Space.CLONES, _key((file_id, snapshot))) > 0


def descendants(txn: Transaction, snapshot: Place) -> Iterator[Place]:
    """The clones and their snapshots that depend on a snapshot, each before its own clones."""
    for key, _ in list(txn.scan(Space.CLONES, _key(snapshot), skip_damaged=True)):
        place = int.from_bytes(key[16:24], "big"), int.from_bytes(key[24:], "big")
        yield place
        if place[1]:
            yield from descendants(txn, place)


def users(txn: Transaction, file_id: int, snapshot: int | None = None) -> set[Place]:
    """The clones and their snapshots that need this snapshot, or any snapshot of the volume."""
    prefix = u64(file_id) if snapshot is None else _key((file_id, snapshot))
    keys = (key for key, _ in txn.scan(Space.CLONES, prefix))
    return {(int.from_bytes(key[16:24], "big"), int.from_bytes(key[24:], "big")) for key in keys}


def needs(txn: Transaction, file_id: int) -> set[tuple[int, int]]:
    """The number of each snapshot of the volume with the ID of each clone that needs it."""
    keys = (key for key, _ in txn.scan(Space.CLONES, u64(file_id)))
    return {(int.from_bytes(key[8:16], "big"), int.from_bytes(key[16:24], "big")) for key in keys}


def _name_users(txn: Transaction, path: str, clone: ns.FileInfo, places: set[Place]) -> list[str]:
    """The clone, or after its flattening those of its snapshots that are among ``places``."""
    if clone.originalFullPathName:
        return [f"{clone.originalFullPathName} (ID {clone.id} in the recycle bin)"]
    if (clone.id, 0) in places:
        return [path]
    earlier = (one for one in tree.snapshots(txn, clone.id) if (clone.id, one.number) in places)
    return [f"{path}{rules.SNAPSHOT_MARK}{one.name}" for one in earlier]


def explain_clones(txn: Transaction, path: str, info: ns.FileInfo) -> str:
    """Names the clones that need the snapshot, or any snapshot of the volume. "" if none does."""
    is_snapshot = tree.is_snapshot(info)
    places = users(txn, info.id, info.seqNum if is_snapshot else None)
    if not places:
        return ""
    clones = tree.by_id(txn, {clone for clone, _ in places})
    names = sorted(name for one in clones.values() for name in _name_users(txn, *one, places))
    needed = f"{path} is needed by {', '.join(names[:4])}, cloned from it"
    if not is_snapshot:
        numbers = {number for number, _ in needs(txn, info.id)}
        used = [one.name for one in tree.snapshots(txn, info.id) if one.number in numbers]
        needed = (
            f"{path} has snapshots that are needed by {', '.join(names[:4])}, cloned from "
            + ", ".join(f"{path}{rules.SNAPSHOT_MARK}{name}" for name in used[:4])
        )
    if all(i in clones and _is_being_deleted(txn, clones[i][1], n) for i, n in places):
        done = sum(_deleted_below(txn, clone) for _, clone in clones.values())
        return (
            f"{needed}; the clone or its snapshot is {AWAITS_DELETION} (at {done >> 30} GiB), so "
            "try again later"
        )
    if all(clone.originalFullPathName for _, clone in clones.values()):
        return (
            f"{needed}; purge the deleted clone: copygate volume delete CLONE --permanent --id ID"
        )
    return (
        f"{needed}; delete the clone with copygate volume delete CLONE --permanent, or, unless it "
        "has lost data, run copygate flatten CLONE and delete the clone's earlier snapshots"
    )


def _is_being_deleted(txn: Transaction, clone: ns.FileInfo, snapshot: int) -> bool:
    if clone.fileStatus == ns.kFileDeleting:
        return True
    found = tree.snapshots(txn, clone.id) if snapshot else ()
    return any(one.number == snapshot and one.deleting for one in found)


def _deleted_below(txn: Transaction, clone: ns.FileInfo) -> int:
    """The offset that the deletion of the volume, or of its snapshots, has reached."""
    if clone.fileStatus == ns.kFileDeleting:
        left = txn.scan(Space.SEGMENTS, u64(clone.id), limit=1, skip_damaged=True)
        return next((int.from_bytes(key[8:], "big") for key, _ in left), clone.length)
    record = get_record(txn, Space.PRUNES, u64(clone.id), st.PruneRecord)
    return record.done_below if record is not None else 0


def complete(txn: Transaction, info: ns.FileInfo, clock: leases.Clock) -> None:
    """The clone has all its data; ``info`` is changed and stored."""
    key = _key((info.id, 0))
    record = get_record(txn, Space.PARENTS, key, st.ParentRecord)
    if not info.clone or info.complete or record is None:
        return
    record.detached_us, record.run = clock.now_us, clock.run
    put_record(txn, Space.PARENTS, key, record)
    info.complete = True
    tree.put(txn, info)
    txn.put(Space.UNSETTLED, u64(info.id), tree.file_key(info.parentId, info.fileName))


def release(txn: Transaction, info: ns.FileInfo, clock: leases.Clock) -> bool:
    """Lets go of the parent of a clone that is complete, if all clients know that. False: not yet.
    ``info`` is changed and stored."""
    if not info.complete:
        return True
    record = get_record(txn, Space.PARENTS, _key((info.id, 0)), st.ParentRecord)
    if record is not None:
        since_us = record.detached_us if record.run == clock.run else clock.started_us
        for session in leases.of_file(txn, info.id):
            renewed = leases.expires_us(session, clock) > since_us + session.lease_us
            writes = session.epoch and session.epoch == info.epoch and not session.closed
            if not renewed and (writes or leases.is_live(session, clock)):
                return False
        let_go(txn, info)
    if any(snapshot.clone for snapshot in tree.snapshots(txn, info.id)):
        return True  # it is seen to again when one of them is deleted
    # A late write of what was missing has a lower number than what the volume's writer trims now.
    info.seqNum += 1
    info.ClearField("clone")
    info.ClearField("complete")
    tree.put(txn, info)
    return True


def announce_all(txn: Transaction) -> None:
    """All clones' parents are told to all chunkservers anew."""
    for key, value in txn.scan(Space.PARENTS, skip_damaged=True):
        record = parse(st.ParentRecord, value)
        of_volume = key[8:] == u64(0)
        if of_volume and sources.get(txn, record.file_id) is None:
            file_id = int.from_bytes(key[:8], "big")
            epochs.tell_parent(txn, file_id, (record.file_id, record.snapshot))


def let_go(txn: Transaction, info: ns.FileInfo) -> None:
    """The clone needs its parent no more; ``info`` is changed and stored."""
    unlink(txn, (info.id, 0))
    epochs.tell_parent(txn, info.id, None)
    info.complete = True
    info.ClearField("cloneSource")
    info.ClearField("cloneLength")
    tree.put(txn, info)
    txn.put(Space.UNSETTLED, u64(info.id), tree.file_key(info.parentId, info.fileName))


def check_depth(txn: Transaction, info: ns.FileInfo) -> None:
    """Refuses (kNotSupported) one clone of a clone too many."""
    depth = 1 + sum(1 for _ in lineage(txn, info))
    if depth > DEPTH_MAX:
        volume = tree.full_path(txn, info).rpartition(rules.SNAPSHOT_MARK)[0]
        raise RefusalError(
            ns.kNotSupported,
            f"{tree.full_path(txn, info)} is at the end of a chain of {depth} clones, which is "
            f"the limit; run copygate flatten {volume}, then create a new snapshot and clone it",
        )
