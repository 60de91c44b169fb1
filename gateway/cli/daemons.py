# SPDX-License-Identifier: BSD-3-Clause
"""`copygate chunkserver`: the daemon of one disk, in its own process."""

import contextlib
import os
from pathlib import Path
from typing import Any

import click

from gateway.cli.app import PERIOD, SIZE, App, pass_app, setup_log
lazy from gateway.chunkserver import access, addresses
lazy from gateway.chunkserver.host import SCRUB_PERIOD_S, SCRUB_RATE, Settings
lazy from gateway.daemon.folder import make_folder
lazy from gateway.daemon.lifecycle import Stopper, run_daemon, stop_with_parent
lazy from gateway.rpc.endpoint import Endpoint, parse_endpoint, parse_listen
lazy from gateway.standalone.single_chunkserver import start

REMOTE_HELP = (
    "Allow addresses other than loopback without an identity. This removes the only protection: "
    "any client that can connect can read and write every volume."
)

REACHED = "any client of {} can read, write and delete all volumes"

GROUP = click.option(
    "--group", metavar="NAME",
    help="Give the users of this group the same access to the cluster as the user who runs it.",
)  # fmt: skip

METRICS = click.option(
    "--metrics", metavar="HOST:PORT|unix:PATH",
    help="Serve Prometheus metrics over HTTP at this address. Any client that can connect can see "
    "the names and the load of volumes and machines.",
)  # fmt: skip

BACKLOG = click.option(
    "--backlog", type=click.Choice(["auto", "always", "never"]), default="auto", show_default=True,
    help="When to defer small overwrites: they stay in the log until a checkpoint and do not "
    "enter the page cache. Under load on a fast disk, auto writes a block's first "
    "overwrite directly, and defers repeated or sequential 4 KiB overwrites that no client "
    "reads. never sends all small writes through the page cache.",
)  # fmt: skip
FAIR_ADMISSION = click.option(
    "--fair-admission/--no-fair-admission", default=True,
    help="Whether to slow busy volumes down while other volumes use the disk (default: yes).",
)  # fmt: skip


def _enough_for_chunks(_: click.Context, _option: click.Parameter, size: int | None) -> int | None:
    if size is not None and size < 1 << 20:
        raise click.BadParameter(f"{size} bytes is too small: use 1M or more, such as 2G")
    return size


CHUNK_CACHE = click.option(
    "--chunk-cache", type=SIZE, callback=_enough_for_chunks,
    help="Memory limit of a chunkserver for the metadata of chunks in use. Allow 1.4G per TiB "
    "that clients read and write at random (default: 1/32 of the machine's memory, between "
    "96M and 4G).",
)  # fmt: skip

REPLICAS = click.IntRange(1, 7)

# As people call them -> as the engine does.
BACKENDS = {"auto": "auto", "io_uring": "uring", "epoll": "epoll"}


@click.command("chunkserver")
@click.option(
    "--data", type=click.Path(path_type=Path), required=True,
    help="Data directory of the chunkserver.",
)  # fmt: skip
@click.option(
    "--listen", metavar="HOST:PORT|unix:PATH",
    help="Address at which to serve chunks (default: a Unix socket for this user on this "
    "machine).",
)  # fmt: skip
@click.option(
    "--advertise", metavar="HOST:PORT",
    help="Address that clients connect to, if it differs from --listen. Required if --listen is "
    "0.0.0.0 or [::]. A host name is resolved when the chunkserver starts.",
)  # fmt: skip
@click.option("--zone", help="Failure domain, such as a rack (default: the host of the address).")
@click.option(
    "--pool",
    help='Pool to join (default: the pool declared in the topology, otherwise the pool "default").',
)
@click.option(
    "--server", metavar="NAME",
    help="Name of the machine (default: the host of the address).",
)  # fmt: skip
@click.option("--wal-size", type=SIZE, help="Size of the write-ahead log (default: 1G).")
@BACKLOG
@CHUNK_CACHE
@FAIR_ADMISSION
@click.option("--memory", type=SIZE, help="Buffer memory for requests in flight (default: 64M).")
@click.option("--reserve", type=SIZE, help="Free disk space to keep in reserve (default: 64M).")
@click.option(
    "--inflight-max", type=click.IntRange(1),
    help="Maximum number of requests in flight (default: 5000).",
)  # fmt: skip
@click.option(
    "--scrub-rate", type=SIZE,
    help="Maximum bytes per second that the scrub reads (default: 16M). 0 disables the scrub.",
)  # fmt: skip
@click.option(
    "--scrub-period", type=PERIOD, metavar="TIME",
    help="Interval between scrub passes, for example 12h (default: 7d).",
)  # fmt: skip
@click.option(
    "--copy-rate", type=SIZE,
    help="Maximum bytes per second for copying replicas (default: 100M).",
)  # fmt: skip
@click.option(
    "--backend", type=click.Choice(list(BACKENDS)), default="auto", show_default=True,
    help="Kernel interface to use for I/O.",
)  # fmt: skip
@click.option("--allow-remote", is_flag=True, help=REMOTE_HELP)
@METRICS
@GROUP
@click.option(
    "--child", is_flag=True, hidden=True,
    help="Exit when standard input closes. Used by `copygate up`.",
)  # fmt: skip
@click.option("--pidfile", hidden=True, help="PID file that `copygate up` writes for this process.")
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
    fair_admission: bool = True,
) -> None:
    """Run a chunkserver for one disk.

    The chunkserver serves the chunks in the directory --data and joins the cluster at --mds-grpc.
    The MDS decides which chunks it stores. The replicas of a chunk are placed in different zones,
    so give all chunkservers of one machine or rack the same --zone.

    With an identity from `copygate join`, TCP connections use mutual TLS, and refused callers are
    recorded in the file audit.log in --data.
    """
    del pidfile  # only to be found by it
    setup_log(app.log_level)
    given = [] if listen is None else listen.split(",")
    endpoints = [parse_endpoint(address, "--listen", any_port=True) for address in given]
    identity = access.choose_identity(app.identity, endpoints)
    for address in given:
        parse_listen(address, "--listen", allow_remote=allow_remote or identity is not None)
    listen, advertise = addresses.choose(
        listen or "", advertise, app.mds_grpc or app.given_mds or ""
    )
    metrics_at = metrics_endpoint(metrics)
    folder = make_folder(data, "the chunkserver's data directory")

    async def run(stopper: Stopper) -> None:
        if child:
            stop_with_parent(stopper)
        settings = Settings(
            folder=folder,
            listen=listen,
            mds_grpc="",
            advertise=advertise,
            zone=zone,
            server=server,
            pool=pool,
            wal_bytes=wal_size or 0,
            backlog=backlog,
            fair_admission=fair_admission,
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
            identity=identity,
        )
        async with contextlib.AsyncExitStack() as stack:
            host = await start(app, settings, metrics_at, stack)
            ready = {"chunkserver": host.address, "id": host.id, "pid": os.getpid()}
            app.emit(ready, lambda: _tell(ready, is_open=not access.authenticates(identity)))
            await stopper.wait()

    run_daemon(run)  # the engine holds the folder's lock itself


def metrics_endpoint(text: str | None) -> Endpoint | None:
    """Reads --metrics."""
    return None if text is None else parse_endpoint(text, "--metrics", any_port=True)


def _tell(ready: dict[str, Any], *, is_open: bool) -> None:
    click.echo(f"chunkserver {ready['id']} ready at {ready['chunkserver']}")
    if is_open and not ready["chunkserver"].startswith("unix:"):
        click.echo(f"  {REACHED.format(ready['chunkserver'])}")
