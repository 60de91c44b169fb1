# SPDX-License-Identifier: BSD-3-Clause
"""gRPC calls to the metadata servers, of which one leads and answers.

One that does not lead says who does, or that nobody does yet: then the others are asked, until one
answers or the time is over. So a command outlives an election.
"""

import asyncio
import logging
from collections.abc import Awaitable
from types import SimpleNamespace
from typing import Any, cast

import grpc
import grpc.aio
from google.protobuf.message import DecodeError, Message

from gateway import releases
from gateway.client.link import Link
from gateway.client.listed import further_servers
from gateway.daemon.backoff import Backoff
from gateway.errors import (
    AccessError,
    BusyError,
    CopygateError,
    DeadlineError,
    ExistsError,
    ForeignError,
    InvalidArgumentError,
    NotFitError,
    NotFoundError,
    OutdatedError,
    ProtocolError,
    UnavailableError,
    UnsupportedError,
)
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.endpoint import ANYWHERE, host_of
from gateway.rpc.grpc_checksums import DamageError
from gateway.rpc.grpc_errors import cause, server_text
from gateway.rpc.service import AS_USER, LOGIN_KEY
from gateway.security.identity import Identity
lazy from gateway.proto.cluster_pb2 import ClusterStatusRequest, ClusterStatusResponse

log = logging.getLogger(__name__)


DETAIL_KEY = "copygate-detail-bin"
LEADER_KEY = "copygate-leader-bin"
"""In the metadata of a refusal: this server does not lead; its value is who does."""
INSTALLATION_KEY = "copygate-installation-bin"
"""In the same refusal: the server's serialized Installation."""
TRY_S = 2.0
"""If one of several servers takes longer over a call that may be made twice, the others are asked
whether they lead. The call moves only if one does, and that one gets twice as long."""
PAUSE_S = 0.1
PAUSE_MAX_S = 0.2
"""Between two rounds of asking all servers, at first and later."""
UNREACHED = ("failed to connect", "errors resolving")
"""How gRPC's reasons begin when a call was not sent."""

REPEATABLE = {
    *("Heartbeat", "RegisterChunkserver", "ReclaimDone", "Status", "ListCopysets", "ListDaemons"),
    *("GetFileInfo", "ListDir", "GetAllocatedSize", "GetFileSize", "FindFileMountPoint"),
    *("ListExports", "GetExport", "GetState", "PruneDone", "GetAttributes", "ReportFileService"),
    *("CreateSnapShot", "ListSnapShot", "ProtectSnapShot", "UnprotectSnapShot"),
    *("FetchAuthority", "Reissue", "SetBlockSize", "GetTimeline"),
    *("GetLogin", "ListLogins", "AuthorizeIo", "WebServers", "FindVolumes", "GetPassword"),
    *("ListLosses", "RecordUnit", "RecordDisks", "NoteBackupTarget"),
    *("ListClients", "ListAuditEvents", "GetSetup", "ReportNetwork", "PlanStop", "CheckPortals"),
}
"""Methods that may be called again when it is not known what became of a call."""
_QUERIES = ("Get", "List", "Find", "Check", "Await", "Watch")
"""Methods that begin so are also called again after a damaged reply."""
DAMAGED_TRIES = 4

_STATUS = "/copygate.ClusterService/Status"
FRESH_S = 1.0
LOOK = (
    "/curve.mds.CurveFSService/GetFileInfo",
    ns.GetFileInfoRequest(fileName="/", owner="copygate", date=1),
    ns.GetFileInfoResponse,
)
"""A call that only the leader answers, and that costs it nothing."""

_BY_CODE: dict[grpc.StatusCode, type[CopygateError]] = {
    grpc.StatusCode.INVALID_ARGUMENT: InvalidArgumentError,
    grpc.StatusCode.NOT_FOUND: NotFoundError,
    grpc.StatusCode.ALREADY_EXISTS: ExistsError,
    grpc.StatusCode.FAILED_PRECONDITION: BusyError,
    grpc.StatusCode.RESOURCE_EXHAUSTED: BusyError,
    grpc.StatusCode.UNAVAILABLE: UnavailableError,
    grpc.StatusCode.ABORTED: NotFitError,
    grpc.StatusCode.DEADLINE_EXCEEDED: DeadlineError,
    grpc.StatusCode.CANCELLED: DeadlineError,  # the server noticed first that the time is over
    grpc.StatusCode.DATA_LOSS: OutdatedError,
    grpc.StatusCode.PERMISSION_DENIED: ForeignError,
    grpc.StatusCode.UNAUTHENTICATED: AccessError,
}
_LOST = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
}


class Servers:
    """``addresses`` are "host:port" or "unix:/path", with commas between them. With ``identity``,
    TCP connections use TLS."""

    def __init__(self, addresses: str, timeout_s: float, identity: Identity | None = None) -> None:
        self._identity = identity
        self._timeout_s = timeout_s
        self._addresses = [address.strip() for address in addresses.split(",")]
        self._links = {address: Link(address, identity) for address in self._addresses}
        self._current = self._addresses[0]
        self._position = 0
        """Which of the given addresses was asked last. `_current` may be a leader's own name."""
        self._heard = float("-inf")
        """When a server has answered last."""
        self._silent: set[str] = set()
        """Those at which a call became overdue, and that have not answered since."""
        self._waiting: dict[asyncio.Future[str], str] = {}
        """The repeatable calls under way, with their servers. The result names another leader."""
        self.standbys: dict[str, bytes] = {}
        """By address, the INSTALLATION_KEY of the servers that followed at the last `look`."""

    @property
    def current(self) -> str:
        """The address of the server that answered last."""
        return self._current

    async def close(self) -> None:
        for link in self._links.values():
            await link.close()

    async def wait_ready(self, timeout_s: float) -> None:
        """Waits until a server is there; raises UnavailableError after ``timeout_s``."""
        waiting = [asyncio.ensure_future(link.ready()) for link in self._links.values()]
        done, _ = await asyncio.wait(
            waiting, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
        )
        for task in waiting:
            task.cancel()
        if not done:
            raise await self._tls_failure(self._addresses) or UnavailableError(
                "the metadata server does not respond",
                context={"address": ",".join(self._addresses), "seconds": timeout_s},
                hint=self._unreachable_hint(),
            )

    async def probe(self, data_addresses: str | None) -> bool:
        """Whether the servers have Copygate's services. If not, later calls go to `data_addresses`:
        CurveBS answers gRPC there, and has only its dummy server one port above.

        Raises UnsupportedError if the leader's release is too old.
        """
        # Every release rejects this request before it checks access or does any work.
        unparsable = cast(Message, SimpleNamespace(SerializeToString=lambda: b"\xff"))
        try:
            await self.call(_STATUS, unparsable, ns.FileInfo)
        except InvalidArgumentError as error:
            refusal = cast(grpc.aio.AioRpcError, error.__cause__)
            if refusal.trailing_metadata().get(INSTALLATION_KEY) is None:
                await self._check_release()
        except UnsupportedError:
            if data_addresses:
                self._addresses = [address.strip() for address in data_addresses.split(",")]
                self._current = self._addresses[0]
            return False
        return True

    async def _check_release(self) -> None:
        """A leader of 0.7.0 or older tells its version only in the status."""
        try:
            status, _ = await self.call(_STATUS, ClusterStatusRequest(), ClusterStatusResponse)
        except AccessError, BusyError, NotFitError:
            return  # the caller's own request may still be served
        if releases.names_too_old(status.version):
            peer = f"the metadata server at {self._current}"
            raise UnsupportedError(releases.too_old(peer), hint=releases.REMEDY)

    async def look(self) -> dict[str, str]:
        """By address: "leads", "follows", or why it does not answer."""
        standbys: dict[str, bytes] = {}

        async def ask(address: str) -> str:
            try:
                await _try(self._link(address), *LOOK, TRY_S)
            except grpc.aio.AioRpcError as error:
                if _leader(error) is None:
                    failure = await self._tls_failure([address] if _is_unexplained(error) else [])
                    return failure.message if failure else cause(error, TRY_S)
                value = error.trailing_metadata().get(INSTALLATION_KEY)
                standbys[address] = value if isinstance(value, bytes) else b""
                return "follows"
            return "leads"

        found = await asyncio.gather(*map(ask, self._addresses))
        self.standbys = standbys
        return dict(zip(self._addresses, found, strict=True))

    async def call[M: Message](
        self,
        name: str,
        request: Message,
        kind: type[M],
        wait_s: float = 0,
        interval_s: float = 0,
        *,
        login: str | None = None,
    ) -> tuple[M, str]:
        """The response, and a sentence about what it refuses. ``wait_s`` is how long the server may
        wait before it answers; ``interval_s`` after what time chunkservers repeat the call anyway:
        nobody waits for the answer, and a thousand who try it again in the same second would keep
        others from the server that leads next. ``login`` is as in MdsClient.acting_as."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout_s + wait_s
        several, method = len(self._addresses) > 1, name.rpartition("/")[2]
        repeatable = several and method in REPEATABLE
        if several and not repeatable and loop.time() - self._heard > FRESH_S:
            await self.call(*LOOK)  # one that hangs is noticed without harm
        tried: set[str] = set()
        asked: set[str] = set()
        unreached: set[str] = set()
        unexplained: set[str] = set()
        patience_s = TRY_S
        backoff = (
            Backoff(interval_s / 10, interval_s, spread=0.5)
            if interval_s
            else Backoff(PAUSE_S, PAUSE_MAX_S, spread=0.3)
        )
        elects = False
        while True:
            address = self._current
            # A server that gets a long poll late still waits for the whole time.
            left_s = max(deadline - loop.time(), wait_s + min(wait_s, TRY_S, self._timeout_s))
            try:
                attempt = _try(self._link(address), name, request, kind, left_s, login=login)
                answer = await (
                    self._unless_replaced(attempt, address, patience_s + wait_s)
                    if repeatable
                    else attempt
                )
                self._heard = loop.time()
                self._note_leader(address)
                return answer
            except grpc.aio.AioRpcError as error:
                if error.code() not in _LOST:
                    raise self._failure(name, error) from error
                leader = _leader(error)
                elects |= leader is not None
                if leader is None:
                    self._link(address).lost()
                if not leader and self._identity is not None:
                    self._addresses += further_servers(self._addresses)
                if _is_unexplained(error):
                    unexplained.add(address)
                # The leader's own address may be of no use here: the given ones come first then.
                asked.add(address)
                failed = leader in asked and not asked.issuperset(self._addresses)
                self._go_on(address, None if failed else leader)
                tried.add(address)
                if error.code() is grpc.StatusCode.UNAVAILABLE:
                    unreached.add(address)
                else:
                    patience_s *= 2
                unmade = leader is not None or _reason(error).startswith(UNREACHED)
                hopeless = not elects and unreached.issuperset(self._addresses)
                if hopeless or not (unmade or repeatable) or loop.time() + PAUSE_S > deadline:
                    failure = await self._tls_failure(sorted(unexplained))
                    raise failure or self._failure(name, error) from error
            if self._current in tried:
                await asyncio.sleep(min(backoff.take(), max(0, deadline - PAUSE_S - loop.time())))
                if not interval_s:
                    tried.clear()

    async def _unless_replaced[T](
        self, attempt: Awaitable[T], address: str, patience_s: float
    ) -> T:
        """Awaits an attempt at `address`. Once another server leads, fails as a standby would."""
        call: asyncio.Future[Any] = asyncio.ensure_future(attempt)
        told: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        searches = [told]
        self._waiting[told] = address
        try:
            if address not in self._silent:
                await asyncio.wait(
                    [call, told], timeout=patience_s, return_when=asyncio.FIRST_COMPLETED
                )
            if not (call.done() or told.done()):
                self._silent.add(address)
                others = [other for other in self._addresses if other != address]
                searches += [asyncio.create_task(self._find_leader(o, address)) for o in others]
                await asyncio.wait([call, *searches], return_when=asyncio.FIRST_COMPLETED)
            if call.done():
                return cast(T, call.result())
            leader = next(search.result() for search in searches if search.done())
            raise _error(grpc.StatusCode.DEADLINE_EXCEEDED, "another server leads", leader)
        finally:
            del self._waiting[told]
            for task in (call, *searches):
                task.cancel()

    def _note_leader(self, address: str) -> None:
        """It has answered, so the calls that wait for another server move to it."""
        self._current = address
        self._silent.discard(address)
        for told, awaited in self._waiting.items():
            if awaited != address and not told.done():
                told.set_result(address)

    async def _find_leader(self, first: str, silent: str) -> str:
        """Asks `first`, and whom it names, until one of them leads."""
        backoff, address = Backoff(TRY_S / 8, TRY_S / 2, spread=0.5), first
        while True:
            try:
                await _try(self._link(address), *LOOK, self._timeout_s)
            except grpc.aio.AioRpcError as error:
                if error.code() not in _LOST:  # only a leader checks access
                    return address
                named = _leader(error)
                if (
                    address == first
                    and named
                    and named not in (silent, *self._addresses)
                    and host_of(named) not in ANYWHERE
                ):
                    address = named
                else:
                    address = first
                    await asyncio.sleep(backoff.take())
            else:
                return address

    def _link(self, address: str) -> Link:
        if address not in self._links:
            self._links[address] = Link(address, self._identity)
        return self._links[address]

    async def _tls_failure(self, addresses: list[str]) -> AccessError | None:
        found = await asyncio.gather(*(self._link(address).diagnose() for address in addresses))
        return next(filter(None, found), None)

    def _go_on(self, failed: str, leader: str | None) -> None:
        """The next call goes to the leader, if one is known. Otherwise it goes to the server after
        `failed`, unless another call has moved on already: it may have found the leader."""
        if self._current in self._addresses:
            self._position = self._addresses.index(self._current)
        if leader and leader != failed and host_of(leader) not in ANYWHERE:
            self._current = leader
        elif self._current == failed:
            self._current = self._addresses[(self._position + 1) % len(self._addresses)]

    def _unreachable_hint(self) -> str:
        if self._addresses == ["127.0.0.1:6701"]:
            return (
                "for the cluster on this machine, remove the address from --mds, --mds-grpc, "
                "their variables and the configuration file, or make its MDS listen at "
                "127.0.0.1:6700"
            )
        return "check that the server is running and that this is its gRPC address"

    def _failure(self, name: str, error: grpc.aio.AioRpcError) -> CopygateError:
        kind = _BY_CODE.get(error.code(), ProtocolError)
        address, method = ",".join(self._addresses), name.rpartition("/")[2]
        reason = cause(error)
        if kind is UnavailableError and server_text(error):
            # The server was reached. Its text may be a whole error, with context and hint.
            return UnavailableError(
                f"the metadata server at {address} is unavailable: {reason}",
                details={"address": address, "reason": reason},
            )
        if kind is UnavailableError:
            return UnavailableError(
                "the metadata server cannot be reached",
                context={"address": address, "reason": reason},
                hint=self._unreachable_hint(),
            )
        if error.code() is grpc.StatusCode.UNIMPLEMENTED:
            return UnsupportedError(
                f"the metadata server at {address} does not support {method}: it is a CurveBS "
                "server or an older Copygate version",
                hint="upgrade the server, or for CurveBS see `copygate manual curvebs`",
            )
        if kind is DeadlineError:
            return DeadlineError(
                "the metadata server did not respond in time",
                context={"address": address, "method": method, "seconds": self._timeout_s},
            )
        return kind(reason)  # the server says what it is about


async def _try[M: Message](
    link: Link,
    name: str,
    request: Message,
    kind: type[M],
    timeout_s: float,
    *,
    login: str | None = None,
) -> tuple[M, str]:
    """Calls one server, and again after damage if that is safe. Raises AioRpcError."""
    method, data, metadata = name.rpartition("/")[2], request.SerializeToString(), {}
    if login is not None:
        name, metadata = f"/{AS_USER}{name[1:]}", {LOGIN_KEY: login.encode()}
    is_harmless = method in REPEATABLE or method.startswith(_QUERIES)
    loop, deadline, tries = asyncio.get_running_loop(), None, 0
    while True:
        caller, tries = await link.caller(), tries + 1
        deadline = deadline or loop.time() + timeout_s
        try:
            response, trailing = await caller.call(name, data, deadline - loop.time(), metadata)
            return kind.FromString(response), trailing.get(DETAIL_KEY, b"").decode()
        except grpc.aio.AioRpcError as error:
            if tries > 1 or not (caller.is_suspect and is_harmless) or error.code() in _LOST:
                raise
        except DecodeError as error:
            raise _error(grpc.StatusCode.INTERNAL, "Exception deserializing response") from error
        except DamageError as error:
            if not (error.is_request or is_harmless):
                reason = f"{error}, so the request may have taken effect"
                raise _error(grpc.StatusCode.UNAVAILABLE, reason) from error
            if tries == DAMAGED_TRIES:
                raise _error(grpc.StatusCode.UNAVAILABLE, f"{error} repeatedly") from error
            log.warning("repeating %s: %s; if this recurs, check the network", method, error)


def _error(code: grpc.StatusCode, details: str, leader: str = "") -> grpc.aio.AioRpcError:
    trailing = grpc.aio.Metadata(*([(LEADER_KEY, leader.encode())] if leader else []))
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), trailing, details)


def _text(metadata: grpc.aio.Metadata | None, key: str) -> str | None:
    value = metadata.get(key) if metadata is not None else None
    return value.decode() if isinstance(value, bytes) else None


def _leader(error: grpc.aio.AioRpcError) -> str | None:
    """Who leads, as a server says that does not; empty: nobody that it knows of."""
    return _text(error.trailing_metadata(), LEADER_KEY)


def _is_unexplained(error: grpc.aio.AioRpcError) -> bool:
    """Whether the failure may be one of TLS."""
    is_lost = error.code() is grpc.StatusCode.UNAVAILABLE and not server_text(error)
    return is_lost and cause(error) not in ("connection refused", "connection timed out")


def _reason(error: grpc.aio.AioRpcError) -> str:
    return error.details() or error.code().name
