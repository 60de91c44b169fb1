# SPDX-License-Identifier: BSD-3-Clause
"""What the metadata server needs of a store: ordered keys in key spaces, and transactions.

A transaction is a function of a Transaction. The store runs it, makes what it wrote durable, and
only then returns its result; a function that raises changes nothing. It may be run more than once
(its commit had no room for it, or the disk none), so it must not have other effects.

What is read raises DamagedRecordError (gateway/mds/store/seal.py) if it is not what was written.
"""

import enum
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Protocol

from google.protobuf.message import Message

if TYPE_CHECKING:
    from gateway.mds.store.history import History
    from gateway.mds.store.seal import Damage


class Space(enum.IntEnum):
    """Key spaces. Numbers are on disk: never reuse one."""

    COUNTERS = 1  # name -> u64: the next ids, and totals
    FILES = 2  # parent u64, name -> FileInfo
    SEGMENTS = 3  # file u64, offset u64 -> SegmentRecord
    SESSIONS = 4  # file u64, session id -> SessionRecord
    CHUNKSERVERS = 5  # id u32 -> ChunkserverRecord
    CHUNKSERVER_UUIDS = 6  # uuid -> id u32
    COPYSETS = 7  # pool u32, copyset u32 -> CopysetRecord
    RECLAIM_BEFORE_2 = 8  # of stores before schema 2: chunkserver u32, chunk u64 -> ChunkId
    EPOCHS = 9  # revision u64 -> EpochRecord
    EPOCH_REVISIONS = 10  # file u64 -> revision u64
    ALLOCATED = 11  # file u64, pool u32 -> bytes u64
    PURGES = 12  # file u64 -> its key in FILES: volumes that are being purged
    SHARED_STATES = 13  # file u64 -> SharedStateRecord
    EXPORTS = 14  # target's name -> StoredExport
    EXPORTED_FILES = 15  # file u64, target's name -> nothing
    POOLS = 16  # pool u32 -> PoolRecord
    RECLAIM_BEFORE_4 = 17  # before schema 4: pool u32, copyset u32, chunk u64 -> ChunkId
    CHANGES = 18  # pool u32, copyset u32 -> ChangeRecord
    REMOVALS = 19  # chunkserver u32, pool u32, copyset u32, member u64 -> RemovalRecord
    CLUSTER = 20  # empty -> ClusterRecord; and what rebuild/age.py and timeline.py keep
    RECLAIM = 21  # file u64, offset u64, first chunk u64 -> ReclaimRecord: chunks to delete
    PURGED = 22  # revision u64 -> nothing: records of EPOCHS that tell of a purge
    SCHEDULING = 23  # empty -> SchedulingRecord
    SERVERS = 24  # name -> Topology.Server of cluster.proto, as declared
    SNAPSHOTS = 25  # file u64, number u64 -> SnapshotRecord
    PRUNES = 26  # file u64 -> PruneRecord
    UNSETTLED = 27  # file u64 -> its key in FILES: snapshots are pending, or being deleted
    SCHEDULED = 28  # file u64 -> its key in FILES: snapshots are taken by a schedule
    PARENTS = 29  # file u64, number u64 of its snapshot or 0 -> ParentRecord, of clones
    CLONES = 30  # parent u64, its snapshot u64, then a key in PARENTS -> nothing
    PLACES = 31  # file u64 -> its key in FILES; absent for files of earlier versions
    AUTHORITY = 32  # empty -> AuthorityRecord of security.proto
    USERS = 33  # name -> UserRecord
    TOKENS = 34  # SHA-256 of the secret -> TokenRecord
    ATTRIBUTES = 35  # directory u64, key -> value
    LUN_HISTORY = 36  # target's name -> LunHistory
    FORMER_EXPORTS = 40  # file u64, a snapshot's name or nothing -> StoredExport
    LINKS = 41  # the IDs of a Ceph image, see volumes/linked.py -> file u64
    LOGINS = 42  # SHA-256 of the secret, or "password" and that of a name -> LoginRecord
    DESCRIPTION_LOG = 47  # revision u64 -> DescriptionLogEntry
    JOBS = 51  # file u64 -> JobRecords of conditions.proto
    GRANTS = 52  # pool u32, copyset u32 -> GrantRecord
    # Only in the store of the file metadata service. Below FS_SYSTEMS, each key begins with the
    # ID u32 of its file system. The messages are those of fs.proto.
    FS_SYSTEMS = 64  # name -> FileSystem
    FS_TOTALS = 65  # nothing more -> Totals
    FS_INODES = 66  # inode u64 -> Inode
    FS_ENTRIES = 67  # directory u64, name -> inode u64
    FS_CHUNKS = 68  # inode u64, index u64 -> Chunk
    FS_XATTRS = 69  # inode u64, name -> value
    FS_TRASH = 70  # time of deletion u64, inode u64 -> TrashEntry
    FS_UNLINKED = 71  # inode u64 -> nothing
    FS_FRAGMENTED = 72  # a key of FS_CHUNKS -> nothing
    FS_GARBAGE = 73  # due time u64, random u64 -> Garbage
    FS_SESSIONS = 74  # session u64 -> Session
    FS_REPLIES = 75  # session u64, slot u32 -> LastReply
    FS_LOCKS = 76  # inode u64, session u64 -> Locks
    FS_TRUNCATED = 77  # inode u64 -> nothing
    FS_STAGED = 78  # Slice.staged_s u32, address u64 -> a key of FS_CHUNKS
    FS_TRIMS = 79  # as FS_GARBAGE, for the volume of the stage


class Transaction(Protocol):
    def get(self, space: Space, key: bytes) -> bytes | None: ...

    def put(self, space: Space, key: bytes, value: bytes) -> None: ...

    def delete(self, space: Space, key: bytes) -> None: ...

    def scan(
        self,
        space: Space,
        prefix: bytes = b"",
        *,
        after: bytes | None = None,
        limit: int = -1,
        skip_damaged: bool = False,
        containing: bytes = b"",
    ) -> Iterator[tuple[bytes, bytes]]:
        """Pairs whose key has the prefix, in the order of the keys; only keys above ``after``.

        ``containing`` skips stored values that lack these bytes, without checking them for damage.
        """
        ...

    def count(self, space: Space, prefix: bytes = b"") -> int:
        """How many keys have the prefix."""
        ...

    def require_space(self, *, urgent: bool = False) -> None:
        """For what makes the store grow, now or later: raises NoSpaceError when its disk is full.
        ``urgent``, for what frees space in the end: only when the store itself has little left."""
        ...


Listener = Callable[[Mapping[bytes, bytes | None]], None]
"""Is told the keys of its space that a commit has changed, and their values; None: deleted."""


class Store(Protocol):
    @property
    def damage(self) -> Damage: ...

    @property
    def history(self) -> History: ...

    async def run[T](self, function: Callable[[Transaction], T]) -> T:
        """Runs a transaction; durable when it returns. Raises what the function raises, or
        StorageError."""
        ...

    async def read[T](self, function: Callable[[Transaction], T]) -> T:
        """As `run` for a short function that only reads. It sees the last commit."""
        ...

    def follow(self, space: Space, listener: Listener) -> None:
        """Has it called after each commit that changed something in the space, where transactions
        run: the next ones find done what it does."""
        ...

    def listen(self, space: Space, listener: Listener) -> None:
        """Has it called on the running event loop after each commit that changed something in the
        space, before whoever made the change is answered."""
        ...

    async def close(self) -> None: ...


def u32(value: int) -> bytes:
    return value.to_bytes(4, "big")


def u64(value: int) -> bytes:
    return value.to_bytes(8, "big")


def get_u64(txn: Transaction, space: Space, key: bytes) -> int:
    """The number at the key; 0 if there is none."""
    value = txn.get(space, key)
    return int.from_bytes(value, "big") if value is not None else 0


def add_u64(txn: Transaction, space: Space, key: bytes, delta: int) -> int:
    """Adds to the number at the key; returns the new one."""
    value = get_u64(txn, space, key) + delta
    txn.put(space, key, u64(value))
    return value


def next_ids(txn: Transaction, counter: str, count: int = 1, first: int = 1) -> range:
    """Takes ``count`` ids that were never taken before; the very first one is ``first``."""
    key = counter.encode()
    start = max(get_u64(txn, Space.COUNTERS, key), first)
    txn.put(Space.COUNTERS, key, u64(start + count))
    return range(start, start + count)


def get_record[M: Message](txn: Transaction, space: Space, key: bytes, kind: type[M]) -> M | None:
    value = txn.get(space, key)
    return parse(kind, value) if value is not None else None


def parse[M: Message](kind: type[M], value: bytes) -> M:
    record = kind()
    record.ParseFromString(value)
    return record


def put_record(txn: Transaction, space: Space, key: bytes, record: Message) -> None:
    txn.put(space, key, record.SerializeToString())
