# SPDX-License-Identifier: BSD-3-Clause
"""The TLS relay: a process between the clients and the NBD server (decision 57).

It accepts clients until its standard input ends, which happens when its server exits or is
upgraded. It then serves the clients that it has, and exits after the last one.
"""

import asyncio
import contextlib
import logging
import os
import signal
import socket
from pathlib import Path

from gateway.daemon import background
from gateway.daemon.audit import AuditLog
from gateway.errors import CopygateError, reason_of
from gateway.nbd.relay_access import Access
from gateway.nbd.relay_client import Client
from gateway.nbd.relay_settings import READY, Settings
from gateway.nbd.relay_stream import ready
from gateway.rpc.endpoint import written

log = logging.getLogger("gateway.nbd")

HANDSHAKES_MAX = 512
"""A further connection displaces the oldest one that has not been admitted."""
CLIENTS_MAX = 1024
REVIEW_S = 2.0
"""How often the access of connected clients is checked."""
STOP_S = 1.0
"""After SIGTERM, for the server's last replies to reach the clients."""


class Relay:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._access = Access(settings)
        self._audit = AuditLog(Path(settings.audit_log) if settings.audit_log else None, "nbd")
        self._tasks: dict[Client, asyncio.Task[None]] = {}
        self._handshakes: dict[Client, None] = {}
        """Ordered by age."""

    async def run(self) -> None:
        """Raises if a part of the relay fails: clients must not stay connected unchecked."""
        loop, retired = asyncio.get_running_loop(), asyncio.Event()

        def retire() -> None:
            loop.remove_reader(0)
            retired.set()

        def stop() -> None:
            retire()
            loop.call_later(STOP_S, self._disconnect_all)

        loop.add_reader(0, retire)
        loop.add_signal_handler(signal.SIGTERM, stop)
        try:
            async with asyncio.TaskGroup() as group:
                reviewing = group.create_task(self._review())
                accepting = group.create_task(self._accept())
                os.write(1, READY)
                await retired.wait()
                await background.stop(accepting)
                await self._until_no_clients()
                reviewing.cancel()
        finally:
            self._disconnect_all()
            await self._until_no_clients()
            self._audit.close()
            await self._access.close()

    def _disconnect_all(self) -> None:
        for task in self._tasks.values():
            task.cancel()

    async def _until_no_clients(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks.values())

    async def _accept(self) -> None:
        with socket.socket(fileno=self._settings.listener_fd) as listener:
            listener.setblocking(False)
            while True:
                await ready(listener, writes=False)
                try:
                    sock, address = listener.accept()
                    self._start(
                        sock, written(*address[:2]) if isinstance(address, tuple) else "unix"
                    )
                except BlockingIOError, ConnectionError:
                    continue  # during an upgrade, two relays accept
                except OSError as error:
                    log.warning("cannot accept a client: %s; retrying", reason_of(error))
                    self._displace_oldest()
                    await asyncio.sleep(0.1)

    def _start(self, sock: socket.socket, address: str) -> None:
        if len(self._handshakes) >= HANDSHAKES_MAX:
            self._displace_oldest()
        client = Client(sock, address, self._settings, self._access, self._audit)
        self._handshakes[client] = None
        self._tasks[client] = asyncio.create_task(self._serve(client))
        self._tasks[client].add_done_callback(lambda _: self._forget(client))

    def _displace_oldest(self) -> None:
        if (oldest := next(iter(self._handshakes), None)) is not None:
            oldest.record_refusal("NbdConnect", "too many unfinished handshakes")
            del self._handshakes[oldest]
            self._tasks[oldest].cancel()

    def _forget(self, client: Client) -> None:
        self._handshakes.pop(client, None)
        del self._tasks[client]
        client.close()

    async def _serve(self, client: Client) -> None:
        with contextlib.suppress(OSError, EOFError):
            if not await client.authenticate():
                return
            await client.admit()
            del self._handshakes[client]
            if len(self._tasks) - len(self._handshakes) > CLIENTS_MAX:
                client.record_refusal("NbdConnect", "too many clients are connected")
                return
            await client.serve()

    async def _review(self) -> None:
        """Disconnects the clients that have lost their access. If that cannot be determined, they
        stay: IO must continue while no MDS leads."""
        failing = False
        while True:
            await asyncio.sleep(REVIEW_S)
            self._audit.flush()
            peers = {c: c.peer for c in self._tasks if c.peer is not None and c.peer.admitted}
            try:
                await self._access.refresh(list(peers.values()))
            except CopygateError as error:
                if not failing:
                    log.warning("cannot check the access of connected clients: %s", error)
                failing = True
                continue
            failing = False
            for client, peer in peers.items():
                opened, reason = client.opened, peer.refusal
                if not reason and opened and not peer.allows(opened.path, write=opened.writable):
                    reason = f"the scope of user {peer.name} was reduced"
                if reason and client in self._tasks:
                    client.record_refusal("NbdDisconnect", reason, opened.path if opened else "")
                    self._tasks[client].cancel()
