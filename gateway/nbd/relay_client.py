# SPDX-License-Identifier: BSD-3-Clause
"""One client of the TLS relay: STARTTLS, then its options, which are checked against its access.

The relay follows the protocol's FORCEDTLS mode. It passes on only the options that it knows, so an
option that the server learns later cannot bypass the checks.
"""

import asyncio
import contextlib
import os
import socket
from dataclasses import dataclass
from typing import NoReturn

from gateway.daemon.audit import AuditLog
from gateway.errors import CopygateError
from gateway.nbd import protocol as nbd
from gateway.nbd.gnutls import TlsError
from gateway.nbd.relay_access import Access, Peer, presented_name
from gateway.nbd.relay_settings import Settings
from gateway.nbd.relay_stream import Stream

HANDSHAKE_S = 9.0
"""From the connection to the end of the TLS handshake."""
OPTION_S = 60.0
"""For each later option and its replies."""

_NAME_OFFSETS = {
    nbd.OPT_INFO: 0,
    nbd.OPT_GO: 0,
    nbd.OPT_LIST_META_CONTEXT: 0,
    nbd.OPT_SET_META_CONTEXT: 0,
    nbd.OPT_RECONNECT: nbd.SEEN_SIZE,
}
_WITHOUT_NAME = (nbd.OPT_LIST, nbd.OPT_STRUCTURED_REPLY, nbd.OPT_EXTENDED_HEADERS)
_OPENING = (nbd.OPT_EXPORT_NAME, nbd.OPT_GO, nbd.OPT_RECONNECT)


@dataclass(frozen=True)
class Opened:
    """The export that a client uses."""

    path: str
    writable: bool


class Client:
    """Call `authenticate`, `admit`, `serve` and `close`. The first three raise OSError or EOFError
    when the connection ends early."""

    def __init__(
        self, sock: socket.socket, address: str, settings: Settings, access: Access, audit: AuditLog
    ) -> None:
        self.peer: Peer | None = None
        self.opened: Opened | None = None
        self._client = Stream(sock)
        self._server: Stream | None = None
        self._address = address
        self._settings = settings
        self._access = access
        self._audit = audit
        self._flags = b""

    def close(self) -> None:
        if self._client.session is not None and self.peer is not None and self.opened is None:
            self._client.session.finish()
        self._client.socket.close()
        if self._server is not None:
            self._server.socket.close()

    def record_refusal(self, action: str, reason: str, volume: str = "") -> None:
        session = self._client.session
        if self.peer is not None:
            self._audit.refusal(
                action, reason, user=self.peer.name, address=self._address, volume=volume
            )
        elif session is not None and (claimed := presented_name(session)):
            self._audit.refusal(action, reason, user="", address=self._address, claimed=claimed)
        else:
            self._audit.refusal(action, reason, user="", address=self._address)

    # ---- Before TLS

    async def authenticate(self) -> bool:
        """Returns whether the client has proved who it is."""
        try:
            async with asyncio.timeout(HANDSHAKE_S):
                await self._await_starttls()
                await self._reply(nbd.OPT_STARTTLS, nbd.REP_ACK)
                self.peer = await self._access.authenticate(self._client)
        except TimeoutError:
            self.record_refusal("NbdConnect", f"no TLS handshake within {HANDSHAKE_S:.0f} s")
        except (TlsError, CopygateError) as error:
            self.record_refusal("NbdConnect", f"TLS handshake failed: {error}")
        return self.peer is not None

    async def _await_starttls(self) -> None:
        offered = nbd.FIXED_NEWSTYLE | nbd.NO_ZEROES
        await self._client.write(nbd.GREETING + offered.to_bytes(2, "big"))
        self._flags = await self._client.read(4)
        if int.from_bytes(self._flags, "big") not in (nbd.FIXED_NEWSTYLE, offered):
            self.record_refusal("NbdConnect", "the client does not use fixed newstyle NBD")
            raise EOFError
        recorded = False
        while (request := await self._next_option()) != (nbd.OPT_STARTTLS, b""):
            option = request[0]
            if option == nbd.OPT_STARTTLS:
                await self._reply(option, nbd.ERR_INVALID, "this option takes no data")
                continue
            if not recorded:
                self.record_refusal("NbdConnect", "the client does not use TLS")
                recorded = True
            await self._refuse(option, nbd.ERR_TLS_REQUIRED, "this server requires TLS")

    # ---- Options

    async def _next_option(self) -> tuple[int, bytes]:
        while True:
            magic, option, length = nbd.OPTION.unpack(await self._client.read(nbd.OPTION.size))
            if magic != nbd.OPTION_MAGIC:
                self.record_refusal("NbdConnect", "the client does not use the NBD protocol")
                raise EOFError
            if length > nbd.OPTION_MAX:
                for done in range(0, length, nbd.OPTION_MAX):
                    await self._client.read(min(nbd.OPTION_MAX, length - done))
                await self._refuse(option, nbd.ERR_TOO_BIG, "the option is too long")
                continue
            data = await self._client.read(length)
            if option == nbd.OPT_ABORT:
                await self._reply(option, nbd.REP_ACK)
                raise EOFError
            return option, data

    async def _reply(self, option: int, kind: int, text: str = "") -> None:
        await self._client.write(nbd.pack_reply(option, kind, text.encode(errors="replace")[:1024]))

    async def _refuse(self, option: int, error: int, reason: str) -> None:
        if option == nbd.OPT_EXPORT_NAME:
            raise EOFError  # its reply cannot carry an error
        await self._reply(option, error, reason)

    # ---- With TLS

    async def admit(self) -> None:
        """Returns if the client may stay. Otherwise the client gets the reason until it leaves."""
        assert self.peer is not None  # noqa: S101 - authenticated
        try:
            await self._access.refresh([self.peer])
        except CopygateError as error:
            await self._turn_away(nbd.ERR_UNAVAILABLE, f"cannot check the client's access: {error}")
        if self.peer.refusal:
            await self._turn_away(nbd.ERR_POLICY, self.peer.refusal)
        self.peer.admitted = True

    async def serve(self) -> None:
        """Returns when the connection has ended."""
        assert self.peer is not None  # noqa: S101 - authenticated
        while self.opened is None:
            async with asyncio.timeout(OPTION_S):
                await self._negotiate(self.peer, *await self._next_option())
        await self._client.forward(await self._connected())

    async def _turn_away(self, error: int, reason: str) -> NoReturn:
        """Clients ignore errors of some options, so each option gets the reason."""
        self.record_refusal("NbdConnect", reason)
        async with asyncio.timeout(HANDSHAKE_S):
            while True:
                option, _ = await self._next_option()
                optional = option in (nbd.OPT_STRUCTURED_REPLY, nbd.OPT_EXTENDED_HEADERS)
                await self._refuse(option, nbd.ERR_UNSUPPORTED if optional else error, reason)

    async def _negotiate(self, peer: Peer, option: int, data: bytes) -> None:
        if option in _WITHOUT_NAME:
            await self._pass_on(peer, option, data)
        elif option == nbd.OPT_EXPORT_NAME:
            await self._use_export(peer, option, data, data)
        elif option == nbd.OPT_STARTTLS:
            await self._refuse(option, nbd.ERR_INVALID, "TLS is already in use")
        elif option not in _NAME_OFFSETS:
            await self._refuse(option, nbd.ERR_UNSUPPORTED, "unsupported option")
        elif (name := nbd.sized_string(data[_NAME_OFFSETS[option] :])) is None:
            await self._refuse(option, nbd.ERR_INVALID, "malformed export name")
        else:
            await self._use_export(peer, option, data, name)

    async def _use_export(self, peer: Peer, option: int, data: bytes, name: bytes) -> None:
        # As nbd_connection_export in csrc/frontends/nbd/receive.c resolves it.
        path = "/" + (os.fsdecode(name).lstrip("/") or self._settings.unnamed or "").lstrip("/")
        # Without any name the server opens nothing, and its error explains that.
        if path != "/" and not await self._access.may_open(peer, path):
            reason = f"user {peer.name} has no access to volume {path[1:]}"
            self.record_refusal("NbdOpen", reason, path)
            await self._refuse(option, nbd.ERR_POLICY, reason)
            return
        wanted = Opened(path, not self._settings.read_only and peer.allows(path, write=True))
        server = await self._connected()
        await server.write(nbd.pack_option(nbd.OPT_READ_ONLY, bytes([not wanted.writable])))
        if await server.read(nbd.REPLY.size) != nbd.pack_reply(nbd.OPT_READ_ONLY, nbd.REP_ACK):
            raise EOFError
        if option == nbd.OPT_EXPORT_NAME:
            await server.write(nbd.pack_option(option, data))
        elif not await self._pass_on(peer, option, data) or option not in _OPENING:
            return
        self.opened = wanted
        self._audit.change(
            "NbdOpen", user=peer.name, address=self._address, volume=path, write=wanted.writable
        )

    async def _pass_on(self, peer: Peer, option: int, data: bytes) -> bool:
        """Returns whether the server accepted the option."""
        server = await self._connected()
        await server.write(nbd.pack_option(option, data))
        while True:
            head = await server.read(nbd.REPLY.size)
            _, _, kind, length = nbd.REPLY.unpack(head)
            body = await server.read(length)
            if kind == nbd.REP_SERVER:
                listed = "/" + os.fsdecode(nbd.sized_string(body) or b"")
                if not peer.allows(listed, write=False, snapshot=listed == self._only_snapshot()):
                    continue
            await self._client.write(head + body)
            if kind == nbd.REP_ACK or kind & nbd.ERROR:
                return bool(kind == nbd.REP_ACK)

    def _only_snapshot(self) -> str:
        """The only name in a list that can be a snapshot's: the one that the server was given."""
        return "/" + (self._settings.unnamed or "").lstrip("/")

    async def _connected(self) -> Stream:
        if self._server is None:
            self._server = Stream(socket.socket(socket.AF_UNIX))
            while True:
                with contextlib.suppress(BlockingIOError):  # the backlog is full
                    self._server.socket.connect(f"/proc/self/fd/{self._settings.server_fd}")
                    break
                await asyncio.sleep(0.05)
            await self._server.read(len(nbd.GREETING) + 2)
            await self._server.write(self._flags)
        return self._server
