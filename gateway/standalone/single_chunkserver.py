# SPDX-License-Identifier: BSD-3-Clause
"""Starts one chunkserver as a daemon of its own."""

import asyncio
import contextlib
import logging
from dataclasses import replace

from gateway.base.session import Session
from gateway.daemon.run_folder import chunkserver_socket, find_store, run_folder
from gateway.rpc.endpoint import Endpoint
lazy from gateway.chunkserver.full_disk import with_space
lazy from gateway.chunkserver.host import Host, Settings, open_engine
lazy from gateway.daemon.metrics import Page, reached, serving

log = logging.getLogger("gateway.cli")  # the name that log lines have always had

POLL_S = 0.5


async def start(
    session: Session, settings: Settings, metrics: Endpoint | None, stack: contextlib.AsyncExitStack
) -> Host:
    """Starts the chunkserver and joins the session's cluster. Closing `stack` stops it.

    An empty `settings.listen` selects a Unix socket in the run directory. `settings.mds_grpc` and
    `settings.metrics` are set from `session` and `metrics`.
    """
    listen = settings.listen or chunkserver_socket(
        stack.enter_context(run_folder(settings.folder, settings.group))
    )
    page = Page()
    bound = await stack.enter_async_context(serving(metrics, page))
    mds_grpc = await _mds_grpc(session)
    settings = replace(settings, listen=listen, mds_grpc=mds_grpc, metrics=reached(bound))
    opened = await with_space(settings.folder, lambda: open_engine(settings))
    page.add("chunkserver", lambda: asyncio.to_thread(opened.metrics))
    host = Host(settings, opened)
    stack.push_async_callback(host.stop)
    await host.start()
    return host


async def _mds_grpc(session: Session) -> str:
    """Where the MDS is; without --mds that of this machine is waited for."""
    told = False
    while session.given_mds is None and session.mds_grpc is None and find_store() is None:
        if not told:
            log.info("waiting for a metadata server on this machine (use --mds for a remote one)")
            told = True
        await asyncio.sleep(POLL_S)
    return session.grpc_address
