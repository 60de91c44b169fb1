# SPDX-License-Identifier: BSD-3-Clause
"""`copygate disk add`, `replace` and `remove`."""

from functools import partial

import click

from gateway.cli import setup_operations as shared
from gateway.cli.app import App, pass_app
lazy from gateway.setup import run
lazy from gateway.setup.disk import plan
lazy from gateway.setup.model import Request


@click.command()
@click.argument("disks", metavar="DIRECTORY...", nargs=-1, required=True, type=shared.WORD)
@shared.mount_check_option
@shared.dry_run_option
@pass_app
def add(app: App, disks: tuple[str, ...], no_mount_check: bool, dry_run: bool) -> None:
    """Add empty disks to this machine.

    Mount each disk at its DIRECTORY, and add it to /etc/fstab. The cluster then moves replicas to
    it.
    """
    run.check_machine()
    request = Request(disks=shared.resolved(disks), check_mounts=not no_mount_check)
    shared.set_up(app, request, dry_run=dry_run)


@click.command()
@click.argument("directory", type=shared.WORD)
@shared.mount_check_option
@shared.dry_run_option
@pass_app
def replace(app: App, directory: str, no_mount_check: bool, dry_run: bool) -> None:
    """Rebuild the data of a dead or failing disk on a new one.

    Run this on the disk's machine, after you have mounted an empty disk at the old one's DIRECTORY.
    IO continues. It refuses if data could be lost.
    """
    request = Request(check_mounts=not no_mount_check)
    shared.carry_out(app, partial(plan.replacement_steps, directory, request), dry_run=dry_run)


@click.command()
@click.argument("directory", type=shared.WORD)
@shared.dry_run_option
@pass_app
def remove(app: App, directory: str, dry_run: bool) -> None:
    """Move the data off a disk of this machine, and release the disk.

    IO continues. It refuses if no other disk can take the replicas.
    """
    shared.carry_out(app, partial(plan.removal_steps, directory), dry_run=dry_run)


COMMANDS = (add, replace, remove)
