# SPDX-License-Identifier: BSD-3-Clause
"""Checks that the records of a file system agree with each other."""

import os
import stat
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise
from typing import NamedTuple

from gateway.fs import layout
from gateway.fs.layout import CHUNK, ROOT, Span
from gateway.fs.service.chunks import is_cut
from gateway.fs.service.reservations import spans as spans_of
from gateway.fs.service.tree import count
from gateway.fs.service.xattrs import cost
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

Records = Callable[[Space], Iterable[pb.Record]]


class _Inode(NamedTuple):
    state: pb.Inode.State.ValueType
    mode: int
    nlink: int
    size: int
    used: int
    stored: int
    cut_bytes: int
    held: bool
    trash_entries: int
    xattr_bytes: int
    parent: int


def _number(key: bytes) -> int:
    return int.from_bytes(key[:8], "big")


def chunks(records: Records) -> Iterator[tuple[int, pb.Chunk]]:
    """Each chunk with its inode."""
    return ((_number(r.key), pb.Chunk.FromString(r.value)) for r in records(Space.FS_CHUNKS))


class Structure:
    """`problems` has a sentence for each inconsistency, and `slices` the addresses in use."""

    def __init__(self, records: Records, description: pb.Description) -> None:
        self.problems: list[str] = []
        self.slices: list[Span] = []
        self.pending: list[Span] = []
        """The addresses that are reserved, or that wait for deletion."""
        self.staged: list[Span] = []
        """The addresses in the stage that are in use, reserved, or wait for their trim."""
        self._again: list[Span] = []
        self._queue: dict[bytes, bytes] = {}
        self._has_stage = bool(description.file_system.stage_id)
        self._records = records
        self._inodes: dict[int, _Inode] = {}
        self._truncated: dict[int, pb.Inode] = {}
        for record in records(Space.FS_INODES):
            inode = pb.Inode.FromString(record.value)
            self._inodes[inode.id] = _Inode(*(getattr(inode, name) for name in _Inode._fields))
            if inode.cuts:
                self._truncated[inode.id] = inode
        self._check_names()
        self._check_states()
        self._check_content()
        self._check_totals(description.totals)
        self._check_addresses(description.file_system)
        self._check_stage(description.totals)

    def is_cut(self, number: int, chunk: pb.Chunk) -> bool:
        """Whether a truncation has removed the chunk from the inode."""
        return number in self._truncated and is_cut(self._truncated[number], chunk)

    def paths(self, numbers: Iterable[int]) -> dict[int, str]:
        """A path for each inode, for messages."""
        wanted, names = set(numbers), {}
        for record in self._records(Space.FS_ENTRIES) if wanted else ():
            inode = self._inodes.get(number := _number(record.value))
            if number in wanted or (inode is not None and stat.S_ISDIR(inode.mode)):
                names[number] = _number(record.key), os.fsdecode(record.key[8:])

        def path(number: int) -> str:
            parts: dict[int, str] = {}
            while number in names and number not in parts:
                parts[number], number = names[number][1], names[number][0]
            top = "" if number == ROOT else f"(deleted inode {number})"
            return "/".join([top, *reversed(parts.values())])

        return {number: path(number) for number in wanted}

    def _check_names(self) -> None:
        links: Counter[int] = Counter({ROOT: 2})
        for record in self._records(Space.FS_ENTRIES):
            parent, number = _number(record.key), _number(record.value)
            above, inode = self._inodes.get(parent), self._inodes.get(number)
            if above is None or not stat.S_ISDIR(above.mode) or not above.nlink or inode is None:
                self.problems.append(
                    f"an entry links inode {parent} to {number}, and one is invalid"
                )
            elif stat.S_ISDIR(inode.mode):
                links[parent] += 1
                links[number] += 2
                if inode.parent != parent:
                    self.problems.append(f"the directory {number} has the wrong parent")
            else:
                links[number] += 1
        reachable = {ROOT}
        for number, inode in self._inodes.items():
            if inode.nlink != links[number] or bool(inode.nlink) != (
                inode.state == pb.Inode.LINKED
            ):
                self.problems.append(
                    f"inode {number} counts {inode.nlink} of {links[number]} links"
                )
            elif inode.nlink and stat.S_ISDIR(inode.mode) and not self._reaches(number, reachable):
                self.problems.append(f"the directory {number} cannot be reached from the root")
        if ROOT not in self._inodes:
            self.problems.append("the root directory is missing")

    def _reaches(self, number: int, reachable: set[int]) -> bool:
        chain: set[int] = set()
        while number not in reachable:
            if number in chain or number not in self._inodes:
                return False
            chain.add(number)
            number = self._inodes[number].parent
        reachable |= chain
        return True

    def _check_states(self) -> None:
        trashed: Counter[int] = Counter()
        unlinked: Counter[int] = Counter()
        for number, inode in self._inodes.items():
            if inode.state in (pb.Inode.UNLINKED, pb.Inode.PURGING):
                unlinked[number] = 1
            elif inode.trash_entries or inode.state == pb.Inode.TRASHED:
                trashed[number] = max(1, inode.trash_entries)
        for space, expected, what in (
            (Space.FS_TRASH, trashed, "the trash"),
            (Space.FS_UNLINKED, unlinked, "the list of deleted files"),
            (Space.FS_TRUNCATED, Counter(self._truncated.keys()), "the list of truncated files"),
        ):
            listed = Counter(_number(record.key[-8:]) for record in self._records(space))
            wrong = (listed - expected) + (expected - listed)
            self.problems += [f"{what} is wrong about inode {n}" for n in sorted(wrong)]

    def _check_content(self) -> None:
        used: Counter[int] = Counter()
        stored: Counter[int] = Counter()
        xattrs: Counter[int] = Counter()
        for number, chunk in chunks(self._records):
            inode, spans = self._inodes.get(number), layout.covered(chunk.slices)
            self.slices += map(layout.span_of, chunk.slices)
            for part in (one for one in chunk.slices if one.staged_s):
                self.staged.append(layout.span_of(part))
                self._queue[layout.queue_key(part)] = u64(number) + u64(chunk.index)
            used[number] += layout.used(chunk)
            stored[number] += layout.stored(chunk)
            is_valid = bool(spans) and all(map(layout.is_valid, chunk.slices)) and _are_apart(spans)
            end = chunk.index * CHUNK + spans[-1][1] if spans else 0
            if (
                inode is None
                or not is_valid
                or (end > inode.size and not self.is_cut(number, chunk))
            ):
                self.problems.append(f"chunk {chunk.index} of inode {number} is invalid")
        for record in self._records(Space.FS_XATTRS):
            xattrs[_number(record.key)] += cost(record.value)
        for number in xattrs.keys() - self._inodes.keys():
            self.problems.append(f"the missing inode {number} has extended attributes")
        for number, inode in self._inodes.items():
            cut = inode.cut_bytes
            if (inode.used + cut, inode.stored + cut) != (used[number], stored[number]):
                self.problems.append(f"inode {number} has {used[number]} of {inode.used} bytes")
            if inode.xattr_bytes != xattrs[number] and inode.state != pb.Inode.PURGING:
                self.problems.append(f"inode {number} has the wrong extended attributes")

    def _check_totals(self, recorded: pb.Totals) -> None:
        totals = pb.Totals()
        for inode in self._inodes.values():
            count(totals, (inode.state, inode.used, inode.stored, inode.cut_bytes, inode.held))
        for record in self._records(Space.FS_GARBAGE):
            garbage = pb.Garbage.FromString(record.value)
            (self._again if garbage.again else self.pending).extend(spans_of(garbage.ranges))
            totals.garbage += (
                0 if garbage.reserved else sum(r.end - r.start for r in garbage.ranges)
            )
        for record in self._records(Space.FS_SESSIONS):
            self.pending += ((r.start, r.end) for r in pb.Session.FromString(record.value).reserved)
        if _flat(totals) != _flat(recorded):
            self.problems.append("the totals do not match the inodes")

    def _check_addresses(self, system: pb.FileSystem) -> None:
        self.slices.sort()
        spans = sorted(self.slices + self.pending)
        are_apart = _are_apart(spans) and _are_apart(
            sorted(self.slices + layout.merged(self._again))
        )
        if not are_apart or (spans and spans[-1][1] > system.next_address):
            self.problems.append("an address is used twice, or was never reserved")
        if max(self._inodes, default=0) >= system.next_inode:
            self.problems.append("an inode number was never reserved")

    def _check_stage(self, totals: pb.Totals) -> None:
        def records(space: Space) -> Iterable[pb.Record]:
            return self._records(space) if self._has_stage else ()

        garbage = [pb.Garbage.FromString(record.value) for record in records(Space.FS_TRIMS)]
        trims = [span for one in garbage for span in spans_of(one.ranges)]
        counted = (span for one in garbage if not one.reserved for span in spans_of(one.ranges))
        sizes = layout.size_of(self.staged), layout.size_of(counted)
        queue = {record.key: record.value for record in records(Space.FS_STAGED)}
        if queue != self._queue or sizes != (totals.staged, totals.trims):
            self.problems.append("the queue of the stage does not match the staged slices")
        self.staged += trims
        for record in records(Space.FS_SESSIONS):
            self.staged += spans_of(pb.Session.FromString(record.value).reserved)
        if not _are_apart(sorted(self.staged)):
            self.problems.append("an address of the stage is used twice")


def _are_apart(spans: list[Span]) -> bool:
    return all(one[1] <= other[0] for one, other in pairwise(spans))


def _flat(totals: pb.Totals) -> list[int]:
    usages = totals.linked, totals.trashed, totals.unlinked, totals.held
    counts = (n for one in usages for n in (one.inodes, one.used, one.stored))
    return [totals.garbage, totals.cut, *counts]
