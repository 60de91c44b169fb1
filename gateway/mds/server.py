# SPDX-License-Identifier: BSD-3-Clause
"""The metadata server as its host process sees it."""

import asyncio
import contextlib
import gc
import json
import logging
import os
import sys
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace

from gateway.base import renewal
from gateway.daemon import audit, background, installation
from gateway.daemon.audit import AuditLog
from gateway.daemon.metrics import JSON, Page, reached, serving
from gateway.daemon.run_folder import for_user_and_group, run_folder
from gateway.errors import ConfigError
from gateway.mds import metrics, targets
from gateway.mds.config import MdsConfig
from gateway.mds.doors.admission import DATA_PATH, Admission
from gateway.mds.doors.announce import Announcer
from gateway.mds.doors.context import monotonic_ms, wall_clock_us
from gateway.mds.doors.gate import DROPPABLE, Gate
from gateway.mds.doors.grpc_port import GrpcPort
from gateway.mds.doors.grpc_server import GrpcServer
from gateway.mds.doors.guard import Guard
from gateway.mds.doors.web import WebService
from gateway.mds.election import Alone, Election, EtcdElection
from gateway.mds.listings import Listings
from gateway.mds.security.service import SecurityService
from gateway.mds.store import Space, Store
from gateway.mds.store.refusal import MisplacedError, NotLeaderError
from gateway.mds.term import Term
from gateway.proto import cluster_pb2 as cl
from gateway.rpc.acceptor import PENDING_MAX, Acceptor
from gateway.rpc.endpoint import ANYWHERE, Endpoint, host_of, parse_endpoint, reached_at
from gateway.rpc.server import BaiduServer, ServerLimits
from gateway.rpc.sockets import share_of_files
from gateway.security.identity import ANY

log = logging.getLogger(__name__)

SWITCH_S = 0.0005
"""The store's thread gives Python's lock away with each statement. While the event loop is busy it
gets it back after that time, and not after 5 ms."""
FAILED_PAUSE_S = 1.0
"""Another server gets to lead meanwhile."""
MISPLACED_PAUSE_S = 3.0
MISPLACED_AGAIN_MS = 60_000
"""If no other server has taken over in that pause, this one leads for at least this long."""
POLICY_S = 0.5
LIMITS = ServerLimits(body_max=1 << 20, large_bytes_max=64 << 20, connections=1024, inflight=256)
"""A metadata request is small: the longest one is libcurve's list of copysets."""


class MdsServer:
    """A metadata server in this process: ``await start()``, then ``await stop()``.

    ``addresses`` and ``grpc_addresses`` are the endpoints bound, in the order of the configuration.
    The clocks are parameters for tests.
    """

    def __init__(
        self,
        config: MdsConfig,
        *,
        now_us: Callable[[], int] = wall_clock_us,
        now_ms: Callable[[], int] = monotonic_ms,
    ) -> None:
        self.config = config
        self.addresses: list[Endpoint] = []
        self.grpc_addresses: list[Endpoint] = []
        self.metrics: Endpoint | None = None
        """Where they are served."""
        self.term: Term | None = None
        """While this server leads."""
        self._now_us = now_us
        self._now_ms = now_ms
        self._leads_until_ms = 0
        self._cleanup = contextlib.AsyncExitStack()
        self._election: Election = Alone(config.store)
        self._gate = Gate(self._refusal)
        self._audit = AuditLog(config.store.with_name(audit.FILE_NAME), "mds")
        self._admission = Admission(config.identity, self._audit)
        self._acceptors: list[Acceptor] = []
        self._grpc_port: GrpcPort | None = None
        self._announcer: Announcer | None = None
        self._policy_changed = asyncio.Event()
        self.page = Page()
        """The metrics. Parts of the server register theirs at its registry, see metrics.py."""
        self.page.add("cluster", self._describe)
        self._duration = metrics.request_duration(self.page.registry)
        self._commit_duration = metrics.commit_duration(self.page.registry)
        self._checksum_errors = metrics.checksum_errors(self.page.registry)

    @property
    def address(self) -> str:
        """The first baidu_std endpoint: what an IO core's ``mds=`` takes."""
        return str(self.addresses[0])

    @property
    def grpc_address(self) -> str:
        """The first gRPC endpoint: what MdsClient takes."""
        return str(self.grpc_addresses[0])

    @property
    def accepts_anyone(self) -> bool:
        """Whether plain TCP callers have every role."""
        return ANY in self._admission.allow_plain

    @property
    def store(self) -> Store:
        """While this server leads."""
        assert self.term is not None  # noqa: S101
        return self.term.service.context.store

    @property
    def replicas(self) -> int:
        """How many chunkservers have each chunk; 0: this server does not lead."""
        return self.term.replicas if self.term is not None else 0

    async def start(self) -> None:
        """Serves; if it shares its metadata with others, as soon as it leads. Raises ConfigError,
        BusyError, StorageError; then nothing is left open."""
        baidu_endpoints, grpc_endpoints = self.config.check()
        is_remote = not all(endpoint.is_local for endpoint in baidu_endpoints + grpc_endpoints)
        must_be_secured = is_remote and not self.config.allow_remote
        self._admission.start(uses_tcp=self.config.uses_tcp, locked=must_be_secured)
        sys.setswitchinterval(SWITCH_S)
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(self._audit.close)
            if self.config.etcd is not None:
                self._election = EtcdElection(self.config, self.config.etcd, self._reached)
            stack.push_async_callback(self._election.close)
            stack.push_async_callback(self._end_term)
            await self._election.start()
            if self.config.etcd is None:
                await self._begin_term()
            self._announcer = Announcer(self.config, baidu_endpoints, grpc_endpoints)
            stack.callback(self._announcer.close)
            self._announce()
            self._grpc_port = await self._listen(stack, baidu_endpoints, grpc_endpoints)
            self._announcer.bound(self.addresses, self.grpc_addresses)
            self.metrics = await stack.enter_async_context(
                serving(self.config.metrics, self.page, {"/targets": self._tell_targets})
            )
            stack.callback(self._release)
            serving_terms = background.start(self._serve(), "the metadata server")
            stack.push_async_callback(background.stop, serving_terms)
            for work, name in (
                (self._follow_policy(self._grpc_port), "TLS"),
                (self._renew(), "renewal"),
            ):
                stack.push_async_callback(background.stop, background.start(work, name))
            self._cleanup = stack.pop_all()
        log.info("listening on %s", ", ".join(map(str, (*self.addresses, *self.grpc_addresses))))
        if self.config.etcd is not None and _is_wildcard(self._reached()):
            log.warning(
                "without --advertise, standbys cannot refer clients to this server; "
                "list all metadata servers in --mds"
            )

    async def _listen(
        self,
        stack: contextlib.AsyncExitStack,
        baidu_endpoints: list[Endpoint],
        grpc_endpoints: list[Endpoint],
    ) -> GrpcPort:
        # A quarter of what may be open for each kind of connection; the store needs some, too.
        # A relayed connection takes three files.
        connections = share_of_files(4, least=32, most=LIMITS.connections)
        relayed = share_of_files(8, least=16, most=LIMITS.connections)
        pending = share_of_files(16, least=8, most=PENDING_MAX)
        self._acceptors = [Acceptor(self._admission, n, pending) for n in (DATA_PATH, "grpc")]
        methods = metrics.timed(self._gate.wire_methods(), self._duration)
        baidu = BaiduServer(
            methods + self._gate.join_methods(),
            replace(LIMITS, connections=connections),
            lambda: self._gate.cluster,
            acceptor=self._acceptors[0],
            on_checksum_error=self._checksum_errors.inc,
            droppable=DROPPABLE,
        )
        stack.push_async_callback(baidu.close)
        methods = methods + metrics.timed(self._gate.grpc_methods(), self._duration)
        local = GrpcServer(methods, connections)
        port = GrpcPort(
            methods,
            self._acceptors[1],
            self.config.store.parent,
            connections,
            relayed,
            on_checksum_error=self._checksum_errors.inc,
        )

        async def close_grpc() -> None:
            await asyncio.gather(local.close(), port.close())

        stack.push_async_callback(close_grpc)
        for endpoint in grpc_endpoints:
            if endpoint.is_unix:
                await local.listen(endpoint)
        await local.start()
        over_tcp = [endpoint for endpoint in grpc_endpoints if not endpoint.is_unix]
        bound = iter(await port.start(over_tcp, secured=not self._admission.is_open))
        self.grpc_addresses = [e if e.is_unix else next(bound) for e in grpc_endpoints]
        self.addresses = [await baidu.listen(e) for e in baidu_endpoints]
        return port

    async def _follow_policy(self, port: GrpcPort) -> None:
        """Notices a first identity or an authority, and then moves the gRPC port to TLS."""
        while True:
            self._policy_changed.clear()
            self._audit.flush()
            self._announce()
            self._admission.identity()
            if not self._admission.is_open:
                await port.secure()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLICY_S):
                    await self._policy_changed.wait()

    def _announce(self) -> None:
        """The cluster becomes known with the first term, and `mds recover` can change it."""
        if self._announcer is not None:
            self._announcer.update(self.term.service.context.cluster if self.term else 0)

    def _apply_policy(self) -> None:
        for acceptor in self._acceptors:
            acceptor.review()
        self._policy_changed.set()

    async def _renew(self) -> None:
        while (identity := self._admission.identity()) is None:  # noqa: ASYNC110 - it is a file
            await asyncio.sleep(POLICY_S)
        await renewal.keep_renewed(identity, self.grpc_address)

    async def _describe(self) -> str:
        """The cluster's state is told by the server that leads."""
        text = metrics.leads(self.term is not None)
        if self.term is not None:
            operators = self.term.service.operators
            status = await operators.status()
            await operators.add_conditions(status)
            text += metrics.describe(status, await operators.schedule())
        return text

    async def _tell_targets(self) -> tuple[str, str]:
        """Whom Prometheus has to ask; one that does not lead knows itself alone."""
        at = reached(self.metrics)
        ours = [reached_at(at, self._reached()) or at] if at else []
        configured = self.config.etcd.endpoints if self.config.etcd is not None else ()
        members = tuple(self._election.members) or configured
        found = targets.describe(ours, cl.ClusterStatusResponse(), (), members)
        if self.term is not None:
            service = self.term.service
            status = await service.operators.status()
            found = targets.describe(ours, status, service.shared.gateways(), members)
        return JSON, json.dumps(found)

    async def stop(self) -> None:
        """Ends what runs, closes the store. May be called more than once."""
        await self._cleanup.aclose()

    def _reached(self) -> str:
        """Where commands on other machines find this server."""
        grpc = next((address for address in self.grpc_addresses if not address.is_unix), None)
        if grpc is None or self.config.advertise is None:
            return str(grpc or self.grpc_address)
        advertised = parse_endpoint(self.config.advertise)
        if any(address.port == advertised.port for address in self.addresses):
            return str(replace(advertised, port=grpc.port))
        return str(advertised.grpc_beside)  # the ports are translated

    def _data_addresses(self) -> list[str]:
        """What clients on other machines give in --mds."""
        if self.config.advertise is not None:
            return [self.config.advertise]
        return [str(address) for address in self.addresses if not address.is_unix]

    def _refusal(self) -> NotLeaderError:
        """Without a leader's address, a client continues with the next server of its own list."""
        leader = self._election.leader
        return NotLeaderError("" if _is_wildcard(leader) else leader, self._election.problem)

    async def _serve(self) -> None:
        """One term after the other. Without others that would take over the first failure is the
        end of the process, which its supervisor starts again."""
        while True:
            try:
                if self.term is None:
                    await self._begin_term()
                assert self.term is not None  # noqa: S101 - it has begun
                await self.term.run(self._election.duties())
            except MisplacedError:
                log.warning(
                    "stepping down: the machine with the only current copies is unreachable, and "
                    "its metadata server may still run"
                )
                self._leads_until_ms = self._now_ms() + MISPLACED_AGAIN_MS
                pause_s = MISPLACED_PAUSE_S
            except NotLeaderError:
                log.warning("this metadata server is no longer the leader")
                pause_s = 0.0
            except Exception as error:
                if self.config.etcd is None or isinstance(error, ConfigError):
                    raise
                log.error("this metadata server is stepping down as leader: %s", error)
                pause_s = FAILED_PAUSE_S
            self._release()
            await self._end_term()
            await self._election.resign()
            await asyncio.sleep(pause_s)

    async def _begin_term(self) -> None:
        """Returns when this server leads and serves."""
        store = await self._election.lead()
        store.committed = self._commit_duration.observe
        try:
            self.term = await Term.begin(
                store,
                self.config,
                now_us=self._now_us,
                now_ms=self._now_ms,
                version=f"copygate {installation.THIS.version}",
                table=self._election.table,
                is_current=self._election.is_current,
                members=lambda: self._election.members,
            )
            has_authority = await store.run(lambda txn: txn.count(Space.AUTHORITY) > 0)
        except BaseException:
            await store.close()
            raise
        # There may be a hundred thousand copysets in memory. Python's collector would look at all
        # of them again and again, for up to 0.2 s each time.
        gc.freeze()
        service = self.term.service
        context = service.context
        context.etcd_names = self._election.names
        if self.config.etcd is not None:
            context.pairs.arbiter.leads_until_ms = self._leads_until_ms
        security = SecurityService(
            store,
            context.users,
            clock=context.clock,
            has_identity=lambda: self._admission.identity() is not None,
            addresses=self._data_addresses,
            files=context.file_services,
            expiries=context.expiries,
        )
        methods = security.observed(service.wire_methods() + service.grpc_methods())
        methods += security.wire_methods() + security.grpc_methods()
        listings = Listings(
            context, self._admission,
            conditions=service.conditions, shared=service.shared, audit=self._audit,
        )  # fmt: skip
        methods += WebService(context, self._admission).methods(listings.handlers())
        self._admission.follow(context.users, has_records=has_authority)
        context.users.watch(self._apply_policy)
        self._apply_policy()
        guard = Guard(context, self._admission, self._audit)
        self._gate.open(guard.protect(methods), lambda: context.cluster)
        log.info(
            "serving as the metadata server of cluster %s; replicas: %d",
            self.term.cluster_uuid,
            self.term.replicas,
        )

    def _release(self) -> None:
        """Nobody is served any more; who waits is answered."""
        self._gate.close()
        self._admission.follow(None)
        if self.term is not None:
            self.term.service.shared.close()
            self.term.service.context.holders.close()

    async def _end_term(self) -> None:
        term, self.term = self.term, None
        if term is not None:
            await term.end()
            gc.unfreeze()


@dataclass(frozen=True, slots=True)
class Ready:
    """Where a running server can be reached."""

    mds: str
    mds_grpc: str
    addresses: tuple[str, ...]
    metrics: str | None
    replicas: int
    etcd: tuple[str, ...]
    pid: int
    open: bool
    """Any caller of a TCP address has full access."""


@contextlib.asynccontextmanager
async def running(
    config: MdsConfig, listen: str | None, grpc_listen: str | None, group: str | None
) -> AsyncIterator[Ready]:
    """Runs a server on the Unix sockets of its run directory, which `group` may also use.

    It also listens at `listen` and `grpc_listen`. The addresses in `config` are not used.
    """
    async with contextlib.AsyncExitStack() as stack:
        sockets = stack.enter_context(run_folder(config.store.parent, group))
        addresses, grpc_addresses = sockets.mds(listen, grpc_listen)
        server = MdsServer(replace(config, listen=addresses, grpc_listen=grpc_addresses))
        await server.start()
        stack.push_async_callback(server.stop)
        for endpoint in (*server.addresses, *server.grpc_addresses):
            for_user_and_group(endpoint, group)
        yield Ready(
            mds=server.address,
            mds_grpc=server.grpc_address,
            addresses=tuple(map(str, server.addresses)),
            metrics=str(server.metrics) if server.metrics is not None else None,
            replicas=server.replicas,
            etcd=config.etcd.endpoints if config.etcd is not None else (),
            pid=os.getpid(),
            open=server.accepts_anyone,
        )


def _is_wildcard(address: str) -> bool:
    return host_of(address) in ANYWHERE
