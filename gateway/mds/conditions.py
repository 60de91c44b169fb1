# SPDX-License-Identifier: BSD-3-Clause
"""Gathers the facts from which the condition of a volume is computed, and records job results."""

import asyncio
import contextlib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from typing import Any

from google.protobuf.message import DecodeError, Message

from gateway.errors import StorageError
from gateway.health import condition, health, paths, single_paths
from gateway.health.scrub import SHOWS_PRESENT
from gateway.mds import backup_targets, devices, failed_units, status
from gateway.mds.copysets import planned_stops, pool
from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.doors.shared import Shared
from gateway.mds.security.rules import ALL_VOLUMES
from gateway.mds.store import Space, Transaction, get_record, parse, u64
from gateway.mds.store.refusal import ClusterRefusalError, RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import exported, hosts, jobs, leases, losses, parents, sources, tree
from gateway.mds.volumes.files import PAGE_MAX
from gateway.mds.volumes.obstacles import Obstacles
from gateway.mds.volumes.search import Entry, Selector
from gateway.mds.volumes.watchlist import Watchlist
from gateway.proto import cluster_pb2 as cl
from gateway.proto import conditions_pb2 as co
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.proto.devices_pb2 import RecordDisksResponse
from gateway.proto.pools_pb2 import PoolReport
from gateway.rpc.service import Handler, Peer, Reply
from gateway.unfinished import (
    BACKUP_SOURCE,
    CLONE,
    RECOVERY,
    RESTORE,
    ROLLBACK,
    is_temporary,
    operation_of,
    rewrite_of,
    rewrite_remedy,
)

JOBS_LISTED = 10
"""A status lists this many volumes because of their jobs, and counts the others."""
OBSTACLES_LISTED = 100
LOAD_S = 3.0
"""How long a status continues to read all volumes, after a start of the server."""


class Conditions:
    """The methods of ClusterService for conditions and jobs, and their part of the status."""

    def __init__(self, context: Context, shared: Shared) -> None:
        self._context = context
        self._shared = shared
        self._watchlist = Watchlist(context.store)
        self._given_up: frozenset[tuple[int, int]] = frozenset()
        self._losers: losses.Owners = {}
        """The volumes with chunks in those copysets, which get no new chunks."""
        self._finding = asyncio.Lock()

    def handlers(self) -> dict[str, Handler]:
        """By method name."""
        return {
            "GetConditions": self._get,
            "RecordJob": partial(self._serve, "RecordJob", self._record, co.RecordJobResponse),
            "ForgetJobs": partial(self._serve, "ForgetJobs", self._forget, co.ForgetJobsResponse),
            "NoteBackupTarget": self._note_target,
            "PlanStop": self._plan_stop,
            "RecordUnit": self._record_unit,
            "RecordDisks": self._record_disks,
        }

    async def _find_losses(self) -> None:
        async with self._finding:
            if (given_up := self._context.table.given_up) != self._given_up:
                self._losers = await losses.owners(self._context.store, given_up)
                self._given_up = given_up

    async def report(
        self, cluster: cl.ClusterStatusResponse, scope: Sequence[str]
    ) -> co.ConditionReport:
        """The volumes that may have a problem: all, or those at or below a path of `scope`."""
        await self._find_losses()
        is_complete = await self._watchlist.load(LOAD_S)
        prefixes = tuple(path.rstrip("/") + "/" for path in scope)
        gather = partial(
            self._report,
            targets=self._targets(),
            hosts={g.gateway: g.installation.host or g.gateway for g in self._shared.gateways()},
            cluster=cluster,
            prefixes=prefixes,
        )
        report = await self._context.store.run(gather)
        report.incomplete = not is_complete
        return report

    def _report(
        self,
        txn: Transaction,
        *,
        targets: paths.Targets,
        hosts: dict[str, str],
        cluster: cl.ClusterStatusResponse,
        prefixes: tuple[str, ...],
    ) -> co.ConditionReport:
        watchlist, gatherer = self._watchlist, _Gatherer(txn, self._context, cluster, self._losers)
        luns = _all_luns(txn, targets)
        listed = self._special(luns, gatherer)
        behind = watchlist.behind(txn, gatherer.now_s, None if prefixes else JOBS_LISTED)
        unlisted = watchlist.job_counts.copy()
        if prefixes:
            behind = {i: path for i, path in behind.items() if f"{path}/".startswith(prefixes)}
            unlisted = Counter(code for i in behind for code in watchlist.job_problems[i])
        listed.update(list(behind)[:JOBS_LISTED])
        volumes = tree.by_id(txn, listed)
        # An export can outlive its volume in metadata of the first release, or after damage.
        gone = [] if prefixes else [lun for i in listed - volumes.keys() for lun in luns.get(i, ())]
        report = co.ConditionReport()
        for file_id, (path, info) in volumes.items():
            if not prefixes or f"{path}/".startswith(prefixes):
                report.volumes.append(gatherer.facts(path, info, luns.get(file_id, ())))
                unlisted.subtract(watchlist.job_problems.get(file_id, ()))
        for lun in gone:
            report.volumes.add(volume=lun.volume, now_s=gatherer.now_s, luns=[lun])
        report.unlisted.update(+unlisted)
        if len({one.server for one in cluster.chunkservers}) > 1 or len({*hosts.values()}) > 1:
            for path, machine in single_paths.find(chain.from_iterable(luns.values()), hosts):
                if not prefixes or any(f"{p}/".startswith(prefixes) for p in _with_volume(path)):
                    report.single_paths[path] = machine
        return report

    async def selector(self, level: str) -> Selector:
        """A function that keeps the volumes whose condition has this level."""
        if not await self._watchlist.load(LOAD_S):
            raise ClusterRefusalError("UNAVAILABLE", "the MDS is still reading the volumes")
        await self._find_losses()
        return partial(self._select, targets=self._targets(), level=level)

    def _select(
        self, txn: Transaction, entries: list[Entry], targets: paths.Targets, level: str
    ) -> list[Entry]:
        """Assesses only one of the volumes that have the same pools and job problems."""
        watchlist, gatherer = self._watchlist, self._gatherer(txn)
        luns = _all_luns(txn, targets)
        special = self._special(luns, gatherer)
        watchlist.behind(txn, gatherer.now_s, 0)
        codes = {i: frozenset(found) for i, found in watchlist.job_problems.items()}
        inherited = parents.of_volumes(txn)
        matches: dict[object, bool] = {}
        selected = []
        for entry in entries:
            i = entry.id
            parent = entry.inherits and inherited.get(i)
            kind = i if i in special else (entry.pool, entry.is_linked, parent, codes.get(i))
            if kind not in matches:
                if (info := get_record(txn, Space.FILES, entry.key, ns.FileInfo)) is None:
                    continue
                facts = gatherer.facts(entry.path, info, luns.get(i, ()))
                matches[kind] = condition.assess(facts).level == level
            if matches[kind]:
                selected.append(entry)
        return selected

    def _special(self, luns: dict[int, list[co.LunFacts]], gatherer: _Gatherer) -> set[int]:
        """The volumes that may have a problem of their own, other than that of a job."""
        found = {i for i, some in luns.items() if any(any(condition.of_lun(one)) for one in some)}
        found |= gatherer.differing
        return found.union(self._watchlist.marked.values(), gatherer.full_links, gatherer.losers)

    def _gatherer(self, txn: Transaction) -> _Gatherer:
        context = self._context
        cluster = status.status(
            txn, context.liveness, context.now_ms(), context.table, context.used_pools
        )
        return _Gatherer(txn, context, cluster, self._losers)

    def _targets(self) -> paths.Targets:
        reports = self._shared.gateways(paths.SILENCE_S)
        return {one.gateway: {target.iqn: target for target in one.targets} for one in reports}

    async def _get(self, request: Any, attachment: bytes, peer: Peer) -> Reply:
        await status.await_first_reports(self._context)
        await self._find_losses()
        describe = partial(self._describe, targets=self._targets())
        kind = co.GetConditionsResponse
        return await self._serve("GetConditions", describe, kind, request, attachment, peer)

    def _describe(self, txn: Transaction, request: Any, targets: paths.Targets) -> Message:
        caller = self._context.caller(request)
        if len(request.paths) > PAGE_MAX:
            raise RefusalError(ns.kParaError, f"a request can name at most {PAGE_MAX} volumes")
        found, iqns = {}, set()
        for path in request.paths:
            with contextlib.suppress(RefusalError, DamagedRecordError):  # such as a deleted one
                find = tree.find if jobs.is_file_system(path) else tree.find_open_to_reads
                found[path] = find(txn, path, caller).info
                iqns.update(exported.targets(txn, found[path].id))
        luns = _luns(txn, _exports(txn, iqns), targets)
        gatherer = self._gatherer(txn)
        facts = (gatherer.facts(path, info, luns.get(info.id, ())) for path, info in found.items())
        return co.GetConditionsResponse(statusCode=ns.kOK, volumes=facts)

    def _record(self, txn: Transaction, request: Any) -> Message:
        found = jobs.find(txn, request.fileName)
        jobs.record(txn, found, request, self._context.now_us() // 1_000_000)
        return co.RecordJobResponse(statusCode=ns.kOK, uuid=found.info.uuid)

    async def _note_target(self, request: Any, _: bytes, peer: Peer) -> Reply:
        now_s, who = self._context.now_us() // 1_000_000, peer.principal
        user = who.name if who is not None and not who.roles & ALL_VOLUMES else ""
        note = partial(backup_targets.note, user=user, request=request, now_s=now_s)
        return Reply(await self._context.run(note))

    async def _plan_stop(self, request: Any, _: bytes, _peer: Peer) -> Reply:
        now_s = self._context.now_us() // 1_000_000
        return Reply(await self._context.run(lambda txn: planned_stops.record(txn, request, now_s)))

    async def _record_unit(self, request: Any, _: bytes, _peer: Peer) -> Reply:
        now_s = self._context.now_us() // 1_000_000
        await self._context.run(lambda txn: failed_units.record(txn, request, now_s))
        return Reply(request)

    async def _record_disks(self, request: Any, _: bytes, _peer: Peer) -> Reply:
        now_s = self._context.now_us() // 1_000_000
        await self._context.run(lambda txn: devices.record(txn, request, now_s))
        return Reply(RecordDisksResponse())

    def _forget(self, txn: Transaction, request: Any) -> Message:
        info = jobs.find(txn, request.fileName).info
        forgotten = jobs.forget(txn, info.id, request.target)
        return co.ForgetJobsResponse(statusCode=ns.kOK, forgotten=forgotten)

    async def _serve(
        self,
        name: str,
        function: Callable[[Transaction, Any], Message],
        response_type: Callable[..., Message],
        request: Any,
        _: bytes,
        peer: Peer,
    ) -> Reply:
        work = self._context.run(lambda txn: function(txn, request))
        return await answer(name, work, response_type, request, peer)


class _Gatherer:
    """Reads the facts of volumes in one transaction."""

    def __init__(
        self,
        txn: Transaction,
        context: Context,
        cluster: cl.ClusterStatusResponse,
        losers: losses.Owners,
    ) -> None:
        clock = context.clock()
        self.full_links = context.full_links.ids()
        self.losers = losses.volumes(txn, losers)
        self._obstacles = Obstacles(txn, self.losers)
        self.now_s = clock.date_us // 1_000_000
        self._txn, self._clock = txn, clock
        self._bad = [block for server in cluster.chunkservers for block in server.scrub.bad]
        self.differing = {
            chunk.file_id for server in cluster.chunkservers for chunk in server.scrub.differing
        }
        self._pools = {
            one.name: PoolReport(name=one.name, replicas=one.replicas, state=one.state)
            for one in health.describe_pools(cluster)
        }
        self._parent_pools: dict[int, PoolReport | None] = {}

    def facts(self, path: str, info: ns.FileInfo, luns: Iterable[co.LunFacts]) -> co.VolumeFacts:
        facts = co.VolumeFacts(volume=path, now_s=self.now_s, unfinished=operation_of(info))
        if info.fileType == ns.INODE_DIRECTORY:  # of a file system
            facts.jobs.extend(jobs.of_file(self._txn, info.id))
            return facts
        source = None
        if not info.HasField("link"):
            facts.pool.CopyFrom(self._pool(info))
            if info.id in self.losers:
                facts.data_lost = True
            if info.id in self.differing:
                facts.replicas_differ = True
            try:
                source = self._add_parents(facts, info)
            except StorageError:  # a record of its lineage is missing or damaged
                facts.lacks_parent = True
        elif info.id in self.full_links:
            facts.ceph_full = True
        if operation := rewrite_of(info):  # a recovery also holds the snapshots of a volume
            volume = path.rpartition("@")[0] if tree.is_snapshot(info) else path
            facts.rewrite, facts.remedy = operation, self._remedy(volume, info)
            facts.held.extend(info.held)
        if tree.is_snapshot(info):
            facts.luns.extend(lun for lun in luns if lun.volume == path)
            return facts
        facts.luns.extend(luns)
        if facts.data_lost:
            with contextlib.suppress(DamagedRecordError):  # the status reports it
                facts.clone_levels = self._obstacles.clone_levels(info.id)
                facts.obstacles.extend(islice(self._obstacles.steps(path, info), OBSTACLES_LISTED))
        facts.jobs.extend(jobs.of_file(self._txn, info.id))
        if facts.rewrite not in ("", RECOVERY):
            facts.has_writer = any(0 < s.epoch == info.epoch for s in self._sessions(info))
        if facts.unfinished not in ("", CLONE):  # CurveBS's tools fill a clone without a session
            facts.is_idle = not any(_may_fill(s, source) for s in self._sessions(info))
        return facts

    def _remedy(self, volume: str, info: ns.FileInfo) -> str:
        if rewrite_of(info) not in (ROLLBACK, RESTORE):
            return rewrite_remedy(volume, info)
        source = info.rewrite.source.rpartition("@")[2]
        numbers = {s.name: s.number for s in tree.taken(self._txn, info) if not s.deleting}
        newest = next((name for name in reversed(numbers) if not is_temporary(name)), "")
        is_damaged = source in numbers and any(
            b.file_id == info.id and b.shown_first <= numbers[source] < b.shown_end < SHOWS_PRESENT
            for b in self._bad
        )
        return rewrite_remedy(
            volume, info, newest="" if newest == source else newest, can_resume=not is_damaged
        )

    def _pool(self, info: ns.FileInfo) -> PoolReport:
        found = self._pools.get(info.poolset) or self._pools.get(pool.DEFAULT)
        return found or PoolReport(name=info.poolset, state="unavailable")

    def _add_parents(self, facts: co.VolumeFacts, info: ns.FileInfo) -> st.SourceRecord | None:
        """Adds where a clone reads the data that it lacks. Returns the backup, if that is one."""
        for file_id, _ in parents.lineage(self._txn, info):
            if (source := sources.get(self._txn, file_id)) is not None:
                facts.backup = source.name.removeprefix(BACKUP_SOURCE)
                return source
            if file_id not in self._parent_pools:
                parent = tree.by_id(self._txn, [file_id]).get(file_id)
                self._parent_pools[file_id] = self._pool(parent[1]) if parent else None
            if (found := self._parent_pools[file_id]) is None:
                facts.lacks_parent = True
            elif found not in (facts.pool, *facts.parent_pools):
                facts.parent_pools.append(found)
        return None

    def _sessions(self, info: ns.FileInfo) -> Iterator[st.SessionRecord]:
        """Those that have a lease."""
        found = self._txn.scan(Space.SESSIONS, u64(info.id), skip_damaged=True)
        sessions = (parse(st.SessionRecord, value) for _, value in found)
        return (session for session in sessions if leases.is_live(session, self._clock))


def _with_volume(path: str) -> tuple[str, str]:
    """A scope can name a snapshot, or its volume."""
    return path, path.rpartition("@")[0]


def _may_fill(session: st.SessionRecord, source: st.SourceRecord | None) -> bool:
    """A lazily restored volume has other clients too. Its restoring process only reads."""
    if source is None:
        return True
    if not source.process.pid:  # an earlier release does not name it
        return not leases.may_write(session)
    return (session.process.host, session.process.pid) == (source.process.host, source.process.pid)


def _exports(txn: Transaction, iqns: Iterable[str]) -> Iterator[bytes]:
    for iqn in sorted(iqns):
        with contextlib.suppress(DamagedRecordError):  # the status reports it
            if (value := txn.get(Space.EXPORTS, iqn.encode())) is not None:
                yield value


def _all_luns(txn: Transaction, targets: paths.Targets) -> dict[int, list[co.LunFacts]]:
    return _luns(txn, (value for _, value in txn.scan(Space.EXPORTS, skip_damaged=True)), targets)


def _luns(
    txn: Transaction, exports: Iterable[bytes], targets: paths.Targets
) -> dict[int, list[co.LunFacts]]:
    """The LUNs of stored exports, by volume ID."""
    found = defaultdict(list)
    for value in exports:
        stored = parse(st.StoredExport, value)
        record = parse(iscsi_pb2.ExportRecord, stored.record)
        reports = (some[record.iqn] for some in targets.values() if record.iqn in some)
        logged_in = {one.initiator for report in reports for one in report.logins.sessions}
        for lun, file_id in zip(record.luns, stored.file_ids, strict=True):
            facts = paths.describe(record, lun, targets, partial(_active_gateway, txn, file_id))
            if logged_in and not lun.read_only:
                with contextlib.suppress(DamagedRecordError):  # the status reports it
                    facts.outdated_hosts.extend(sorted(logged_in & hosts.outdated(txn, file_id)))
            found[file_id].append(facts)
    return found


def _active_gateway(txn: Transaction, file_id: int) -> str:
    with contextlib.suppress(DamagedRecordError, DecodeError):  # any writer can store any bytes
        if shared := get_record(txn, Space.SHARED_STATES, u64(file_id), st.SharedStateRecord):
            return parse(iscsi_pb2.LunState, shared.state).active_gateway
    return ""
