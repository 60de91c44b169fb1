# SPDX-License-Identifier: BSD-3-Clause
"""What the chunkservers have, collected for a metadata server that has lost track.

Each copyset's leader is asked, in the answer to a heartbeat, to list the copyset's chunks and
epochs; it sends them in pages. In memory only: a server that is started again begins anew.
"""

import bisect
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from gateway.mds.copysets.liveness import CopysetKey, Leader
from gateway.mds.rebuild.descriptions import Copy
from gateway.mds.rebuild.fork import Fork
from gateway.mds.volumes.epochs import PARENT_BIT, PURGED, parent_of
from gateway.proto import cluster_pb2 as cl

PATIENCE_MS = 5000
"""A leader that has sent nothing for so long is asked again."""

_runs = itertools.count(1)


@dataclass(frozen=True, slots=True)
class Chunk:
    """A chunk that is there. ``file_id`` is 0 and ``volume_offset`` None if they are not known."""

    id: int
    pool_id: int
    copyset_id: int
    file_id: int
    volume_offset: int | None


@dataclass(slots=True)
class _Listing:
    """What a copyset's leader has sent."""

    wanted_index: int
    """What was logged when the run began has to be in the chunk files."""
    next: int = 0
    complete: bool = False
    heard_ms: int = 0
    chunks: list[Chunk] = field(default_factory=list)
    epochs: dict[int, int] = field(default_factory=dict)
    purged: list[tuple[int, int]] = field(default_factory=list)


class Inventory:
    """One run through all copysets."""

    def __init__(self) -> None:
        self.run = next(_runs)
        self._listings: dict[CopysetKey, _Listing] = {}

    def ask(self, reports: Iterable[cl.CopysetReport], now_ms: int) -> cl.InventoryRequest | None:
        """Which copysets a chunkserver that reports has to list."""
        wanted = cl.InventoryRequest(run=self.run)
        for report in reports:
            if not report.leader:
                continue
            key = (report.logical_pool_id, report.copyset_id)
            listing = self._listings.setdefault(key, _Listing(report.last_index))
            if report.applied_index < min(listing.wanted_index, report.last_index):
                continue
            if listing.complete or now_ms - listing.heard_ms < PATIENCE_MS:
                continue
            listing.heard_ms = now_ms
            wanted.copysets.add(logical_pool_id=key[0], copyset_id=key[1], start=listing.next)
        return wanted if wanted.copysets else None

    def take(self, page: cl.InventoryPage, now_ms: int) -> bool:
        """Notes a page; whether more of the copyset are wanted."""
        key = (page.logical_pool_id, page.copyset_id)
        listing = self._listings.get(key)
        if page.run != self.run or listing is None or listing.complete:
            return False
        if page.start != listing.next:
            return False  # from one that led before; its successor goes on
        for chunk in page.chunks:
            offset = chunk.volume_offset if chunk.HasField("volume_offset") else None
            listing.chunks.append(Chunk(chunk.chunk_id, *key, chunk.file_id, offset))
        for item in page.epochs:
            if item.epoch == PURGED:  # a chunkserver of an earlier version knows no ranges
                listing.purged.append((item.file_id, item.file_id))
                continue
            listing.epochs[item.file_id] = max(item.epoch, listing.epochs.get(item.file_id, 0))
        listing.purged += [(volumes.first, volumes.last) for volumes in page.purged]
        listing.next, listing.heard_ms = page.next, now_ms
        listing.complete = page.next == 0
        return not listing.complete

    def missing(self, wanted: Iterable[CopysetKey]) -> list[CopysetKey]:
        """Those that are not listed completely."""
        return sorted(
            key for key in wanted if key not in self._listings or not self._listings[key].complete
        )

    def chunks(self) -> Iterator[Chunk]:
        """All that were listed."""
        for listing in self._listings.values():
            yield from listing.chunks

    def epochs(self) -> dict[int, int]:
        """The highest epoch of each volume."""
        return {i: epoch for i, epoch in self._raised().items() if not i & PARENT_BIT}

    def parents(self) -> dict[int, tuple[int, int] | None]:
        """Of each clone; None: it has had one."""
        raised = self._raised().items()
        return {i ^ PARENT_BIT: parent_of(told) for i, told in raised if i & PARENT_BIT}

    def _raised(self) -> dict[int, int]:
        found: dict[int, int] = {}
        for listing in self._listings.values():
            for file_id, epoch in listing.epochs.items():
                found[file_id] = max(epoch, found.get(file_id, 0))
        return found

    def purged(self) -> list[tuple[int, int]]:
        """First and last ids of volumes that are gone for good, ascending and apart."""
        merged: list[tuple[int, int]] = []
        for first, last in sorted({r for at in self._listings.values() for r in at.purged}):
            if merged and first <= merged[-1][1] + 1:
                merged[-1] = (merged[-1][0], max(last, merged[-1][1]))
            else:
                merged.append((first, last))
        return merged


@dataclass(frozen=True, slots=True)
class Knowledge:
    """All that the chunkservers told."""

    inventory: Inventory
    leaders: Mapping[CopysetKey, Leader]
    copysets: frozenset[CopysetKey]
    """All that somebody has a replica of."""
    unlisted: frozenset[CopysetKey]
    """Those of which nobody could list the chunks."""
    revision: int
    """The highest that they have heard of a metadata server."""
    configuration_epoch: int
    """The highest that a member's id is made of."""
    epochs: Mapping[int, int]
    """Of volumes, by id."""
    in_use: frozenset[str]
    """Paths of volumes that clients have open."""
    purged: Sequence[tuple[int, int]] = ()
    """As Inventory.purged gives them."""
    replicas: Mapping[CopysetKey, Mapping[int, int]] = field(default_factory=dict)
    """Of each copyset: the members' ids that those who have a replica say, and their terms."""
    parents: Mapping[int, tuple[int, int] | None] = field(default_factory=dict)
    """As Inventory.parents gives them."""
    outdated: bool = False
    """The store is older than they are."""
    copy: Copy | None = None
    """Their descriptions of the volumes, if these are to replace the store's."""
    described: bool = False
    """The copy, or else the store, is known to have every acknowledged change to a volume."""
    ids_in_use: frozenset[int] = frozenset()
    """As `in_use`, from the clients that send an ID."""
    fork: Fork | None = None
    """The copy and the store each have changes that the other lacks."""

    def is_purged(self, file_id: int) -> bool:
        at = bisect.bisect_right(self.purged, file_id, key=lambda volumes: volumes[0])
        return at > 0 and file_id <= self.purged[at - 1][1]
