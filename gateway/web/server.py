# SPDX-License-Identifier: BSD-3-Clause
"""Runs the web server, and tells the MDS its URL for `copygate web login`."""

import asyncio
import contextlib
import logging
import threading
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace

import uvicorn

from gateway import cancellation
from gateway.base.session import Session
from gateway.daemon import background
from gateway.errors import CopygateError, UnavailableError
from gateway.rpc.sockets import bind_error, bind_tcp
from gateway.web.app import create_app
from gateway.web.certificate import Certificate
from gateway.web.settings import Settings
from gateway.web.site import Site

log = logging.getLogger("gateway.web")

ANNOUNCE_S = 3.0
STOP_S = 5


class _Server(uvicorn.Server):
    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """The daemon's Stopper handles them."""
        yield


@contextlib.asynccontextmanager
async def running(session: Session, settings: Settings) -> AsyncIterator[str]:
    """Serves until the block ends, and yields the URL. It starts even if no MDS responds."""
    try:
        sockets = bind_tcp(settings.listen)
        for sock in sockets:
            sock.listen()
    except OSError as error:
        raise bind_error(settings.listen, error) from error
    settings = replace(settings, listen=replace(settings.listen, port=sockets[0].getsockname()[1]))
    site, stop = Site(session, settings), threading.Event()
    server = _Server(_configure(site))
    try:
        await asyncio.to_thread(site.announce)
    except UnavailableError as error:
        log.warning("%s", error)
    serving = background.start(server.serve(sockets), "the web server")
    announcing = background.start(asyncio.to_thread(_announce, site, stop), "the report to the MDS")
    try:
        yield settings.url
    finally:
        stop.set()
        server.should_exit = True
        await asyncio.wait([serving, announcing])
        await asyncio.to_thread(site.jobs.close)


def _configure(site: Site) -> uvicorn.Config:
    settings = site.settings
    config = uvicorn.Config(
        create_app(site),
        http="h11",  # it limits the size of the headers
        ws="none",
        lifespan="off",
        log_config=None,
        log_level="warning",
        access_log=False,
        proxy_headers=False,
        server_header=False,
        timeout_graceful_shutdown=STOP_S,
    )
    if settings.tls_cert is not None:
        config.load()
        config.ssl = Certificate(settings.tls_cert, settings.tls_key or settings.tls_cert).context
    return config


def _announce(site: Site, stop: threading.Event) -> None:
    stopping = False
    while not stopping:
        stopping = stop.wait(ANNOUNCE_S)
        with contextlib.suppress(CopygateError), cancellation.scope(stop):
            site.announce(stopping=stopping)
