# SPDX-License-Identifier: BSD-3-Clause
"""Finds the processes that would stop working if the cluster refused plain connections.

The findings come from the latest request of each chunkserver, session and iSCSI gateway.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from google.protobuf.message import Message

from gateway.mds.copysets import chunkservers
from gateway.mds.store import Transaction
from gateway.mds.volumes import leases
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import security_pb2 as sec
from gateway.proto import store_pb2 as st
from gateway.proto.daemons_pb2 import FileServiceStatus
from gateway.rpc.endpoint import host_of
from gateway.rpc.service import Method, Peer, Reply

SILENCE_US = 15_000_000
"""A running chunkserver or iSCSI gateway reports more often."""
FORGET_US = 3600 * 1_000_000
NO_IDENTITY = "it runs without an identity"
NOT_HEARD = "it has not reported to this MDS"


class _Call(NamedTuple):
    at_us: int
    plain_ip: str
    """Empty if the call came over TLS or a Unix socket."""


class _Heartbeat(NamedTuple):
    at_us: int
    has_identity: bool
    is_local: bool
    plain_peers: tuple[str, ...]
    access_revision: int


@dataclass(frozen=True, slots=True)
class Records:
    """The stored chunkservers and sessions."""

    chunkservers: list[st.ChunkserverRecord]
    sessions: list[st.SessionRecord]

    @classmethod
    def read(cls, txn: Transaction) -> Records:
        return cls(chunkservers.scan(txn), leases.everything(txn))


def is_plain(peer: Peer) -> bool:
    """Whether the caller came over TCP without a certificate."""
    return bool(peer.ip) and peer.principal is None


def file_services_not_ready(services: Iterable[FileServiceStatus]) -> Iterator[sec.NotReady]:
    """An open service would keep working, and give every caller access to all files."""
    for service in services:
        report, reason = service.report, ""
        if report.open:
            reason = "it is open: it serves TCP without an identity"
        elif report.plain:
            reason = NO_IDENTITY
        if reason and (service.online or service.needed):
            yield sec.NotReady(kind="fs", name=report.address, reason=reason)
        elif service.unknown:
            yield sec.NotReady(kind="fs", name=report.address, reason=NOT_HEARD, unknown=True)


class Readiness:
    """Used on the event loop only."""

    def __init__(self, clock: Callable[[], leases.Clock]) -> None:
        self._clock = clock
        self._chunkservers: dict[int, _Heartbeat] = {}
        self._sessions: dict[str, _Call] = {}
        self._gateways: dict[str, _Call] = {}
        self._pruned_us = clock().now_us

    def observed(self, methods: Iterable[Method]) -> list[Method]:
        """The same methods. Those that daemons call regularly also record how they were called."""
        notes = {
            "Heartbeat": self._note_heartbeat,
            "OpenFile": self._note_session,
            "RefreshSession": self._note_session,
            "ListExports": self._note_gateway,
        }

        def wrap(method: Method, note: Callable[[Any, Any, Peer], None]) -> Method:
            async def handle(request: Message, attachment: bytes, peer: Peer) -> Reply:
                reply = await method.handler(request, attachment, peer)
                note(request, reply.message, peer)
                return reply

            return replace(method, handler=handle)

        return [wrap(one, notes[one.name]) if one.name in notes else one for one in methods]

    def not_ready(self, records: Records) -> list[sec.NotReady]:
        clock = self._clock()
        found = [*self._chunkservers_not_ready(records, clock.now_us)]
        for name, call in sorted(self._gateways.items()):
            if call.plain_ip and clock.now_us - call.at_us < SILENCE_US:
                found.append(sec.NotReady(kind="iscsi", name=name, reason=NO_IDENTITY))
        found += self._sessions_not_ready(records, clock)
        return found

    def pending(self, access_revision: int) -> list[int]:
        """The running chunkservers that have an identity but not this access list."""
        now_us = self._clock().now_us
        return [
            number
            for number, last in sorted(self._chunkservers.items())
            if last.has_identity and last.access_revision != access_revision
            if now_us - last.at_us < SILENCE_US
        ]

    def _chunkservers_not_ready(self, records: Records, now_us: int) -> Iterator[sec.NotReady]:
        callers: dict[str, list[int]] = {}
        for record in records.chunkservers:
            address, last = chunkservers.address(record), self._chunkservers.get(record.id)
            is_running = last is not None and now_us - last.at_us < SILENCE_US
            if not is_running and (record.forgotten or record.retiring or not address):
                continue
            name = f"{record.id} at {address}"
            if last is None:
                yield sec.NotReady(kind="chunkserver", name=name, reason=NOT_HEARD, unknown=True)
            elif not last.has_identity:
                if not (last.is_local and address.startswith("unix:")):
                    yield sec.NotReady(kind="chunkserver", name=name, reason=NO_IDENTITY)
            elif is_running:
                for ip in last.plain_peers:
                    callers.setdefault(ip, []).append(record.id)
        for ip, numbers in sorted(callers.items()):
            reason = f"it has a plain connection to chunkserver {numbers[0]}"
            yield sec.NotReady(kind="client", name=f"a process at {ip}", reason=reason, ip=ip)

    def _sessions_not_ready(self, records: Records, clock: leases.Clock) -> Iterator[sec.NotReady]:
        for session in records.sessions:
            if not leases.is_live(session, clock):
                continue
            call, process = self._sessions.get(session.session_id), session.process
            name = f"at {session.client}"
            if process.program:
                name = f"{process.program} (pid {process.pid}) on {process.host}"
            if session.session_id.startswith("@"):  # see leases.anonymous_id
                call = _Call(clock.now_us, host_of(session.client))
            if call is None:
                yield sec.NotReady(kind="client", name=name, reason=NOT_HEARD, unknown=True)
            elif call.plain_ip:
                reason = f"it has {session.path} open without an identity"
                yield sec.NotReady(kind="client", name=name, reason=reason, ip=call.plain_ip)

    def _note_heartbeat(self, request: Any, _: Any, peer: Peer) -> None:
        self._chunkservers[request.chunkserver_id] = _Heartbeat(
            at_us=self._clock().now_us,
            has_identity=request.tls,
            is_local=not peer.ip,
            plain_peers=tuple(request.plain_peers),
            access_revision=request.access_revision,
        )

    def _note_session(self, request: Any, response: Any, peer: Peer) -> None:
        if response.statusCode == ns.kOK:
            session_id = getattr(request, "sessionID", "") or response.protoSession.sessionID
            self._note(self._sessions, session_id, peer)

    def _note_gateway(self, request: Any, response: Any, peer: Peer) -> None:
        if response.statusCode == ns.kOK and request.HasField("report"):
            self._note(self._gateways, request.report.gateway, peer)

    def _note(self, calls: dict[str, _Call], key: str, peer: Peer) -> None:
        now_us = self._clock().now_us
        calls[key] = _Call(now_us, peer.ip if is_plain(peer) else "")
        if now_us - self._pruned_us > FORGET_US:
            self._pruned_us = now_us
            for table in (self._sessions, self._gateways):
                for old in [
                    name for name, call in table.items() if now_us - call.at_us > FORGET_US
                ]:
                    del table[old]
