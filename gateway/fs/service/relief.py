# SPDX-License-Identifier: BSD-3-Clause
"""Evicts trash in the background when a pool, a directory or the metadata store runs short."""

import asyncio
import logging
import math
import time
from collections.abc import Callable
from functools import partial

from gateway.base.session import Session
from gateway.fs.service import expiry, places, systems
from gateway.fs.service.etcd_quota import EtcdQuota
from gateway.fs.service.tree import Tree
from gateway.mds.store import Store, Transaction
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

STEPS_MAX = 200
IDENTIFY_S = 60.0
"""A volume can move to another pool."""
MEASURE_S = 0.5
WARN_S = 600.0


class Relief:
    def __init__(self, store: Store, cluster: Session, etcd: EtcdQuota | None) -> None:
        self._store = store
        self._cluster = cluster
        self._etcd = etcd
        self._done_s: dict[tuple[str, str], float] = {}

    async def of_place(self, system: pb.FileSystem) -> None:
        """Keeps the headroom of the place that has this file system's data."""
        if self._is_due("identify", system.uuid, IDENTIFY_S):
            place = await asyncio.to_thread(places.identify, self._cluster, system)
            await self._store.run(partial(_set_place, system.name, system.uuid, place))
            return
        trashed = await self._store.run(lambda txn: Tree(txn, system).totals.trashed.stored)
        if (
            system.place
            and trashed
            and self._is_due("measure", system.place, MEASURE_S)
            and (lacking := await asyncio.to_thread(places.lacking, self._cluster, system))
        ):
            step = partial(expiry.relieve_place, place=system.place, lacking=lacking)
            await self._evict(system.data or system.place, step)

    async def of_store(self) -> None:
        await self._evict("the metadata store", expiry.relieve_store)

    async def of_etcd(self) -> None:
        if (etcd := self._etcd) is not None and etcd.excess_files():
            await self._evict("etcd", lambda txn: expiry.relieve_store(txn, etcd.excess_files()))

    async def pace(self) -> None:
        """Waits until etcd has room for the history of a change."""
        if self._etcd is not None:
            await self._etcd.pace()

    async def _evict(self, what: str, step: Callable[[Transaction], bool]) -> None:
        for _ in range(STEPS_MAX):
            await self.pace()
            if not await self._store.run(step):
                break
            if self._is_due("warn", what, WARN_S):
                log.warning("%s is short of space; removing the oldest files of the trash", what)

    def _is_due(self, action: str, subject: str, period_s: float) -> bool:
        if time.monotonic() - self._done_s.get((action, subject), -math.inf) < period_s:
            return False
        self._done_s[action, subject] = time.monotonic()
        return True


def _set_place(name: str, uuid: str, place: str, txn: Transaction) -> None:
    system = systems.find(txn, name)
    if system.uuid == uuid and system.place != place:
        system.place = place
        Tree(txn, system).save_system()
