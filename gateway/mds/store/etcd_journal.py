# SPDX-License-Identifier: BSD-3-Clause
"""The journal in etcd: a batch is one transaction there, which holds only while this server leads.

A transaction that is too large for one of etcd's goes in parts. These are kept there first; it is
made when their number is, and then carried out part by part, by this server or the next one.
"""

import asyncio
import logging
import sqlite3
from collections.abc import Iterable, Iterator

from gateway.errors import NoSpaceError
from gateway.mds.store import Space, u32
from gateway.mds.store.journal import BYTES_MAX, KEYS_MAX, JournalError, Writes
from gateway.mds.store.leadership import Keys, Leadership, delete, put
from gateway.mds.store.refusal import NotLeaderError
from gateway.mds.store.view import set_position
from gateway.proto import etcd_pb2 as et
from gateway.proto import store_pb2 as st
from gateway.rpc.etcd import after

log = logging.getLogger(__name__)

PART_KEYS_MAX = KEYS_MAX + 10
PART_BYTES_MAX = BYTES_MAX + (1 << 16)
"""A batch has its limits, and the store's mark."""


class EtcdJournal:
    """Its methods are called on the view's thread; etcd is asked on the event loop."""

    def __init__(
        self, db: sqlite3.Connection, leadership: Leadership, loop: asyncio.AbstractEventLoop
    ) -> None:
        self._db = db
        self._leadership = leadership
        self._loop = loop

    def commit(self, writes: Writes) -> None:
        """See Journal.commit."""
        made = asyncio.run_coroutine_threadsafe(self._commit(writes), self._loop)
        revision = made.result()
        try:
            set_position(self._db, revision)
            self._db.execute("COMMIT")
        except sqlite3.Error as error:
            # The view lacks what was committed; it is read from etcd before it is used again.
            log.error("cannot update the local copy of the metadata: %s", error)
            raise JournalError(NotLeaderError(in_doubt=True), final=True) from error

    def check(self) -> None:
        """See Journal.check."""
        self._leadership.check()

    def require_space(self) -> None:
        """See Journal.require_space."""
        full = self._leadership.full
        if full is not None:
            raise NoSpaceError(full.message, context=full.context, hint=full.hint)

    def close(self, *, damaged: bool) -> None:
        """See Journal.close: a damaged copy is read from etcd anew."""
        if damaged:
            set_position(self._db, 0)

    async def _commit(self, writes: Writes) -> int:
        parts = list(in_parts(writes.items()))
        if len(parts) == 1:
            return await self._leadership.commit(operations(self._leadership.keys, parts[0]))
        return await _commit_large(self._leadership, parts)


def in_parts(
    writes: Iterable[tuple[tuple[Space, bytes], bytes | None]],
) -> Iterator[st.JournalPart]:
    """Parts that are small enough for a transaction of etcd's."""
    part, size = st.JournalPart(), 0
    for (space, key), value in writes:
        size += len(key) + len(value or b"")
        if part.writes and (len(part.writes) == PART_KEYS_MAX or size > PART_BYTES_MAX):
            yield part
            part, size = st.JournalPart(), len(key) + len(value or b"")
        part.writes.add(space=space, key=key, value=value)
    yield part


def operations(keys: Keys, part: st.JournalPart) -> list[et.Operation]:
    """What writes a part."""
    return [
        put(keys.record(Space(write.space), write.key), write.value)
        if write.HasField("value")
        else delete(keys.record(Space(write.space), write.key))
        for write in part.writes
    ]


async def _commit_large(leadership: Leadership, parts: list[st.JournalPart]) -> int:
    keys = leadership.keys
    for number, part in enumerate(parts):
        await leadership.commit([put(_part_key(keys, number), part.SerializeToString())])
    await leadership.commit([put(keys.parts, u32(len(parts)))])
    try:
        return await _carry_out(leadership, parts)
    except JournalError as error:
        raise JournalError(
            NotLeaderError(in_doubt=True), final=True
        ) from error  # the next one goes on


async def _carry_out(leadership: Leadership, parts: list[st.JournalPart]) -> int:
    keys = leadership.keys
    for part in parts:
        await leadership.commit(operations(keys, part))
    return await leadership.commit([delete(keys.parts, after(keys.parts))])


async def finish(leadership: Leadership) -> int:
    """Carries out what the leader before has left, or forgets what it did not get to make. Returns
    the revision after that. Raises JournalError."""
    keys, client = leadership.keys, leadership.client
    found = await client.get(keys.parts)
    parts = []
    for number in range(int.from_bytes(found.value, "big") if found is not None else 0):
        stored = await client.get(_part_key(keys, number))
        assert stored is not None  # noqa: S101 - they were made before their number
        parts.append(st.JournalPart.FromString(stored.value))
    return await _carry_out(leadership, parts)


def _part_key(keys: Keys, number: int) -> bytes:
    return keys.parts + b"/" + u32(number)
