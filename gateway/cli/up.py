# SPDX-License-Identifier: BSD-3-Clause
"""`copygate up`: a whole store in one process, which offers its volumes over NBD."""

import contextlib
import logging
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import click

from gateway.base.results import to_json
from gateway.cli.app import SIZE, App, pass_app, quiet_start, setup_log, timeout_option
from gateway.cli.daemons import (
    BACKLOG,
    CHUNK_CACHE,
    FAIR_ADMISSION,
    GROUP,
    METRICS,
    REMOTE_HELP,
    REPLICAS,
    metrics_endpoint,
)
from gateway.cli.nbd_tls import tls_options
from gateway.cli.nbdkit import plugin_options
from gateway.cli.up_ready import tell
lazy from gateway.daemon.lifecycle import Stopper, run_daemon
lazy from gateway.nbd.nbdkit import parse_nbd
lazy from gateway.nbd.tls import Tls
lazy from gateway.standalone.plan import Plan, claim, default_folder, parse_volume
lazy from gateway.standalone.servers import start

log = logging.getLogger("gateway.up")


async def run(app: App, plan: Plan, stopper: Stopper) -> None:
    """Starts everything, says so, waits for a signal, stops everything in the reverse order."""
    async with contextlib.AsyncExitStack() as stack:
        with quiet_start(app.log_level):
            ready = await start(app, replace(plan, log_level=app.log_level), stack)
        app.emit(ready, lambda: tell(to_json(ready)))
        await stopper.wait()
    log.info("stopped")


def _switch(
    *, on: str | None, off: str | None
) -> Callable[[click.Context, click.Parameter, str | None], str | None]:
    """The callback of an option that takes an address, or a boolean for `on` and `off`."""

    def callback(_ctx: click.Context, _param: click.Parameter, value: str | None) -> str | None:
        word = (value or "").strip().lower()
        if word in ("true", "yes", "on", "1"):
            return on
        return off if word in ("false", "no", "off", "0", "none") else value

    return callback


@click.command()
@click.option("--data", type=click.Path(path_type=Path), help="Directory for all data.")
@click.option(
    "--volume", multiple=True, metavar="NAME:SIZE",
    help="Create this volume if it does not exist. Can be given more than once.",
)  # fmt: skip
@click.option(
    "--nbd", metavar="unix:PATH|tcp:HOST:PORT|none", callback=_switch(on=None, off="none"),
    help="Address of the NBD server (default: unix:DATA/nbd.sock).",
)  # fmt: skip
@tls_options("nbd-")
@click.option(
    "--iscsi", metavar="[ADDRESS:PORT]", is_flag=False, flag_value="",
    callback=_switch(on="", off=None),
    help="Also export the volumes over iSCSI. The first volume uses this portal (default: "
    "127.0.0.1:3260), and the other volumes use the following ports. Existing exports keep their "
    "portals and access settings.",
)  # fmt: skip
@click.option(
    "--run-dir", type=click.Path(path_type=Path, file_okay=False),
    help="Directory for the sockets of the iSCSI gateway (default: /run/copygate-iscsi, or a "
    "per-user directory).",
)  # fmt: skip
@click.option(
    "--web", metavar="[HOST:PORT]", is_flag=False, flag_value="", callback=_switch(on="", off=None),
    help="Also serve the web page, and print a link that logs in (default: 127.0.0.1:6780). The "
    "[web] table of the configuration applies.",
)  # fmt: skip
@click.option("--read-only", is_flag=True, help="Serve the volumes read-only.")
@plugin_options
@timeout_option("forever; for iSCSI 25, or 60 for a linked volume")
@click.option(
    "--chunkserver/--no-chunkserver", default=None,
    help="Whether to store volumes in the data directory (default: as at the last start, or yes). "
    "Without a chunkserver, only Ceph images are served; see `copygate volume link`.",
)  # fmt: skip
@click.option(
    "--replicas", type=REPLICAS,
    help="Number of replicas in a new cluster (default: 1). Each replica has its own chunkserver "
    "process and data directory. To change the number later, use `copygate pool set`.",
)  # fmt: skip
@click.option(
    "--wal-size", type=SIZE,
    help="Size of the write-ahead log of each chunkserver (default: 1G).",
)  # fmt: skip
@BACKLOG
@CHUNK_CACHE
@FAIR_ADMISSION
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
    "--fs-listen", metavar="HOST:PORT",
    help="Also serve the metadata of file systems at this TCP address, for mounts on other "
    "machines.",
)  # fmt: skip
@click.option("--allow-remote", is_flag=True, help=REMOTE_HELP)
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
    fs_listen: str | None = None,
    nbd_tls: bool = False,
    nbd_tls_certificates: Path | None = None,
    nbd_tls_psk: Path | None = None,
    chunkserver: bool | None = None,
    web: str | None = None,
    fair_admission: bool = True,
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
    copygate up --iscsi --web
    copygate up --no-chunkserver --iscsi
    """
    setup_log(app.log_level)
    context = click.get_current_context(silent=True)
    configured = ((context and context.default_map) or {}).get("data")
    if configured and data and Path(configured).expanduser().absolute() != data.absolute():
        click.echo(f"warning: --data {data} overrides data = {configured!r} in [up]", err=True)
    tls = Tls.chosen(app, nbd_tls, nbd_tls_certificates, nbd_tls_psk, prefix="nbd-", plugin=plugin)
    if nbd not in (None, "none"):  # in a plan, an empty address would select the default
        parse_nbd(nbd, "--nbd", allow_remote=allow_remote or tls is not None)
    plan = Plan(
        folder=data or default_folder(),
        volumes=tuple(map(parse_volume, volume)),
        nbd=None if nbd == "none" else nbd or "",
        iscsi=iscsi,
        run_folder=run_dir,
        read_only=read_only,
        plugin=plugin,
        threads=threads,
        timeout=timeout,
        replicas=replicas,
        wal_bytes=wal_size or 0,
        backlog=backlog,
        fair_admission=fair_admission,
        chunk_cache_bytes=chunk_cache or 0,
        scrub_rate=scrub_rate,
        mds_listen=mds_listen,
        grpc_listen=grpc_listen,
        chunkserver_listen=chunkserver_listen,
        allow_remote=allow_remote,
        group=group,
        metrics=metrics_endpoint(metrics),
        fs_listen=fs_listen,
        nbd_tls=tls,
        chunkserver=chunkserver,
        web=web,
        config=click.get_current_context().meta.get("config"),
    )
    with claim(plan, app.identity) as claimed:
        run_daemon(lambda stopper: run(app, claimed, stopper))
