# SPDX-License-Identifier: BSD-3-Clause
"""`copygate up`: a whole store in one process, which offers its volumes over NBD."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from gateway.cli import chunkservers, up_metrics
from gateway.cli.app import (
    SIZE,
    App,
    pass_app,
    quiet_start,
    setup_log,
    timeout_option,
    volume_path,
)
from gateway.cli.daemons import BACKLOG, CHUNK_CACHE, GROUP, METRICS, REPLICAS, metrics_endpoint
from gateway.cli.nbdkit import Export, listen, parse_nbd, plugin_options, supervise
from gateway.cli.up_ready import Disk, describe, tell
from gateway.daemon.child import end_orphan
from gateway.daemon.folder import exclusive, make_folder
from gateway.daemon.lifecycle import Stopper, run_daemon
from gateway.daemon.run_folder import (
    CHUNKSERVER,
    RunFolder,
    chunkserver_socket,
    for_user_and_group,
    run_folder,
)
from gateway.errors import InvalidArgumentError
from gateway.rpc.endpoint import UNIX_PATH_MAX, Endpoint, parse_listen
from gateway.units import format_size, parse_size

if TYPE_CHECKING:
    from gateway.mds.server import MdsServer

log = logging.getLogger("gateway.up")

FORM_TIMEOUT_S = 300.0  # logs are replayed meanwhile


def default_folder() -> Path:
    """Where the data goes when nothing is said: the system's place for root, else the user's."""
    if os.geteuid() == 0:
        return Path("/var/lib/copygate")
    home = os.environ.get("XDG_DATA_HOME") or "~/.local/share"
    return Path(home).expanduser() / "copygate"


def _check_iscsi(text: str, allow_remote: bool) -> str:
    """Checks --iscsi before anything is started; "" stands for the default portal."""
    from gateway.iscsi import rules  # noqa: PLC0415
    from gateway.iscsi.target import find_module, find_tgtd  # noqa: PLC0415

    find_tgtd()
    find_module()
    if not text:
        return text
    portal = rules.check_portal(text)
    parse_listen(portal, "--iscsi", allow_remote=allow_remote)
    return portal


def parse_volume(text: str) -> tuple[str, int | None]:
    """Reads NAME:SIZE, or NAME for a volume that exists already."""
    name, colon, size = text.rpartition(":")
    if not colon:
        return text, None
    if not name or not size:
        raise InvalidArgumentError(
            f"--volume {text} is not NAME:SIZE", hint="write it as --volume vol1:10G"
        )
    return name, parse_size(size)


def _check_volumes(texts: tuple[str, ...], *, is_new: bool) -> tuple[tuple[str, int | None], ...]:
    """Reads all --volume; what cannot be is refused before a store is made."""
    parsed = tuple(parse_volume(text) for text in texts)
    names = [name for name, _ in parsed]
    if doubled := sorted({name for name in names if names.count(name) > 1}):
        raise InvalidArgumentError(f"--volume {doubled[0]} is given twice", hint="give it once")
    for name, size in parsed:
        if size is None and is_new:
            raise _no_size(name)
    return parsed


@dataclass(frozen=True)
class Plan:
    """The options of `copygate up`, checked."""

    folder: Path
    volumes: tuple[tuple[str, int | None], ...]
    nbd: str | None
    """"": its own socket; None: it is not served."""
    iscsi: str | None
    run_folder: Path | None
    read_only: bool
    plugin: str | None
    threads: int
    timeout: str | None
    replicas: int | None
    wal_bytes: int
    backlog: str
    chunk_cache_bytes: int
    scrub_rate: int | None
    mds_listen: str | None
    grpc_listen: str | None
    chunkserver_listen: str | None
    allow_remote: bool
    group: str | None
    metrics: Endpoint | None


async def run(app: App, plan: Plan, stopper: Stopper) -> None:
    """Starts everything, says so, waits for a signal, stops everything in the reverse order."""
    began = time.monotonic()
    async with contextlib.AsyncExitStack() as stack:
        with quiet_start(app.log_level):
            ready = await _start(app, plan, stack)
        ready["seconds"] = round(time.monotonic() - began, 3)
        app.emit(ready, lambda: tell(ready))
        await stopper.wait()
    log.info("stopped")


async def _start(app: App, plan: Plan, stack: contextlib.AsyncExitStack) -> dict[str, Any]:
    """Starts everything; `stack` stops it. Returns what there is to say."""
    # Imported here: a start that fails for an option should not wait for gRPC.
    from gateway.mds.config import MdsConfig  # noqa: PLC0415
    from gateway.mds.server import MdsServer  # noqa: PLC0415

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
            root_password=app.root_password(),
            replicas=plan.replicas,
            metrics=plan.metrics,
        )
    )
    await mds.start()
    stack.push_async_callback(mds.stop)
    for bound in (*mds.addresses, *mds.grpc_addresses):
        for_user_and_group(bound, plan.group)
    start_disks = _start_disk if mds.replicas == 1 else _start_chunkservers
    disks = await start_disks(app, plan, sockets, mds, stack)
    up_metrics.add_chunkservers(mds.page, disks)
    local = App(
        given_mds=mds.address,
        mds_grpc=mds.grpc_address,
        owner=app.owner,
        root_password_file=app.root_password_file,
    )
    for name, size in plan.volumes:
        await asyncio.to_thread(_ensure_volume, local, name, size)
    nbdkit_pid = None
    if sock is not None and plan.plugin is None:
        from gateway.cli.nbd_server import start_server  # noqa: PLC0415 - the compiled part

        server = start_server(local, _export(local, plan, None), sock, home=disks[0].home)
        stack.push_async_callback(asyncio.to_thread, server.stop)
        mds.page.add("nbd", partial(asyncio.to_thread, server.metrics))
    elif sock is not None:
        core = up_metrics.add_nbd(mds.page, sockets, stack) if mds.metrics is not None else None
        supervisor = supervise(_export(local, plan, core), sock, pidfile)
        stack.callback(pidfile.unlink, missing_ok=True)
        await supervisor.start()
        stack.push_async_callback(supervisor.stop)
        nbdkit_pid = supervisor.pid
    ready = describe(plan, mds, disks, endpoint)
    if plan.iscsi is not None:
        ready["iscsi"] = await _serve_iscsi(local, plan, stack, mds)
    ready["metrics"] = str(mds.metrics) if mds.metrics is not None else None
    ready["pid"] = os.getpid()
    ready["nbdkit_pid"] = nbdkit_pid
    return ready


async def _start_disk(
    app: App,
    plan: Plan,
    sockets: RunFolder,
    mds: MdsServer,
    stack: contextlib.AsyncExitStack,
) -> list[Disk]:
    """One chunkserver in this process."""
    from gateway.chunkserver import engine  # noqa: PLC0415
    from gateway.chunkserver.host import SCRUB_RATE, Host, Settings, open_engine  # noqa: PLC0415

    settings = Settings(
        folder=plan.folder / "chunkserver",
        listen=plan.chunkserver_listen or chunkserver_socket(sockets),
        mds_grpc=mds.grpc_address,
        wal_bytes=plan.wal_bytes,
        backlog=plan.backlog,
        chunk_cache_bytes=plan.chunk_cache_bytes,
        scrub_rate=SCRUB_RATE if plan.scrub_rate is None else plan.scrub_rate,
        log_level="warning" if app.log_level == "info" else app.log_level,
        group=plan.group,
    )
    opened = await asyncio.to_thread(open_engine, settings)
    host = Host(settings, opened)
    stack.push_async_callback(host.stop)
    await host.start()
    engine.set_log(app.log_level)
    return [Disk(host.address, os.getpid(), opened.home)]


async def _start_chunkservers(
    app: App,
    plan: Plan,
    sockets: RunFolder,
    mds: MdsServer,
    stack: contextlib.AsyncExitStack,
) -> list[Disk]:
    """As many chunkservers as there are replicas, in processes of their own."""
    from gateway.client.mds import MdsClient  # noqa: PLC0415

    client = await stack.enter_async_context(MdsClient(mds.grpc_address))
    settings = chunkservers.Settings(
        folder=plan.folder,
        count=mds.replicas,
        listen=plan.chunkserver_listen or chunkserver_socket(sockets, f"{CHUNKSERVER}-1")[:-2],
        mds=mds.address,
        mds_grpc=mds.grpc_address,
        wal_bytes=plan.wal_bytes,
        backlog=plan.backlog,
        chunk_cache_bytes=plan.chunk_cache_bytes,
        scrub_rate=plan.scrub_rate,
        log_level=app.log_level,
        allow_remote=plan.allow_remote,
        group=plan.group,
    )
    children = chunkservers.Chunkservers(settings, client)
    stack.push_async_callback(children.stop)
    return [Disk(address, pid) for address, pid in await children.start(FORM_TIMEOUT_S)]


async def _serve_iscsi(
    app: App, plan: Plan, stack: contextlib.AsyncExitStack, mds: MdsServer
) -> dict[str, Any]:
    """Records an export of each volume and runs the gateway; returns volume -> how it is served."""
    from gateway.cli import iscsi, iscsi_change  # noqa: PLC0415
    from gateway.iscsi import control  # noqa: PLC0415

    assert plan.iscsi is not None  # noqa: S101 - the caller asked
    access = iscsi_change.access_of(app, iscsi.default_gateway(), plan.timeout)
    names = [volume_path(name) for name, _ in plan.volumes]
    revision = await asyncio.to_thread(_record_exports, app, plan, names, access.gateway)
    folder = plan.run_folder or control.default_folder()
    folder = make_folder(folder, "the gateway's run directory", "--run-dir")
    control.check_folder(folder)
    stack.enter_context(exclusive(folder, "the gateway's run directory", "--run-dir"))
    gateway = await stack.enter_async_context(
        iscsi.running(app, access, folder, mds.page, mds.metrics)
    )
    await gateway.settled(revision)
    found: dict[str, Any] = {}
    for target in (await gateway.status())["targets"]:
        for lun in target["luns"]:
            reason = None if target["serving"] else target["reason"]
            uris = [f"iscsi://{at}/{target['iqn']}/{lun['lun']}" for at in target["portals"]]
            found[lun["volume"].lstrip("/")] = {
                "iqn": target["iqn"],
                "portals": target["portals"],
                "lun": lun["lun"],
                "uri": uris[0],
                "reason": reason,
            }
    return found


def _record_exports(app: App, plan: Plan, names: list[str], gateway: str) -> int:
    from gateway.cli.cluster import connect  # noqa: PLC0415
    from gateway.cli.iscsi_change import put_change  # noqa: PLC0415
    from gateway.iscsi import rules  # noqa: PLC0415
    from gateway.iscsi.records import Change  # noqa: PLC0415

    revision = 0
    with connect(app) as cluster:
        for index, name in enumerate(names):
            portals = None
            if plan.iscsi:
                # Each target has a tgtd, and so a port, of its own.
                address, port = rules.parse_portal(plan.iscsi)
                portals = (rules.format_portal(address, port + index),)
            change = Change(
                volume=name,
                gateway=gateway,
                portals=portals,
                read_only=plan.read_only,
                allow_remote=plan.allow_remote,
                anyone=True if plan.allow_remote else None,
            )
            _, revision, _ = put_change(cluster, change)
    return revision


def _nbd_endpoint(plan: Plan, sockets: RunFolder) -> Endpoint:
    """Where --nbd says, else in the data folder; beside the other sockets if that is for its user
    alone, or its path too long."""
    if plan.nbd:
        return parse_nbd(plan.nbd, "--nbd", allow_remote=plan.allow_remote)
    path = plan.folder / "nbd.sock"
    if plan.group is not None or len(os.fsencode(path)) > UNIX_PATH_MAX:
        return sockets.endpoint("nbd")
    return Endpoint(path=str(path))


def _close_socket(sock: Any, endpoint: Endpoint) -> None:
    sock.close()
    if endpoint.is_unix:
        Path(endpoint.path).unlink(missing_ok=True)


def _export(app: App, plan: Plan, metrics: Endpoint | None) -> Export:
    # All volumes are served, also those that are made later. With one it is the default export.
    only = plan.volumes[0][0] if len(plan.volumes) == 1 else None
    return Export(
        mds=app.mds,
        owner=app.owner,
        default=only,
        read_only=plan.read_only,
        plugin=plan.plugin or "c",
        threads=plan.threads,
        password_file=app.root_password_file,
        timeout=plan.timeout,
        metrics=metrics,
    )


def _no_size(name: str) -> InvalidArgumentError:
    return InvalidArgumentError(
        f"--volume {name}: the volume does not exist",
        hint=f"to create it, give its size: --volume {name}:10G",
    )


def _ensure_volume(app: App, name: str, size: int | None) -> None:
    """The volume is there afterwards, with at least this size; it never becomes smaller."""
    from gateway.cli.cluster import connect  # noqa: PLC0415

    with connect(app) as cluster:
        volume = cluster.find(name)
        if volume is None:
            if size is None:
                raise _no_size(name)
            cluster.create(name, size)
            log.info("volume %s created, %s", name, format_size(size))
        elif size is not None and size < volume.size:
            raise InvalidArgumentError(
                f"--volume {name}: the volume is {format_size(volume.size)} and cannot shrink",
                hint=f"omit the size, or delete the volume: copygate volume delete {name}",
            )
        elif size is not None and size > volume.size:
            cluster.resize(name, size)
            log.info(
                "volume %s extended from %s to %s",
                name,
                format_size(volume.size),
                format_size(size),
            )


@click.command()
@click.option("--data", type=click.Path(path_type=Path), help="Directory for all data.")
@click.option(
    "--volume", multiple=True, metavar="NAME:SIZE",
    help="Create this volume, or extend it to this size. Can be given more than once.",
)  # fmt: skip
@click.option(
    "--nbd", metavar="unix:PATH|tcp:HOST:PORT|none",
    help="Address of the NBD server (default: unix:DATA/nbd.sock).",
)  # fmt: skip
@click.option(
    "--iscsi", metavar="[ADDRESS:PORT]", is_flag=False, flag_value="",
    help="Also export the volumes over iSCSI. The first volume uses this portal (default: "
    "127.0.0.1:3260), and the other volumes use the following ports.",
)  # fmt: skip
@click.option(
    "--run-dir", type=click.Path(path_type=Path, file_okay=False),
    help="Directory for the sockets of the iSCSI gateway (default: /run/copygate-iscsi, or a "
    "per-user directory).",
)  # fmt: skip
@click.option("--read-only", is_flag=True, help="Serve the volumes read-only.")
@plugin_options
@timeout_option("forever; for iSCSI 25, which is below the timeout of initiators")
@click.option(
    "--replicas", type=REPLICAS,
    help="Number of replicas (default: 1). Each replica has its own chunkserver process and data "
    "directory. The number is set when the cluster is created and cannot be changed.",
)  # fmt: skip
@click.option(
    "--wal-size", type=SIZE,
    help="Size of the write-ahead log of each chunkserver (default: 1G).",
)  # fmt: skip
@BACKLOG
@CHUNK_CACHE
@click.option(
    "--scrub-rate", type=SIZE,
    help="Maximum bytes per second that the scrub reads (default: 16M). 0 disables the scrub.",
)  # fmt: skip
@click.option(
    "--mds-listen", metavar="HOST:PORT",
    help="Also serve the data path of the MDS at this TCP address.",
)  # fmt: skip
@click.option(
    "--grpc-listen", metavar="HOST:PORT",
    help="Also serve the gRPC interface of the MDS at this address (default: one port above "
    "--mds-listen).",
)  # fmt: skip
@click.option(
    "--chunkserver-listen", metavar="HOST:PORT",
    help="Serve chunks at this TCP address. Additional chunkservers use the following ports.",
)  # fmt: skip
@click.option(
    "--allow-remote", is_flag=True,
    help="Allow addresses other than loopback. This removes the only protection: any client that "
    "can connect can read and write every volume.",
)  # fmt: skip
@METRICS
@GROUP
@pass_app
def up(
    app: App,
    *,
    data: Path | None,
    volume: tuple[str, ...],
    nbd: str | None,
    iscsi: str | None,
    run_dir: Path | None,
    read_only: bool,
    plugin: str | None,
    threads: int,
    timeout: str | None,
    replicas: int | None,
    wal_size: int | None,
    backlog: str,
    chunk_cache: int | None,
    scrub_rate: int | None,
    mds_listen: str | None,
    grpc_listen: str | None,
    chunkserver_listen: str | None,
    allow_remote: bool,
    metrics: str | None,
    group: str | None,
) -> None:
    """Run a single-machine cluster and serve its volumes.

    One process runs the metadata server, the chunkserver and the NBD server. With --replicas 3, the
    chunkservers run as separate processes. With --plugin, so does nbdkit. These processes are
    restarted if they crash.

    Volumes persist across restarts. Size suffixes are powers of two: 10G is 10 GiB.

    \b
    copygate up --volume vol1:10G
    copygate up --data /srv/copygate --volume a:10G --volume b:1T
    copygate up --volume vol1:10G --nbd tcp:127.0.0.1:10809
    copygate up --volume vol1:10G --iscsi
    copygate up --volume vol1:10G --replicas 3
    """
    setup_log(app.log_level)
    folder = (data or default_folder()).expanduser().absolute()
    volumes = _check_volumes(volume, is_new=not (folder / "mds").exists())
    for option, address in (
        ("--mds-listen", mds_listen),
        ("--grpc-listen", grpc_listen),
        ("--chunkserver-listen", chunkserver_listen),
    ):
        if address is not None:
            parse_listen(address, option, allow_remote=allow_remote)
    if replicas is not None and chunkserver_listen is not None:
        chunkservers.addresses(chunkserver_listen, replicas)  # before a store is made
    portal = None if iscsi is None else _check_iscsi(iscsi, allow_remote)
    if nbd not in (None, "none"):
        parse_nbd(nbd, "--nbd", allow_remote=allow_remote)
    plan = Plan(
        folder=make_folder(folder, "the data directory"),
        volumes=volumes,
        nbd=None if nbd == "none" else nbd or "",
        iscsi=portal,
        run_folder=run_dir,
        read_only=read_only,
        plugin=plugin,
        threads=threads,
        timeout=timeout,
        replicas=replicas,
        wal_bytes=wal_size or 0,
        backlog=backlog,
        chunk_cache_bytes=chunk_cache or 0,
        scrub_rate=scrub_rate,
        mds_listen=mds_listen,
        grpc_listen=grpc_listen,
        chunkserver_listen=chunkserver_listen,
        allow_remote=allow_remote,
        group=group,
        metrics=metrics_endpoint(metrics),
    )
    with exclusive(plan.folder, "the data directory"):
        run_daemon(lambda stopper: run(app, plan, stopper))
