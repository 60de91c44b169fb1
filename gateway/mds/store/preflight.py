# SPDX-License-Identifier: BSD-3-Clause
"""Checks a server's settings against etcd, so that a standby fails at its start and not when it has
to take over."""

import asyncio
import contextlib
import sqlite3
from collections.abc import Callable
from pathlib import Path

from gateway.errors import ConfigError, NoSpaceError
from gateway.mds.store import Space, Transaction, guard, seal, u32
from gateway.mds.store.file import SCHEMA, create_records
from gateway.mds.store.leadership import INCOMPLETE, MOVED, Keys
from gateway.mds.store.origin import Conflict
from gateway.mds.store.view import ViewTransaction
from gateway.rpc.etcd import EtcdClient

SETTINGS = (Space.CLUSTER, Space.POOLS)
"""The spaces that the check of the options can read."""


async def check_identity(client: EtcdClient, keys: Keys, path: Path) -> None:
    """Raises ConfigError if the copy, which must not be open, belongs to another cluster."""
    copy = await asyncio.to_thread(guard.origin_of_copy, path)
    shared = await guard.Shared.read(client, keys)
    if shared.conflict_with(copy) is Conflict.FOREIGN:
        raise guard.explain(Conflict.FOREIGN, copy, shared, path, etcd=client.config, keys=keys)


async def check_settings(
    client: EtcdClient, keys: Keys, check_options: Callable[[Transaction], None]
) -> None:
    """Raises ConfigError or AccessError if this server could not lead, and what EtcdClient raises.

    ``check_options`` reads the spaces in SETTINGS.
    """
    with contextlib.suppress(NoSpaceError):  # the next leader frees space
        await client.check_writable(keys.trial)
    schema = await client.get(keys.schema)
    if schema is None or schema.value == INCOMPLETE:
        return
    check_schema(schema.value)
    response = await client.read(*(keys.record(space, b"") for space in SETTINGS))
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        create_records(db, "kv")
        view = ViewTransaction(db)
        for record in (kv for result in response.responses for kv in result.range.kvs):
            if (place := keys.place(record.key)) is not None:
                view.put(*place, record.value)
        with contextlib.suppress(seal.DamagedRecordError):  # the leader repairs or reports it
            check_options(seal.SealedTransaction(view, seal.Damage()))


def check_schema(value: bytes) -> None:
    """Raises ConfigError unless this version can use records with that schema key."""
    if value in (INCOMPLETE, MOVED):
        raise ConfigError(
            f"the metadata in etcd is marked as {value.decode()}",
            hint="migrate the metadata to etcd again: copygate mds migrate --to-etcd",
        )
    if value != u32(SCHEMA):
        raise ConfigError(
            "the metadata in etcd has a different schema version",
            context={"schema": int.from_bytes(value, "big"), "known": SCHEMA},
            hint="run the same Copygate version as the other metadata servers",
        )
