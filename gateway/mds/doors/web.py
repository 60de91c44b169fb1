# SPDX-License-Identifier: BSD-3-Clause
"""WebService. Logins also work while the MDS serves no volumes, so that the page can say why."""

from __future__ import annotations

import contextlib
import re
from typing import Any

from gateway.errors import NoSpaceError, StorageError
from gateway.mds.doors.admission import Admission, user_name
from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.security import accounts, logins, rules
from gateway.mds.security.authority import invalid
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import ClusterRefusalError, DeniedError, RefusalError
from gateway.mds.volumes.rules import check_owner_name
from gateway.mds.volumes.search import VolumeIndex
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import web_pb2 as web
from gateway.rpc.curvebs import ROOT_OWNER
from gateway.rpc.service import Handler, Method, Peer, Reply, methods_of

SERVERS_MAX = 64
SERVER_AWAY_MS = 10_000


class WebService:
    def __init__(self, context: Context, admission: Admission) -> None:
        self._context = context
        self._admission = admission
        self._index = VolumeIndex(context.store)
        self._servers: dict[str, int] = {}

    def methods(self) -> list[Method]:
        handlers: dict[str, Handler] = {
            "CreateLogin": self._create,
            "RedeemLink": self._redeem,
            "GetLogin": self._get,
            "ListLogins": self._list,
            "RevokeLogin": self._revoke,
            "AuthorizeIo": self._authorize,
            "WebServers": self._list_servers,
            "FindVolumes": self._find_volumes,
        }
        return methods_of(web.DESCRIPTOR.services_by_name["WebService"], handlers.__getitem__)

    def _now_s(self) -> int:
        return self._context.now_us() // 1_000_000

    def _describe(self, login: web.LoginRecord) -> web.LoginResponse:
        caller = self._admission.of_login(login)
        response = web.LoginResponse(login=login, roles=sorted(caller.roles))
        for path, write in caller.user.scope if caller.user else ():
            response.scope.add(path=path, write=write)
        return response

    async def _create(self, request: Any, _: bytes, peer: Peer) -> Reply:
        kinds = ("link", "token") if peer.login is None else ("job",)
        if request.kind not in kinds or (peer.login is not None and peer.login.kind == "job"):
            raise DeniedError("only an identity can create links and tokens")
        try:
            check_owner_name(request.owner)
        except RefusalError as refusal:
            raise invalid(refusal.detail) from refusal
        if request.owner == ROOT_OWNER:
            raise invalid("the owner root cannot use the web interface; choose another --owner")
        user = self._admission.caller(peer).user
        is_local = not peer.ip and peer.login is None
        if is_local and request.credential_id and self._context.users.initialised:
            user = self._context.users.find(request.credential_id)
            if user is None:
                raise accounts.unknown_credential()
        now_s = self._now_s()
        login = web.LoginRecord(
            kind=request.kind,
            user=user.name if user else user_name(peer),
            credential_id=user.credential_id if user else None,
            owner=request.owner,
            name=request.name,
            created_s=now_s,
            expires_s=now_s + request.lifetime_s,
        )
        if not self._admission.of_login(login).roles:
            raise DeniedError(f"{login.user} has no role that can use the web interface")
        await self._context.store.run(lambda txn: logins.create(txn, request.digest, login))
        return Reply(self._describe(login))

    async def _redeem(self, request: Any, _: bytes, _peer: Peer) -> Reply:
        arguments = request.secret.encode(), request.digest, self._now_s()
        login = await self._context.store.run(lambda txn: logins.redeem(txn, *arguments))
        return Reply(self._describe(login))

    async def _get(self, _request: Any, _: bytes, peer: Peer) -> Reply:
        if peer.login is None:
            raise invalid("the call has no login")
        return Reply(self._describe(peer.login))

    def _managed_user(self, peer: Peer) -> str | None:
        """Whose logins the caller may list and revoke. None: those of all users."""
        return None if "admin" in self._admission.caller(peer).roles else user_name(peer)

    async def _list(self, _request: Any, _: bytes, peer: Peer) -> Reply:
        user, now_s, response = self._managed_user(peer), self._now_s(), web.ListLoginsResponse()
        found = await self._context.store.run(lambda txn: [one for _, one in logins.scan(txn)])
        for login in sorted(found, key=lambda one: one.created_s):
            if user in (None, login.user) and login.expires_s > now_s:
                with contextlib.suppress(DeniedError):
                    response.logins.append(self._describe(login))
        return Reply(response)

    async def _revoke(self, request: Any, _: bytes, peer: Peer) -> Reply:
        user = self._managed_user(peer)

        def matches(login: web.LoginRecord) -> bool:
            return login.id == request.id and user in (None, login.user)

        if not (removed := await self._context.store.run(lambda txn: logins.remove(txn, matches))):
            raise ClusterRefusalError(
                "NOT_FOUND", "there is no login with this ID; see `copygate web token list`"
            )
        return Reply(web.LoginResponse(login=removed[0]))

    async def _authorize(self, _request: Any, _: bytes, _peer: Peer) -> Reply:
        """The guard has checked and audited the request."""
        return Reply(web.AuthorizeIoResponse(statusCode=ns.kOK))

    async def _list_servers(self, request: Any, _: bytes, _peer: Peer) -> Reply:
        now_ms = self._context.now_ms()
        servers = {url: ms for url, ms in self._servers.items() if now_ms - ms < SERVER_AWAY_MS}
        servers.pop(request.url, None)
        is_url = re.fullmatch(r"https?://[!-~]{1,500}", request.url)
        if is_url and not request.stopping and len(servers) < SERVERS_MAX:
            servers[request.url] = now_ms
        self._servers = servers
        return Reply(web.WebServersResponse(urls=sorted(servers)))

    async def _find_volumes(self, request: Any, _: bytes, peer: Peer) -> Reply:
        caller, scope = self._admission.caller(peer), ["/"]
        if caller.user is not None and caller.roles & rules.READERS == {"client"}:
            scope = [grant.path for grant in caller.user.scope]

        def find(txn: Transaction) -> web.FindVolumesResponse:
            return self._index.find(txn, self._context.caller(request), scope, request)

        async def work() -> web.FindVolumesResponse:
            try:
                return await self._context.run(find)
            except (StorageError, NoSpaceError):  # it may have read changes that were rolled back
                self._index.is_loaded = False
                raise

        return await answer("FindVolumes", work(), web.FindVolumesResponse, request, peer)
