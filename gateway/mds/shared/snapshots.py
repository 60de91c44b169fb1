# SPDX-License-Identifier: BSD-3-Clause
"""A snapshot of a volume is taken while others write it.

It raises the volume's number. Clients learn that at once, for each has a call of WatchFile here
that waits for a higher one; and with the next call each says that nothing with a lower number is
under way any more. From then on the snapshot does not change, and who asked for it is answered.

What they said is kept in memory: after a restart they say it again, as soon as they notice that the
connection is gone.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from gateway.mds.shared.waiting import now_s, wait_among, wake_all
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import leases, limits, openings, snapshots, tree
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st

WAIT_MAX_MS = 10_000
RECHECK_S = 1.0
"""Leases run out without a word."""


@dataclass(slots=True)
class _Volume:
    said: dict[str, ns.WatchFileRequest] = field(default_factory=dict)
    """What each session said last: the lowest number that it still writes with."""
    hold: int = 0
    """Its writers are to begin no changes (WatchFileResponse); 0: they may."""
    offered: int = 0
    """`hold`, for as long as writers can still join it."""
    next: ns.FileInfo | None = None
    """As it is about to be, with a higher number: its writers learn that before the store does."""
    watches: set[asyncio.Future[None]] = field(default_factory=set)
    """Calls that wait for a higher number."""
    waits: set[asyncio.Future[None]] = field(default_factory=set)
    """Calls that wait until a snapshot does not change any more."""


class Snapshots:
    """``run`` runs a transaction, ``caller_of`` tells who makes a request, ``unable`` which
    chunkservers would write over what a snapshot needs, ``epochs_told`` is as
    in snapshots.Sessions. All on one loop."""

    def __init__(
        self,
        run: Callable[[Callable[[Transaction], Any]], Awaitable[Any]],
        caller_of: Callable[[Any], Caller],
        clock: Callable[[], leases.Clock],
        *,
        epochs_told: Callable[[set[int]], int],
    ) -> None:
        self._run = run
        self._epochs_told = epochs_told
        self._caller_of = caller_of
        self._clock = clock
        self._volumes: dict[int, _Volume] = {}
        # Counted, so that who looks at the store notices what comes meanwhile.
        self._raises = 0
        self._heard = 0
        self._closed = False
        self._changed: set[int] = set()
        """Volumes of which something has been heard that their snapshots may wait for."""
        self.wanted = asyncio.Event()
        """`settle_changed` may have something to do."""
        self.groups: set[int] = set()
        """By their holds: the snapshots of several volumes that are being taken (groups.py)."""

    def close(self) -> None:
        """The server stops: ends all waiting, now and from now on."""
        self._closed = True
        for volume in self._volumes.values():
            wake_all(volume.watches | volume.waits)

    def changed(self, records: Mapping[bytes, object]) -> None:
        """Listens to Space.SNAPSHOTS: with them the volumes' numbers have changed."""
        self._raises += 1
        for file_id in {int.from_bytes(key[:8], "big") for key in records}:
            self._note(file_id)
            volume = self._volumes.get(file_id)
            if volume is not None:
                wake_all(volume.watches)

    def epochs_changed(self, records: Mapping[bytes, object]) -> None:
        """Listens to Space.EPOCH_REVISIONS: readers need a new epoch before the MDS can fail."""
        self._raises += 1
        for key in records:
            if volume := self._volumes.get(int.from_bytes(key, "big")):
                wake_all(volume.watches)

    def parents_changed(self, records: Mapping[bytes, object]) -> None:
        """Listens to Space.PARENTS: a clone may be about to let go of its own."""
        for file_id in {int.from_bytes(key[:8], "big") for key in records}:
            self._note(file_id)

    def sessions_changed(self, sessions: Mapping[bytes, object]) -> None:
        """Listens to Space.SESSIONS: a snapshot may have waited for one that is closed now."""
        self._heard += 1
        for key, session in sessions.items():
            file_id = int.from_bytes(key[:8], "big")
            if session is None:
                self._note(file_id)
            volume = self._volumes.get(file_id)
            if volume is not None:
                if session is None:
                    volume.said.pop(key[8:].decode(), None)
                wake_all(volume.waits)
                self._forget(file_id)

    async def watch(self, request: ns.WatchFileRequest) -> ns.WatchFileResponse:
        """Answers when the volume has a higher number than the session, when the session is to hold
        its changes or need not any more, or after a quarter of the lease, which is renewed then:
        who has a volume open and does nothing costs one call in that time."""
        caller, began_s = self._caller_of(request), now_s()
        deadline = began_s + self._clock().lease_us / 4e6
        heard = False
        while True:
            raises = self._raises
            found: tree.Found
            found, _ = await self._run(
                partial(_look, caller=caller, request=request, clock=self._clock())
            )
            info = found.info
            if not heard:  # later its client may have said something else
                self._hear(info.id, request)
                heard = True
            volume = self._volume(info.id)
            if volume.next and volume.next.seqNum > info.seqNum:
                info = volume.next
            if info.seqNum > request.seqNum or self._closed:
                return ns.WatchFileResponse(statusCode=ns.kOK, fileInfo=info)
            if raises != self._raises:
                continue  # it may have been raised meanwhile
            if volume.hold != request.held and (volume.offered or request.holding):
                return ns.WatchFileResponse(statusCode=ns.kOK, hold=volume.offered or None)
            is_behind = request.HasField("readEpoch") and request.readEpoch < info.epoch
            if is_behind or not await wait_among(volume.watches, deadline - now_s()):
                return await self._renew(caller, request, began_s)
            if volume.next and volume.next.seqNum > request.seqNum:  # before the store answers
                return ns.WatchFileResponse(statusCode=ns.kOK, fileInfo=volume.next)

    async def _renew(
        self, caller: Caller, request: ns.WatchFileRequest, began_s: float
    ) -> ns.WatchFileResponse:
        """Without news; with the lease renewed, if nobody waits for its end."""
        waited_ms = int(1000 * (now_s() - began_s))
        clock = self._clock()

        def transaction(txn: Transaction) -> tuple[ns.FileInfo, bool]:
            found, record = _look(txn, caller, request, clock)
            # Without a renewal the client calls RefreshSession, which can stop it.
            renews = not record.follows and not openings.must_leave(found.info, record)
            if renews:
                leases.keep(txn, record, clock)
            return limits.resolved(txn, found.info), renews

        info, renewed = await self._run(transaction)
        answer = ns.WatchFileResponse(statusCode=ns.kOK, fileInfo=info)
        if renewed:
            # Whether the client is still there is not known. So its lease may end a quarter later
            # than by RefreshSession: too late for changes of a state that it follows.
            answer.leaseTime, answer.waitedMs = clock.lease_us, waited_ms
        return answer

    async def finish(self, info: ns.FileInfo, deadline: float) -> None:
        """Waits for those who write the volume; ``info`` tells then whether the snapshot is still
        pending."""
        while info.pending and not self._closed:
            heard = self._heard
            waiting = await self.settle(info.id)
            left_s = deadline - now_s()
            if waiting.none:
                info.ClearField("pending")
            elif left_s <= 0:
                break
            elif heard == self._heard:
                # If only silent writers are left, the chunkservers' heartbeats end the wait.
                wait_us = math.inf if waiting.wait_us is None else waiting.wait_us
                wait_s = min(left_s, wait_us / 1e6, RECHECK_S)
                await wait_among(self._volume(info.id).waits, wait_s)

    def deadline(self, request: ns.CreateSnapShotRequest) -> float:
        """Until when to wait for those who write the volume."""
        return now_s() + min(request.waitMs, WAIT_MAX_MS) / 1000

    def hold(self, files: Iterable[int], hold: int) -> None:
        """Tells those who write these volumes to begin no changes; 0: to go on."""
        for file_id in files:
            volume = self._volume(file_id)
            volume.next = None
            if volume.hold != hold:
                volume.hold = volume.offered = hold
                wake_all(volume.watches)

    def stop_offering(self, files: Iterable[int]) -> None:
        """Lets no writer join the hold again. A writer that resumed too early and then joined again
        would look as if it had paused throughout."""
        for file_id in files:
            self._volume(file_id).offered = 0

    def release(self, volumes: Iterable[ns.FileInfo]) -> None:
        """Lets those who write these volumes go on, with the numbers that are next. Until `hold` is
        called the store has them."""
        for info in volumes:
            volume = self._volume(info.id)
            volume.next, volume.hold = ns.FileInfo(), 0
            volume.next.CopyFrom(info)
            volume.next.seqNum, volume.next.newestSnapshot = info.seqNum + 1, info.seqNum
            wake_all(volume.watches)

    def last_word(self, file_id: int, session_id: str) -> ns.WatchFileRequest:
        """What the session said last; an empty one if it has not said anything."""
        return self._volume(file_id).said.get(session_id) or ns.WatchFileRequest()

    async def news(self, file_id: int, timeout_s: float) -> bool:
        """Waits until a session of the volume says something else; False: none did in time."""
        if timeout_s <= 0 or self._closed:
            return False
        return await wait_among(self._volume(file_id).waits, timeout_s)

    def _note(self, file_id: int) -> None:
        self._changed.add(file_id)
        self.wanted.set()

    async def settle_changed(self) -> None:
        """Sees to snapshots that are pending or being deleted, where something has changed."""
        changed, self._changed = self._changed, set()
        for file_id in changed:
            await self.settle(file_id)

    async def settle_all(self) -> None:
        """Sees to all of them: leases run out without a word."""
        after: bytes = b""
        while found := await self._run(partial(snapshots.unsettled, after=after)):
            for key in found:
                await self.settle(int.from_bytes(key, "big"))
            after = found[-1]

    async def settle(self, file_id: int) -> snapshots.Writers:
        """Sees to a volume's snapshots; returns whom they wait for."""
        sessions = self.sessions()
        waiting: snapshots.Writers = await self._run(
            lambda txn: snapshots.settle(txn, file_id, sessions)
        )
        return waiting

    def sessions(self) -> snapshots.Sessions:
        """What is known now of those who have volumes open."""
        return snapshots.Sessions(
            self._said, self._clock(), frozenset(self.groups), self._epochs_told
        )

    def _said(self, file_id: int) -> Mapping[str, ns.WatchFileRequest]:
        """What the sessions of a volume said. Also on the store's thread."""
        volume = self._volumes.get(file_id)
        return volume.said.copy() if volume is not None else {}

    def _hear(self, file_id: int, request: ns.WatchFileRequest) -> None:
        volume = self._volume(file_id)
        last = self.last_word(file_id, request.sessionID)
        if request.seqNum >= last.seqNum and _word(request) != _word(last):
            volume.said[request.sessionID] = request
            self._heard += 1
            self._note(file_id)
            wake_all(volume.waits)

    def _volume(self, file_id: int) -> _Volume:
        return self._volumes.setdefault(file_id, _Volume())

    def _forget(self, file_id: int) -> None:
        volume = self._volumes[file_id]
        if not (volume.said or volume.watches or volume.waits or volume.hold):
            del self._volumes[file_id]


def _word(request: ns.WatchFileRequest) -> tuple[int, int, bool, int]:
    return request.seqNum, request.held, request.holding, request.epoch


def _look(
    txn: Transaction, caller: Caller, request: ns.WatchFileRequest, clock: leases.Clock
) -> tuple[tree.Found, st.SessionRecord]:
    found = tree.find_open_to_io(txn, request.fileName, caller)
    record = leases.find(txn, found, request.sessionID)
    if openings.is_outdated(found.info, record):  # it must not learn the epoch
        raise RefusalError(ns.kSessionNotExist, f"a rewrite of {found.path} has ended the session")
    if found.info.held:  # the client then renews its lease, which stops it
        raise RefusalError(ns.kSessionNotExist, f"{found.path} is held")
    leases.note_contact(record, clock)
    return found, record
