# SPDX-License-Identifier: BSD-3-Clause
"""Gathers the facts from which the condition of a volume is computed, and records job results."""

from __future__ import annotations

import contextlib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any

from google.protobuf.message import DecodeError, Message

from gateway.health import condition, paths
from gateway.mds import status
from gateway.mds.copysets import pool
from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.doors.shared import Shared
from gateway.mds.store import Space, Transaction, get_record, parse, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import exported, jobs, leases, tree
from gateway.mds.volumes.files import PAGE_MAX
from gateway.mds.volumes.watchlist import Watchlist
from gateway.proto import conditions_pb2 as co
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.proto.pools_pb2 import PoolReport
from gateway.rpc.service import Handler, Peer, Reply
from gateway.unfinished import operation_of, rewrite_of, rewrite_remedy

JOBS_LISTED = 10
"""A status lists this many volumes because of their jobs, and counts the others."""
JOBS_SEARCHED = 2000
"""Volumes with a late or failed job among which a status looks for those of a scoped user."""
LOAD_S = 3.0
"""How long a status continues to read all volumes, after a start of the server."""


class Conditions:
    """The methods of ClusterService for conditions and jobs, and their part of the status."""

    def __init__(self, context: Context, shared: Shared) -> None:
        self._context = context
        self._shared = shared
        self._watchlist = Watchlist(context.store)

    def handlers(self) -> dict[str, Handler]:
        """By method name."""
        return {
            "GetConditions": self._get,
            "RecordJob": partial(self._serve, "RecordJob", self._record, co.RecordJobResponse),
            "ForgetJobs": partial(self._serve, "ForgetJobs", self._forget, co.ForgetJobsResponse),
        }

    async def report(self, pools: Iterable[PoolReport], scope: Sequence[str]) -> co.ConditionReport:
        """The volumes that may have a problem: all, or those at or below a path of `scope`."""
        is_complete = await self._watchlist.load(LOAD_S)
        prefixes = tuple(path.rstrip("/") + "/" for path in scope)
        gather = partial(self._report, targets=self._targets(), pools=pools, prefixes=prefixes)
        report = await self._context.store.run(gather)
        report.incomplete = not is_complete
        return report

    def _report(
        self,
        txn: Transaction,
        targets: paths.Targets,
        pools: Iterable[PoolReport],
        prefixes: tuple[str, ...],
    ) -> co.ConditionReport:
        watchlist, gatherer = self._watchlist, _Gatherer(txn, self._context.clock(), pools)
        watchlist.refresh(gatherer.now_s)
        luns = _luns(
            txn, (value for _, value in txn.scan(Space.EXPORTS, skip_damaged=True)), targets
        )
        listed = {i for i, some in luns.items() if any(any(condition.of_lun(one)) for one in some)}
        listed.update(watchlist.marked.values())
        behind = list(islice(watchlist.job_problems, JOBS_SEARCHED if prefixes else JOBS_LISTED))
        volumes = tree.by_id(txn, listed.union(behind))
        for file_id in set(behind) - volumes.keys():
            watchlist.drop(file_id)
        watchlist.refresh(gatherer.now_s)
        # An export can outlive its volume in metadata of the first release, or after damage.
        gone = [lun for file_id in listed - volumes.keys() for lun in luns.get(file_id, ())]
        unlisted = watchlist.job_counts.copy()
        if prefixes:
            volumes = {i: one for i, one in volumes.items() if f"{one[0]}/".startswith(prefixes)}
            behind, gone = [i for i in behind if i in volumes], []
            codes = (watchlist.job_problems.get(i, ()) for i in volumes)
            unlisted = Counter(code for some in codes for code in some)
        report = co.ConditionReport()
        for file_id in listed.union(behind[:JOBS_LISTED]) & volumes.keys():
            report.volumes.append(gatherer.facts(*volumes[file_id], luns.get(file_id, ())))
            unlisted.subtract(watchlist.job_problems.get(file_id, ()))
        for lun in gone:
            report.volumes.add(volume=lun.volume, now_s=gatherer.now_s, luns=[lun])
        report.unlisted.update(+unlisted)
        return report

    def _targets(self) -> paths.Targets:
        reports = self._shared.gateways(paths.SILENCE_S)
        return {one.gateway: {target.iqn: target for target in one.targets} for one in reports}

    async def _get(self, request: Any, attachment: bytes, peer: Peer) -> Reply:
        describe = partial(self._describe, targets=self._targets())
        kind = co.GetConditionsResponse
        return await self._serve("GetConditions", describe, kind, request, attachment, peer)

    def _describe(self, txn: Transaction, request: Any, targets: paths.Targets) -> Message:
        context, caller = self._context, self._context.caller(request)
        if len(request.paths) > PAGE_MAX:
            raise RefusalError(ns.kParaError, f"a request can name at most {PAGE_MAX} volumes")
        found, iqns = {}, set()
        for path in request.paths:
            with contextlib.suppress(RefusalError, DamagedRecordError):  # such as a deleted one
                found[path] = tree.find_open_to_reads(txn, path, caller).info
                iqns.update(exported.targets(txn, found[path].id))
        luns = _luns(txn, _exports(txn, iqns), targets)
        pools = status.status(
            txn, context.liveness, context.now_ms(), context.table, context.used_pools
        ).pools
        gatherer = _Gatherer(txn, context.clock(), pools)
        facts = (gatherer.facts(path, info, luns.get(info.id, ())) for path, info in found.items())
        return co.GetConditionsResponse(statusCode=ns.kOK, volumes=facts)

    def _record(self, txn: Transaction, request: Any) -> Message:
        found = tree.find_open_to_io(txn, request.fileName, self._context.caller(request))
        jobs.record(txn, found, request, self._context.now_us() // 1_000_000)
        return co.RecordJobResponse(statusCode=ns.kOK, uuid=found.info.uuid)

    def _forget(self, txn: Transaction, request: Any) -> Message:
        info = tree.find_volume(txn, request.fileName, self._context.caller(request)).info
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

    def __init__(self, txn: Transaction, clock: leases.Clock, pools: Iterable[PoolReport]) -> None:
        self.now_s = clock.date_us // 1_000_000
        self._txn, self._clock = txn, clock
        self._pools = {report.name: report for report in pools}

    def facts(self, path: str, info: ns.FileInfo, luns: Iterable[co.LunFacts]) -> co.VolumeFacts:
        facts = co.VolumeFacts(volume=path, now_s=self.now_s, unfinished=operation_of(info))
        if not info.HasField("link"):
            report = self._pools.get(info.poolset) or self._pools.get(pool.DEFAULT)
            facts.pool.CopyFrom(report or PoolReport(name=info.poolset))
        if tree.is_snapshot(info):
            facts.luns.extend(lun for lun in luns if lun.volume == path)
            return facts
        facts.luns.extend(luns)
        facts.jobs.extend(jobs.of_file(self._txn, info.id))
        if operation := rewrite_of(info):
            facts.rewrite, facts.has_writer = operation, self._has_writer(info)
            facts.remedy = rewrite_remedy(path, info)
        return facts

    def _has_writer(self, info: ns.FileInfo) -> bool:
        found = self._txn.scan(Space.SESSIONS, u64(info.id), skip_damaged=True)
        sessions = (parse(st.SessionRecord, value) for _, value in found)
        return any(0 < s.epoch == info.epoch and leases.is_live(s, self._clock) for s in sessions)


def _exports(txn: Transaction, iqns: Iterable[str]) -> Iterator[bytes]:
    for iqn in sorted(iqns):
        with contextlib.suppress(DamagedRecordError):  # the status reports it
            if (value := txn.get(Space.EXPORTS, iqn.encode())) is not None:
                yield value


def _luns(
    txn: Transaction, exports: Iterable[bytes], targets: paths.Targets
) -> dict[int, list[co.LunFacts]]:
    """The LUNs of stored exports, by volume ID."""
    found = defaultdict(list)
    for value in exports:
        stored = parse(st.StoredExport, value)
        record = parse(iscsi_pb2.ExportRecord, stored.record)
        for lun, file_id in zip(record.luns, stored.file_ids, strict=True):
            active = partial(_active_gateway, txn, file_id)
            found[file_id].append(paths.describe(record, lun, targets, active))
    return found


def _active_gateway(txn: Transaction, file_id: int) -> str:
    with contextlib.suppress(DamagedRecordError, DecodeError):  # any writer can store any bytes
        if shared := get_record(txn, Space.SHARED_STATES, u64(file_id), st.SharedStateRecord):
            return parse(iscsi_pb2.LunState, shared.state).active_gateway
    return ""
