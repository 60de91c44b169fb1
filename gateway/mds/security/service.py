# SPDX-License-Identifier: BSD-3-Clause
"""JoinService and SecurityService. The gate has checked the caller's role before a handler runs.

The handlers also work while the MDS waits for its chunkservers or has outdated metadata, because
the chunkservers may need new identities before they can report.
"""

import errno
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any

from google.protobuf.message import Message

from gateway.mds.security import accounts, authority, setup_records, tokens, unconfirmed, users
from gateway.mds.security.expiries import Expiries
from gateway.mds.security.readiness import (
    NO_IDENTITY,
    Readiness,
    Records,
    file_services_not_ready,
    is_plain,
)
from gateway.mds.store import Store, Transaction
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.mds.volumes import file_services, leases
from gateway.proto import security_pb2 as sec
from gateway.rpc import frame
from gateway.rpc.service import Handler, Method, Peer, Reply, RpcError, methods_of

_Answer = Callable[[Any, Peer], Awaitable[Message]]
_WIRE_CODES = {"UNAUTHENTICATED": frame.ERPCAUTH, "ALREADY_EXISTS": errno.EEXIST}
_OPEN_TO_PLAIN = {"GetSecurity", "ListUsers", "FetchAuthority", "Reissue"}
"""While a cluster is being secured, plain callers have every role. They must not be able to obtain
an identity, which would outlast the migration. Reissue needs the key of an identity."""


class SecurityService:
    """`addresses` returns those at which clients reach this MDS."""

    def __init__(
        self,
        store: Store,
        index: users.Users,
        *,
        clock: Callable[[], leases.Clock],
        has_identity: Callable[[], bool],
        addresses: Callable[[], Sequence[str]],
        files: file_services.FileServices,
        expiries: Expiries,
    ) -> None:
        self._expiries = expiries
        self._files = files
        self._store = store
        self._users = index
        self._clock = clock
        self._has_identity = has_identity
        self._addresses = addresses
        self._readiness = Readiness(clock)

    def observed(self, methods: Iterable[Method]) -> list[Method]:
        """See Readiness.observed."""
        return self._readiness.observed(methods)

    def wire_methods(self) -> list[Method]:
        """JoinService."""
        answers = {"GetAuthority": self._get_authority, "Join": self._transaction(accounts.join)}
        service = sec.DESCRIPTOR.services_by_name["JoinService"]
        return methods_of(service, lambda name: _wire_handler(answers[name]))

    def grpc_methods(self) -> list[Method]:
        """SecurityService."""
        answers: dict[str, _Answer] = {
            "InitAuthority": self._init_authority,
            "RenewAuthority": self._renew_authority,
            "FetchAuthority": self._get_authority,
            "GetSecurity": self._get_security,
            "SetPolicy": self._set_policy,
            "CreateToken": self._with_token(accounts.create_token),
            "ListTokens": self._transaction(_list_tokens),
            "RevokeToken": self._transaction(lambda txn, asked, _: tokens.revoke(txn, asked.id)),
            "CreateUser": self._with_token(accounts.create),
            "ListUsers": self._transaction(partial(_list_users, self._expiries)),
            "ChangeUser": self._transaction(accounts.change),
            "RotateUser": self._with_token(accounts.rotate),
            "DeleteUser": self._delete_user,
            "GetAccess": self._get_access,
            "CheckIn": self._check_in,
            "Renew": self._renew,
            "Reissue": self._transaction(accounts.reissue),
            "GetSetup": self._transaction(setup_records.read),
            "SetSetup": self._transaction(setup_records.write),
        }
        service = sec.DESCRIPTOR.services_by_name["SecurityService"]
        return methods_of(
            service, lambda name: _handler(answers[name], allow_plain=name in _OPEN_TO_PLAIN)
        )

    def _now_s(self) -> int:
        return self._clock().date_us // 1_000_000

    def _transaction(self, function: Callable[[Transaction, Any, int], Message]) -> _Answer:
        async def answer(request: Any, _: Peer) -> Message:
            now_s = self._now_s()
            return await self._change(lambda txn: function(txn, request, now_s))

        return answer

    async def _change[T](self, function: Callable[[Transaction], T]) -> T:
        """Not for a renewal, with which a revoked identity would outlast a recovery."""

        def transaction(txn: Transaction) -> T:
            with unconfirmed.noting(txn, self._store.history):
                return function(txn)

        return await self._store.run(transaction)

    def _with_token(self, function: Callable[[Transaction, Any, int], Message]) -> _Answer:
        """A transaction whose request has a NewToken, in which this records the creator."""
        transaction = self._transaction(function)

        async def answer(request: Any, peer: Peer) -> Message:
            if peer.principal is not None:
                request.token.creator = peer.principal.name
            else:
                user = self._users.find(request.token.credential_id)
                is_admin = user is not None and "admin" in user.roles
                request.token.creator = user.name if user and is_admin else tokens.LOCAL
            return await transaction(request, peer)

        return answer

    async def _get_authority(self, _request: Any, _peer: Peer) -> Message:
        response = sec.GetAuthorityResponse(addresses=self._addresses())
        if (record := await self._store.run(authority.lookup_undamaged)) is not None:
            response.certificate = record.certificate
            response.first_certificate = record.first_certificate
        return response

    async def _renew_authority(self, _request: Any, _peer: Peer) -> Message:
        now_s = self._now_s()
        await self._store.run(lambda txn: authority.renew(txn, now_s))
        return await self._state()

    async def _init_authority(self, request: sec.InitAuthorityRequest, peer: Peer) -> Message:
        if peer.ip:
            raise tokens.refused(
                "the authority can be created only through the Unix socket of the leading MDS; run "
                "the command on its machine"
            )
        now_s, was_secured = self._now_s(), self._has_identity()
        created = await self._change(
            lambda txn: authority.initialise(txn, request, now_s, was_secured=was_secured)
        )
        state = await self._state()
        state.created = created
        return state

    async def _get_security(self, request: sec.GetSecurityRequest, _: Peer) -> Message:
        state = await self._state()
        if request.readiness:
            if not state.has_identity:
                name = next(iter(state.addresses), "(the leader)")
                state.not_ready.add(kind="mds", name=name, reason=NO_IDENTITY)
            state.not_ready.extend(self._readiness.not_ready(await self._store.run(Records.read)))
            leaders = await self._store.run(file_services.registered)
            state.not_ready.extend(file_services_not_ready(self._files.describe(leaders)))
        return state

    async def _set_policy(self, request: sec.SetPolicyRequest, _: Peer) -> Message:
        await self._store.run(lambda txn: authority.set_allow_plain(txn, request.allow_plain))
        return await self._state()

    async def _state(self) -> sec.SecurityState:
        record = await self._store.run(authority.lookup)
        state = sec.SecurityState(addresses=self._addresses(), has_identity=self._has_identity())
        if record is not None:
            state.authority, state.lifetime_s = record.certificate, record.lifetime_s
            state.allow_plain.extend(record.allow_plain)
        if (listed := self._users.access_list()) is not None:
            state.pending.extend(self._readiness.pending(listed.revision))
        return state

    async def _get_access(self, request: sec.GetAccessRequest, _: Peer) -> Message:
        response = sec.ListUsersResponse()
        for user in filter(None, map(self._users.find, dict.fromkeys(request.credential_ids))):
            response.users.add(
                name=user.name,
                roles=sorted(user.roles),
                scope=[sec.ScopeEntry(path=path, write=write) for path, write in user.scope],
                scope_version=user.scope_version,
                credential_id=user.credential_id,
            )
        return response

    async def _check_in(self, request: sec.CheckInRequest, peer: Peer) -> Message:
        self._holder(request.credential_id, peer)
        return sec.CheckInResponse(
            allow_plain=self._users.allow_plain, authority=self._users.authority
        )

    async def _renew(self, request: sec.RenewRequest, peer: Peer) -> Message:
        name, now_s = self._holder(request.credential_id, peer).name, self._now_s()
        return await self._store.run(lambda txn: accounts.renew(txn, name, request, now_s))

    async def _delete_user(self, request: sec.DeleteUserRequest, peer: Peer) -> Message:
        if (own := request.own_credential_id) and self._holder(own, peer).name != request.name:
            raise tokens.refused("only an administrator can delete another user")
        return await self._transaction(accounts.delete)(request, peer)

    def _holder(self, credential_id: int, peer: Peer) -> users.User:
        """A caller on the Unix socket may name any credential, also one that has expired."""
        if peer.principal is not None and peer.principal.credential_id != credential_id:
            raise tokens.refused("the credential in the request is not the caller's")
        user = self._users.find(credential_id)
        if user is None:
            raise accounts.unknown_credential()
        return user


def _handler(answer: _Answer, *, allow_plain: bool) -> Handler:
    async def handle(request: Message, _: bytes, peer: Peer) -> Reply:
        if is_plain(peer) and not allow_plain:
            raise tokens.refused(
                "identities cannot be managed over a plain connection; use an identity, and run "
                "`copygate cluster init` or `copygate join` on the machine of the leading MDS first"
            )
        return Reply(await answer(request, peer))

    return handle


def _wire_handler(answer: _Answer) -> Handler:
    """baidu_std has no gRPC statuses, so a refusal becomes an error of the call."""

    async def handle(request: Message, _: bytes, peer: Peer) -> Reply:
        try:
            return Reply(await answer(request, peer))
        except ClusterRefusalError as refusal:
            code = _WIRE_CODES.get(refusal.code, frame.EREQUEST)
            raise RpcError(code, refusal.detail) from refusal

    return handle


def _list_tokens(txn: Transaction, _: Any, now_s: int) -> Message:
    authority.get(txn)
    return sec.ListTokensResponse(tokens=tokens.usable(txn, now_s))


def _list_users(
    expiries: Expiries, txn: Transaction, request: sec.ListUsersRequest, _: int
) -> Message:
    authority.get(txn)
    found = [users.get(txn, request.name)] if request.HasField("name") else users.scan(txn)
    return sec.ListUsersResponse(users=(expiries.in_use(accounts.shown(one)) for one in found))
