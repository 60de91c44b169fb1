# SPDX-License-Identifier: BSD-3-Clause
"""The methods of WebService that list volumes, their clients and audit events."""

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Any

from gateway.daemon.audit import AuditLog
from gateway.errors import NoSpaceError, StorageError, reason_of
from gateway.health import paths
from gateway.mds.conditions import Conditions
from gateway.mds.doors.admission import Admission
from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.doors.shared import Shared
from gateway.mds.security import rules
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import ClusterRefusalError, RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import exported, leases, parents, tree
from gateway.mds.volumes.files import PAGE_MAX
from gateway.mds.volumes.search import VolumeIndex
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import web_pb2 as web
from gateway.rpc.service import Handler, Peer, Reply


class Listings:
    def __init__(
        self,
        context: Context,
        admission: Admission,
        *,
        conditions: Conditions,
        shared: Shared,
        audit: AuditLog,
    ) -> None:
        self._context, self._admission = context, admission
        self._conditions, self._shared, self._audit = conditions, shared, audit
        self._index = VolumeIndex(context.store, context.config.keep_deleted_h)

    def handlers(self) -> dict[str, Handler]:
        """By method name."""
        return {
            "FindVolumes": self._find_volumes,
            "ListClients": self._list_clients,
            "ListAuditEvents": self._list_audit_events,
        }

    def _scope(self, peer: Peer) -> list[str]:
        caller = self._admission.caller(peer)
        if caller.user is not None and caller.roles & rules.READERS == {"client"}:
            return [grant.path for grant in caller.user.scope]
        return ["/"]

    async def _find_volumes(self, request: Any, _: bytes, peer: Peer) -> Reply:
        context, scope = self._context, self._scope(peer)

        async def work() -> web.FindVolumesResponse:
            select = await self._conditions.selector(request.level) if request.level else None
            now_s = context.now_us() // 1_000_000
            try:
                return await context.run(
                    lambda txn: self._index.find(
                        txn, context.caller(request), scope, request, now_s=now_s, select=select
                    )
                )
            except StorageError, NoSpaceError:  # it may have read changes that were rolled back
                self._index.is_loaded = False
                raise

        return await answer("FindVolumes", work(), web.FindVolumesResponse, request, peer)

    async def _list_clients(self, request: Any, _: bytes, peer: Peer) -> Reply:
        prefixes = tuple(path.rstrip("/") + "/" for path in self._scope(peer))
        reports = self._shared.gateways(paths.SILENCE_S)

        def initiators(txn: Transaction, file_id: int) -> Iterator[str]:
            """As in a list of exports, a target is hidden if it has a LUN outside the scope."""
            iqn, volumes = exported.target_of(txn, file_id)
            if iqn and all(f"{path}/".startswith(prefixes) for path in volumes):
                for target in (t for report in reports for t in report.targets if t.iqn == iqn):
                    yield from (session.initiator for session in target.logins.sessions)

        def clones(txn: Transaction, file_id: int) -> Iterator[web.ListClientsResponse.Clone]:
            needs = parents.needs(txn, file_id)
            found = tree.by_id(txn, {clone for _, clone in needs})
            for snapshot, (place, info) in ((n, found[i]) for n, i in sorted(needs) if i in found):
                path, deleted = info.originalFullPathName or place, bool(info.originalFullPathName)
                if f"{path}/".startswith(prefixes):
                    yield web.ListClientsResponse.Clone(
                        snapshot=snapshot, path=path, deleted=deleted
                    )

        def describe(txn: Transaction) -> web.ListClientsResponse:
            if len(request.paths) > PAGE_MAX:
                raise RefusalError(ns.kParaError, f"a request can name at most {PAGE_MAX} volumes")
            caller, clock = self._context.caller(request), self._context.clock()
            response = web.ListClientsResponse(statusCode=ns.kOK)
            for path in request.paths:
                with contextlib.suppress(RefusalError, DamagedRecordError):  # such as a deleted one
                    info = tree.find_volume(txn, path, caller).info
                    response.volumes.add(
                        path=path,
                        clients=leases.holders(txn, info, clock),
                        initiators=sorted(set(initiators(txn, info.id))),
                        clones=clones(txn, info.id) if request.with_clones else (),
                    )
            return response

        work = self._context.run(describe)
        return await answer("ListClients", work, web.ListClientsResponse, request, peer)

    async def _list_audit_events(self, request: Any, _: bytes, _peer: Peer) -> Reply:
        try:
            lines = await asyncio.to_thread(self._audit.recent, request.search, request.limit)
        except OSError as error:
            reason = f"the MDS cannot read its audit log: {reason_of(error)}"
            raise ClusterRefusalError("FAILED_PRECONDITION", reason) from error
        return Reply(web.ListAuditEventsResponse(lines=lines))
