# SPDX-License-Identifier: BSD-3-Clause
"""Moves a store's records between a file and etcd, while no metadata server uses them.

Either way all records are read back and compared before the new place counts. What is interrupted
is begun anew: a place that is not complete says so, and no server starts on it.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Iterator
from itertools import islice
from pathlib import Path

from gateway.errors import BusyError, ExistsError, NotFoundError, StorageError
from gateway.mds.store import Space, origin, seal, u32, u64
from gateway.mds.store.backup import check, opened
from gateway.mds.store.etcd_journal import finish, in_parts, operations
from gateway.mds.store.file import SCHEMA
from gateway.mds.store.follower import Follower
from gateway.mds.store.guard import Shared, origin_of_copy
from gateway.mds.store.journal import JournalError
from gateway.mds.store.leadership import (
    INCOMPLETE,
    MOVED,
    Keys,
    Leadership,
    delete,
    put,
    renew_always,
)
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd import EtcdClient, EtcdConfig

Record = tuple[tuple[Space, bytes], bytes]

LEASE_S = 10
DELETE_STEP = 1000
AT_ONCE = 32
"""Transactions that are under way: etcd writes them to its disks together."""
STAMPS = {(Space.CLUSTER, origin.RESTORED), (Space.CLUSTER, origin.REPLACES)}
"""Records that a restore writes itself, so that they can differ from those of its source."""


@contextlib.asynccontextmanager
async def _leading(etcd: EtcdConfig, prefix: str) -> AsyncIterator[Leadership]:
    """No metadata server leads meanwhile. Raises BusyError."""
    client = EtcdClient(etcd)
    try:
        leadership = await Leadership.take(client, Keys(prefix), "", LEASE_S)
        if leadership is None:
            raise BusyError(
                "a running metadata server is using the metadata in etcd",
                context={"etcd": ",".join(etcd.endpoints), "prefix": prefix},
                hint="stop all metadata servers first",
            )
        renewal = asyncio.create_task(renew_always(leadership))
        try:
            await finish(leadership)
            yield leadership
        except JournalError as error:
            raise error.failure from error
        finally:
            renewal.cancel()
            await asyncio.wait([renewal])
            await leadership.resign()
    finally:
        await client.close()


def _records(path: Path) -> Iterator[Record]:
    """Without the grants, because the file may be outdated."""
    with opened(path) as db:
        for space, key, value in db.execute("SELECT space, key, value FROM kv ORDER BY space, key"):
            if space != Space.GRANTS:
                yield (Space(space), key), value


async def delete_grants(etcd: EtcdConfig, prefix: str) -> None:
    """For an etcd that was forced, and may lack its latest changes. Raises as to_etcd()."""
    first, client = Keys(prefix).record(Space.GRANTS, b""), EtcdClient(etcd)
    try:
        has_grants = any([page.kvs async for page in client.pages(first)])
    finally:
        await client.close()
    if has_grants:
        async with _leading(etcd, prefix) as leadership:
            await leadership.commit([delete(first, first[:-1] + bytes((Space.GRANTS + 1,)))])


async def to_etcd(source: Path, etcd: EtcdConfig, prefix: str, *, replace: bool = False) -> int:
    """Writes a store's file to etcd; returns how many records. The caller has the file for itself.

    Raises ExistsError if there are other metadata, unless they are to be replaced; BusyError,
    StorageError, UnavailableError.
    """
    if await asyncio.to_thread(check, source) != SCHEMA:
        raise StorageError(
            "the metadata store was written by an earlier version",
            context={"file": source},
            hint="start a metadata server on that file once, without --etcd",
        )
    async with _leading(etcd, prefix) as leadership:
        keys, client = leadership.keys, leadership.client
        schema = await client.get(keys.schema)
        if schema is not None and schema.value not in (INCOMPLETE, MOVED) and not replace:
            count = await _compare(client, keys, source)
            if count is not None:
                return count  # an earlier try was interrupted at its end
            raise ExistsError(
                "etcd already contains metadata",
                context={"prefix": prefix},
                hint="choose another --etcd-prefix, or remove the existing metadata: etcdctl del "
                "--prefix",
            )
        stamps = _stamps(keys, origin_of_copy(source), (await Shared.read(client, keys)).origin)
        await leadership.commit([put(keys.schema, INCOMPLETE)])
        async for page in client.pages(keys.records):
            for some in range(0, len(page.kvs), DELETE_STEP):
                last = page.kvs[some : some + DELETE_STEP][-1]
                await leadership.commit([delete(page.kvs[some].key, last.key + b"\0")])
        parts = in_parts(_records(source))
        while several := list(islice(parts, AT_ONCE)):
            await asyncio.gather(*(leadership.fill(operations(keys, part)) for part in several))
        count = await _compare(client, keys, source)
        if count is None:
            raise StorageError(
                "verification failed: the metadata in etcd differs from the source",
                hint="try again",
            )
        await leadership.commit([*stamps, put(keys.schema, u32(SCHEMA))])
    return count


def _stamps(keys: Keys, new: origin.Origin, old: origin.Origin) -> list[et.Operation]:
    """The records by which servers know that etcd's metadata was replaced on purpose."""
    values = {origin.RESTORED: u64(max(time.time_ns(), new.restored + 1, old.restored + 1))}
    if old.is_foreign_to(new):
        values[origin.REPLACES] = old.cluster.encode()
    return [
        put(keys.record(Space.CLUSTER, key), seal.seal(Space.CLUSTER, key, value))
        for key, value in values.items()
    ]


async def _compare(client: EtcdClient, keys: Keys, source: Path) -> int | None:
    """How many records there are; None if those of the file are others."""
    count, records = 0, (record for record in _records(source) if record[0] not in STAMPS)
    async for page in client.pages(keys.records):
        for found in page.kvs:
            place = keys.place(found.key)
            if place in STAMPS:
                continue
            if next(records, None) != (place, found.value):
                return None
            count += 1
    return count if next(records, None) is None else None


async def to_file(etcd: EtcdConfig, prefix: str, target: Path) -> int:
    """Writes what is in etcd to a new file; returns how many records. No metadata server starts on
    etcd any more.

    Raises NotFoundError if there are no metadata; BusyError, StorageError, UnavailableError.
    """
    async with _leading(etcd, prefix) as leadership:
        keys = leadership.keys
        schema = await leadership.client.get(keys.schema)
        if schema is None or schema.value not in (u32(SCHEMA), MOVED):
            raise NotFoundError("etcd contains no metadata", context={"prefix": prefix})
        follower = await asyncio.to_thread(Follower, target, leadership.client, keys)
        try:
            follower.start()
            await follower.reach(leadership.revision)
            follower.check()
        finally:
            await follower.close()
        with opened(target) as db:
            db.execute("DROP TABLE position")
        await asyncio.to_thread(check, target)
        await leadership.commit([put(keys.schema, MOVED)])
    return sum(1 for _ in _records(target))
