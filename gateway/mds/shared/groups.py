# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots of what several clients write, at the same moment: of several volumes, or of one that
they share.

The snapshots are prepared. Then each client is asked to begin no changes. When all have said that
they do not, they go on with their volumes' new numbers, and one transaction takes the snapshots. So
there is a moment before which all that began belongs to the snapshots, and after which nothing
does. Writers do not wait for ever: each says afterwards whether it held its changes all the time,
and if one did not, the snapshots go and it is tried again.
"""

import asyncio
import contextlib
import logging
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any

from gateway.mds.shared.snapshots import Snapshots
from gateway.mds.shared.waiting import now_s
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import groups, schedule
from gateway.mds.volumes.groups import Member, TryAgainError, Wanted
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.volume_rules import INCONSISTENT

log = logging.getLogger(__name__)

HOLD_S = 0.5
"""So long writers wait for each other; clients do not for more than a second."""
HELD_S = 10.0
"""So long the snapshot of a schedule waits for writes from before it."""
PAUSE_S = 0.3
"""From one try to the next: writes go on."""


class Groups:
    """Takes snapshots, of one volume or of several. ``run`` runs a transaction, ``caller_of`` tells
    who makes a request."""

    def __init__(
        self,
        run: Callable[[Callable[[Transaction], Any]], Awaitable[Any]],
        caller_of: Callable[[Any], Caller],
        snapshots: Snapshots,
    ) -> None:
        self._run = run
        self._caller_of = caller_of
        self._snapshots = snapshots
        self.missed: dict[int, str] = {}
        """Why schedules cannot be kept, by volume: it is tried again and again."""

    async def create(self, request: ns.CreateSnapShotRequest) -> ns.CreateSnapShotResponse:
        """Takes a snapshot, or several, and waits for the writers as long as it was asked to."""
        wanted = Wanted(self._caller_of(request), [request.fileName, *request.others])
        deadline = self._snapshots.deadline(request)
        if not request.others:
            alone = partial(groups.take_unshared, wanted=wanted, token=request.token)
            info = await self._run(partial(alone, sessions=self._snapshots.sessions()))
            if info is not None:
                await self._snapshots.finish(info, deadline)
                return ns.CreateSnapShotResponse(statusCode=ns.kOK, snapShotFileInfo=info)
        deadline = max(deadline, now_s() + 2 * HOLD_S)
        find = partial(groups.find, wanted=wanted, token=request.token)
        while True:
            try:
                taken = await self._run(find) if request.token else []
                taken = taken or await self._take(wanted, request.token, deadline)
                for info in taken:
                    await self._snapshots.finish(info, deadline)
                return ns.CreateSnapShotResponse(
                    statusCode=ns.kOK, snapShotFileInfo=taken[0], others=taken[1:]
                )
            except TryAgainError as error:
                if now_s() + PAUSE_S >= deadline:
                    raise RefusalError(ns.kFileOccupied, f"{INCONSISTENT}: {error}") from None
            await asyncio.sleep(PAUSE_S)

    async def take_due(self) -> None:
        """Takes the snapshots that schedules ask for. To be called every now and then."""
        missed = {}
        after: bytes | None = b""
        while after is not None:
            step = partial(schedule.due, clock=self._snapshots.sessions().clock, after=after)
            keys, after = await self._run(step)
            for key in keys:
                file_id = int.from_bytes(key, "big")
                try:
                    await self._take_due(key)
                except (RefusalError, TryAgainError, DamagedRecordError) as error:
                    missed[file_id] = str(error)
                    if self.missed.get(file_id) != str(error):
                        log.error(
                            "cannot take the scheduled snapshot of volume %d: %s", file_id, error
                        )
        self.missed = missed

    async def _take_due(self, key: bytes) -> None:
        """Nothing is prepared before all hold still: it is tried for as long as one does not, and
        each try would leave a snapshot to delete."""
        snapshots = self._snapshots
        step = partial(groups.scheduled, key=key, sessions=snapshots.sessions())
        members: list[Member] = await self._run(step)
        async with self._group(members) as hold:
            await self._hold_still(members, hold)
            take = partial(groups.take_scheduled, key=key, members=members, group=hold)
            await self._run(partial(take, sessions=snapshots.sessions()))
            if members:
                await self._until_all(members, partial(_has_held, hold), now_s() + HELD_S)
                clock = snapshots.sessions().clock

                def end(txn: Transaction) -> None:
                    groups.end(txn, members, hold)
                    schedule.note_taken(txn, key, clock)

                await self._run(end)

    async def _take(self, wanted: Wanted, token: int, deadline: float) -> list[ns.FileInfo]:
        snapshots = self._snapshots
        members: list[Member] = []
        async with self._group(members) as hold:
            record = st.SnapshotRecord(token=token, group=hold)
            prepare = partial(groups.prepare, wanted=wanted, record=record)
            members += await self._run(partial(prepare, sessions=snapshots.sessions()))
            await self._hold_still(members, hold)
            # This is the moment. The writers go on while the store notes it. Who opens a volume now
            # does so behind that, as the store does one thing after the other.
            snapshots.release(member.info for member in members)
            take = partial(groups.take, wanted=wanted, members=members)
            taken: list[ns.FileInfo] = await self._run(partial(take, sessions=snapshots.sessions()))
            await self._until_all(members, partial(_has_held, hold), deadline)
            await self._run(partial(groups.end, members=members, group=hold))
        return taken

    @contextlib.asynccontextmanager
    async def _group(self, members: list[Member]) -> AsyncIterator[int]:
        """One try, which the number that it gives names. Afterwards the writers of those that are
        ``members`` by then go on, and snapshots that are not done go."""
        snapshots, hold = self._snapshots, 1 + secrets.randbits(63)
        snapshots.groups.add(hold)
        try:
            yield hold
        except TryAgainError, RefusalError:
            snapshots.groups.discard(hold)
            for member in members:
                await snapshots.settle(member.file_id)
            raise
        finally:
            snapshots.groups.discard(hold)
            snapshots.hold((member.file_id for member in members), 0)

    async def _hold_still(self, members: list[Member], hold: int) -> None:
        self._snapshots.hold((member.file_id for member in members), hold)
        await self._until_all(members, partial(_holds, hold), now_s() + HOLD_S)
        self._snapshots.stop_offering(member.file_id for member in members)

    async def _until_all(
        self, members: list[Member], so: Callable[[Member, ns.WatchFileRequest], bool], until: float
    ) -> None:
        """Waits until ``so`` holds for what each writer said last. TryAgainError: that is not so in
        time; or ``so`` raises it."""
        for member in members:
            for session_id, client in member.writers.items():
                while not so(member, self._snapshots.last_word(member.file_id, session_id)):
                    if not await self._snapshots.news(member.file_id, until - now_s()):
                        raise TryAgainError(
                            f"the client at {client}, which writes {member.path}, does not "
                            "respond, or its in-flight writes do not complete"
                        )


def _holds(hold: int, member: Member, said: ns.WatchFileRequest) -> bool:
    return said.holding and said.held == hold and said.seqNum == member.number


def _has_held(hold: int, member: Member, said: ns.WatchFileRequest) -> bool:
    closed = said.seqNum == 0
    if closed or (said.seqNum > member.number and said.held != hold):
        raise TryAgainError(
            f"{member.path} was written to or closed while writes to the other volumes were paused"
        )
    return said.seqNum > member.number
