# SPDX-License-Identifier: BSD-3-Clause
"""Counts the volumes of each pool and adds up their sizes."""

from collections import Counter
from dataclasses import dataclass, field

from gateway.mds.copysets import pool
from gateway.mds.store import Space, Transaction, get_u64, parse
from gateway.mds.volumes import tree
from gateway.proto import nameserver2_pb2 as ns

STEP = 2000
"""Records that one transaction reads. Other requests are served between the steps."""
UNUSED_STEPS = 10
"""How many steps a status spends on a pool without chunkservers."""


@dataclass(slots=True)
class Provisioned:
    """Totals by pool name. Linked volumes and those in the recycle bin do not count."""

    volumes: Counter[str] = field(default_factory=Counter)
    size_bytes: Counter[str] = field(default_factory=Counter)


def count_some(txn: Transaction, after: bytes = b"") -> tuple[Provisioned, bytes | None]:
    """Counts the next STEP files. Also returns the key to continue after, or None at the end."""
    names = {pool.name_of(record) for record in pool.scan(txn)}
    found, last = Provisioned(), None
    for key, value in txn.scan(Space.FILES, after=after, limit=STEP, skip_damaged=True):
        info, last = parse(ns.FileInfo, value), key
        if info.HasField("link"):
            continue
        if info.fileType == ns.INODE_PAGEFILE and info.parentId != tree.RECYCLE_BIN_ID:
            name = info.poolset if info.poolset in names else pool.DEFAULT  # as tree.pool_of()
            found.volumes[name] += 1
            found.size_bytes[name] += info.length
    return found, last


class UsedPools:
    """Finds the pools that have volumes, and again only after a creation, deletion or recovery."""

    def __init__(self) -> None:
        self._version: list[int] = []
        self._names: set[str] = set()

    def names(self, txn: Transaction) -> set[str]:
        counters = (b"file_id", b"last_deletion_s", tree.VOLUMES)
        version = [txn.count(Space.POOLS), *(get_u64(txn, Space.COUNTERS, c) for c in counters)]
        if version != self._version:
            found: set[str] = set()
            after: bytes | None = b""
            for _ in range(UNUSED_STEPS):
                if after is not None:
                    some, after = count_some(txn, after)
                    found.update(some.volumes)
            self._version, self._names = version, found
        return self._names
