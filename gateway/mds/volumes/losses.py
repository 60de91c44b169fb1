# SPDX-License-Identifier: BSD-3-Clause
"""Finds the volumes that lose data with a copyset, and holds those that may be outdated."""

from collections import defaultdict
from collections.abc import Mapping
from collections.abc import Set as AbstractSet

from gateway.held import FORCED
from gateway.mds.copysets.liveness import CopysetKey
from gateway.mds.store import Space, Store, Transaction, parse, u64
from gateway.mds.volumes import epochs, layout, rules, tree
from gateway.mds.volumes.parents import Place
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st

STEP = 1000
"""Segments that one transaction reads. Other requests are served between the steps."""

Owners = Mapping[int, AbstractSet[CopysetKey]]
"""Copysets by the ID of a volume."""


def chunk_bits(segment: st.SegmentRecord, copysets: AbstractSet[CopysetKey]) -> int:
    """A bit for each chunk of the segment that is in one of the copysets."""
    chunks = enumerate(layout.unpack(segment))
    return sum(1 << i for i, (_, where) in chunks if (segment.logical_pool_id, where) in copysets)


async def owners(store: Store, copysets: AbstractSet[CopysetKey]) -> Owners:
    """The volumes that have chunks in the copysets. Reads all segments."""
    found: defaultdict[int, set[CopysetKey]] = defaultdict(set)
    after = b""

    def step(txn: Transaction) -> bytes:
        key = b""
        for key, value in txn.scan(Space.SEGMENTS, after=after, limit=STEP, skip_damaged=True):
            _note(found, key, value, copysets)
        return key

    while copysets and (after := await store.run(step)):
        pass
    return dict(found)


def owners_at_once(txn: Transaction, copysets: AbstractSet[CopysetKey]) -> Owners:
    """As `owners`, for a store that serves nobody else."""
    found: defaultdict[int, set[CopysetKey]] = defaultdict(set)
    for key, value in txn.scan(Space.SEGMENTS, skip_damaged=True) if copysets else ():
        _note(found, key, value, copysets)
    return dict(found)


def _note(
    found: defaultdict[int, set[CopysetKey]],
    key: bytes,
    value: bytes,
    copysets: AbstractSet[CopysetKey],
) -> None:
    segment = parse(st.SegmentRecord, value)
    used = {(segment.logical_pool_id, where) for _, where in layout.unpack(segment)}
    if common := {one for one in used if one in copysets}:
        found[int.from_bytes(key[:8], "big")] |= common


def _with_clones(txn: Transaction, found: Owners) -> dict[Place, set[CopysetKey]]:
    """Adds the clones and their snapshots that read from these volumes. Omits purged volumes."""
    result: defaultdict[Place, set[CopysetKey]] = defaultdict(set)
    pending = [
        ((file_id, 0), u64(file_id), copysets)
        for file_id, copysets in found.items()
        if txn.count(Space.SEGMENTS, u64(file_id))
    ]
    while pending:
        place, prefix, copysets = pending.pop()
        result[place] |= copysets
        for key, _ in txn.scan(Space.CLONES, prefix, skip_damaged=True):
            clone = int.from_bytes(key[16:24], "big"), int.from_bytes(key[24:], "big")
            links = txn.scan(Space.PARENTS, key[16:], skip_damaged=True)
            # A flattened clone keeps its record until its clients know that it is complete.
            if not any(parse(st.ParentRecord, value).detached_us for _, value in links):
                pending.append((clone, key[16:], copysets))
    return dict(result)


def volumes(txn: Transaction, found: Owners) -> set[int]:
    """The IDs of the volumes and their clones, except those in the recycle bin."""
    records = tree.by_id(txn, (i for i, snapshot in _with_clones(txn, found) if not snapshot))
    return {i for i, (_, info) in records.items() if info.parentId != tree.RECYCLE_BIN_ID}


def describe(txn: Transaction, found: Owners) -> list[tuple[str, AbstractSet[CopysetKey]]]:
    """The paths of the volumes and their clones, also in the recycle bin, with the copysets. Of a
    flattened clone, only the earlier snapshots are named."""
    places, named = _with_clones(txn, found), []
    for i, (path, _) in tree.by_id(txn, {i for i, _ in places}).items():
        if (i, 0) in places:
            named.append((path, places[i, 0]))
            continue
        for snapshot in tree.snapshots(txn, i):
            if copysets := places.get((i, snapshot.number)):
                named.append((f"{path}{rules.SNAPSHOT_MARK}{snapshot.name}", copysets))
    return sorted(named)


def hold(txn: Transaction, info: ns.FileInfo, reason: str) -> None:
    """Fences the volume's clients, and refuses its use until `volume accept`."""
    if reason not in info.held:
        info.held.append(reason)
        epochs.raise_epoch(txn, info)


def hold_forced(txn: Transaction, found: Owners) -> None:
    """Holds the volumes that `describe` names."""
    places = _with_clones(txn, found)
    for _, info in tree.by_id(txn, {i for i, _ in places}).values():
        if info.fileStatus != ns.kFileDeleting:
            hold(txn, info, FORCED)
