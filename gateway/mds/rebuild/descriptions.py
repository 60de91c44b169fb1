# SPDX-License-Identifier: BSD-3-Clause
"""Reads the descriptions of volumes for a chunkserver, and puts its copy back into the store."""

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field

from gateway.mds.copysets import pool
from gateway.mds.rebuild import rights
from gateway.mds.security import unconfirmed
from gateway.mds.store import Space, Transaction, changes, get_record, history, parse, u32, u64
from gateway.mds.store.seal import seal, unseal
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

PAGE_RECORDS = 1000
PAGE_BYTES = 512 << 10
RESTORED = b"descriptions-restored"
"""In Space.CLUSTER: the nonce of the last copy that was restored or given up."""
PATIENCE_MS = 10_000
"""A chunkserver that has sent no page for so long is asked again."""


def read_page(
    txn: Transaction, request: cl.FollowDescriptionsRequest
) -> cl.FollowDescriptionsResponse | None:
    """The next step from a chunkserver's copy towards the store. None: the log has not begun.

    Values are those of now, not of the logged commit. A copy is therefore consistent only after a
    page that is `complete`. Raises DamagedRecordError rather than leave a record out.
    """
    head = history.stored_mark(txn)
    if not head.described:
        return None
    position = request.reached if request.HasField("reached") else request.have
    entries = _entries_after(txn, position, head)
    page = cl.FollowDescriptionsResponse(reached=head if entries is None else position)
    if entries is None:
        page.reset = True
        _add_all(txn, page, b"")
    elif request.HasField("after"):
        _add_all(txn, page, request.after)
    else:
        _add_changed(txn, page, entries)
    if not page.HasField("after") and changes.same_descriptions(page.reached, head):
        page.reached.CopyFrom(head)
        page.complete = True
    return page


def _entries_after(
    txn: Transaction, position: cl.MdsMark, head: cl.MdsMark
) -> dict[int, st.DescriptionLogEntry] | None:
    """The next entries by revision. None if the log does not lead from `position` to `head`."""
    if not position.described:
        return None
    start = u64(position.described - 1)
    found = txn.scan(Space.DESCRIPTION_LOG, after=start, limit=100, skip_damaged=True)
    entries = {int.from_bytes(k, "big"): parse(st.DescriptionLogEntry, v) for k, v in found}
    first = entries.pop(position.described, None)
    if first is None or first.nonce != position.described_nonce:
        return None
    previous = position.described
    for revision, entry in entries.items():
        if entry.previous != previous:
            return None
        previous = revision
    return entries if entries or previous == head.described else None


def _add_changed(
    txn: Transaction,
    page: cl.FollowDescriptionsResponse,
    entries: Mapping[int, st.DescriptionLogEntry],
) -> None:
    added: set[bytes] = set()
    size = 0
    for revision, entry in entries.items():
        for name in set(entry.names) - added:
            size += _add(page, name, txn.get(Space(name[0]), name[1:]))
            added.add(name)
        page.reached.described, page.reached.described_nonce = revision, entry.nonce
        if len(added) >= PAGE_RECORDS or size >= PAGE_BYTES:
            return


def _add_all(txn: Transaction, page: cl.FollowDescriptionsResponse, after: bytes) -> None:
    size = 0
    for name, value in _scan(txn, after):
        size += _add(page, name, value)
        if len(page.records) >= PAGE_RECORDS or size >= PAGE_BYTES:
            page.after = name
            return


def _add(page: cl.FollowDescriptionsResponse, name: bytes, value: bytes | None) -> int:
    sealed = None if value is None else seal(Space(name[0]), name[1:], value)
    page.records.add(name=name, value=sealed)
    return len(name) + len(sealed or b"")


def _scan(txn: Transaction, after: bytes) -> Iterator[tuple[bytes, bytes]]:
    """All described records behind a name, in the order of their names."""
    for space, prefixes in changes.DESCRIBED.items():
        if after and space < after[0]:
            continue
        for prefix in prefixes:
            last = after[1:] if after and space == after[0] else None
            while found := list(txn.scan(space, prefix, after=last, limit=PAGE_RECORDS)):
                yield from ((changes.name_of(space, key), value) for key, value in found)
                last = found[-1][0]


@dataclass(slots=True)
class Copy:
    """A chunkserver's descriptions, as a recovery receives them."""

    mark: cl.MdsMark
    heard_ms: int
    records: dict[bytes, bytes] = field(default_factory=dict)
    last: bytes = b""
    complete: bool = False

    def take(self, page: cl.DescriptionsPage, now_ms: int) -> bool:
        """Adds a page, unless it is out of order or damaged. Returns whether more are wanted."""
        if self.complete or page.mark != self.mark or page.after != self.last:
            return False
        records = {}
        for record in page.records:
            value = unseal(record.name[0], record.name[1:], record.value)  # type: ignore[arg-type]
            if value is None:
                return False
            records[record.name] = value
        self.records |= records
        self.last = max(records, default=self.last)
        self.complete, self.heard_ms = not records, now_ms
        return not self.complete


class Fetch:
    """Obtains the newest copy among those that the chunkservers report."""

    def __init__(self) -> None:
        self.copy: Copy | None = None
        self._offers: dict[int, cl.MdsMark] = {}
        self._asked = 0

    def hear(self, request: cl.HeartbeatRequest) -> None:
        self._offers.pop(request.chunkserver_id, None)
        if request.HasField("descriptions"):
            self._offers[request.chunkserver_id] = request.descriptions

    def offers(self, reporting: Collection[int]) -> list[cl.MdsMark]:
        """The copies of these chunkservers."""
        return [mark for number, mark in self._offers.items() if number in reporting]

    def newest(
        self, reporting: Collection[int], is_wanted: Callable[[cl.MdsMark], bool]
    ) -> cl.MdsMark | None:
        """Among the copies of these chunkservers, and the one that was received."""
        marks = self.offers(reporting)
        if self.copy is not None and self.copy.complete:
            marks.insert(0, self.copy.mark)
        return max(filter(is_wanted, marks), key=lambda mark: mark.revision, default=None)

    def has(self, mark: cl.MdsMark) -> bool:
        return self.copy is not None and self.copy.complete and self.copy.mark == mark

    def holders(self, mark: cl.MdsMark) -> list[int]:
        return sorted(number for number, offer in self._offers.items() if offer == mark)

    def ask(self, chunkserver_id: int, mark: cl.MdsMark, now_ms: int) -> bool:
        """Whether this chunkserver is to send the copy with this mark now."""
        if self.has(mark) or self._offers.get(chunkserver_id) != mark:
            return False
        if self.copy is not None and self.copy.mark == mark:
            # The one that failed last waits longer, so that another one is asked first.
            turns = 2 if self._asked == chunkserver_id else 1
            if now_ms - self.copy.heard_ms < turns * PATIENCE_MS:
                return False
        self.copy, self._asked = Copy(mark, now_ms), chunkserver_id
        return True


def is_settled(txn: Transaction, copy: Copy) -> bool:
    """Whether an earlier pass has restored the copy, or has given it up."""
    return txn.get(Space.CLUSTER, RESTORED) == u64(copy.mark.nonce)


def settle(txn: Transaction, copy: Copy) -> None:
    txn.put(Space.CLUSTER, RESTORED, u64(copy.mark.nonce))


def restore(txn: Transaction, copy: Copy) -> bool:
    """Replaces the described records by the copy's. Returns False if the copy is settled.

    The caller has removed the damaged records.
    """
    if is_settled(txn, copy):
        return False
    settle(txn, copy)
    default = get_record(txn, Space.POOLS, u32(pool.POOL_ID), st.PoolRecord)
    if default is not None and txn.count(Space.COPYSETS):
        pool.set_replicas(txn, default, default.replicas)  # --replicas may still name this number
    if txn.count(Space.COPYSETS):  # the users of an empty store are not those of the copy
        rights.narrow(txn, copy.records)
    stored = {name: value for name, value in _scan(txn, b"") if is_restored(name)}
    for name in stored.keys() - copy.records.keys():
        txn.delete(Space(name[0]), name[1:])
    for name, value in copy.records.items():
        if is_restored(name) and stored.get(name) != value:
            txn.put(Space(name[0]), name[1:], value)
    return True


def is_restored(name: bytes) -> bool:
    """Whether a recovery takes this record from the copy. A later version may describe more."""
    is_known = name[0] in changes.DESCRIBED and changes.is_described(Space(name[0]), name[1:])
    return is_known and name[0] not in unconfirmed.SPACES
