# SPDX-License-Identifier: BSD-3-Clause
"""Which cluster a set of metadata belongs to, and how new it is.

A server compares its copy with etcd before it replaces the copy, and `mds backup` compares a new
backup with the older ones before it removes any. All of the facts are records of Space.CLUSTER.
"""

import enum
import sqlite3
from collections.abc import Mapping
from dataclasses import dataclass

from gateway.mds.store import Space, parse, seal
from gateway.mds.store.history import MARK
from gateway.proto import store_pb2 as st

CLUSTER = b""
"""ClusterRecord."""
BEHIND = b"behind"
"""BehindRecord."""
BACKUP = b"backup"
"""Empty. A backup has it, and a restored store until chunkservers prove that it is up to date."""
RESTORED = b"restored"
"""u64 that grows with each restore into etcd. It distinguishes a restore from a loss of data."""
REPLACES = b"replaces"
"""UUID of the cluster whose metadata a restore or a recovery has replaced."""


@dataclass(frozen=True, slots=True)
class Origin:
    """A field is empty or 0 if its record is missing or damaged."""

    exists: bool = False
    cluster: str = ""
    revision: int = 0
    """Of the mark (history.py)."""
    restored: int = 0
    replaces: str = ""
    is_behind: bool = False
    """The metadata awaits `copygate mds recover`."""

    @classmethod
    def of_records(cls, stored: Mapping[bytes, bytes], *, sealed: bool = True) -> Origin:
        """``stored`` has the records of Space.CLUSTER by key."""

        def value(key: bytes) -> bytes:
            found = stored.get(key, b"")
            return (seal.unseal(Space.CLUSTER, key, found) or b"") if sealed else found

        return cls(
            exists=bool(stored),
            cluster=parse(st.ClusterRecord, value(CLUSTER)).uuid if value(CLUSTER) else "",
            revision=int.from_bytes(value(MARK)[:8], "big"),
            restored=int.from_bytes(value(RESTORED), "big"),
            replaces=value(REPLACES).decode(),
            is_behind=BEHIND in stored,
        )

    @classmethod
    def of_database(cls, db: sqlite3.Connection) -> Origin:
        """Raises sqlite3.Error."""
        query = "SELECT CAST(key AS BLOB), CAST(value AS BLOB) FROM kv WHERE space = ?"
        stored = dict(db.execute(query, (int(Space.CLUSTER),)))
        schema = db.execute("PRAGMA user_version").fetchone()[0]
        return cls.of_records(stored, sealed=schema >= seal.SCHEMA)

    def is_foreign_to(self, other: Origin) -> bool:
        """Whether the two are known to belong to different clusters."""
        return bool(self.cluster and other.cluster and self.cluster != other.cluster)


class Conflict(enum.Enum):
    """Why the metadata in etcd must not replace a server's copy."""

    EMPTY = "etcd has no metadata"
    INCOMPLETE = "a restore or migration into etcd has not finished"
    FOREIGN = "etcd has the metadata of another cluster"
    OLDER = "the metadata in etcd is older than this server's copy"


def conflict(copy: Origin, etcd: Origin, *, incomplete: bool = False) -> Conflict | None:
    """``copy`` must have been read before ``etcd``, which otherwise can appear older."""
    if not copy.exists:
        return None
    if incomplete:
        return Conflict.INCOMPLETE
    if not etcd.exists or (copy.cluster and not etcd.cluster):
        return Conflict.EMPTY
    if copy.is_foreign_to(etcd):
        return None if etcd.replaces == copy.cluster else Conflict.FOREIGN
    if etcd.revision < copy.revision and etcd.restored <= copy.restored:
        return Conflict.OLDER
    return None
