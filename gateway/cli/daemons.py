# SPDX-License-Identifier: BSD-3-Clause
"""`copygate chunkserver`: the daemon of one disk, in its own process."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from pathlib import Path
from typing import Any

import click

from gateway.cli.app import (
    PERIOD,
    SIZE,
    App,
    pass_app,
    setup_log,
)
from gateway.daemon.folder import make_folder
from gateway.daemon.lifecycle import Stopper, run_daemon, stop_with_parent
from gateway.daemon.run_folder import chunkserver_socket, find_store, run_folder
from gateway.rpc.endpoint import Endpoint, parse_endpoint, parse_listen

log = logging.getLogger("gateway.cli")

POLL_S = 0.5
REMOTE_HELP = (
    "Allow addresses other than loopback. Gives up the only protection that there is: whoever "
    "reaches them may read and write every volume."
)

REACHED = "whoever reaches {} may read, change and delete every volume"

GROUP = click.option(
    "--group", metavar="NAME", help="Users of this group may use the store as its own user does."
)

METRICS = click.option(
    "--metrics", metavar="HOST:PORT|unix:PATH",
    help="Serve metrics for Prometheus there, over HTTP. Whoever reaches it learns the names of "
    "volumes and machines, and how busy they are.",
)  # fmt: skip

BACKLOG = click.option(
    "--backlog", type=click.Choice(["auto", "always", "never"]), default="auto", show_default=True,
    help="Whether short overwrites stay in the log until a checkpoint, and not in the page cache. "
    "auto: those of 4 KiB, when there are many, the disk is quick, and nobody reads them.",
)  # fmt: skip


def _enough_for_chunks(_: click.Context, _option: click.Parameter, size: int | None) -> int | None:
    if size is not None and size < 1 << 20:
        raise click.BadParameter(f"{size} bytes are too few: give 1M or more, such as 2G")
    return size


CHUNK_CACHE = click.option(
    "--chunk-cache", type=SIZE, callback=_enough_for_chunks,
    help="Memory that a chunkserver may take for the metadata of chunks in use: 1.4G for each T "
    "that clients read and write at random (default: a 32nd of the machine's, 96M to 4G).",
)  # fmt: skip

REPLICAS = click.IntRange(1, 7)

# As people call them -> as the engine does.
BACKENDS = {"auto": "auto", "io_uring": "uring", "epoll": "epoll"}


@click.command("chunkserver")
@click.option("--data", type=click.Path(path_type=Path), required=True, help="Folder of chunks.")
@click.option(
    "--listen", metavar="HOST:PORT|unix:PATH",
    help="Where chunks are served (default: a unix socket for this user on this machine).",
)  # fmt: skip
@click.option("--advertise", metavar="IP:PORT", help="Where clients reach it, if elsewhere.")
@click.option("--zone", help="Failure domain, such as a rack (default: the address's host).")
@click.option("--pool", help="Whose copysets it has (default: as the topology says, or default).")
@click.option("--server", metavar="NAME", help="Its machine (default: the address's host).")
@click.option("--wal-size", type=SIZE, help="Write-ahead log (default 1G).")
@BACKLOG
@CHUNK_CACHE
@click.option("--memory", type=SIZE, help="Buffers of requests in flight (default 64M).")
@click.option("--reserve", type=SIZE, help="Free space that is kept back (default 64M).")
@click.option("--inflight-max", type=click.IntRange(1), help="Requests at once (default 5000).")
@click.option(
    "--scrub-rate", type=SIZE,
    help="Bytes per second that the scrub reads at most (default 16M); 0: no scrub.",
)  # fmt: skip
@click.option(
    "--scrub-period", type=PERIOD, metavar="TIME",
    help="From one pass of the scrub to the next, such as 12h or 7d (the default).",
)  # fmt: skip
@click.option(
    "--copy-rate", type=SIZE,
    help="Bytes per second that replicas are copied with at most (default 100M).",
)  # fmt: skip
@click.option(
    "--backend", type=click.Choice(list(BACKENDS)), default="auto",
    show_default=True, help="How it talks to the kernel.",
)  # fmt: skip
@click.option("--allow-remote", is_flag=True, help=REMOTE_HELP)
@METRICS
@GROUP
@click.option(
    "--child", is_flag=True, hidden=True,
    help="Of copygate up: end when standard input does.",
)  # fmt: skip
@click.option("--pidfile", hidden=True, help="Of copygate up, which writes it.")
@pass_app
def chunkserver(
    app: App,
    *,
    data: Path,
    listen: str | None,
    advertise: str | None,
    zone: str | None,
    pool: str | None,
    server: str | None,
    wal_size: int | None,
    backlog: str,
    chunk_cache: int | None,
    memory: int | None,
    reserve: int | None,
    inflight_max: int | None,
    scrub_rate: int | None,
    scrub_period: int | None,
    copy_rate: int | None,
    backend: str,
    allow_remote: bool,
    metrics: str | None,
    group: str | None,
    child: bool,
    pidfile: str | None,
) -> None:
    """Serve the chunks of one disk, the folder --data, and join the cluster of --mds-grpc.

    The MDS decides which chunks it has. Replicas of one chunk are in different zones: give each
    chunkserver of a machine, or of a rack, the same --zone.
    """
    del pidfile  # only to be found by it
    setup_log(app.log_level)
    for address in listen.split(",") if listen else ():
        parse_listen(address, "--listen", allow_remote=allow_remote)
    if advertise is not None:
        parse_endpoint(advertise, "--advertise")
    metrics_at = metrics_endpoint(metrics)
    folder = make_folder(data, "the chunkserver's folder")

    async def run(stopper: Stopper) -> None:
        if child:
            stop_with_parent(stopper)
        from gateway.chunkserver.host import (  # noqa: PLC0415
            SCRUB_PERIOD_S,
            SCRUB_RATE,
            Host,
            Settings,
            open_engine,
        )
        from gateway.daemon.metrics import Page, reached, serving  # noqa: PLC0415

        async with contextlib.AsyncExitStack() as stack:
            where = listen
            if where is None:
                where = chunkserver_socket(stack.enter_context(run_folder(folder, group)))
            page = Page()
            bound = await stack.enter_async_context(serving(metrics_at, page))
            settings = Settings(
                folder=folder,
                listen=where,
                mds_grpc=await _mds_grpc(app),
                advertise=advertise,
                zone=zone,
                server=server,
                pool=pool,
                wal_bytes=wal_size or 0,
                backlog=backlog,
                chunk_cache_bytes=chunk_cache or 0,
                memory_bytes=memory or 0,
                inflight_max=inflight_max or 0,
                reserve_bytes=reserve or 0,
                scrub_rate=SCRUB_RATE if scrub_rate is None else scrub_rate,
                scrub_period_s=scrub_period or SCRUB_PERIOD_S,
                copy_rate=copy_rate or 0,
                backend=BACKENDS[backend],
                log_level=app.log_level,
                group=group,
                metrics=reached(bound),
            )
            opened = await asyncio.to_thread(open_engine, settings)
            page.add("chunkserver", lambda: asyncio.to_thread(opened.metrics))
            host = Host(settings, opened)
            stack.push_async_callback(host.stop)
            await host.start()
            ready = {"chunkserver": host.address, "id": host.id, "pid": os.getpid()}
            app.emit(ready, lambda: _tell(ready))
            await stopper.wait()

    run_daemon(run)  # the engine holds the folder's lock itself


def metrics_endpoint(text: str | None) -> Endpoint | None:
    """Reads --metrics."""
    return None if text is None else parse_endpoint(text, "--metrics", any_port=True)


def _tell(ready: dict[str, Any]) -> None:
    click.echo(f"chunkserver {ready['id']} ready at {ready['chunkserver']}")
    if not ready["chunkserver"].startswith("unix:"):
        click.echo(f"  {REACHED.format(ready['chunkserver'])}")


async def _mds_grpc(app: App) -> str:
    """Where the MDS is; without --mds that of this machine is waited for."""
    told = False
    while app.given_mds is None and app.mds_grpc is None and find_store() is None:
        if not told:
            log.info("no metadata server runs on this machine yet: waiting (or give --mds)")
            told = True
        await asyncio.sleep(POLL_S)
    return app.grpc_address
