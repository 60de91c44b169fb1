# SPDX-License-Identifier: BSD-3-Clause
"""The server's side of the TLS relay: the socket between the two, and the relay's process."""

import asyncio
import logging
import os
import socket
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from gateway.base.session import Session
from gateway.daemon import background
from gateway.daemon.backoff import Backoff
from gateway.errors import ConfigError, CopygateError, reason_of
from gateway.nbd.nbdkit import BACKLOG, Export
from gateway.nbd.relay_settings import READY, Settings
from gateway.nbd.relay_stream import ready
from gateway.nbd.tls import Tls

log = logging.getLogger("gateway.nbd")

START_TIMEOUT_S = 50.0
STOP_TIMEOUT_S = 3.0


@dataclass(frozen=True)
class Sockets:
    """The sockets of a server with a relay. An upgrade passes them on."""

    public: socket.socket
    """The relay accepts clients here."""
    private: socket.socket
    """The server accepts the relay here. The socket has no name in any directory."""
    private_path: int
    """An O_PATH descriptor, through which the relay connects to `private`."""

    @staticmethod
    def behind(public: socket.socket) -> Sockets:
        private = socket.socket(socket.AF_UNIX)
        try:
            with tempfile.TemporaryDirectory(prefix="copygate-") as name:
                directory = os.open(name, os.O_PATH)  # its name may be too long for a socket
                try:
                    private.bind(f"/proc/self/fd/{directory}/nbd")
                    path = os.open("nbd", os.O_PATH, dir_fd=directory)
                finally:
                    os.close(directory)
        except OSError as error:
            private.close()
            raise ConfigError(
                f"cannot create the socket for the TLS relay: {reason_of(error)}",
                hint="set TMPDIR to a writable directory",
            ) from error
        private.listen(BACKLOG)
        return Sockets(public, private, path)


class RelayProcess:
    """Runs the relay while its block is entered, and restarts the relay if it dies."""

    def __init__(
        self,
        session: Session,
        export: Export,
        sockets: Sockets,
        tls: Tls,
        *,
        log_level: str,
        audit_log: Path | None = None,
    ) -> None:
        self._settings = Settings(
            tls=tls,
            listener_fd=sockets.public.fileno(),
            server_fd=sockets.private_path,
            unnamed=export.volume if export.volume is not None else export.default,
            read_only=export.read_only,
            mds_grpc=session.grpc_address if tls.kind == "cluster" else "",
            owner=export.owner,
            root_password=session.root_password(),
            audit_log=None if audit_log is None else str(audit_log.absolute()),
            log_level=log_level,
        )
        self._process: subprocess.Popen[bytes] | None = None
        self._link: socket.socket | None = None
        self._watcher: asyncio.Task[None] | None = None
        self._released = False

    async def __aenter__(self) -> RelayProcess:
        await self._start()
        self._watcher = background.start(self._watch(), "the supervisor of the TLS relay")
        return self

    async def __aexit__(self, *_: object) -> None:
        await background.stop(self._watcher)
        await self._stop()

    def release(self) -> None:
        """Lets the relay outlive the block, with the clients that a successor now serves."""
        self._released = True

    async def _start(self) -> None:
        settings, loop = self._settings, asyncio.get_running_loop()
        self._link, theirs = socket.socketpair()
        self._link.setblocking(False)
        try:
            with theirs:
                # Not asyncio's subprocess, which is killed when the event loop closes.
                self._process = subprocess.Popen(  # noqa: ASYNC220
                    [sys.executable, "-P", "-m", "gateway.cli.nbd_relay"],
                    stdin=theirs.fileno(),
                    stdout=theirs.fileno(),
                    pass_fds=(settings.listener_fd, settings.server_fd),
                )
            async with asyncio.timeout(START_TIMEOUT_S):
                await loop.sock_sendall(self._link, settings.encode())
                if await loop.sock_recv(self._link, len(READY)) != READY:
                    raise ConnectionError("it exited")
        except OSError as error:
            await self._stop()
            raise CopygateError(
                f"the TLS relay did not start: {reason_of(error)}",
                hint="check the log above for the cause",
            ) from error

    async def _watch(self) -> None:
        pauses = Backoff(0.1, 5.0)
        while self._link is not None:
            await ready(self._link, writes=False)
            log.error("the TLS relay exited, so its clients must reconnect; restarting it")
            await self._stop()
            while self._link is None:
                await asyncio.sleep(pauses.take())
                try:
                    await self._start()
                except CopygateError as error:
                    log.error("%s; retrying", error)
            pauses.reset()

    async def _stop(self) -> None:
        link, process = self._link, self._process
        self._link = self._process = None
        if link is not None:
            link.close()
        if process is None or self._released:
            return
        process.terminate()
        try:
            await asyncio.to_thread(process.wait, STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            await asyncio.to_thread(process.wait)
