# SPDX-License-Identifier: BSD-3-Clause
"""The commands of `copygate machine` that change one, and `cluster replace-secrets`."""

from functools import partial
from pathlib import Path

import click

from gateway.cli import setup_operations as shared
from gateway.cli.app import App, pass_app
lazy from gateway.setup import run
lazy from gateway.setup.model import Request
lazy from gateway.setup.reset import plan as reset_plan
lazy from gateway.setup.restart import plan as restart_plan


@click.command()
@pass_app
def token(app: App) -> None:
    """Print a token for a new or replacing machine.

    Run this on a server. The token is valid for an hour, and gives full access to the cluster.
    """
    shared.print_token(app)


@click.command()
@click.argument("name", metavar="MACHINE", type=shared.WORD)
@shared.disks_option
@shared.witness_option
@shared.address_option
@shared.second_address_option
@shared.token_option
@shared.mount_check_option
@shared.yes_option
@shared.dry_run_option
@pass_app
def replace(
    app: App,
    *,
    name: str,
    disks: tuple[str, ...],
    address: str | None,
    token_file: Path | None,
    no_mount_check: bool,
    yes: bool,
    dry_run: bool,
    witness: bool = False,
    second_address: str | None = None,
) -> None:
    """Replace a dead machine with this one.

    Turn MACHINE off for good, and get a token with `copygate machine token` on a server. Name empty
    disks, or all of the old machine's, which then copy only what they have missed.

    \b
    copygate machine replace node1 --disk /mnt/d1 --disk /mnt/d2
    copygate machine replace node3 --witness
    """
    if witness and disks:
        raise click.UsageError("--witness takes no --disk")
    request = Request(
        shared.resolved(disks),
        address,
        join=True,
        replace=name,
        check_mounts=not no_mount_check,
        witness=witness,
        second_address=second_address,
    )
    shared.set_up(app, request, token_file, yes=yes, dry_run=dry_run)


@click.command()
@click.argument("name", metavar="MACHINE", type=shared.WORD)
@shared.dry_run_option
@pass_app
def remove(app: App, name: str, dry_run: bool) -> None:
    """Move a machine's data away, and remove the machine.

    Run this on a server. Once there are three servers, those can only be replaced.
    """
    shared.set_up(app, Request(remove=name), dry_run=dry_run)


@click.command("set-address")
@click.argument("address", metavar="IP", type=shared.WORD)
@shared.yes_option
@shared.dry_run_option
@pass_app
def set_address(app: App, address: str, yes: bool, dry_run: bool) -> None:
    """Move this machine's services to another address.

    Move one machine at a time. With three servers, IO continues.
    """
    run.check_machine(is_resumable=True)
    shared.set_up(app, Request(address=address), yes=yes, dry_run=dry_run)


@click.command("set-second-address")
@click.argument("address", metavar="[IP]", type=shared.WORD, required=False)
@click.option("--none", is_flag=True, help="Remove the second address, and use only the LAN.")
@shared.dry_run_option
@pass_app
def set_second_address(app: App, address: str | None, none: bool, dry_run: bool) -> None:
    """Add, change or remove this server's second address.

    Two servers with second addresses send their TCP traffic to each other over that network, such
    as a direct cable or a second switch. While it fails, they use the LAN, and `copygate status`
    reports a fault. IO continues during a change.

    First give IP to a port of its own, in a subnet that only the servers' second ports share. Open
    UDP port 6704 on both networks, and the cluster's TCP ports on the second one too.

    \b
    copygate machine set-second-address 10.9.0.1
    copygate machine set-second-address --none
    """
    if none == (address is not None):
        raise click.UsageError("give either IP or --none")
    run.check_machine()
    shared.set_up(app, Request(second_address=address or ""), dry_run=dry_run)


@click.command()
@shared.dry_run_option
@pass_app
def restart(app: App, dry_run: bool) -> None:
    """Restart this machine's services after an upgrade.

    It restarts them in a safe order, while IO continues. It does not reboot the machine.
    """
    shared.carry_out(app, partial(restart_plan.steps, dry_run=dry_run), dry_run=dry_run)


@click.command()
@shared.yes_option
@shared.dry_run_option
@pass_app
def reset(app: App, yes: bool, dry_run: bool) -> None:
    """Undo this machine's setup, unless data would be lost.

    It refuses while the machine could hold part of a volume. On a server that was given up, and
    during a rebuild, it leaves the data disks as they are.
    """
    shared.carry_out(app, reset_plan.steps, yes=yes, dry_run=dry_run)


@click.command("replace-secrets")
@click.option("--join", is_flag=True, help="Return to the cluster with the first server's token.")
@shared.token_option
@shared.yes_option
@shared.dry_run_option
@pass_app
def replace_secrets(
    app: App, join: bool, token_file: Path | None, yes: bool, dry_run: bool
) -> None:
    """After a leak, replace both certificate authorities.

    Run this on one server, and then with --join on each other machine. IO stops meanwhile, and all
    users are deleted. See `copygate manual security`.
    """
    shared.replace_secrets(app, token_file, join=join, yes=yes, dry_run=dry_run)


COMMANDS = (token, replace, remove, set_address, set_second_address, restart, reset)
