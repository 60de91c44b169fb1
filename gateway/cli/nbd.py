# SPDX-License-Identifier: BSD-3-Clause
"""`copygate nbd serve`: volumes over NBD, by the core's own server or by nbdkit."""

import socket
from pathlib import Path

import click

from gateway.cli.app import VOLUME, App, pass_app, timeout_option
from gateway.cli.daemons import METRICS, metrics_endpoint
from gateway.cli.nbd_tls import tls_options
from gateway.cli.nbdkit import plugin_options
from gateway.errors import InvalidArgumentError
lazy from gateway.daemon.lifecycle import run_daemon, take_notify_socket, tell_ready
lazy from gateway.daemon.run_folder import for_user_and_group, user_socket
lazy from gateway.nbd import host, nbdkit
lazy from gateway.nbd.nbdkit import Export, exec_nbdkit, nbd_uri, parse_nbd
lazy from gateway.nbd.tls import Tls
lazy from gateway.nbd.upgrade import has_predecessor, hold_requests, request_upgrade
lazy from gateway.rpc.endpoint import Endpoint
lazy from gateway.security import identity as identities


@click.group()
def nbd() -> None:
    """Serve volumes over NBD."""


@nbd.command("serve")
@click.argument("volume", type=VOLUME, required=False)
@click.option(
    "--listen", metavar="unix:PATH|tcp:HOST:PORT",
    help="Address to listen at (default: a Unix socket in the runtime directory; its path is "
    "printed). Only this user and --group can open a Unix socket. A loopback port admits "
    "root, this user and the users of the cluster's Unix sockets.",
)  # fmt: skip
@click.option("--read-only", is_flag=True, help="Serve read-only. No other client is fenced.")
@click.option(
    "--default", metavar="NAME",
    help="Without VOLUME: volume to serve to clients that give no export name.",
)  # fmt: skip
@click.option(
    "--shared", is_flag=True,
    help="Write without taking over the volume. Several clients can then write concurrently, as "
    "in CurveBS.",
)  # fmt: skip
@plugin_options
@timeout_option("forever")
@click.option(
    "--allow-remote", is_flag=True,
    help="Admit other machines and all local users without TLS. Any client that can connect can "
    "read and write the volume.",
)  # fmt: skip
@tls_options()
@click.option(
    "--audit-log", metavar="FILE", type=click.Path(dir_okay=False, path_type=Path),
    help="With TLS: append refusals and opened volumes to this file (default: the server's log).",
)  # fmt: skip
@METRICS
@click.option(
    "--group", metavar="NAME",
    help="Allow the users of this group to open the Unix socket.",
)  # fmt: skip
@pass_app
def serve(
    app: App,
    *,
    volume: str | None,
    listen: str | None,
    read_only: bool,
    default: str | None,
    shared: bool,
    plugin: str | None,
    threads: int,
    timeout: str | None,
    allow_remote: bool,
    tls: bool,
    tls_certificates: Path | None,
    tls_psk: Path | None,
    audit_log: Path | None,
    metrics: str | None,
    group: str | None,
) -> None:
    """Run an NBD server for one volume or for all volumes.

    Without VOLUME, the export name selects the volume. The server opens a volume when a client
    connects, and runs until it receives a signal.

    A second server that writes to the same volume takes it over. Writes of the first server are
    then refused. With --plugin, nbdkit replaces this process.
    """
    chosen = Tls.chosen(app, tls, tls_certificates, tls_psk, plugin=plugin)
    if audit_log is not None and chosen is None:
        raise InvalidArgumentError(
            "--audit-log requires a --tls option", hint="without TLS, clients have no identity"
        )
    endpoint = _endpoint(volume, listen, allow_remote=allow_remote or chosen is not None)
    identity = identities.find(app.identity, "gateway")
    if identity is not None:
        app.identity = str(identity.directory)
    export = Export(
        mds=app.mds,
        owner=app.owner,
        volume=volume,
        default=default,
        read_only=read_only,
        shared=shared,
        plugin=plugin or "c",
        threads=threads,
        password_file=app.root_password_file,
        timeout=timeout,
        metrics=metrics_endpoint(metrics),
        identity=app.identity,
        mds_grpc=app.mds_grpc,
        allow_remote=allow_remote,
    )
    if plugin is None:
        _serve_here(app, export, endpoint, group, chosen, audit_log=audit_log)
        return
    export.command()  # what is missing is said before anything is bound
    sock, _ = _bind(app, export, endpoint, group)
    tell_ready(take_notify_socket())  # from here on clients can connect, and wait
    exec_nbdkit(export, sock)


def _bind(
    app: App, export: Export, endpoint: Endpoint, group: str | None, tls: Tls | None = None
) -> tuple[socket.socket, Endpoint]:
    """Checks the volume, binds the socket, and says where it is."""
    volume = export.volume
    if volume is not None:
        _check(app, volume)
    sock, bound = nbdkit.listen(endpoint)
    for_user_and_group(bound, group)
    uri = nbd_uri(bound, volume or "", tls=tls is not None)
    is_open = export.allow_remote and not (tls or bound.is_unix)
    app.emit(
        {"uri": uri, "volume": volume, "read_only": export.read_only},
        lambda: _tell(uri, volume, bound if is_open else None),
    )
    return sock, bound


def _serve_here(
    app: App,
    export: Export,
    endpoint: Endpoint,
    group: str | None,
    tls: Tls | None,
    *,
    audit_log: Path | None,
) -> None:
    hold_requests()  # from here on clients, and who asks for an upgrade, find us
    sock = None
    if not has_predecessor():
        sock, endpoint = _bind(app, export, endpoint, group, tls)
    run_daemon(
        lambda stopper: host.serve(
            app,
            export,
            sock,
            endpoint,
            stopper,
            log_level=app.log_level,
            tls=tls,
            audit_log=audit_log,
        )
    )


@nbd.command("upgrade")
@click.argument("volume", type=VOLUME, required=False)
@click.option(
    "--listen", metavar="unix:PATH|tcp:HOST:PORT",
    help="Address of the running server, as given to `copygate nbd serve`.",
)  # fmt: skip
@pass_app
def upgrade(app: App, *, volume: str | None, listen: str | None) -> None:
    """Upgrade a running NBD server to the installed version.

    The new process takes over the socket, the client connections and the volumes of `copygate nbd
    serve`. Clients see a short pause. If the takeover fails, the old process continues to serve.
    """
    endpoint = _endpoint(volume, listen, allow_remote=True)
    old, new = request_upgrade(endpoint)
    app.emit(
        {"socket": str(endpoint), "old_pid": old, "pid": new},
        lambda: click.echo(f"process {new} has taken over from process {old}"),
    )


def _endpoint(volume: str | None, listen: str | None, *, allow_remote: bool) -> Endpoint:
    if listen is None:
        return user_socket(f"nbd-{(volume or 'all').strip('/')}")
    return parse_nbd(listen, "--listen", allow_remote=allow_remote)


def _tell(uri: str, volume: str | None, unprotected: Endpoint | None) -> None:
    what = volume or "all volumes"
    click.echo(f"serving {what} at {uri}")
    if unprotected is not None:
        click.echo(f"  any client that can connect to {unprotected} can read and write {what}")


def _check(app: App, volume: str) -> None:
    """Raises what is wrong with a volume, or its MDS: nbdkit knows one exit status."""
    with app.core(errors_only=True) as client, client.open_volume(volume, read_only=True):
        pass
