# SPDX-License-Identifier: BSD-3-Clause
"""WebService. Logins also work while the MDS serves no volumes, so that the page can say why."""

import contextlib
import re
from typing import Any

from gateway.mds.doors.admission import Admission, user_name
from gateway.mds.doors.context import Context
from gateway.mds.security import accounts, logins, passwords
from gateway.mds.security.authority import invalid
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import ClusterRefusalError, DeniedError, RefusalError
from gateway.mds.volumes.rules import check_owner_name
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
        self._servers: dict[str, int] = {}
        self._verifier = passwords.Verifier(context.now_ms)

    def methods(self, others: dict[str, Handler]) -> list[Method]:
        """``others`` are handled elsewhere."""
        handlers: dict[str, Handler] = {
            "CreateLogin": self._create,
            "RedeemLink": self._redeem,
            "GetLogin": self._get,
            "ListLogins": self._list,
            "RevokeLogin": self._revoke,
            "LogIn": self._log_in,
            "GetPassword": self._get_password,
            "SetPassword": self._set_password,
            "RemovePassword": self._remove_password,
            "AuthorizeIo": self._authorize,
            "WebServers": self._list_servers,
            **others,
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
        _check_owner(request.owner)
        login = self._new_record(request.kind, request, peer)
        login.owner, login.name = request.owner, request.name
        login.expires_s = login.created_s + request.lifetime_s
        await self._context.store.run(lambda txn: logins.create(txn, request.digest, login))
        return Reply(self._describe(login))

    def _new_record(self, kind: str, request: Any, peer: Peer) -> web.LoginRecord:
        """The start of a record for the caller's user."""
        user = self._admission.caller(peer).user
        is_local = not peer.ip and peer.login is None
        if is_local and request.credential_id and self._context.users.initialised:
            user = self._context.users.find(request.credential_id)
            if user is None:
                raise accounts.unknown_credential()
        login = web.LoginRecord(
            kind=kind,
            user=user.name if user else user_name(peer),
            credential_id=user.credential_id if user else None,
            created_s=self._now_s(),
        )
        if not self._admission.of_login(login).roles:
            raise DeniedError(f"{login.user} has no role that can use the web interface")
        return login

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

        def revoke(txn: Transaction) -> list[web.LoginRecord]:
            removed = logins.remove(txn, matches)
            if removed and removed[0].kind == "password":
                logins.remove_browsers(txn, removed[0], peer.login)
            return removed

        if not (removed := await self._context.store.run(revoke)):
            raise ClusterRefusalError(
                "NOT_FOUND", "there is no login with this ID; see `copygate web token list`"
            )
        return Reply(web.LoginResponse(login=removed[0]))

    async def _log_in(self, request: Any, _: bytes, _peer: Peer) -> Reply:
        run, name, address = self._context.store.run, request.user.strip(), request.client_address
        if not self._context.users.initialised:  # a phone capitalizes the only name
            name = name.lower()
        found = await run(lambda txn: passwords.find(txn, name, self._now_s()))
        record = await self._verifier.verify(found, name, request.password, address)
        arguments = record, request.digest, address, self._now_s()
        return Reply(self._describe(await run(lambda txn: passwords.log_in(txn, *arguments))))

    async def _get_password(self, request: Any, _: bytes, peer: Peer) -> Reply:
        own = self._new_record("password", request, peer)

        def describe(txn: Transaction) -> web.PasswordResponse:
            response = web.PasswordResponse(
                name=passwords.name_of(txn, own),
                needs_current=passwords.needs_current(peer.login, own.created_s),
            )
            if record := passwords.find(txn, response.name, own.created_s):
                response.created_s = record.created_s
                response.expires_s = passwords.expires_s(txn, record)
            return response

        return Reply(await self._context.store.run(describe))

    async def _set_password(self, request: Any, _: bytes, peer: Peer) -> Reply:
        _check_owner(request.owner)
        return await self._replace_password(request, peer, request.password)

    async def _remove_password(self, request: Any, _: bytes, peer: Peer) -> Reply:
        return await self._replace_password(request, peer, None)

    async def _replace_password(self, request: Any, peer: Peer, password: str | None) -> Reply:
        """A login must be fresh or know the password, so that a stolen one cannot gain one."""
        run, own = self._context.store.run, self._new_record("password", request, peer)
        now_s, address = own.created_s, request.client_address
        own.name = await run(lambda txn: passwords.name_of(txn, own))
        if not own.name:
            raise DeniedError("in a secured cluster, a password needs an identity; use --identity")
        former = await run(lambda txn: passwords.find(txn, own.name, now_s))
        if former is None and password is None:
            raise ClusterRefusalError("NOT_FOUND", f"{own.name} has no password")
        if passwords.needs_current(peer.login, now_s):
            if former is None or not request.current:
                raise DeniedError(
                    f"this needs {'the current password, or ' if former else ''}a login from a new "
                    "link; get one with `copygate web login`"
                )
            await self._verifier.verify(former, own.name, request.current, address)
        hashed = None if password is None else await self._verifier.hash(password)

        def replace(txn: Transaction) -> None:
            if peer.secret is not None:  # it may have been revoked during the hashing
                logins.find(txn, peer.secret, now_s)
            present = passwords.find(txn, own.name, now_s)
            if (present and present.id) != (former and former.id):
                raise ClusterRefusalError(
                    "FAILED_PRECONDITION", "the password was changed meanwhile; try again"
                )
            if present is not None:
                logins.remove(txn, lambda login: login.id == present.id)
                logins.remove_browsers(txn, present, peer.login)
            if hashed is not None:
                own.owner = request.owner
                passwords.put(txn, own, hashed, address)

        await run(replace)
        return await self._get_password(request, b"", peer)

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
        return Reply(web.WebServersResponse(urls=sorted(servers), cluster=self._context.cluster))


def _check_owner(owner: str) -> None:
    try:
        check_owner_name(owner)
    except RefusalError as refusal:
        raise invalid(refusal.detail) from refusal
    if owner == ROOT_OWNER:
        raise invalid("the owner root cannot use the web interface; choose another --owner")
