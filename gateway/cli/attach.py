# SPDX-License-Identifier: BSD-3-Clause
"""`copygate attach`, `detach` and `attached`: volumes as block devices of this machine."""

import sys
from pathlib import Path

import click

from gateway.attach.request import WAYS, Request
from gateway.cli.app import VOLUME, App, TimeoutType, pass_app, table
from gateway.units import format_size
lazy from gateway.attach import manager
lazy from gateway.attach.device import Way
lazy from gateway.attach.foreground import run
lazy from gateway.nbd.tls import Tls


@click.command("attach")
@click.argument("volume", type=VOLUME)
@click.option(
    "--by", type=click.Choice(WAYS),
    help="Driver of the device: nbd uses an NBD server, ublk uses the kernel's ublk driver and a "
    f"dedicated process (default: {WAYS[0]}).",
)  # fmt: skip
@click.option(
    "--server", metavar="unix:PATH|tcp:HOST:PORT",
    help="Address of the NBD server (default: the server on this machine that exports the "
    "volume).",
)  # fmt: skip
@click.option("--tls", is_flag=True, help="Connect to --server with TLS and the cluster identity.")
@click.option(
    "--tls-certificates", metavar="DIR", type=click.Path(path_type=Path),
    help="Connect to --server with TLS. DIR contains ca-cert.pem, client-cert.pem and "
    "client-key.pem.",
)  # fmt: skip
@click.option(
    "--tls-psk", metavar="FILE", type=click.Path(path_type=Path),
    help="Connect to --server with TLS and a pre-shared key. FILE has lines of USER:HEXKEY.",
)  # fmt: skip
@click.option("--tls-user", metavar="USER", help="With --tls-psk: which of several keys to use.")
@click.option("--read-only", is_flag=True, help="Create a read-only device.")
@click.option(
    "--timeout", type=TimeoutType(), default="forever", metavar="SECONDS|forever",
    help="How long requests wait for an unreachable server before they fail (default: forever).",
)  # fmt: skip
@click.option(
    "--foreground", is_flag=True,
    help="Wait for the server, then stay in the foreground and monitor the device. Use this under "
    "a service manager.",
)  # fmt: skip
@pass_app
def attach_command(
    app: App,
    *,
    volume: str,
    by: Way | None,
    server: str | None,
    tls: bool,
    tls_certificates: Path | None,
    tls_psk: Path | None,
    tls_user: str | None,
    read_only: bool,
    timeout: str,
    foreground: bool,
) -> None:
    """Attach a volume as a local block device.

    The device is /dev/copygate/VOLUME. If the process that serves the device restarts or crashes,
    I/O to the device waits. A volume that is already attached stays attached.
    """
    timeout_s = None if timeout == "forever" else int(timeout)
    if foreground:
        request = Request.checked(
            volume, by=by, server=server, read_only=read_only, timeout_s=timeout_s,
            log_level=app.log_level,
            tls=Tls.chosen(app, tls, tls_certificates, tls_psk, side="client", user=tls_user),
        )  # fmt: skip
        run(app, request, lambda attached: _tell(app, attached))
        return
    attached = manager.attach(
        app, volume, by=by, server=server, read_only=read_only, timeout_s=timeout_s,
        log_level=app.log_level, tls=tls, tls_certificates=tls_certificates, tls_psk=tls_psk,
        tls_user=tls_user,
    )  # fmt: skip
    _tell(app, attached)


def _tell(app: App, attached: manager.Attached) -> None:
    app.emit(attached, lambda: click.echo(str(attached.path)))
    sys.stdout.flush()


@click.command("detach")
@click.argument("volume", type=VOLUME)
@click.option(
    "--force", is_flag=True,
    help="Detach even if the device is in use or its server is unreachable. Data that has not "
    "been written yet is lost.",
)  # fmt: skip
@pass_app
def detach_command(app: App, *, volume: str, force: bool) -> None:
    """Detach the block device of a volume.

    The command refuses a device that is in use, unless --force is given.
    """
    detached = manager.detach(volume, force=force)
    app.emit(detached, lambda: _tell_detached(detached))


def _tell_detached(detached: manager.Detached) -> None:
    state = "detached" if detached.was_attached else "not attached"
    click.echo(f"volume {detached.volume} is {state}")
    if detached.still_used:
        click.echo(
            "  the device fails all requests and remains until it is no longer in use:\n"
            f"  {', '.join(detached.still_used)}"
        )


@click.command("attached")
@pass_app
def attached_command(app: App) -> None:
    """List the volumes attached as local block devices."""
    found = manager.attached()
    columns = ["VOLUME", "DEVICE", ">SIZE", "ACCESS", "MOUNTED AT", "SUPERVISOR"]
    cells = [
        (
            status.volume,
            status.device,
            format_size(status.size),
            "read-only" if status.read_only else "read-write",
            ", ".join(status.mounted_at) or "-",
            status.trouble or status.supervisor_pid or "none: attach it again",
        )
        for status in found
    ]
    app.emit(found, lambda: table(columns, cells, "no volume is attached"))
