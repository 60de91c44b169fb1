# SPDX-License-Identifier: BSD-3-Clause
"""A term: one life of a leader. It has a store, and knows nothing yet of who is there."""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from gateway.mds.config import MdsConfig
from gateway.mds.copysets import identity, pool
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.doors.context import Context
from gateway.mds.service import MetadataService
from gateway.mds.store import Store
from gateway.mds.store.refusal import NotLeaderError
from gateway.mds.volumes import tree

log = logging.getLogger(__name__)


class Term:
    """``begin`` it, ``run`` it until something fails, ``end`` it."""

    def __init__(self, service: MetadataService, replicas: int, cluster_uuid: str) -> None:
        self.service = service
        self.replicas = replicas
        self.cluster_uuid = cluster_uuid

    @classmethod
    async def begin(
        cls,
        store: Store,
        config: MdsConfig,
        *,
        now_us: Callable[[], int],
        now_ms: Callable[[], int],
        version: str,
        table: CopysetTable | None = None,
        is_current: bool = False,
        members: Callable[[], Mapping[str, str]] = dict,
    ) -> Term:
        """Takes the store over; ``table`` as for Context, ``members`` as in Election. One that
        ``is_current`` is used before it was compared with what chunkservers have heard. Raises
        ConfigError, StorageError."""
        date_us = now_us()
        await store.run(lambda txn: tree.initialise(txn, date_us))
        replicas = await store.run(lambda txn: pool.settle(txn, config.replicas))
        cluster_uuid = await store.run(identity.settle)
        context = Context(store, config, now_us=now_us, now_ms=now_ms, table=table)
        await context.begin(is_current=is_current)
        return cls(MetadataService(context, version, members), replicas, cluster_uuid)

    async def run(self, duties: dict[str, Coroutine[Any, Any, None]]) -> None:
        """Works until it is cancelled, or until a part of it fails: that is raised. ``duties`` are
        what keeps the leadership, by what does not work without them."""
        work = self.service.housekeeping.tasks() | duties
        work["recording for the daily report"] = self.service.recorder.record_always()
        try:
            async with asyncio.TaskGroup() as group:
                for name, task in work.items():
                    group.create_task(_told(name, task))
        except ExceptionGroup as group_of_one:
            failed: Exception = group_of_one
            while isinstance(failed, ExceptionGroup):
                failed = failed.exceptions[0]
            raise failed from None

    async def end(self) -> None:
        """Closes the store."""
        with contextlib.suppress(NotLeaderError):
            await self.service.heartbeats.save_positions()
        await self.service.context.store.close()


async def _told(name: str, work: Coroutine[Any, Any, None]) -> None:
    """A task that dies silently looks well, but its sessions never run out."""
    try:
        await work
    except NotLeaderError:
        raise
    except Exception:
        log.exception("%s failed", name)
        raise
