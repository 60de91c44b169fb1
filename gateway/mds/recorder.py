# SPDX-License-Identifier: BSD-3-Clause
"""Observes the cluster for the daily report, and keeps the timeline in the store."""

import asyncio
import logging
import time
from collections.abc import Mapping
from functools import partial
from typing import Any

from gateway.daemon import background
from gateway.errors import NoSpaceError, StorageError
from gateway.health import health
from gateway.mds.copysets import planned_stops
from gateway.mds.doors.context import Context
from gateway.mds.operators import Operators
from gateway.mds.store import Space, Transaction
from gateway.mds.store.history import TIMELINE
from gateway.mds.store.refusal import NotLeaderError
from gateway.mds.timeline import Timeline
from gateway.rpc.service import Peer, Reply

log = logging.getLogger(__name__)

OBSERVE_S = 10.0
"""Also the time that daemons get to report to a new leader, before they count as faulty."""
STALL_S = 2.0
"""After a longer pause of the process, the daemons get that time again."""
SAVE_MS = 60_000
"""A fault that begins or ends is saved immediately."""


class Recorder:
    """The timeline is served from memory, so it also continues while the store is full."""

    def __init__(self, context: Context, operators: Operators) -> None:
        self._context = context
        self._operators = operators
        self._lock = asyncio.Lock()
        self._timeline: Timeline | None = None
        self._saved: Mapping[bytes, bytes] = {}
        self._save_due_ms = 0
        self._load_until_s = 0
        self._awake_s = time.monotonic()
        self._settled_s = self._awake_s + OBSERVE_S

    async def record_always(self) -> None:
        ticking = background.start(self._tick_always(), "the detection of stalls")
        try:
            while True:
                await asyncio.sleep(OBSERVE_S)
                try:
                    await self._update()
                except NotLeaderError:
                    raise
                except Exception:  # it leaves a gap in the report, and must not stop the MDS
                    log.exception("cannot observe the cluster for the daily report")
        finally:
            await background.stop(ticking)

    async def _tick_always(self) -> None:
        while True:
            self._is_settled()
            await asyncio.sleep(STALL_S / 4)

    def _is_settled(self) -> bool:
        """While this process stands still, it hears no heartbeats and observes nothing."""
        now_s = time.monotonic()
        if now_s - self._awake_s > STALL_S:
            self._settled_s = now_s + OBSERVE_S
            if self._timeline is not None:
                self._timeline.interrupt()
        self._awake_s = now_s
        return now_s >= self._settled_s

    async def get_timeline(self, request: Any, _: bytes, peer: Peer) -> Reply:
        """Observes first, so that the timeline agrees with the status."""
        timeline, now_s = await self._update()
        response = timeline.describe(now_s)
        response.settling = not timeline.is_observing
        return Reply(response)

    async def _update(self) -> tuple[Timeline, int]:
        context = self._context
        async with self._lock:
            timeline = self._timeline = self._timeline or await self._read()
            if not self._is_settled():
                return timeline, context.now_us() // 1_000_000
            report = await self._operators.status()
            await self._operators.add_conditions(report)
            now_s = context.now_us() // 1_000_000
            if not self._is_settled():
                return timeline, now_s
            status = health.describe(report, "", {})
            has_changed = timeline.observe(status, now_s)
            if any(one.returned for one in status.planned) and not status.expected_faults:
                await context.store.run(planned_stops.forget_returned)
            self._add_load(timeline, now_s)
            if has_changed or context.now_ms() >= self._save_due_ms:
                await self._save(timeline.records())
            return timeline, now_s

    def _add_load(self, timeline: Timeline, now_s: int) -> None:
        """Dates the steps by the monotonic clock, so that each one is counted once."""
        monotonic_us = self._context.now_ms() * 1000
        activity = self._context.activity.report(monotonic_us, monotonic_us)
        if (new := round((activity.end_s - self._load_until_s) / activity.step_s)) > 0:
            timeline.add_load(activity.steps[-new:], activity.step_s, now_s)
            self._load_until_s = activity.end_s

    async def _read(self) -> Timeline:
        def read(txn: Transaction) -> tuple[dict[bytes, bytes], int]:
            intact = dict(txn.scan(Space.CLUSTER, TIMELINE, skip_damaged=True))
            return intact, txn.count(Space.CLUSTER, TIMELINE)

        self._saved, count = await self._context.store.run(read)
        timeline = Timeline(self._saved)
        if count != len(self._saved):
            timeline.coverage.omitted_s = timeline.coverage.last_s
        return timeline

    async def _save(self, records: Mapping[bytes, bytes]) -> None:
        self._save_due_ms = self._context.now_ms() + SAVE_MS
        try:
            await self._context.store.run(partial(self._write, records=records))
        except (NoSpaceError, StorageError) as error:
            log.warning("cannot save the history for the daily report: %s", error)
        else:
            self._saved = records

    def _write(self, txn: Transaction, records: Mapping[bytes, bytes]) -> None:
        """Writes the records that have changed or are damaged."""
        txn.require_space(urgent=True)
        keys = {key for key, _ in records.items() ^ self._saved.items()}
        for space, key in self._context.store.damage.current(txn):
            if space is Space.CLUSTER and key.startswith(TIMELINE):
                keys.add(key)
        for key in keys:
            if key in records:
                txn.put(Space.CLUSTER, key, records[key])
            else:
                txn.delete(Space.CLUSTER, key)
