# SPDX-License-Identifier: BSD-3-Clause
"""`copygate csi`: the Container Storage Interface driver."""

import socket
from pathlib import Path

import click

from gateway.cli.app import App, pass_app
from gateway.cli.csi_attachments import attachment
from gateway.errors import InvalidArgumentError
lazy from gateway.attach.device import Way
lazy from gateway.csi import driver
lazy from gateway.csi.driver import Role
lazy from gateway.csi.shared_mounts import serve
lazy from gateway.daemon.lifecycle import run_daemon
lazy from gateway.nbd.nbdkit import parse_nbd
lazy from gateway.rpc.endpoint import Endpoint, parse_endpoint

READY_FILE = click.option(
    "--ready-file", type=click.Path(path_type=Path, dir_okay=False),
    help="Create this empty file once the process is ready to work, for a startup probe.",
)  # fmt: skip


@click.group("csi", invoke_without_command=True, commands=[attachment])
@click.option(
    "--endpoint", metavar="unix:PATH", envvar="CSI_ENDPOINT",
    help="Unix socket to serve at (default: the value of CSI_ENDPOINT).",
)  # fmt: skip
@click.option(
    "--role", type=click.Choice(["all", "controller", "node"]), default="all",
    help="Services to run. The node service requires root (default: all).",
)  # fmt: skip
@click.option(
    "--driver-name", metavar="NAME", default="csi.copygate.io",
    help="Name under which Kubernetes knows the driver (default: csi.copygate.io).",
)  # fmt: skip
@click.option(
    "--directory", metavar="PATH", default="kubernetes",
    help="Directory of the cluster that holds the volumes. It must be the same for the controller "
    "and all nodes (default: kubernetes).",
)  # fmt: skip
@click.option(
    "--recycle-bin", is_flag=True,
    help="Controller: move deleted volumes to the recycle bin instead of freeing their space.",
)  # fmt: skip
@click.option(
    "--identity-secret", metavar="NAME",
    help="Controller: store renewed certificates in this Secret, which is mounted at --identity.",
)  # fmt: skip
@click.option("--node-id", metavar="NAME", help="Node: its unique name (default: the host name).")
@click.option(
    "--by", type=click.Choice(["nbd", "ublk"]), default="nbd",
    help="Node: driver of new block devices (default: nbd).",
)  # fmt: skip
@click.option(
    "--nbd-server", metavar="unix:PATH|tcp:HOST:PORT",
    help="Node: address of `copygate nbd serve` for all volumes. Each node needs its own server "
    "(default: the server on this machine).",
)  # fmt: skip
@click.option(
    "--state-dir", type=click.Path(path_type=Path, file_okay=False), default="/run/copygate-csi",
    help="Node: directory for the records of staged volumes. It must outlive the driver (default: "
    "/run/copygate-csi).",
)  # fmt: skip
@click.option(
    "--host-init", type=click.Path(path_type=Path, file_okay=False, exists=True),
    help="Node: where the host's /proc/1 is mounted. If the driver stops because the host shuts "
    "down, it then disconnects the remaining devices, so that the shutdown does not hang.",
)  # fmt: skip
@READY_FILE
@pass_app
def csi(
    app: App,
    *,
    endpoint: str | None,
    role: Role,
    driver_name: str,
    directory: str,
    recycle_bin: bool,
    identity_secret: str | None,
    node_id: str | None,
    by: Way,
    nbd_server: str | None,
    state_dir: Path,
    host_init: Path | None,
    ready_file: Path | None,
) -> None:
    """Run the CSI driver for Kubernetes, or manage it.

    The driver creates, expands, snapshots and mounts volumes on request. The Helm chart runs it as
    a controller and on every node; see `copygate manual kubernetes`. Mounted volumes stay
    mounted when the driver stops.
    """
    if click.get_current_context().invoked_subcommand is not None:
        return
    if endpoint is None:
        raise click.UsageError("Missing option '--endpoint'.")
    server = parse_nbd(nbd_server, "--nbd-server", allow_remote=True) if nbd_server else None
    settings = driver.Settings(
        endpoint=_socket(endpoint),
        role=role,
        driver_name=driver_name,
        directory=directory,
        recycle_bin=recycle_bin,
        identity_secret=identity_secret,
        node_id=socket.gethostname() if node_id is None else node_id,
        by=by,
        nbd_server=server,
        state_dir=state_dir,
        ready_file=ready_file,
        host_init=host_init,
    )
    run_daemon(lambda stopper: driver.serve(app, settings, stopper))


@csi.command("mounts")
@click.option(
    "--state-dir", type=click.Path(path_type=Path, file_okay=False),
    help="The state directory of the node's driver (default: /run/copygate-csi).",
)  # fmt: skip
@READY_FILE
@pass_app
def mounts(app: App, *, state_dir: Path | None, ready_file: Path | None) -> None:
    """Serve the mounts of a node's ReadWriteMany claims.

    The Helm chart runs it apart from the driver, so that the driver can restart; see
    `copygate manual kubernetes-shared`. It requires root. Its mounts end when it stops.
    """
    context = click.get_current_context()
    of_group = (context.parent or context).params
    state, ready = state_dir or of_group["state_dir"], ready_file or of_group["ready_file"]
    run_daemon(lambda stopper: serve(app, state, ready, app.log_level, stopper))


def _socket(text: str) -> Endpoint:
    """Accepts the URL form of Kubernetes, and a bare path."""
    if not text.startswith(("unix:", "/")):
        raise InvalidArgumentError(
            f"--endpoint must be a Unix socket, not {text!r}",
            hint="CSI has no authentication; use an address such as unix:///csi/csi.sock",
        )
    path = text.removeprefix("unix:").removeprefix("//")
    return parse_endpoint(f"unix:{path}", "--endpoint")
