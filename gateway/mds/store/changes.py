# SPDX-License-Identifier: BSD-3-Clause
"""The records that describe volumes, and a bounded log of the keys that each commit changed.

Chunkservers follow the log to keep a copy of these records (decision 74). An entry has the revision
of its commit as its key, and names the entry before it. A reader that finds a gap starts again.
"""

from collections.abc import Iterable, Mapping

from gateway.mds.store import Space, Transaction, put_record, u64
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

_WHOLE_SPACES = (
    *(Space.FILES, Space.PLACES, Space.ATTRIBUTES, Space.LINKS, Space.POOLS),
    *(Space.SEGMENTS, Space.RECLAIM, Space.PURGES),
    *(Space.SNAPSHOTS, Space.PRUNES, Space.UNSETTLED, Space.SCHEDULED),
    *(Space.PARENTS, Space.CLONES, Space.SESSIONS, Space.SHARED_STATES, Space.JOBS),
    *(Space.EXPORTS, Space.EXPORTED_FILES, Space.LUN_HISTORY, Space.FORMER_EXPORTS),
    *(Space.USERS, Space.TOKENS),  # they have no key or secret, unlike Space.AUTHORITY
)
DESCRIBED: Mapping[Space, tuple[bytes, ...]] = {
    Space.COUNTERS: (b"chunk_id", b"deleted_h:", b"exports", b"file_id", b"last_deletion_s"),
    **dict.fromkeys(sorted(_WHOLE_SPACES), (b"",)),
}
"""The prefixes of the described keys in each space, all in ascending order."""

REVISIONS_KEPT = 65_536
ENTRY_BYTES_MAX = 256 << 10
"""A commit that changes more keys than fit leaves a gap in the log."""


def is_described(space: Space, key: bytes) -> bool:
    return key.startswith(DESCRIBED.get(space, ()))


def name_of(space: Space, key: bytes) -> bytes:
    """The key of a record in the log and in a chunkserver's copy."""
    return bytes((space,)) + key


def described_names(keys: Iterable[tuple[Space, bytes]]) -> list[bytes]:
    return [name_of(space, key) for space, key in keys if is_described(space, key)]


def append(txn: Transaction, last: cl.MdsMark, mark: cl.MdsMark, names: list[bytes]) -> None:
    """Logs the commit that takes the store from `last` to `mark`, and completes `mark`."""
    if last.described and not names:
        mark.described, mark.described_nonce = last.described, last.described_nonce
        return
    entry = st.DescriptionLogEntry(nonce=mark.nonce)
    if last.described and sum(map(len, names)) <= ENTRY_BYTES_MAX:
        entry.previous = last.described
        entry.names.extend(names)
    # Two for each new entry, so that the log also shrinks.
    for key, _ in txn.scan(Space.DESCRIPTION_LOG, limit=2, skip_damaged=True):
        revision = int.from_bytes(key, "big")
        if revision + REVISIONS_KEPT < mark.revision and revision != last.described:
            txn.delete(Space.DESCRIPTION_LOG, key)
    put_record(txn, Space.DESCRIPTION_LOG, u64(mark.revision), entry)
    mark.described, mark.described_nonce = mark.revision, mark.nonce


def logged(mark: cl.MdsMark) -> cl.MdsMark:
    """The mark of the last commit up to `mark` that changed a described record."""
    return cl.MdsMark(revision=mark.described, nonce=mark.described_nonce)


def same_descriptions(one: cl.MdsMark, other: cl.MdsMark) -> bool:
    """Whether the described records are known to be equal at both marks."""
    position = (one.described, one.described_nonce)
    return one.described > 0 and position == (other.described, other.described_nonce)
