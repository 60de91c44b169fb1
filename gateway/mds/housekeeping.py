# SPDX-License-Identifier: BSD-3-Clause
"""What the server does by itself: ends leases, purges what was deleted, checks its records."""

import asyncio
import contextlib
import logging
import time
from collections.abc import Coroutine
from functools import partial
from typing import Any

from gateway.errors import NoSpaceError, StorageError
from gateway.mds.doors.context import Context
from gateway.mds.doors.shared import Shared
from gateway.mds.heartbeat import Heartbeats
from gateway.mds.operators import Operators
from gateway.mds.rebuild import repair
from gateway.mds.schedulers.scheduler import Scheduler
from gateway.mds.store import Space
from gateway.mds.store.refusal import MisplacedError, NotFitError
from gateway.mds.volumes import epochs, leases, recycle

log = logging.getLogger(__name__)

CHECK_PERIOD_S = 86_400
CHECK_PAUSE = 9
"""Between two steps of what looks at many records: so many times as long as a step takes."""
TICK_S = 0.25
"""A pause of the process is measured with this precision."""


class Housekeeping:
    """``tasks`` are to run as long as the server does."""

    def __init__(
        self,
        context: Context,
        heartbeats: Heartbeats,
        operators: Operators,
        scheduler: Scheduler,
        shared: Shared,
    ) -> None:
        self._context = context
        self._operators = operators
        self._heartbeats = heartbeats
        self._scheduler = scheduler
        self._snapshots = shared.snapshots
        self._groups = shared.groups

    def tasks(self) -> dict[str, Coroutine[Any, Any, None]]:
        """By what does not work without them."""
        return {
            "lease expiry": self._sweep_always(),
            "purging of deleted volumes": self._purge_always(),
            "snapshot maintenance": self._settle_always(),
            "snapshot scheduling": self._take_always(),
            "recycle bin expiry": self._expire_always(),
            "replica scheduling": self._scheduler.run_always(
                self._context.config.schedule_interval_s
            ),
            "metadata verification": self._check_always(),
            "the measurement of pauses": self._excuse_always(),
            "the choice of one machine": self._step_down(),
        }

    async def _step_down(self) -> None:
        await self._context.misplaced.wait()
        raise MisplacedError

    async def _excuse_always(self) -> None:
        context = self._context
        while True:
            due = time.monotonic() + TICK_S
            await asyncio.sleep(TICK_S)
            context.liveness.excuse(int((time.monotonic() - due) * 1000), context.now_ms())

    async def _sweep(self) -> None:
        """Marks sessions that ran out."""
        context = self._context
        await context.recovery.give_up()
        clock = context.clock()
        after: bytes | None = b""
        while context.age.fit and after is not None:
            after = await context.store.run(partial(leases.sweep, clock=clock, after=after))

    async def _repair(self) -> None:
        """Makes the damaged records anew that can be; those of a copy are read anew instead."""
        context = self._context
        if context.store.damage and context.config.etcd is None:
            clock, damage = context.clock(), context.store.damage
            await context.store.run(lambda txn: repair.repair(txn, damage, clock))

    async def _check_records(self) -> None:
        """Reads all records once, for damage; requests have most of the time."""
        for space in Space:
            after: bytes | None = b""
            while after is not None:
                began = time.monotonic()
                step = partial(repair.check_some, space=space, after=after)
                after = await self._context.store.run(step)
                await asyncio.sleep(CHECK_PAUSE * (time.monotonic() - began))

    async def _expire_deleted(self) -> None:
        """To be called for each hour that the server runs."""
        context = self._context
        keep_h, after = context.config.keep_deleted_h, b""
        while context.age.fit:
            due, last = await context.store.run(partial(recycle.expire, keep_h=keep_h, after=after))
            if due:
                context.purge_wanted.set()
            if last is None:
                break
            after = last
        told = await context.store.run(epochs.purges_told)
        while await context.store.run(partial(epochs.forget_purges, told=told)):
            pass

    async def _purge_step(self) -> bool:
        """One step of purging deleted volumes; whether there may be more. Raises NotFitError."""
        context = self._context
        await context.fit()
        return await context.store.run(recycle.purge_step)

    async def _sweep_always(self) -> None:
        while True:
            await asyncio.sleep(self._context.config.sweep_interval_s)
            try:
                await self._repair()
                await self._sweep()
                await self._operators.watch()
            except StorageError as error:
                log.error("cannot mark expired sessions: %s", error)
            await self._heartbeats.save_positions()

    async def _check_always(self) -> None:
        while True:
            try:
                await self._check_records()
            except StorageError as error:
                log.error("cannot check the metadata store: %s", error)
            await asyncio.sleep(CHECK_PERIOD_S)

    async def _expire_always(self) -> None:
        while True:
            await asyncio.sleep(3600)
            try:
                await self._expire_deleted()
            except StorageError as error:
                log.error("cannot check the recycle bin for expired volumes: %s", error)

    async def _settle_always(self) -> None:
        context, snapshots, now = self._context, self._snapshots, asyncio.get_running_loop().time
        all_due = now()
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(all_due):
                    await snapshots.wanted.wait()
            snapshots.wanted.clear()
            began = now()
            try:
                if context.age.fit:
                    await snapshots.settle_changed()
                if context.age.fit and began >= all_due:
                    await snapshots.settle_all()
            except (NoSpaceError, StorageError) as error:
                log.error("snapshot maintenance failed: %s", error)
            if began >= all_due:
                all_due = now() + self._pause(now() - began)

    async def _take_always(self) -> None:
        context, now = self._context, asyncio.get_running_loop().time
        while True:
            began = now()
            try:
                if context.age.fit:
                    await self._groups.take_due()
            except (NoSpaceError, StorageError) as error:
                log.error("cannot take scheduled snapshots: %s", error)
            await asyncio.sleep(self._pause(now() - began))

    def _pause(self, took_s: float) -> float:
        """Until something is done again that looks at many records."""
        return max(self._context.config.sweep_interval_s, CHECK_PAUSE * took_s)

    async def _purge_always(self) -> None:
        context = self._context
        wanted = context.purge_wanted
        wanted.set()  # what an earlier run of the server has begun
        while True:
            await wanted.wait()
            wanted.clear()
            try:
                more = True
                while more:
                    more = await self._purge_step()
            except (NoSpaceError, StorageError, NotFitError) as error:
                if not isinstance(error, NotFitError):
                    log.error("cannot purge deleted volumes: %s", error)
                await asyncio.sleep(context.config.sweep_interval_s)
                wanted.set()
