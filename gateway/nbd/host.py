# SPDX-License-Identifier: BSD-3-Clause
"""The IO core's own NBD server, in this process."""

import asyncio
import contextlib
import os
import signal
import socket
from pathlib import Path

from gateway.base.session import Session
from gateway.daemon import background
from gateway.daemon.child import IO_METRICS
from gateway.daemon.lifecycle import Stopper
from gateway.nbd.nbdkit import BACKLOG, Export
from gateway.nbd.relay_process import RelayProcess, Sockets
from gateway.nbd.server import Server, default_clients_file, set_log
from gateway.nbd.tls import Tls
from gateway.nbd.upgrade import Legacy, inherit, inherit_relay, reason_file, take_requests, upgrade
from gateway.rpc.endpoint import Endpoint
from gateway.security import identity as identities
lazy from gateway.base.renewal import keep_renewed


def start_server(
    session: Session,
    export: Export,
    sock: socket.socket,
    *,
    log_level: str,
    home: object = None,
    legacy: Legacy | None = None,
    clients_file: Path | None = None,
    relayed: bool = False,
) -> Server:
    """Serves at `sock` from now on. `home`: a chunkserver's of this process, for the server to live
    with; it has to stop first. `legacy`: what a predecessor has passed on. `clients_file`: where
    the server records its clients for a restart. `relayed`: `sock` is behind the TLS relay."""
    set_log(log_level)
    if export.metrics is not None:
        os.environ[IO_METRICS] = str(export.metrics)  # the core serves them
    forever = export.timeout in {None, "forever"}
    return Server(
        [sock.fileno()],
        mds=export.mds,
        owner=export.owner,
        root_password=session.root_password(),
        identity=export.identity or session.identity,
        volume=export.volume,
        default=export.default,
        read_only=export.read_only,
        shared=export.shared,
        timeout_s=None if forever else int(str(export.timeout)),
        home=home,
        legacy=legacy,
        clients_file=clients_file,
        relayed=relayed,
        allow_remote=export.allow_remote,
    )


async def start_relay(
    session: Session,
    export: Export,
    public: socket.socket,
    tls: Tls,
    stack: contextlib.AsyncExitStack,
    *,
    log_level: str,
) -> socket.socket:
    """Serves TLS at `public` until `stack` is closed. Returns the socket for `start_server`."""
    sockets = Sockets.behind(public)
    relay = RelayProcess(session, export, sockets, tls, log_level=log_level)
    await stack.enter_async_context(relay)
    if tls.kind == "cluster":
        renewing = _renew(identities.Identity(Path(tls.path)), session)
        stack.push_async_callback(background.stop, background.start(renewing, "the renewal"))
    return stack.enter_context(sockets.private)


async def _upgraded(
    server: Server,
    sock: socket.socket,
    relay: Sockets | None,
    stopper: Stopper,
    asked: asyncio.Event,
) -> bool:
    """Serves until a signal comes. True: a successor has taken over."""
    stopping = asyncio.create_task(stopper.wait())
    while not stopping.done():
        upgrading = asyncio.create_task(asked.wait())
        await asyncio.wait({stopping, upgrading}, return_when=asyncio.FIRST_COMPLETED)
        upgrading.cancel()
        if not asked.is_set() or stopping.done():
            continue
        asked.clear()
        successor = await upgrade(server, sock, stopper, relay)
        if successor is not None:
            if stopping.done():
                os.kill(successor, signal.SIGTERM)  # we were told meanwhile
            stopping.cancel()
            return True
    return False


async def serve(
    session: Session,
    export: Export,
    sock: socket.socket | None,
    endpoint: Endpoint,
    stopper: Stopper,
    *,
    log_level: str,
    tls: Tls | None = None,
    audit_log: Path | None = None,
) -> None:
    """Serves until a signal comes; UPGRADE has the installed version take over. Without `sock` this
    is the one that does."""
    asked = asyncio.Event()
    take_requests(asked)
    # Everything that can fail comes before `inherit`, while the old server can still go on.
    session.root_password()
    identity = identities.find(export.identity or session.identity, "gateway")
    if sock is None:
        sockets = inherit_relay(wanted=tls is not None)
    else:
        sockets = None if tls is None else Sockets.behind(sock)
    async with contextlib.AsyncExitStack() as stack:
        relay = None
        if tls is not None and sockets is not None:
            relay = RelayProcess(
                session, export, sockets, tls, log_level=log_level, audit_log=audit_log
            )
            await stack.enter_async_context(relay)
        legacy = None
        if sock is None:
            sock, legacy = inherit()
        public, own = (sock, sock) if sockets is None else (sockets.public, sockets.private)
        server = start_server(
            session,
            export,
            own,
            log_level=log_level,
            legacy=legacy,
            clients_file=Path(default_clients_file(public.fileno())),
            relayed=sockets is not None,
        )
        for descriptor in legacy[1] if legacy is not None else ():
            os.close(descriptor)
        public.listen(
            BACKLOG
        )  # again: the kernel tells clients, and `nbd upgrade`, who did it last
        if identity is not None:
            renewal = background.start(_renew(identity, session), "the renewal of the certificate")
            stack.push_async_callback(background.stop, renewal)
        if await _upgraded(server, own, sockets, stopper, asked):
            if relay is not None:
                relay.release()
            return
        await asyncio.to_thread(server.stop)
    public.close()
    if endpoint.is_unix:
        for path in (Path(endpoint.path), reason_file(endpoint.path)):
            path.unlink(missing_ok=True)


async def _renew(identity: identities.Identity, session: Session) -> None:
    await keep_renewed(identity, session.grpc_address)
