# SPDX-License-Identifier: BSD-3-Clause
"""What operators ask for: the cluster's status, and changes of its chunkservers and copysets."""

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any

from gateway.mds import devices, failed_units, status
from gateway.mds.conditions import Conditions
from gateway.mds.copysets import (
    changes,
    chunkservers,
    copysets,
    moves,
    planned_stops,
    recovery,
    topology,
)
from gateway.mds.copysets.destinations import Destinations
from gateway.mds.copysets.liveness import CopysetKey
from gateway.mds.doors.context import Context
from gateway.mds.schedulers import balance_report, settings
from gateway.mds.schedulers.scheduler import ALL_LEADERS, Scheduler
from gateway.mds.security import setup_records
from gateway.mds.shared.groups import Groups
from gateway.mds.store import Space, Transaction, seal
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.mds.volumes import file_services, leases, losses, restores, snapshots, tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st
from gateway.rpc.service import Handler, Peer, Reply

log = logging.getLogger(__name__)

MISSED_TOLD = 1000
"""Volumes whose schedule cannot be kept: of more the status says no more."""


def _epoch(record: st.SessionRecord) -> int:
    return record.epoch


class Operators:
    """The methods of ClusterService that commands call."""

    def __init__(
        self,
        context: Context,
        scheduler: Scheduler,
        version: str,
        members: Callable[[], Mapping[str, str]],
        groups: Groups,
        *,
        conditions: Conditions,
    ) -> None:
        """``members`` as in Election; ``groups`` takes the snapshots of schedules."""
        self._context = context
        self._scheduler = scheduler
        self._version = version
        self._members = members
        self._groups = groups
        self._conditions = conditions
        self._since = status.Since()
        self._searched: tuple[set[CopysetKey], losses.Owners] | None = None
        """For `_owners`, until a segment changes."""
        context.store.listen(Space.SEGMENTS, self._segments_changed)

    def handlers(self) -> dict[str, Handler]:
        """By their names."""
        return {
            "Recover": self._recover,
            "StartScrub": self._start_scrub,
            "Status": self._status,
            "ListCopysets": self._list_copysets,
            "MoveReplica": self._move_replica,
            "CancelChange": self._cancel_change,
            "TransferLeader": self._transfer_leader,
            "ForceCopyset": self._force_copyset,
            "ListLosses": self._list_losses,
            "RetireChunkserver": self._retire_chunkserver,
            "Schedule": self._schedule,
            "GetTopology": self._get_topology,
            "ApplyTopology": self._apply_topology,
        }

    async def _status(self, request: Any, _: bytes, peer: Peer) -> Reply:
        if request.activity_only:
            response = self._activity()
            if request.load:
                load = self._context.activity.load(self._context.now_ms() * 1000)
                response.activity.load.CopyFrom(load)
            return Reply(response)
        await status.await_first_reports(self._context)
        response = await self.status(locate=True)
        if request.conditions:
            await self.add_conditions(response, request.scope)
        return Reply(response)

    async def add_conditions(
        self, response: cl.ClusterStatusResponse, scope: Sequence[str] = ()
    ) -> None:
        """Completes a status. Gateways cannot report to a server that is not fit."""
        if not response.not_fit:
            response.conditions.CopyFrom(await self._conditions.report(response, scope))

    def _activity(self) -> cl.ClusterStatusResponse:
        context = self._context
        return cl.ClusterStatusResponse(
            activity=context.activity.report(context.now_ms() * 1000, context.now_us()),
            version=self._version,
            volumes=0,
            allocated_bytes=0,
            replicas=0,
            zones_missing=0,
            copysets=cl.CopysetSummary(
                copysets=0, leaderless=0, without_majority=0, degraded=0, changing=0
            ),
        )

    async def watch(self) -> None:
        """To be called now and then, so that it is known since when copysets are not well."""
        context = self._context
        now_ms = context.now_ms()
        counted = await context.store.run(
            lambda txn: status.summary(txn, context.liveness, now_ms, context.table)
        )
        self._since.note(counted, context.now_us() // 1_000_000)

    async def status(self, *, locate: bool = False) -> cl.ClusterStatusResponse:
        """The cluster, and who has which volume open. With ``locate`` also in which volumes bad
        blocks are, for which all volumes are read if there are some, and the restores."""
        context = self._context
        clock, now_ms = context.clock(), context.now_ms()

        def transaction(txn: Transaction) -> cl.ClusterStatusResponse:
            response = status.status(
                txn, context.liveness, now_ms, context.table, context.used_pools
            )
            response.serves_links = context.config.for_links or txn.count(Space.LINKS) > 0
            response.placement_faults.extend(self._scheduler.faults())
            if certificates := context.expiries.report(txn, clock.date_us // 1_000_000):
                response.certificates.CopyFrom(certificates)
            if locate:
                status.locate_bad_blocks(txn, response)
                response.restores.extend(restores.incomplete(txn))
            response.failed_units.extend(failed_units.current(txn, clock.date_us // 1_000_000))
            response.planned_stops.extend(planned_stops.current(txn, clock.date_us // 1_000_000))
            devices.add_to(txn, response, clock.date_us // 1_000_000)
            setup_records.mark_given_up(txn, response)
            damaged = context.store.damage.current(txn)
            response.damaged_records.extend(seal.describe(*record) for record in damaged)
            missed = dict(islice(self._groups.missed.items(), MISSED_TOLD))
            for file_id, (path, _) in tree.by_id(txn, missed).items():
                response.missed_schedules.add(volume=path, reason=missed[file_id])
            sessions = leases.everything(txn)
            writers = {r.file_id: r.session_id for r in sorted(sessions, key=_epoch) if r.epoch}
            for record in sessions:
                if leases.is_live(record, clock):
                    response.sessions.add(
                        volume=record.path,
                        session_id=record.session_id,
                        client=record.client,
                        expires_in_ms=leases.remaining_us(record, clock) // 1000,
                        process=record.process if record.HasField("process") else None,
                        opened_s=record.created_us // 1_000_000,
                        writes=writers.get(record.file_id) == record.session_id
                        or leases.shares(record),
                        allocated_bytes=sum(tree.allocated(txn, record.file_id).values()),
                    )
            return response

        response = await context.store.run(transaction)
        transports = context.activity.transports()
        for session in response.sessions:
            if transport := transports.get(session.session_id):
                session.transport.CopyFrom(transport)
        self._since.note(response.copysets, context.now_us() // 1_000_000)
        response.version = self._version
        leaders = await context.store.run(file_services.registered)
        response.file_services.extend(context.file_services.describe(leaders))
        addresses = await context.store.run(setup_records.second_addresses)
        response.second_network.extend(context.network.describe(addresses))
        for address, problem in self._members().items():
            name = context.etcd_names.get(address)
            response.etcd.add(address=address, problem=problem or None, name=name)
        if not context.age.fit:
            response.not_fit = context.age.why()
        elif context.age.strangers and not response.chunkservers:
            response.not_fit = context.age.tell_strangers()
        else:
            response.descriptions.CopyFrom(context.coverage.report(response.chunkservers, now_ms))
        return response

    async def _list_copysets(self, request: Any, _: bytes, peer: Peer) -> Reply:
        context = self._context
        now_ms = context.now_ms()

        def transaction(txn: Transaction) -> cl.ListCopysetsResponse:
            response = status.describe(txn, request, context.liveness, now_ms)
            progress = self._scheduler.progress
            progress.observe(now_ms)
            for found in response.copysets:
                if found.HasField("change"):
                    key = copysets.key(found.logical_pool_id, found.copyset_id)
                    progress.describe(key, found.change, now_ms)
            return response

        return Reply(await context.store.run(transaction))

    async def _start_scrub(self, request: Any, _: bytes, peer: Peer) -> Reply:
        context = self._context
        now_ms, now_us = context.now_ms(), context.now_us()
        response = await context.run(
            lambda txn: chunkservers.choose_scrub(
                txn, request, context.liveness, now_ms=now_ms, now_us=now_us
            )
        )
        for ids in chunkservers.in_steps(response.chunkserver_ids):
            await context.run(partial(chunkservers.ask_scrub, ids=ids, number=response.request))
        log.info("%s requested a scrub of chunkservers %s", peer, list(response.chunkserver_ids))
        return Reply(response)

    async def _move_replica(self, request: Any, _: bytes, peer: Peer) -> Reply:
        context = self._context
        reporting, now_us = context.reporting(), context.now_us()

        def transaction(txn: Transaction) -> cl.MoveReplicaResponse:
            servers = chunkservers.servers(txn, reporting)
            return moves.move(txn, servers, self._destinations(), request, now_us)

        return Reply(await context.run(transaction))

    def _destinations(self) -> Destinations:
        context = self._context
        return Destinations(context.table, context.liveness, context.now_ms())

    async def _cancel_change(self, request: Any, _: bytes, peer: Peer) -> Reply:
        await self._context.run(
            lambda txn: moves.cancel(txn, request.logical_pool_id, request.copyset_id)
        )
        return Reply(cl.CancelChangeResponse())

    async def _transfer_leader(self, request: Any, _: bytes, peer: Peer) -> Reply:
        context = self._context
        now_ms = context.now_ms()
        reporting = context.liveness.reporting(now_ms)
        member = await context.run(
            lambda txn: moves.check_transfer(txn, chunkservers.servers(txn, reporting), request)
        )
        key = (request.logical_pool_id, request.copyset_id)
        leader = context.liveness.leaders(now_ms).get(key)
        done = leader is not None and leader.report.member_id == member.member_id
        # Also if the member leads already: the scheduler may be about to move the leadership.
        context.transfers.ask(key, member.member_id, now_ms, by_operator=True)
        return Reply(cl.TransferLeaderResponse(done=done))

    async def _force_copyset(self, request: Any, _: bytes, peer: Peer) -> Reply:
        context = self._context
        unknown_ms = context.liveness.unknown_ms(context.now_ms())
        if unknown_ms > 0:
            raise ClusterRefusalError(
                "FAILED_PRECONDITION",
                "the metadata server has just started and does not know yet which chunkservers "
                f"are offline; try again in {-(-unknown_ms // 1000)} s",
            )
        key = (request.logical_pool_id, request.copyset_id)
        owners = {} if request.look else await self._owners(key)
        reporting, now_us = context.reporting(), context.now_us()

        def transaction(txn: Transaction) -> cl.ForceCopysetResponse:
            servers = chunkservers.servers(txn, reporting)
            response = recovery.force(txn, servers, context.liveness, request, now_us)
            if not request.look and (response.survivor or not response.lost):
                snapshots.suspect_all(txn)
            if response.survivor:
                losses.hold_forced(txn, {i: {key} for i, used in owners.items() if key in used})
            return response

        response = await context.run(transaction)
        if not request.look and not response.survivor:
            name = f"{request.logical_pool_id}-{request.copyset_id}"
            log.warning("the data of copyset %s was given up, as requested by %s", name, peer)
        elif not request.look:
            if context.table.pools[request.logical_pool_id].has_grants:
                context.liveness.forget_term(key)
            log.warning(
                "copyset %d-%d continues with only chunkserver %d, as requested by %s; lost "
                "chunkservers: %s",
                request.logical_pool_id,
                request.copyset_id,
                response.survivor,
                peer,
                list(response.lost),
            )
        return Reply(response)

    async def _owners(self, key: CopysetKey) -> losses.Owners:
        """Includes the volumes in this copyset. A command forces many, and a search reads all
        segments, so one search covers every copyset that has no leader."""
        if self._searched is not None and key in self._searched[0]:
            return self._searched[1]
        context = self._context
        every = await context.run(
            lambda _: {copysets.place(k) for pool in context.table.voters.values() for k in pool}
        )
        keys = {key, *(every - context.liveness.leaders(context.now_ms()).keys())}
        begun = self._searched = (set(), {})
        found = await losses.owners(context.store, keys)
        if self._searched is begun:
            self._searched = keys, found
        return found

    def _segments_changed(self, _: object) -> None:
        self._searched = None

    async def _list_losses(self, request: Any, _: bytes, peer: Peer) -> Reply:
        store = self._context.store
        positions = {divmod(group, 1 << 32): i for i, group in enumerate(request.copysets)}
        owners = await losses.owners(store, positions.keys())
        response = cl.ListLossesResponse()
        for path, places in await store.run(partial(losses.describe, found=owners)):
            response.volumes.add(path=path, copysets=sorted(positions[one] for one in places))
        return Reply(response)

    async def _retire_chunkserver(self, request: Any, _: bytes, peer: Peer) -> Reply:
        context = self._context
        reporting, fresh, now_us = context.reporting(), context.fresh(), context.now_us()

        def transaction(txn: Transaction) -> moves.Progress:
            servers = chunkservers.servers(txn, reporting)
            if request.cancel:
                _, more = moves.keep(txn, servers, request.chunkserver_id)
                return moves.Progress(0, more)
            if request.forget:
                moves.forget(txn, chunkservers.servers(txn, fresh), request.chunkserver_id)
                return moves.Progress(0, more=False)
            return moves.retire(txn, servers, self._destinations(), request, now_us)

        more = True
        while more:
            moving, more = await context.run(transaction)
        return Reply(cl.RetireChunkserverResponse(moving=moving))

    async def _schedule(self, request: Any, _: bytes, peer: Peer) -> Reply:
        context, transfers = self._context, 0
        paused = request.paused if request.HasField("paused") else None
        copy_rate = request.copy_rate if request.HasField("copy_rate") else None
        if paused is not None or copy_rate is not None:
            await context.run(partial(settings.change, paused=paused, copy_rate=copy_rate))
            log.info("%s changed the scheduler settings: %s", peer, str(request).replace("\n", " "))
        if request.spread_leaders:
            transfers = await self._scheduler.spread_leaders(ALL_LEADERS)
        response = await self.schedule()
        response.transfers = transfers
        for pool in response.pools if request.widths else ():
            await balance_report.add_widths(context.store, context.table, pool)
        return Reply(response)

    async def schedule(self) -> cl.ScheduleResponse:
        """What the schedulers do, and how evenly all is spread."""
        context = self._context
        now_ms = context.now_ms()

        def transaction(txn: Transaction) -> cl.ScheduleResponse:
            held = settings.get(txn)
            return cl.ScheduleResponse(
                paused=held.paused,
                copy_rate=held.copy_rate,
                transfers=0,
                pools=balance_report.pools(context.table, context.liveness, now_ms),
                changing=changes.count_reasons(context.table.pending),
            )

        return await context.store.run(transaction)

    async def _get_topology(self, request: Any, _: bytes, peer: Peer) -> Reply:
        return Reply(cl.GetTopologyResponse(topology=await self._context.run(topology.show)))

    async def _apply_topology(self, request: Any, _: bytes, peer: Peer) -> Reply:
        wanted = request.topology
        changes: list[str] = []
        if request.look:
            found = await self._context.run(
                lambda txn: [change.text for change in topology.compare(txn, wanted)]
            )
            return Reply(cl.ApplyTopologyResponse(changes=filter(None, found)))
        while found := await self._context.run(partial(topology.apply, wanted=wanted)):
            changes += filter(None, found)
        if changes:
            log.info("%s changed the topology: %s", peer, "; ".join(changes))
        return Reply(cl.ApplyTopologyResponse(changes=changes))

    async def _recover(self, request: Any, _: bytes, peer: Peer) -> Reply:
        context = self._context
        response = await context.recovery.step(request)
        await context.name_cluster()  # an empty store takes over its chunkservers' cluster
        if response.finished:
            context.purge_wanted.set()  # some may have waited for it
        return Reply(response)
