# SPDX-License-Identifier: BSD-3-Clause
"""The process of `copygate fs serve`: its sockets, its election, and one term after the other."""

import asyncio
import contextlib
import errno
import logging
import socket
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from gateway import releases
from gateway.base import renewal
from gateway.base.session import Session
from gateway.daemon import audit, background
from gateway.daemon.audit import AuditLog
from gateway.daemon.metrics import Page, reached, serving
from gateway.daemon.run_folder import for_user_and_group, run_folder
from gateway.errors import (
    ConfigError,
    CopygateError,
    InvalidArgumentError,
    NoSpaceError,
    StorageError,
    UnavailableError,
)
from gateway.fs.marks import Terms
from gateway.fs.reporting import Reporter
from gateway.fs.service import health, home, metrics, staging
from gateway.fs.service.access import Access
from gateway.fs.service.collector import Collector
from gateway.fs.service.dumps import Dumps
from gateway.fs.service.etcd_meter import Meter
from gateway.fs.service.etcd_quota import EtcdQuota
from gateway.fs.service.moves import Moves
from gateway.fs.service.placements import Placements
from gateway.fs.service.requests import Requests
from gateway.fs.service.residence import Residence
from gateway.fs.service.sessions import Sessions
from gateway.fs.service.tree import PendingError
from gateway.fs.service.volume_claims import VolumeClaims
from gateway.fs.witness import CHANGES, RefusedError, Witness
from gateway.mds.config import MdsConfig
from gateway.mds.copysets import identity as store_identity
from gateway.mds.election import Alone, Election, EtcdElection
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import NotLeaderError
from gateway.mds.store.sqlite import SqliteStore
from gateway.proto import fs_pb2 as pb
from gateway.proto.daemons_pb2 import FileServiceHealth, FileServiceReport
from gateway.rpc.acceptor import Acceptor
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.etcd import EtcdConfig
from gateway.rpc.server import BaiduServer, ServerLimits
from gateway.rpc.service import Peer, Reply, methods_of
from gateway.security.identity import Identity
from gateway.volumes.attributes import FS_DEFAULT

log = logging.getLogger("gateway.fs")

STORE, COPY = "filesystems.sqlite", "filesystems-copy.sqlite"
LIMITS = ServerLimits(connections=2048, body_max=8 << 20, large_bytes_max=64 << 20)
SWITCH_S = 0.0005
"""How soon the store's thread gets Python's lock from a busy event loop."""
RETRY_S = 1.0
WATCH_S = 0.2
PENDING_S = 15.0
"""A request waits so long for space in etcd. Then its caller repeats it."""
_PACED = {"expire", "leave_out", "restore", "load", "destroy", "reclaimed", "move_staged"}
"""The changes without a sequence number that come in masses."""


@dataclass(frozen=True)
class Settings:
    """The options of `copygate fs serve`."""

    data: Path
    listen: Endpoint | None = None
    advertise: Endpoint | None = None
    identity: Identity | None = None
    etcd: EtcdConfig | None = None
    etcd_prefix: str = "copygate-fs"
    lease_s: float = 120
    replace: bool = False
    accept_old_copy: bool = False
    group: str | None = None
    metrics: Endpoint | None = None
    etcd_quota: int = 0
    service: str = FS_DEFAULT

    @property
    def own_prefix(self) -> str:
        """Services with different names never share an election or a store in etcd."""
        return self.etcd_prefix + f".{self.service}" * (self.service != FS_DEFAULT)


class Server:
    """Use `running`."""

    def __init__(self, cluster: Session, settings: Settings, access: Access) -> None:
        self._cluster = cluster
        self._settings = settings
        self._access = access
        self._path = settings.data / (STORE if settings.etcd is None else COPY)
        self._serving: tuple[SqliteStore, Requests, str, Witness] | None = None
        is_open = settings.listen is not None and settings.identity is None
        report = FileServiceReport(open=is_open, data=bytes(settings.data).decode(errors="replace"))
        report.name = settings.service
        self.reporter = Reporter(cluster, report)
        self.addresses: list[str] = []
        self.page = Page()
        self.page.add("file systems", self._describe)
        self._duration = metrics.request_duration(self.page.registry)
        self.election: Election = Alone(self._path)
        self._quota: EtcdQuota | None = None
        self.residence: Residence | None = None
        if settings.etcd is not None:
            config = MdsConfig(store=self._path, etcd_prefix=settings.own_prefix)
            self.election = EtcdElection(config, settings.etcd, lambda: self.addresses[-1])
            self._quota = EtcdQuota(Meter(self.election, settings.etcd_quota))
            self.residence = Residence(settings.data, self.election, settings.own_prefix)

    async def handle(self, request: Any, _attachment: bytes, peer: Peer) -> Reply:
        """The handler of FileService.Call."""
        kind, began = request.WhichOneof("operation"), time.perf_counter()
        if self._serving is None or request.service != self._serving[2]:
            return Reply(pb.Response(condition=pb.Response.NOT_SERVING, message="not the leader"))
        if not request.follows:
            reason = releases.refusal(f"the mount or command at {peer}")
            return Reply(pb.Response(error=errno.ENOSYS, message=reason))
        if kind is None:
            return Reply(pb.Response(error=errno.ENOSYS, message="the service is too old for this"))
        store, requests, _, witness = self._serving
        if (mark := request.mark) and mark != witness.mark and not witness.knows(mark):
            if witness.objects(mark):
                self._serving = None
                return Reply(pb.Response(condition=pb.Response.NOT_SERVING, message="outdated"))
            if request.session:
                return Reply(pb.Response(condition=pb.Response.SESSION_ENDED))
        try:
            response = await self._answer(requests, kind, request, peer)
            if (request.sequence or kind in CHANGES) and not response.condition:
                await witness.changed(kind, request.file_system, response)
            if mark != witness.mark:
                response.mark = witness.mark
        except OSError as error:
            response = pb.Response(error=error.errno or errno.EIO, message=error.strerror or "")
        except (NotLeaderError, CopygateError) as error:
            response = pb.Response(error=_errno_of(error), message=str(error))
            # Then the change may have been made. Its repetition finds the stored reply.
            has_ended = store.failure or self._serving is None or self._serving[0] is not store
            if has_ended or isinstance(error, NotLeaderError | UnavailableError):
                response.condition = pb.Response.NOT_SERVING
        if kind != "watch":
            self._duration.labels(kind).observe(time.perf_counter() - began)
        return Reply(response)

    async def _answer(
        self, requests: Requests, kind: str, request: pb.Request, peer: Peer
    ) -> pb.Response:
        """Waits for etcd before the request is admitted, because its session can end meanwhile."""
        if (quota := self._quota) is None:
            return await requests.answer(kind, request, peer)
        deadline_s = time.monotonic() + PENDING_S
        while time.monotonic() < deadline_s:
            if not (quota.is_behind and (request.sequence or _is_paced(kind, request))):
                try:
                    return await requests.answer(kind, request, peer)
                except (PendingError, StorageError) as error:
                    if not (isinstance(error, PendingError) or quota.has_overflowed):
                        raise
            await quota.measurement()
        raise PendingError("waiting for space in etcd")

    async def serve(self, store: SqliteStore | None) -> None:
        """Without other servers that could take over, the first failure ends the process."""
        while True:
            try:
                await self._lead(store or await self.election.lead())
            except NotLeaderError:
                log.warning("this file metadata service is no longer the leader")
            except Exception as error:
                if self._settings.etcd is None or isinstance(error, ConfigError):
                    hint = getattr(error, "hint", "")
                    self.reporter.report.problem = f"{error}; {hint}" if hint else str(error)
                    raise
                log.error("this file metadata service is stepping down as leader: %s", error)
                await self.election.resign()
                await asyncio.sleep(RETRY_S)

    async def _lead(self, store: SqliteStore) -> None:
        dumps = Dumps(self._path, self._settings.lease_s)
        try:
            witness = await self._witness(store)
            async with self._ending(witness):
                work = self._work(store, dumps, witness)
                await _together(_watch(store), work, *self.election.duties().values())
        finally:
            await dumps.close()
            await store.close()

    async def _witness(self, store: SqliteStore) -> Witness:
        terms = await store.run(partial(_settle, store.history.last.revision, self.residence))
        if self.residence is not None:
            await self.residence.record()
        ours = pb.Registration(
            service=await store.run(store_identity.cluster_uuid),
            name=self._settings.service,
            addresses=self.addresses,
            metrics=self.reporter.report.metrics,
            open=self.reporter.report.open,
        )
        return Witness(self._cluster, store, terms, ours, self._settings.lease_s)

    @contextlib.asynccontextmanager
    async def _ending(self, witness: Witness) -> AsyncIterator[None]:
        """Stops serving, and then tells the MDS how the term has ended."""
        try:
            try:
                yield
            finally:
                self._serving = None
                self.reporter.set_leading(False)
        except RefusedError:
            await witness.retract()
            raise
        except asyncio.CancelledError:
            with contextlib.suppress(CopygateError, NotLeaderError, TimeoutError):
                await witness.finish()
            raise

    async def _work(self, store: SqliteStore, dumps: Dumps, witness: Witness) -> None:
        sessions = Sessions(store, self._settings.lease_s)
        await sessions.load()

        async def end_sessions() -> None:
            for number in list(sessions.mounts):
                await sessions.end(number)

        accept = end_sessions if self._settings.accept_old_copy else None
        here = (
            await self.residence.home()
            if self.residence
            else home.of_directory(self._settings.data)
        )
        await witness.begin(here, replace=self._settings.replace, accept=accept)
        placements = Placements(self._cluster, store, witness, sessions)
        await witness.patiently(partial(placements.begin, accept=accept is not None))
        await witness.register()
        self._settings = replace(self._settings, replace=False, accept_old_copy=False)
        store.quota = quota = self._quota
        claims = VolumeClaims(self._cluster, store, sessions)
        moves = Moves(self._cluster, store, witness, placements, readers=dumps, claims=claims)
        collector = Collector(store, sessions, dumps, self._cluster, claims=claims, etcd=quota)
        requests = Requests(
            store,
            sessions,
            dumps,
            self._access,
            placements=placements,
            moves=moves,
            volumes=claims,
            rooms=collector.rooms,
        )
        self._serving = store, requests, witness.registration.service, witness
        self.reporter.set_leading(True)
        log.info("serving file systems at %s", " and ".join(self.addresses))
        try:
            work = witness.run(), placements.run(), moves.run(quota), *collector.tasks()
            await _together(*work, *([quota.run()] if quota else []))
        finally:
            sessions.close()

    async def count(self, report: FileServiceReport) -> None:
        """Puts the numbers of file systems and mounts into a report, and their health."""
        report.health.CopyFrom(FileServiceHealth(unchecked=True))
        with contextlib.suppress(CopygateError, NotLeaderError):
            if (found := await self._descriptions()) is not None:
                report.file_systems = len(found)
                report.mounts = sum(len(one.sessions) for one in found)
                report.health.CopyFrom(health.summary(found))
                if self._serving is not None:
                    report.health.file_systems.extend(self._serving[1].moves.problems())
                if self._quota is not None and (space := self._quota.describe()) is not None:
                    report.health.etcd.CopyFrom(space)

    async def _describe(self) -> str:
        space = self._quota.describe() if self._quota is not None else None
        return metrics.describe(await self._descriptions(), space)

    async def _descriptions(self) -> Sequence[pb.Description] | None:
        if self._serving is None:
            return None
        request = pb.Request(list_file_systems=pb.Empty())
        return (await self._serving[1].answer("list_file_systems", request, Peer())).descriptions


@contextlib.asynccontextmanager
async def running(cluster: Session, settings: Settings) -> AsyncIterator[Server]:
    """Listens, and serves whenever this server leads."""
    sys.setswitchinterval(SWITCH_S)
    async with contextlib.AsyncExitStack() as stack:
        trail = AuditLog(settings.data / audit.FILE_NAME, "fs")
        stack.callback(trail.close)
        access = Access(settings.identity, cluster.grpc_address, trail)
        stack.push_async_callback(access.close)
        server = Server(cluster, settings, access)
        stack.push_async_callback(server.election.close)
        await server.election.start()
        store = await server.election.lead() if settings.etcd is None else None
        if store is not None:
            stack.push_async_callback(store.close)
        sockets = stack.enter_context(run_folder(settings.data, settings.group))
        methods = methods_of(pb.DESCRIPTOR.services_by_name["FileService"], lambda _: server.handle)
        rpc = BaiduServer(methods, LIMITS, acceptor=Acceptor(access))
        stack.push_async_callback(rpc.close)
        local = await rpc.listen(sockets.endpoint("fs"))
        for_user_and_group(local, settings.group)
        server.addresses.append(str(local))
        if settings.listen is not None:
            bound = await rpc.listen(settings.listen)
            server.addresses.append(str(settings.advertise or bound))
        page = await stack.enter_async_context(serving(settings.metrics, server.page))
        if page is not None and page.is_wildcard:
            public = settings.advertise or settings.listen
            page = replace(page, host=public.host if public else socket.gethostname())
        server.reporter.report.address = server.addresses[-1]
        server.reporter.report.metrics = reached(page) or ""
        stack.push_async_callback(server.reporter.finish)
        work: dict[str, Any] = {
            "reporting to the MDS": server.reporter.run(server.count),
            "the file metadata service": server.serve(store),
        }
        if server.residence is not None:
            work["watching the leader"] = server.residence.follow(server.addresses[-1])
        if settings.identity is not None:
            work["renewal"] = renewal.keep_renewed(settings.identity, cluster.grpc_address)
        for name, coroutine in work.items():
            stack.push_async_callback(background.stop, background.start(coroutine, name))
        if server.residence is not None:
            await server.residence.settle()
        yield server


def _settle(revision: int, residence: Residence | None, txn: Transaction) -> Terms:
    if staging.is_foreign(txn):
        raise ConfigError(
            "this store belongs to the cluster's metadata server", hint="use another --etcd-prefix"
        )
    store_identity.settle(txn)
    Terms(txn).end(txn, revision)
    if residence is not None:
        residence.lead(txn)
    return Terms(txn)


def _is_paced(kind: str, request: pb.Request) -> bool:
    return kind in _PACED or request.move.step in (pb.MoveStep.LOAD, pb.MoveStep.SETTLE)


def _errno_of(error: Exception) -> int:
    if isinstance(error, NoSpaceError):
        return errno.ENOSPC
    return errno.EINVAL if isinstance(error, InvalidArgumentError) else errno.EIO


async def _watch(store: SqliteStore) -> None:
    while store.failure is None:  # noqa: ASYNC110 - another thread sets it
        await asyncio.sleep(WATCH_S)
    raise store.failure


async def _together(*work: Awaitable[None]) -> None:
    """Runs until one of them fails, and raises its error."""
    tasks = [asyncio.ensure_future(one) for one in work]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
