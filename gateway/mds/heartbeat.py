# SPDX-License-Identifier: BSD-3-Clause
"""What chunkservers say and are told: their registration, their heartbeats."""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Any

from gateway import releases
from gateway.errors import StorageError
from gateway.mds.copysets import (
    changes,
    chunkservers,
    copysets,
    identity,
    moves,
    pool,
    reach,
    survey,
)
from gateway.mds.copysets.destinations import Destinations
from gateway.mds.copysets.liveness import CopysetKey, Presence, place_of
from gateway.mds.doors.context import Context
from gateway.mds.schedulers import settings
from gateway.mds.schedulers.scheduler import Scheduler
from gateway.mds.store import Space, Transaction, get_u64, put_record, u32
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.mds.volumes import epochs, losses, prune, reclaim, snapshots
from gateway.mds.volumes.activity import transport_of
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st
from gateway.rpc.endpoint import reached_at, written
from gateway.rpc.service import Handler, Peer, Reply

log = logging.getLogger(__name__)

LEADERS_WAIT_MAX_S = 2.5
"""A start waits no longer for leaders' reports: well below the time-out of its call."""

SWEEP_PAUSE_MAX_S = 0.02

AT_ONCE = 2
"""Heartbeats in the store's queue. Clients come before the others: just after a start a thousand
chunkservers report in the same second."""


def _kept_copysets(request: cl.RegisterChunkserverRequest, txn: Transaction) -> set[CopysetKey]:
    """The copysets that `rejoin --keep-data` takes back in time. A repeated request has none."""
    disks = (one for one in chunkservers.scan(txn) if one.uuid == request.uuid)
    ids = [one.id for one in disks if one.start_id != request.start_id]
    sole = (one for one in copysets.scan(txn) if ids and copysets.voters_of(one) == ids)
    return {(one.logical_pool_id, one.copyset_id) for one in sole}


class Heartbeats:
    """The methods of ClusterService that chunkservers call."""

    def __init__(self, context: Context, scheduler: Scheduler) -> None:
        self._context = context
        self._scheduler = scheduler
        self._reclaim = reclaim.Reclaim()
        self._prune = prune.Prune()
        self._numbers: dict[int, tuple[int, int]] = {}
        """By chunkserver: its start, and the number of its newest heartbeat."""
        self._turns = asyncio.Semaphore(AT_ONCE)
        self._sweeping = asyncio.Lock()
        self._positions: dict[int, int] = {}
        self._saved_positions: dict[int, int] = {}
        self._listed: set[str] = set()
        """The disks that have their access list from this server."""

    def handlers(self) -> dict[str, Handler]:
        """By their names."""
        return {
            "RegisterChunkserver": partial(self._with_access, self._register),
            "Heartbeat": partial(self._with_access, self._heartbeat),
            "ReclaimDone": self._reclaim_done,
            "PruneDone": self._prune_done,
            "ReportInventory": self._report_inventory,
            "FollowDescriptions": self._follow_descriptions,
            "ReportDescriptions": self._report_descriptions,
        }

    async def _with_access(self, handler: Handler, request: Any, data: bytes, peer: Peer) -> Reply:
        """Adds the access list if the chunkserver lacks it. The list has the ticket key, so it
        never travels in plain. An outdated store replaces only a list that came from itself."""
        reply = await handler(request, data, peer)
        access = self._context.users.access_list()
        known = getattr(request, "access_revision", 0)
        is_private = peer.principal is not None or not peer.ip
        is_trusted = self._context.age.fit or not known or request.uuid in self._listed
        if access is not None and access.revision != known and is_private and is_trusted:
            response: Any = reply.message
            response.access.CopyFrom(access)
            self._listed.add(request.uuid)
        return reply

    def _check_release(self, request: Any, address: str, is_admitted: bool) -> None:
        """`knows_grants` marks the releases that are admitted. The status shows a refusal."""
        context, refusals = self._context, self._context.liveness.refusals
        if is_admitted:
            if request.uuid in refusals and releases.REMEDY in refusals[request.uuid][1]:
                del refusals[request.uuid]
            return
        reason = releases.refusal(f"the chunkserver at {address[: chunkservers.TEXT_MAX]}")
        if any(record.uuid == request.uuid for record in context.table.servers.values()):
            if context.liveness.refusal(request.uuid, context.now_ms()) is None:
                log.warning("%s", reason)
            refusals[request.uuid] = (context.now_ms(), reason)
        raise ClusterRefusalError("FAILED_PRECONDITION", reason)

    async def _register(self, request: Any, _: bytes, peer: Peer) -> Reply:
        """A store that is behind makes nothing new, but lets those that it knows take part: what
        they hold is asked of them (`copygate mds recover`)."""
        context = self._context
        self._check_release(request, written(request.ip, request.port), request.knows_grants)
        await context.look(request)
        interval_ms = context.pace()
        if context.recovery.admits:
            return Reply(await context.recovery.register(request, interval_ms))
        if context.age.behind is None:
            await context.fit()
        await context.liveness.hear_leaders(
            request.replicas,
            context.now_ms(),
            min(1.5 * interval_ms / 1000, LEADERS_WAIT_MAX_S),
        )
        kept = await context.store.run(partial(_kept_copysets, request)) if request.keeps else set()
        owners = await losses.owners(context.store, kept)
        now_us, now_ms = context.now_us(), context.now_ms()
        fresh, address = context.fresh(), written(request.ip, request.port)

        def transaction(txn: Transaction) -> cl.RegisterChunkserverResponse:
            behind = context.age.behind is not None
            records = chunkservers.scan(txn)
            if behind and request.uuid not in {record.uuid for record in records}:
                context.age.check()
            reach.check(request, peer, records)
            ids = [record.id for record in records]
            chunkserver_id = chunkservers.register(
                txn,
                request,
                copysets_per_chunkserver=0 if behind else context.config.copysets_per_chunkserver,
                reporting=fresh,
                tight=survey.tight(context.liveness),
                now_us=now_us,
                heard=identity.Heard(
                    context.liveness.may_live(ids, now_ms),
                    self._positions,
                    context.liveness.matches(now_ms),
                ),
            )
            if request.keeps:
                snapshots.suspect_all(txn)
                losses.hold_forced(txn, owners)
            record = chunkservers.known(txn, chunkserver_id, None)
            return cl.RegisterChunkserverResponse(
                removals=self._dismissed(txn, record, request.replicas),
                chunkserver_id=chunkserver_id,
                cluster_uuid=identity.cluster_uuid(txn),
                incarnation=record.incarnation,
                heartbeat_interval_ms=interval_ms,
            )

        try:
            response = await context.store.run(transaction)
        except ClusterRefusalError as refusal:
            if refusal.code == identity.OUTDATED:
                log.warning("refused the chunkserver at %s (%s): %s", address, peer, refusal)
                context.liveness.refusals[request.uuid] = (now_ms, refusal.detail)
            raise
        await context.store.run(
            lambda txn: self._assign(txn, response, response.chunkserver_id, None)
        )
        for assignment in response.copysets:
            assignment.create = assignment.create and context.age.behind is None
        context.coverage.forget(response.chunkserver_id)
        log.info("chunkserver %d registered at %s (%s)", response.chunkserver_id, address, peer)
        return Reply(response)

    async def _heartbeat(self, request: Any, _: bytes, peer: Peer) -> Reply:
        context = self._context
        self._check_release(request, str(peer), request.installation.knows_grants)
        record = context.table.servers.get(request.chunkserver_id)
        if record is None or (record.uuid, record.start_id) != (request.uuid, request.start_id):
            return await self._answer(request, peer)  # no sign of life of that chunkserver
        with context.liveness.serving(record.id, context.now_ms):
            return await self._answer(request, peer)

    async def _answer(self, request: Any, peer: Peer) -> Reply:
        context = self._context
        self._refuse_stale(request)
        if not context.age.fit or not context.age.confirmed:
            zone = context.holder_zone(request.chunkserver_id)
            if zone and request.HasField("descriptions"):
                context.holders.expect([zone])
            await context.look(request)
        if not context.age.fit:
            await self._hear_unfit(request, peer)
            if context.recovery.admits:
                return Reply(await context.recovery.heartbeat(request))
            await context.fit()
        now_us, now_ms = context.now_us(), context.now_ms()
        wanted = context.config.copysets_per_chunkserver

        def transaction(txn: Transaction) -> cl.HeartbeatResponse | None:
            context.age.look(txn, request, now_ms)
            if not context.age.fit:
                return None  # not refused: what it has noted about that is to stay
            self._disbelieve_dismissed(txn, request)
            response = take_heartbeat(
                txn,
                request,
                copysets_per_chunkserver=context.table.lacks(request.chunkserver_id, wanted),
                fresh=context.fresh,
                tight=partial(survey.tight, context.liveness),
                news=context.table.news(request.copysets),
                pending=context.table.pending,
                now_us=now_us,
            )
            self._apply_grants(txn, request, response, now_ms, now_us)
            if given_up := context.table.given_up:
                self._reclaim.skip(txn, request.chunkserver_id, given_up)
                self._prune.skip(txn, request.chunkserver_id, given_up)
            response.reclaim.extend(self._reclaim.wanted(txn, request))
            response.prunes.extend(self._prune.wanted(txn, request))
            return response

        async with self._turns:
            response = await context.run(transaction)
        if response is None:
            return await self._answer(request, peer)
        if context.pairs.arbiter.is_misplaced:
            context.misplaced.set()
        known = request.assignment_revision if request.HasField("assignment_revision") else None
        if known != response.assignment_revision:
            await context.run(
                lambda txn: self._assign(txn, response, request.chunkserver_id, known)
            )
        presence = self._presence(request, peer)
        context.liveness.heard(request.chunkserver_id, presence)
        context.coverage.hear(request, context.store.history.last.described, presence.seen_ms)
        context.note_served()
        position = max(request.log_position, self._positions.get(request.chunkserver_id, 0))
        self._positions[request.chunkserver_id] = position
        if replaces := context.table.servers[request.chunkserver_id].replaces:
            await self._take_place(request.chunkserver_id, replaces)
        response.mds_mark.CopyFrom(context.store.history.last)
        response.heartbeat_interval_ms = context.pace()
        context.recovery.ask(request, response)
        response.steps.extend(context.transfers.steps(request.copysets, presence.seen_ms))
        response.steps.extend(self._scheduler.stranded.stops(request.chunkserver_id, presence))
        server = context.table.servers[request.chunkserver_id]
        if (holds := self._scheduler.relief.holds_back(server, request.space)) is not None:
            response.hold_back = holds
        return Reply(response)

    def _pool(self, record: st.ChunkserverRecord | None) -> st.PoolRecord:
        known = self._context.table.pools.get(changes.pool_of(record)) if record else None
        return known or st.PoolRecord()

    def _dismissed(
        self, txn: Transaction, record: st.ChunkserverRecord, replicas: Iterable[Any]
    ) -> list[cl.ReplicaRemoval]:
        """The replicas that must stop. With grants, one that was given up can commit alone."""
        if not self._pool(record).has_grants:
            return []
        removals = copysets.removals(txn, record, replicas)
        for removal in removals:
            removal.stop = True
        return removals

    def _disbelieve_dismissed(self, txn: Transaction, request: cl.HeartbeatRequest) -> None:
        """Their terms and logs can be ahead of those of the replica that was forced."""
        if not self._pool(self._context.table.servers.get(request.chunkserver_id)).has_grants:
            return
        removals = self._dismissed(txn, chunkservers.reporter(txn, request), request.copysets)
        dismissed = {(r.logical_pool_id, r.copyset_id, r.member_id) for r in removals}
        for report in request.copysets if dismissed else ():
            if (*place_of(report), report.member_id) in dismissed:
                report.leader = False
                report.ClearField("members")

    def _apply_grants(
        self,
        txn: Transaction,
        request: cl.HeartbeatRequest,
        response: cl.HeartbeatResponse,
        now_ms: int,
        now_us: int,
    ) -> None:
        context = self._context
        steps = context.pairs.steps(txn, request.copysets, [*response.steps], now_ms, now_us)
        del response.steps[:]
        response.steps.extend(steps)
        of_pool = self._pool(context.table.servers.get(request.chunkserver_id))
        if of_pool.has_grants:
            response.may_ask = pool.gives_grants(of_pool)
            for removal in response.removals:
                removal.stop = True

    def _refuse_stale(self, request: cl.HeartbeatRequest) -> None:
        """One that was held up on its way tells of leaders and members that are none any more."""
        record = self._context.table.servers.get(request.chunkserver_id)
        if record is None or record.start_id != request.start_id or not request.HasField("number"):
            return  # who that is comes first
        start_id, newest = self._numbers.get(request.chunkserver_id, (0, 0))
        # The same once more: the answer to the first try was not waited for.
        if start_id == request.start_id and request.number < newest:
            raise ClusterRefusalError(
                "FAILED_PRECONDITION",
                f"heartbeat {request.number} of chunkserver {request.chunkserver_id} arrived "
                f"after the newer heartbeat {newest}",
            )
        self._numbers[request.chunkserver_id] = (request.start_id, request.number)

    def _assign(
        self,
        txn: Transaction,
        response: cl.RegisterChunkserverResponse | cl.HeartbeatResponse,
        chunkserver_id: int,
        known: int | None,
    ) -> None:
        """Adds what has changed for a chunkserver since the revision that it knows. A transaction
        of its own: the table has what was committed before."""
        context = self._context
        del response.copysets[:]
        places = context.table.assigned(chunkserver_id, known)
        response.copysets.extend(chunkservers.assignments(txn, chunkserver_id, places))
        response.assignment_revision = context.table.revision

    async def _hear_unfit(self, request: cl.HeartbeatRequest, peer: Peer) -> None:
        """What those say that belong here counts when the store is brought up to date."""
        context = self._context
        with contextlib.suppress(ClusterRefusalError):
            await context.store.run(lambda txn: chunkservers.reporter(txn, request))
            context.liveness.heard(request.chunkserver_id, self._presence(request, peer))

    async def _take_place(self, chunkserver_id: int, lost: int) -> None:
        """One that was emptied gets its replicas again; what cannot be now is tried at its next
        heartbeat."""
        context = self._context
        reporting, now_us = context.reporting(), context.now_us()
        try:
            moving, more = await context.run(
                lambda txn: moves.take_place(
                    txn,
                    chunkservers.servers(txn, reporting),
                    Destinations(context.table, context.liveness, context.now_ms()),
                    chunkserver_id,
                    now_us,
                )
            )
        except ClusterRefusalError as refusal:
            log.debug(
                "chunkserver %d cannot replace chunkserver %d yet: %s",
                chunkserver_id,
                lost,
                refusal,
            )
        else:
            if not more:
                log.info(
                    "chunkserver %d takes over %d replicas from chunkserver %d",
                    chunkserver_id,
                    moving,
                    lost,
                )

    def _presence(self, request: cl.HeartbeatRequest, peer: Peer) -> Presence:
        return Presence(
            seen_ms=self._context.now_ms(),
            capacity_bytes=request.capacity_bytes,
            used_bytes=request.used_bytes,
            reports=request.copysets,
            scrub=request.scrub if request.HasField("scrub") else None,
            space=request.space if request.HasField("space") else None,
            metrics=reached_at(request.metrics, str(peer)),
            installation=request.installation,
            epoch_revision=request.epoch_revision,
            unreachable=request.unreachable[: chunkservers.TEXT_MAX],
            transport=transport_of(request),
            disk_pace=request.disk_pace if request.HasField("disk_pace") else 0,
        )

    async def _reclaim_done(self, request: Any, _: bytes, peer: Peer) -> Reply:
        def transaction(txn: Transaction) -> None:
            chunkservers.known(txn, request.chunkserver_id, _disk_of(request))
            self._reclaim.done(txn, request)

        await self._context.run(transaction)
        if request.HasField("sweep"):
            return await self._sweep(partial(self._reclaim.page, sweep=request.sweep))
        return Reply(cl.ReclaimDoneResponse())

    async def _prune_done(self, request: Any, _: bytes, peer: Peer) -> Reply:
        def transaction(txn: Transaction) -> None:
            chunkservers.known(txn, request.chunkserver_id, _disk_of(request))
            self._prune.done(txn, request)

        await self._context.run(transaction)
        if request.HasField("sweep"):
            return await self._sweep(partial(self._prune.page, sweep=request.sweep))
        return Reply(cl.PruneDoneResponse())

    async def _sweep(self, page: Callable[..., Any]) -> Reply:
        """One page at a time, each followed by a pause, so that other requests come first."""
        async with self._sweeping:
            began = time.monotonic()
            response = await self._context.run(partial(page, given_up=self._context.table.given_up))
            await asyncio.sleep(min(time.monotonic() - began, SWEEP_PAUSE_MAX_S))
        return Reply(response)

    async def _report_inventory(self, request: Any, _: bytes, peer: Peer) -> Reply:
        return Reply(self._context.recovery.take(request))

    async def _follow_descriptions(self, request: Any, _: bytes, peer: Peer) -> Reply:
        context = self._context
        await context.fit()
        record = context.table.servers.get(request.chunkserver_id)
        if record is None or record.uuid != request.uuid:
            raise ClusterRefusalError("NOT_FOUND", "the chunkserver must register first")
        zone = context.holder_zone(record.id)
        return Reply(await context.holders.follow(request, zone, context.pace()))

    async def _report_descriptions(self, request: Any, _: bytes, peer: Peer) -> Reply:
        return Reply(self._context.recovery.take_descriptions(request))

    async def save_positions(self) -> None:
        """Keeps how far the chunkservers' logs have come, if they have moved."""
        context = self._context
        moved = dict(self._positions.items() - self._saved_positions.items())
        try:
            for step in chunkservers.in_steps(moved) if context.age.fit else ():
                positions = {i: moved[i] for i in step}
                await context.store.run(partial(identity.note_positions, positions=positions))
                self._saved_positions |= positions
        except StorageError as error:
            log.error("cannot record the log positions of the chunkservers: %s", error)


def _disk_of(request: cl.ReclaimDoneRequest | cl.PruneDoneRequest) -> str | None:
    """A sweep deletes what it is told, so it must not be told by another cluster's MDS."""
    return request.sweep.uuid if request.HasField("sweep") else None


def take_heartbeat(
    txn: Transaction,
    request: cl.HeartbeatRequest,
    *,
    copysets_per_chunkserver: int,
    fresh: Callable[[], frozenset[int]],
    tight: Callable[[], frozenset[int]] = frozenset,
    news: Collection[cl.CopysetReport],
    pending: changes.Pending,
    now_us: int,
) -> cl.HeartbeatResponse:
    """Notes what a chunkserver says; answers with the next steps of changes of members, and the
    epochs it has not been told. New copysets are made on chunkservers that are ``fresh`` and not
    ``tight``; ``news`` are the reports that may tell of other members."""
    record = chunkservers.reporter(txn, request)
    disk_error, known = request.disk_error[: chunkservers.TEXT_MAX], request.assignment_revision
    has_made = record.assigned_revision < known <= copysets.revision(txn)
    # A disk that an earlier release has filled further must not refuse writes after the upgrade.
    has_spare = request.space.HasField("tight") and not request.space.tight
    has_changed = record.disk_error != disk_error or (has_spare and not record.holds_back)
    if has_made or has_changed:
        record.disk_error = disk_error
        record.holds_back |= has_spare
        if has_made:  # else it has heard of more than this store, which was restored from a backup
            record.assigned_revision = known
        put_record(txn, Space.CHUNKSERVERS, u32(record.id), record)
    if copysets_per_chunkserver and not record.retiring and not record.disk_error:
        chunkservers.make_copysets(
            txn, changes.pool_of(record), fresh() | {record.id}, copysets_per_chunkserver, tight()
        )
    steps = changes.follow(txn, request.copysets, news, pending=pending, now_us=now_us)
    changes.make_way(txn, record.id, request.copysets, pending)
    removals = copysets.removals(txn, record, request.copysets)
    raised, revision = epochs.since(txn, request.epoch_revision)
    return cl.HeartbeatResponse(
        epochs=[cl.FileEpoch(file_id=e.file_id, epoch=e.epoch) for e in raised],
        epoch_revision=revision,
        scrub_request=record.scrub_request or None,
        copy_rate=settings.get(txn).copy_rate or None,
        assignment_revision=copysets.revision(txn),
        steps=steps,
        removals=removals,
        next_chunk=get_u64(txn, Space.COUNTERS, b"chunk_id"),
    )
