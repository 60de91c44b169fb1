# SPDX-License-Identifier: BSD-3-Clause
"""A gateway's portals: passes each connection to the tgtd that its login names (decision 72)."""

import asyncio
import contextlib
import re
import socket
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Protocol

from gateway.daemon import background
from gateway.iscsi import discovery_chap, rules
from gateway.iscsi.handover import Handover
from gateway.iscsi.listeners import Listeners
from gateway.iscsi.local_users import LocalUsers
from gateway.iscsi.login_socket import NOT_AUTHORIZED, SERVICE_UNAVAILABLE, LoginSocket, Request
from gateway.iscsi.plan import Wanted

WAITING_MAX = 256
LOGIN_S = 15.0
REFUSAL_LOG_S = 1.0


class Member(Protocol):
    """A target."""

    @property
    def wanted(self) -> Wanted: ...

    @property
    def checks_user(self) -> bool: ...

    def note_refusal(self, initiator: str, address: str, reason: str) -> None: ...


class Portals:
    """A portal listens while at least one target has opened it. A login to a target with a floating
    address waits for `await_luns`, which gets the target's name."""

    def __init__(
        self,
        await_luns: Callable[[str], Awaitable[None]] | None = None,
        users: LocalUsers | None = None,
    ) -> None:
        self._users = users or LocalUsers()
        self._listeners = Listeners(self._begin, self._is_floating)
        self._await_luns = await_luns
        self._members: dict[Member, dict[str, Handover]] = {}
        self._waiting: dict[asyncio.Task[None], str] = {}
        """The initiators' addresses, oldest first."""
        self._logged_s = -REFUSAL_LOG_S

    def add(self, target: Member) -> None:
        """Until the target opens a portal, initiators that ask for it are told to try again."""
        self._members[target] = {}

    def remove(self, target: Member) -> None:
        self.close(target)
        self._members.pop(target, None)

    def check(self, portal: str) -> None:
        """Raises BusyError if the portal cannot be opened."""
        self._listeners.check(portal)

    def problem(self, portal: str, *, is_floating: bool) -> str:
        """See Listeners.problem."""
        return self._listeners.problem(portal, is_floating=is_floating)

    def open(self, target: Member, portal: str, tgtd: Handover) -> None:
        """Raises BusyError."""
        self.check(portal)
        self._members[target][portal] = tgtd
        if error := self._listeners.set(self._open()).get(portal):
            self.close(target, portal)
            raise error

    def close(self, target: Member, portal: str | None = None) -> None:
        """Closes one portal of the target, or all. Its sessions stay."""
        opened = self._members.get(target, {})
        for one in [one for one in opened if portal in (None, one)]:
            del opened[one]
        self._listeners.set(self._open())

    def _is_floating(self, portal: str) -> bool:
        return any(one.wanted.floating and portal in one.wanted.portals for one in self._members)

    def _open(self) -> set[str]:
        return {portal for opened in self._members.values() for portal in opened}

    def _begin(self, connection: socket.socket) -> None:
        """At the limit, the address with the most waiting connections loses its oldest."""
        try:
            address = connection.getpeername()[0]
        except OSError:
            connection.close()
            return
        if len(self._waiting) >= WAITING_MAX:
            ((busiest, _),) = Counter(self._waiting.values()).most_common(1)
            oldest = next(task for task, one in self._waiting.items() if one == busiest)
            del self._waiting[oldest]
            oldest.cancel()
        task = background.start(self._serve(LoginSocket(connection), address), "an iSCSI login")
        self._waiting[task] = address
        task.add_done_callback(lambda _: connection.close())
        task.add_done_callback(lambda _: self._waiting.pop(task, None))

    async def _serve(self, login: LoginSocket, address: str) -> None:
        with contextlib.suppress(OSError):
            async with asyncio.timeout(LOGIN_S):
                request = await login.peek()
                portal = rules.format_portal(*login.connection.getsockname()[:2])
                if request.keys.get("SessionType") == "Discovery":
                    await self._discover(login, request, portal, address)
                else:
                    name = request.keys.get("TargetName", "").lower()
                    named = [one for one in self._members if one.wanted.iqn == name]
                    if self._await_luns and any(one.wanted.floating for one in _at(portal, named)):
                        await self._await_luns(name)
                        # tgtd would let it replace the session of the host's next attempt.
                        if login.is_abandoned:
                            return
                    # Any tgtd refuses a name that is not its own, and logs that.
                    targets = _at(portal, named) or _at(portal, list(self._members))
                    await self._hand_over(login, request, portal, targets, {})

    async def _discover(self, login: LoginSocket, first: Request, portal: str, peer: str) -> None:
        targets = _at(portal, list(self._members))
        initiator = first.keys.get("InitiatorName", "")[: rules.NAME_MAX]
        user = None
        try:
            if targets:
                user = await discovery_chap.authenticate(login, first, [t.wanted for t in targets])
        except discovery_chap.RefusedError as error:
            self._note_refusal(targets[0], first, peer, str(error))
            return
        if user is None:
            await self._hand_over(login, first, portal, targets, {})
        else:
            keys = {"InitiatorName": initiator, "CHAP_N": user, "StatSN": str(login.responses)}
            await self._hand_over(login, await login.peek(), portal, targets, keys)

    def _note_refusal(self, target: Member, request: Request, peer: str, reason: str) -> None:
        if time.monotonic() >= self._logged_s + REFUSAL_LOG_S:
            self._logged_s = time.monotonic()
            initiator = request.keys.get("InitiatorName", "")[: rules.NAME_MAX]
            shown = re.sub(r"[^!-~]", "?", initiator.lower()) or "?"
            target.note_refusal(shown, f"[{peer}]" if ":" in peer else peer, reason)

    async def _hand_over(
        self,
        login: LoginSocket,
        request: Request,
        portal: str,
        targets: list[Member],
        keys: dict[str, str],
    ) -> None:
        """Any of the targets will do. One whose tgtd does not respond comes last.

        A tgtd gets no connection of a user whom its target does not admit, whatever the request
        names: a later request of the login could name that target.
        """
        if rules.is_local_portal(portal) and any(target.checks_user for target in targets):
            own, peer = login.connection.getsockname()[:2], login.connection.getpeername()[:2]
            if reason := await asyncio.to_thread(self._users.refusal, own, peer):
                if all(target.checks_user for target in targets):
                    self._note_refusal(targets[0], request, peer[0], reason)
                    return login.respond(request, status=NOT_AUTHORIZED)
                targets = [target for target in targets if not target.checks_user]
        tgtds = [
            tgtd
            for target in targets
            for one, tgtd in self._members.get(target, {}).items()
            if rules.overlap(one, portal)
        ]
        for tgtd in sorted(tgtds, key=lambda tgtd: tgtd.is_behind):
            with contextlib.suppress(OSError):
                return await tgtd.send(login.connection, keys)
        return login.respond(request, status=SERVICE_UNAVAILABLE)


def _at(portal: str, targets: list[Member]) -> list[Member]:
    return [t for t in targets if any(rules.overlap(one, portal) for one in t.wanted.portals)]
