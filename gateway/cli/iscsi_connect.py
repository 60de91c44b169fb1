# SPDX-License-Identifier: BSD-3-Clause
"""`copygate iscsi connect-script`: prints the commands that connect an initiator to an export."""

import click

from gateway.cli.app import VOLUME, App, pass_app
lazy from gateway.api.exports import Exports


@click.command("connect-script")
@click.argument("volume", type=VOLUME)
@click.option(
    "--for", "system", type=click.Choice(["windows", "linux"]), required=True,
    help="Operating system of the initiator: windows (PowerShell) or linux (sh and open-iscsi).",
)  # fmt: skip
@click.option(
    "--address", "addresses", multiple=True, metavar="[GATEWAY=]ADDRESS[:PORT]",
    help="Connect to this IP address instead of the portals of the gateway. Required for a portal "
    "such as 0.0.0.0. GATEWAY can be omitted if the export has one gateway. Can be given more "
    "than once. With a floating address, give it only once and without GATEWAY.",
)  # fmt: skip
@click.option(
    "--chap", metavar="USER",
    help="CHAP account that the host logs in with. Required if the target has several.",
)  # fmt: skip
@pass_app
def connect_script(
    app: App, volume: str, *, system: str, addresses: tuple[str, ...], chap: str | None
) -> None:
    """Print a script that connects a host to an export.

    VOLUME is an exported volume or snapshot (VOLUME@NAME). Run the script on the initiator, as an
    administrator or as root. It logs in to every portal, makes the logins persistent and prints
    the disk. With several portals, it also configures MPIO or multipathd. With a floating address,
    it raises the time that the initiator waits for the portal.

    The script contains no CHAP secret and prompts for it. It never formats the disk, and it is
    safe to run again. See `copygate manual windows` and `copygate manual iscsi`.

    \b
    copygate iscsi connect-script vol1 --for windows > connect.ps1
    copygate iscsi connect-script vol1 --for linux > connect.sh
    """
    result = Exports(app).connect_script(volume, system, addresses=addresses, chap_user=chap)

    def show() -> None:
        click.echo(result.script, nl=False)
        for note in result.notes:
            click.echo(f"Note: {note}", err=True)

    app.emit(result, show)
