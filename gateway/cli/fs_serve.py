# SPDX-License-Identifier: BSD-3-Clause
"""`copygate fs serve`: the metadata service of file systems."""

from pathlib import Path
from typing import Any

import click

from gateway.cli import etcd_options
from gateway.cli.app import PERIOD, SIZE, App, pass_app, setup_log
from gateway.cli.daemons import GROUP, METRICS, REMOTE_HELP, metrics_endpoint
from gateway.volumes.attributes import FS_DEFAULT
lazy from gateway.daemon.folder import make_folder
lazy from gateway.daemon.lifecycle import Stopper, run_daemon, stop_with_parent
lazy from gateway.fs import metadata, registry
lazy from gateway.fs.service import addresses, server

LEASE_MIN_S, LEASE_MAX_S = 2, 86_400


@click.command("serve")
@click.option(
    "--data", type=click.Path(path_type=Path), required=True,
    help="Data directory of the service.",
)  # fmt: skip
@click.option(
    "--service", metavar="NAME", default=FS_DEFAULT, show_default=True,
    help="Name of the service. Each name has its own leader, standbys and file systems.",
)  # fmt: skip
@click.option(
    "--listen", metavar="HOST:PORT",
    help="Also serve mounts at this address. By default, only this user on this machine can "
    "connect.",
)  # fmt: skip
@click.option(
    "--advertise", metavar="HOST:PORT",
    help="Address that mounts connect to (default: --listen). Required with --listen 0.0.0.0.",
)  # fmt: skip
@click.option(
    "--etcd", metavar="URL[,URL...]",
    help="Share the metadata with standby services through etcd. The directory --data then holds "
    "a copy.",
)  # fmt: skip
@click.option(
    "--etcd-prefix", metavar="TEXT", default="copygate-fs", show_default=True,
    help="Prefix of the keys in etcd. It must differ from that of the MDS. A named service "
    "appends .NAME.",
)  # fmt: skip
@click.option(
    "--etcd-quota", type=SIZE, metavar="SIZE",
    help="The quota of etcd, if its /metrics cannot be read, or a lower one. File systems stop "
    "growing at 80% of it.",
)  # fmt: skip
@etcd_options.connection_options
@click.option(
    "--lease", type=PERIOD, metavar="TIME", default="2min", show_default=True,
    help="Time without contact after which a mount loses its locks and unwritten data.",
)  # fmt: skip
@click.option(
    "--replace", is_flag=True,
    help="Start with empty metadata although the cluster knows another service, whose metadata "
    "was lost.",
)  # fmt: skip
@click.option(
    "--accept-old-copy", is_flag=True,
    help="Start although the metadata is an outdated copy. Later changes are lost, and all mounts "
    "have to be mounted again.",
)  # fmt: skip
@click.option(
    "--restore", type=etcd_options.FILE,
    help="Start with this backup from `copygate mds backup`, as with --accept-old-copy. The "
    "directory --data and the prefix in etcd must be empty.",
)  # fmt: skip
@click.option("--allow-remote", is_flag=True, help=REMOTE_HELP)
@click.option("--child", is_flag=True, hidden=True)
@METRICS
@GROUP
@pass_app
def serve(
    app: App,
    *,
    data: Path,
    service: str,
    listen: str | None,
    advertise: str | None,
    lease: int,
    replace: bool,
    accept_old_copy: bool,
    allow_remote: bool,
    child: bool,
    metrics: str | None,
    group: str | None,
    restore: Path | None = None,
    **etcd: Any,
) -> None:
    """Run the metadata service of file systems.

    The service registers its address with the MDS. With --etcd, several processes can run it, and a
    standby takes over when the leader fails. With --service, several services share the cluster's
    file systems. `copygate up` starts its own service when the first file system is created.
    """
    setup_log(app.log_level)
    if not LEASE_MIN_S <= lease <= LEASE_MAX_S:
        raise click.BadParameter("it must be between 2s and 1d", param_hint="--lease")
    if replace and restore is not None:
        raise click.UsageError("--replace cannot be combined with --restore")
    port = addresses.choose(listen, advertise, app.identity, allow_remote=allow_remote)
    settings = server.Settings(
        service=registry.checked_name(service, "service"),
        data=make_folder(data.expanduser().absolute(), "the data directory"),
        listen=port.listen,
        advertise=port.advertise,
        identity=port.identity,
        etcd=etcd_options.config_of(etcd),
        etcd_prefix=etcd["etcd_prefix"],
        etcd_quota=etcd.get("etcd_quota") or 0,
        lease_s=lease,
        replace=replace,
        accept_old_copy=accept_old_copy or restore is not None,
        group=group,
        metrics=metrics_endpoint(metrics),
    )
    if restore is not None:
        metadata.restore(restore, settings)

    async def run(stopper: Stopper) -> None:
        if child:
            stop_with_parent(stopper)
        async with server.running(app, settings) as running:
            text = f"file metadata service ready at {' and '.join(running.addresses)}"
            app.emit({"addresses": running.addresses}, lambda: click.echo(text))
            await stopper.wait()

    run_daemon(run, use_uvloop=True)  # the store holds its directory
