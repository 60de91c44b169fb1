# SPDX-License-Identifier: BSD-3-Clause
"""Starts a single-machine cluster: the MDS, the chunkservers, and the NBD and iSCSI front ends."""

import asyncio
import contextlib
import logging
import os
import socket
import time
from dataclasses import replace
from functools import partial
from pathlib import Path

from gateway import filestat
from gateway.base.session import Session
from gateway.chunkserver.access import option_of
from gateway.daemon.child import end_orphan
from gateway.daemon.folder import make_folder
from gateway.daemon.run_folder import (
    CHUNKSERVER,
    RunFolder,
    chunkserver_socket,
    for_user_and_group,
    run_folder,
)
from gateway.nbd.nbdkit import Export, listen, parse_nbd, supervise
from gateway.rpc.endpoint import UNIX_PATH_MAX, Endpoint
from gateway.standalone import chunkservers, metrics
from gateway.standalone.filesystems import FileService
from gateway.standalone.plan import Plan
from gateway.standalone.ready import Disk, Ready, describe
from gateway.standalone.volumes import ensure_volumes, serve_iscsi
lazy from gateway.chunkserver import engine
lazy from gateway.chunkserver.full_disk import with_space
lazy from gateway.chunkserver.host import SCRUB_RATE, Host, Settings, open_engine
lazy from gateway.client.mds import MdsClient
lazy from gateway.mds.config import MdsConfig
lazy from gateway.mds.copysets import pool
lazy from gateway.mds.server import MdsServer
lazy from gateway.nbd.host import start_relay, start_server
lazy from gateway.standalone.web import serve_web

log = logging.getLogger("gateway.up")

FORM_TIMEOUT_S = 300.0  # logs are replayed meanwhile
RECOVERY_POLL_S = 0.2


async def start(session: Session, plan: Plan, stack: contextlib.AsyncExitStack) -> Ready:
    """Starts the servers of a claimed plan. Closing `stack` stops them in the reverse order.

    `session` supplies the owner of the volumes and the root password.
    """
    began = time.monotonic()
    # Imported here: a start that fails for an option should not wait for gRPC.
    sockets = stack.enter_context(run_folder(plan.folder, plan.group))
    sock = endpoint = None
    pidfile = plan.folder / "nbdkit.pid"
    # nbdkit was told to end when we were killed, but waits for its clients, maybe for ever.
    end_orphan(pidfile, "nbdkit")
    if plan.nbd is not None:
        sock, endpoint = listen(_nbd_endpoint(plan, sockets))
        stack.callback(_close_socket, sock, endpoint)
        for_user_and_group(endpoint, plan.group)
    mds_folder = make_folder(plan.folder / "mds", "the MDS's data directory")
    addresses, grpc_addresses = sockets.mds(plan.mds_listen, plan.grpc_listen)
    mds = MdsServer(
        MdsConfig(
            store=mds_folder / "metadata.sqlite",
            listen=addresses,
            grpc_listen=grpc_addresses,
            allow_remote=plan.allow_remote,
            identity=session.identity if plan.identity is None else option_of(plan.identity),
            root_password=session.root_password(),
            replicas=plan.replicas,
            metrics=plan.metrics,
            for_links=plan.chunkserver is False,
        )
    )
    await mds.start()
    stack.push_async_callback(mds.stop)
    for bound in (*mds.addresses, *mds.grpc_addresses):
        for_user_and_group(bound, plan.group)
    disks = await _start_disks(plan, sockets, mds, stack)
    metrics.add_chunkservers(mds.page, disks)
    local = replace(session, given_mds=mds.address, mds_grpc=mds.grpc_address)
    if plan.identity is not None and "gateway" in plan.identity.roles:
        local = replace(local, identity=option_of(plan.identity))
    await ensure_volumes(local, plan)
    file_service = FileService(local, plan, sockets, mds)
    stack.push_async_callback(file_service.stop)
    await file_service.start()
    nbdkit_pid = None
    if sock is not None and plan.plugin is None:
        export = _export(local, plan, None)
        if plan.nbd_tls is not None:
            sock = await start_relay(
                local, export, sock, plan.nbd_tls, stack, log_level=plan.log_level
            )
        home = disks[0].home if disks else None
        server = start_server(
            local,
            export,
            sock,
            log_level=plan.log_level,
            home=home,
            clients_file=plan.folder / "nbd-clients",
            relayed=plan.nbd_tls is not None,
        )
        stack.push_async_callback(asyncio.to_thread, server.stop)
        mds.page.add("nbd", partial(asyncio.to_thread, server.metrics))
    elif sock is not None:
        core = metrics.add_nbd(mds.page, sockets, stack) if mds.metrics is not None else None
        supervisor = supervise(_export(local, plan, core), sock, pidfile)
        stack.callback(pidfile.unlink, missing_ok=True)
        await supervisor.start()
        stack.push_async_callback(supervisor.stop)
        nbdkit_pid = supervisor.pid
    ready = describe(plan, mds, disks, endpoint)
    if plan.web is not None:
        ready = await serve_web(local, plan, ready, stack)
    # Last, so that no export's portal can take the port of another server.
    iscsi = await serve_iscsi(local, plan, stack, mds) if plan.iscsi is not None else None
    seconds = round(time.monotonic() - began, 3)
    return replace(ready, iscsi=iscsi, nbdkit_pid=nbdkit_pid, seconds=seconds)


async def _await_recovery(mds: MdsServer) -> None:
    """An outdated MDS describes no volume, but must keep running for `copygate mds recover`."""
    assert mds.term is not None  # noqa: S101 - without etcd, it leads from its start
    age, is_told = mds.term.service.context.age, False
    while age.behind is not None or age.is_unproven:
        if not is_told:
            log.warning("still starting: %s", age.why())
            is_told = True
        await asyncio.sleep(RECOVERY_POLL_S)


async def _start_disks(
    plan: Plan, sockets: RunFolder, mds: MdsServer, stack: contextlib.AsyncExitStack
) -> list[Disk]:
    if plan.chunkserver is False:
        return []
    count = await _own_chunkservers(plan, mds)
    if count == 1:
        disks = await _start_disk(plan, sockets, mds, stack)
    else:
        disks = await _start_chunkservers(plan, sockets, mds, stack, count)
    await _await_recovery(mds)
    return disks


async def _own_chunkservers(plan: Plan, mds: MdsServer) -> int:
    """How many chunkservers this data directory has. `copygate pool set` does not change that."""
    if filestat.exists(plan.folder / "chunkserver") and not filestat.exists(
        plan.folder / "chunkserver-1"
    ):
        return 1  # also if recovered metadata does not know how the cluster began
    assert mds.term is not None  # noqa: S101 - without etcd, it leads from its start
    return await mds.term.service.context.store.run(pool.initial_replicas)


async def _start_disk(
    plan: Plan, sockets: RunFolder, mds: MdsServer, stack: contextlib.AsyncExitStack
) -> list[Disk]:
    """One chunkserver in this process."""
    settings = Settings(
        folder=plan.folder / "chunkserver",
        listen=plan.chunkserver_listen or chunkserver_socket(sockets),
        mds_grpc=mds.grpc_address,
        wal_bytes=plan.wal_bytes,
        backlog=plan.backlog,
        fair_admission=plan.fair_admission,
        chunk_cache_bytes=plan.chunk_cache_bytes,
        scrub_rate=SCRUB_RATE if plan.scrub_rate is None else plan.scrub_rate,
        log_level="warning" if plan.log_level == "info" else plan.log_level,
        group=plan.group,
        identity=plan.identity,
    )
    opened = await with_space(settings.folder, lambda: open_engine(settings))
    host = Host(settings, opened)
    stack.push_async_callback(host.stop)
    await host.start()
    engine.set_log(plan.log_level)
    return [Disk(host.address, os.getpid(), opened.home)]


async def _start_chunkservers(
    plan: Plan, sockets: RunFolder, mds: MdsServer, stack: contextlib.AsyncExitStack, count: int
) -> list[Disk]:
    """Several chunkservers, in processes of their own."""
    client = await stack.enter_async_context(
        MdsClient(mds.grpc_address, identity=option_of(plan.identity))
    )
    settings = chunkservers.Settings(
        folder=plan.folder,
        count=count,
        listen=plan.chunkserver_listen or chunkserver_socket(sockets, f"{CHUNKSERVER}-1")[:-2],
        mds=mds.address,
        mds_grpc=mds.grpc_address,
        wal_bytes=plan.wal_bytes,
        backlog=plan.backlog,
        fair_admission=plan.fair_admission,
        chunk_cache_bytes=plan.chunk_cache_bytes,
        scrub_rate=plan.scrub_rate,
        log_level=plan.log_level,
        allow_remote=plan.allow_remote,
        group=plan.group,
        identity=option_of(plan.identity),
    )
    children = chunkservers.Chunkservers(settings, client)
    stack.push_async_callback(children.stop)
    return [Disk(address, pid) for address, pid in await children.start(FORM_TIMEOUT_S)]


def _nbd_endpoint(plan: Plan, sockets: RunFolder) -> Endpoint:
    """Where --nbd says, else in the data folder; beside the other sockets if that is for its user
    alone, or its path too long."""
    if plan.nbd:
        return parse_nbd(plan.nbd, "--nbd", allow_remote=True)  # `claim` has checked it
    path = plan.folder / "nbd.sock"
    if plan.group is not None or len(os.fsencode(path)) > UNIX_PATH_MAX:
        return sockets.endpoint("nbd")
    return Endpoint(path=str(path))


def _close_socket(sock: socket.socket, endpoint: Endpoint) -> None:
    sock.close()
    if endpoint.is_unix:
        Path(endpoint.path).unlink(missing_ok=True)


def _export(session: Session, plan: Plan, core_metrics: Endpoint | None) -> Export:
    # All volumes are served, also those that are made later. With one it is the default export.
    only = plan.volumes[0][0] if len(plan.volumes) == 1 else None
    return Export(
        mds=session.mds,
        owner=session.owner,
        default=only,
        read_only=plan.read_only,
        plugin=plan.plugin or "c",
        threads=plan.threads,
        password_file=session.root_password_file,
        timeout=plan.timeout,
        metrics=core_metrics,
        allow_remote=plan.allow_remote,
        state_directory=plan.folder,
    )
