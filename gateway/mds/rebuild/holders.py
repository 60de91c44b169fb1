# SPDX-License-Identifier: BSD-3-Clause
"""Sends descriptions to the chunkservers, and delays replies until a change is durable on some.

A few chunkservers, the prompt ones, keep a call open and receive each change immediately. The
others poll. A chunkserver that does not respond loses its place, so no reply waits for a dead one.
"""

import asyncio
import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import partial

from gateway.mds.rebuild import descriptions
from gateway.mds.rebuild.coverage import ZONES
from gateway.mds.shared.waiting import now_s, wait_among, wake_all
from gateway.mds.store import Space, Store, changes
from gateway.mds.store.refusal import NotFitError
from gateway.proto import cluster_pb2 as cl

log = logging.getLogger(__name__)

PROMPT = 3
"""Prompt chunkservers. Up to two more are admitted, so that they span as many zones."""
POLL_S = 3.0
"""An open call is answered after this time, which is well below its timeout."""
WAIT_S = 1.0
"""A prompt chunkserver has so long to store a change."""
FIRST_WAIT_S = 2.0
"""For the first call to a server that begins to serve. It follows a heartbeat."""
BULK_MAX = 3
"""Chunkservers that receive an update of several pages at the same time."""
BULK_SILENCE_S = 10.0
BULK_RETRY_HEARTBEATS = 20
BULK_PAUSE = 9
"""Between two pages: so many times as long as a page takes to read."""
START = b"description-log"
"""In Space.CLUSTER. It is written only to cause the commit with which the log begins."""


@dataclass(slots=True)
class _Prompt:
    zone: str
    revision: int
    """The entry of the log up to which its copy is durable."""
    due_s: float
    """When its next call is overdue."""


class Holders:
    """All on one event loop."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._prompt: dict[int, _Prompt] = {}
        self._bulk: dict[int, float] = {}
        """By chunkserver: when it received its last page."""
        self._polls: set[asyncio.Future[None]] = set()
        self._replies: set[asyncio.Future[None]] = set()
        self._expected: set[str] = set()
        """The zones of the chunkservers that are about to make their first call."""
        self._closed = False

    def changed(self, _: Mapping[bytes, object]) -> None:
        """Listens to Space.DESCRIPTION_LOG."""
        wake_all(self._polls)

    def close(self) -> None:
        """The server stops: ends the open calls, now and from now on."""
        self._closed = True
        self._expected.clear()
        self._prompt.clear()
        wake_all(self._polls | self._replies)

    def expect(self, zones: Iterable[str]) -> None:
        """Chunkservers in these zones will call as soon as they notice that this server serves."""
        self._expected.update(zones)

    async def wait_for_first(self) -> None:
        """Waits, once, for the chunkservers that are expected."""
        deadline = now_s() + FIRST_WAIT_S
        while self._expected:
            if not await wait_among(self._replies, deadline - now_s()):
                self._expected.clear()

    async def wait_until_held(self) -> None:
        """Waits until all changes so far are durable in ZONES zones, or in all prompt ones."""
        revision, deadline = self._store.history.last.described, now_s() + WAIT_S
        self._drop_overdue()
        while not self._is_held(revision):
            if not await wait_among(self._replies, deadline - now_s()):
                for number in [i for i, one in self._prompt.items() if one.revision < revision]:
                    log.warning("chunkserver %d is slow to store volume descriptions", number)
                    self._drop(number)
                return

    def _is_held(self, revision: int) -> bool:
        zones = {one.zone for one in self._prompt.values()}
        held = {one.zone for one in self._prompt.values() if one.revision >= revision}
        return len(held) >= min(ZONES, len(zones))

    def _drop(self, chunkserver_id: int) -> None:
        if self._prompt.pop(chunkserver_id, None) is not None:
            wake_all(self._replies)

    def _drop_overdue(self) -> None:
        for number in [i for i, one in self._prompt.items() if one.due_s < now_s()]:
            self._drop(number)

    def _admit(self, chunkserver_id: int, zone: str | None, revision: int) -> None:
        """Makes it a prompt chunkserver if there is a place."""
        if zone is None:
            self._drop(chunkserver_id)
            return
        self._drop_overdue()
        zones = {one.zone for one in self._prompt.values()}
        has_place = len(self._prompt) < PROMPT or (zone not in zones and len(zones) < PROMPT)
        if not self._closed and (has_place or chunkserver_id in self._prompt):
            self._prompt[chunkserver_id] = _Prompt(zone, revision, now_s() + POLL_S + WAIT_S)
            if len(zones | {zone}) >= min(ZONES, len(self._expected)):
                self._expected.clear()
            wake_all(self._replies)

    async def follow(
        self, request: cl.FollowDescriptionsRequest, zone: str | None, interval_ms: int
    ) -> cl.FollowDescriptionsResponse:
        """Answers a chunkserver of this cluster. Raises NotFitError if its copy is newer.

        `zone` is None if it has no replicas. It then only polls: no recovery would wait for it.
        """
        history, number = self._store.history, request.chunkserver_id
        if request.HasField("have") and not history.has(request.have):
            raise NotFitError("the chunkserver's volume descriptions are newer than the metadata")
        try:
            is_idle = not request.HasField("reached")
            if is_idle and changes.same_descriptions(request.have, history.last):
                self._admit(number, zone, request.have.described)
                if number in self._prompt:
                    await wait_among(self._polls, POLL_S)
                if changes.same_descriptions(request.have, history.last):
                    pause_ms = 0 if number in self._prompt else interval_ms
                    return cl.FollowDescriptionsResponse(pause_ms=pause_ms)
            return await self._next_page(request, zone, interval_ms)
        except BaseException:  # also when the connection is lost
            self._drop(number)
            raise

    async def _next_page(
        self, request: cl.FollowDescriptionsRequest, zone: str | None, interval_ms: int
    ) -> cl.FollowDescriptionsResponse:
        number, began_s = request.chunkserver_id, now_s()
        page = await self._store.read(partial(descriptions.read_page, request=request))
        if page is None:
            await self._store.run(lambda txn: txn.put(Space.CLUSTER, START, b""))
            return cl.FollowDescriptionsResponse(pause_ms=interval_ms // 10)
        self._bulk = {
            i: sent_s
            for i, sent_s in self._bulk.items()
            if i != number and sent_s + BULK_SILENCE_S > began_s
        }
        if page.complete and not request.failing:
            self._admit(number, zone, request.have.described)
        else:
            self._drop(number)
        if page.complete:
            page.pause_ms = 0 if number in self._prompt else interval_ms
        elif len(self._bulk) < BULK_MAX:
            self._bulk[number] = now_s()
            page.pause_ms = min(1000, int(1000 * BULK_PAUSE * (now_s() - began_s)))
        else:
            return cl.FollowDescriptionsResponse(pause_ms=BULK_RETRY_HEARTBEATS * interval_ms)
        return page
