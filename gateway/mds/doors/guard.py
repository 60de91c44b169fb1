# SPDX-License-Identifier: BSD-3-Clause
"""Checks every call against its rule and the caller's scope, and writes the audit log."""

import contextlib
from collections.abc import Iterable, Set
from dataclasses import replace
from functools import partial
from typing import Any

from gateway.daemon.audit import FAILED, AuditLog
from gateway.errors import NoSpaceError, StorageError
from gateway.mds.doors import opened
from gateway.mds.doors.admission import Admission, Caller, NoAuthorityError, user_name
from gateway.mds.doors.answers import answer, refused
from gateway.mds.doors.context import Context
from gateway.mds.rebuild.absent import Refusal
from gateway.mds.security import expiries, logins, rules, scope, tickets, trail
from gateway.mds.security.rules import Rule
from gateway.mds.security.users import User
from gateway.mds.store.refusal import (
    ClusterRefusalError,
    DeniedError,
    NotLeaderError,
    RefusalError,
)
from gateway.mds.volumes import parents
from gateway.proto import attributes_pb2 as at
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto.web_pb2 import LoginRecord
from gateway.rpc import frame
from gateway.rpc.service import Method, Peer, Reply, RpcError
from gateway.security.scope import allows


class Guard:
    """Stands in front of the methods of one term."""

    def __init__(self, context: Context, admission: Admission, audit: AuditLog) -> None:
        self._context = context
        self._admission = admission
        self._audit = audit

    def protect(self, methods: Iterable[Method]) -> list[Method]:
        return [replace(method, handler=partial(self._handle, method)) for method in methods]

    async def _handle(self, method: Method, request: Any, attachment: bytes, peer: Peer) -> Reply:
        rule = rules.rule_for(method.service, method.name, request)
        entry = trail.Entry(method.name, rule, request)
        try:
            if peer.secret is not None:
                peer = replace(peer, login=await self._find_login(method, peer, peer.secret))
            if entry.needs_lookup:
                with contextlib.suppress(StorageError, NoSpaceError):  # the call reports it
                    await self._context.store.read(entry.look_up)
            reply = await self._serve(method, rule, request, attachment, peer)
        except BaseException as error:
            record = partial(self._record, entry, peer, error)
            if _is_denial(error):
                record(reason=str(error))
                self._note_chunkserver(request, peer)
            elif isinstance(error, NoAuthorityError):
                record(reason=str(error))
            elif rule.audited and isinstance(error, ClusterRefusalError):
                record(reason=str(error), result=FAILED)
            elif rule.audited and not _changed_nothing(error):
                # A cancelled call's transaction may still commit. Strangers can cancel at will,
                # so their calls are subject to the limit for refusals.
                record(reason="the call was interrupted" if rule.public else None, result="unknown")
            raise
        record = partial(self._record, entry, peer, reply.message)
        status = getattr(reply.message, "statusCode", ns.kOK)
        if status == ns.kOwnerAuthFail:
            record(reason=reply.detail)
        elif not rule.audited or _is_without_effect(request, reply.message):
            pass
        elif status in (ns.kOK, ns.kStorageError):
            record(result="ok" if status == ns.kOK else "unknown")
        else:
            record(reason=reply.detail or ns.StatusCode.Name(status), result=FAILED)
        return reply

    async def _find_login(self, method: Method, server: Peer, secret: bytes) -> LoginRecord:
        """A login cannot manage identities, with which its holder could outlast it."""
        if not self._admission.caller(server).roles & rules.ALL_VOLUMES:
            raise DeniedError("a web server needs the role gateway or admin")
        if method.service == "copygate.SecurityService" and method.name != "ListUsers":
            raise DeniedError(f"a login of the web interface may not call {method.name}")
        now_s = self._context.now_us() // 1_000_000
        return await self._context.store.run(lambda txn: logins.find(txn, secret, now_s))

    def _note_chunkserver(self, request: Any, peer: Peer) -> None:
        """`mds recover` waits for a refused chunkserver: the users may be older than it is."""
        principal = peer.principal
        if principal is not None and principal.roles & rules.CHUNKSERVERS:
            refusal = Refusal(principal.name, peer.ip, self._context.now_ms())
            self._context.age.absent.note_refusal(request, refusal)

    async def _serve(
        self, method: Method, rule: Rule, request: Any, attachment: bytes, peer: Peer
    ) -> Reply:
        if rule.public:
            return await method.handler(request, attachment, peer)
        caller = self._admission.caller(peer)
        roles = caller.roles & rule.roles
        if not roles:
            if peer.principal is not None and not self._context.users.initialised:
                raise NoAuthorityError  # a chunkserver's other roles cannot be checked
            raise DeniedError(_lacks_role(method, rule, peer))
        if rule.own_chunkserver is not None and roles == rules.CHUNKSERVERS:
            record = self._context.table.servers.get(rule.own_chunkserver)
            if record is None or caller.user is None or record.server != caller.user.name:
                raise DeniedError(f"a machine may not call {method.name} for another's chunkserver")
        scoped = caller.user if roles == {"client"} else None
        try:
            await opened.follow(self._context, request, partial(_is_visible, scoped))
        except RefusalError as refusal:
            return refused(method.name, method.response, request, refusal, peer)
        if scoped is None:
            reply = await method.handler(request, attachment, peer)
        else:
            rule = rules.rule_for(method.service, method.name, request)  # for the present path
            reply = await self._serve_client(method, rule, request, scoped, peer)
        if _must_be_held(method, rule, request) and self._context.age.fit:
            if method.name != "Heartbeat":
                await self._context.holders.wait_for_first()
            await self._context.holders.wait_until_held()
        if isinstance(reply.message, cl.ClusterStatusResponse):
            self._complete_status(reply.message, caller)
        if method.name in expiries.OBSERVED:
            self._observe_certificate(method.name, request, peer)
        return reply

    def _observe_certificate(self, method: str, request: Any, peer: Peer) -> None:
        """This server renews its own identity through its Unix socket, without a certificate."""
        principal = peer.principal
        if principal is None and (named := getattr(request, "credential_id", 0)):
            own = self._admission.identity()
            principal = own.principal if own is not None and own.credential_id == named else None
        if principal is not None:
            self._context.expiries.observe(method, principal)

    async def _serve_client(
        self, method: Method, rule: Rule, request: Any, user: User, peer: Peer
    ) -> Reply:
        try:
            await self._check_scope(rule, user)
        except RefusalError as refusal:
            return refused(method.name, method.response, request, refusal, peer)
        if method.name == "ListDir":
            return await scope.listing(user.scope, request, lambda r: method.handler(r, b"", peer))
        if method.name == "Status":
            request.scope[:] = [entry.path for entry in user.scope]
        reply = await method.handler(request, b"", peer)
        response: Any = reply.message
        if method.name == "ListExports":
            scope.narrow_exports(user.scope, response)
        if method.name == "Status":
            scope.narrow_status(user.scope, response)
        wants_ticket = method.name == "OpenFile" or getattr(request, "wantsTicket", False)
        if wants_ticket and response.statusCode == ns.kOK:
            work = self._add_ticket(response, request.fileName, user)
            return await answer(method.name, work, method.response, request, peer)
        return reply

    async def _check_scope(self, rule: Rule, user: User) -> None:
        covers = partial(scope.covers, self._context.store, user.scope, snapshot=rule.snapshots)
        for path in rule.reads:
            passes = rule.browses and scope.is_on_the_way(user.scope, path)
            if not passes and not await covers(path, write=False):
                raise DeniedError(f"{user.name} has no access to {path[:256]}")
        for path in rule.writes:
            shown = rule.reads_snapshots and await scope.is_snapshot(self._context.store, path)
            if not await covers(path, write=not shown):
                access = "only read" if await covers(path, write=False) else "no"
                raise DeniedError(f"{user.name} has {access} access to {path[:256]}")

    async def _add_ticket(self, response: Any, path: str, user: User) -> Any:
        """``user`` is from before the volume was looked up, so a rename or a change of the scope
        since then has already made this ticket void."""
        info, context = response.fileInfo, self._context
        lineage: list[parents.Place] = []
        if info.clone:
            lineage = await context.store.run(lambda txn: list(parents.lineage(txn, info)))
        write = allows(user.scope, path, write=True, snapshot=False)
        key = context.users.ticket_key
        response.ticket = tickets.issue(
            key, user.credential_id, user.scope_version, info, lineage, write=write
        )
        return response

    def _complete_status(self, status: cl.ClusterStatusResponse, caller: Caller) -> None:
        if "client" in caller.roles and not caller.roles & rules.ALL_VOLUMES:
            for session in status.sessions:
                session.session_id = ""  # with it, a reader could close a writer's session
        admission = self._admission
        has_identity = admission.identity() is not None
        status.security.CopyFrom(
            cl.SecurityStatus(
                open=admission.is_open,
                uses_tcp=self._context.config.uses_tcp,
                allow_plain=() if admission.is_open else admission.allow_plain,
                has_identity=has_identity,
                has_authority=self._context.users.initialised,
            )
        )

    def _record(
        self,
        entry: trail.Entry,
        peer: Peer,
        response: Any,
        *,
        reason: str | None = None,
        result: str = "",
    ) -> None:
        """A denial has no `result`, and is never internal."""
        is_internal = bool(result) and entry.is_internal(self._roles(peer), response)
        if is_internal and result == FAILED:
            return  # daemons repeat their calls, and log what fails
        fields: dict[str, Any] = entry.facts(response) | ({"result": result} if result else {})
        fields |= {"user": user_name(peer), "address": str(peer), "internal": is_internal}
        if peer.login is not None:
            fields |= {"login": peer.login.id, "via": user_name(replace(peer, login=None))}
        elif peer.principal is not None:
            fields["credential"] = f"{peer.principal.credential_id:016x}"
        if reason is None:
            self._audit.change(entry.method, **fields)
        else:
            self._audit.refusal(entry.method, trail.masked(reason), **fields)

    def _roles(self, peer: Peer) -> Set[str]:
        """Those of the calling process. A web login is a person's, whatever its roles."""
        with contextlib.suppress(RpcError):
            return frozenset() if peer.login else self._admission.caller(peer).roles
        return frozenset()


def _is_without_effect(request: Any, response: Any) -> bool:
    """A step that clients take in the normal course, and that has neither changed nor failed."""
    if isinstance(request, ns.CreateFileRequest) and request.fileType == ns.INODE_DIRECTORY:
        return bool(response.statusCode == ns.kFileExists)
    if isinstance(response, at.SetAttributesResponse):
        return response.statusCode == ns.kOK and not response.applied
    return isinstance(response, ns.IncreaseFileEpochResponse) and response.mustProbe


def _is_visible(user: User | None, path: str) -> bool:
    return user is None or allows(user.scope, path, write=False)


def _must_be_held(method: Method, rule: Rule, request: Any) -> bool:
    """Whether the caller relies on what the call has changed, also after a recovery.

    A heartbeat's reply has chunks deleted. A client whose session is lost opens the volume again.
    """
    if method.name in ("OpenFile", "RegisterChunkserver"):
        return False
    allocates = getattr(request, "allocateIfNotExist", False)
    return rule.audited or allocates or method.name in ("DeAllocateSegment", "Heartbeat")


def _lacks_role(method: Method, rule: Rule, peer: Peer) -> str:
    who = user_name(peer) if peer.principal or peer.login else "a caller without TLS"
    if not rule.roles:
        return f"{method.name} has no access rule"
    return f"{who} may not call {method.name}: it needs the role {' or '.join(sorted(rule.roles))}"


def _is_denial(error: BaseException) -> bool:
    if isinstance(error, ClusterRefusalError):
        return error.code in ("UNAUTHENTICATED", "PERMISSION_DENIED")
    return isinstance(error, RpcError) and error.code == frame.ERPCAUTH


def _changed_nothing(error: BaseException) -> bool:
    if isinstance(error, NotLeaderError):
        return not error.in_doubt
    return isinstance(error, RpcError)
