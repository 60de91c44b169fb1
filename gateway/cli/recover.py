# SPDX-License-Identifier: BSD-3-Clause
"""`copygate recover`: repairs a cluster that has lost servers or their metadata."""

from pathlib import Path

import click

from gateway.cli import setup_operations as shared
from gateway.cli.app import App, pass_app
lazy from gateway.setup.diagnosis import diagnose
lazy from gateway.setup.etcd import plan as etcd_plan
lazy from gateway.setup.from_disks import plan as from_disks_plan
lazy from gateway.setup.model import Request
lazy from gateway.setup.old_servers import plan as old_servers_plan


@click.group(invoke_without_command=True, subcommand_metavar="[COMMAND [ARGS]...]")
@pass_app
def recover(app: App) -> int:
    """Find out what is lost, and recover from lost servers.

    Without a command, this changes nothing: it says what is lost, and names the command. It exits
    with status 1 if it reports a problem. Run it as root, on a server if one is left. For a disk or
    a single machine, see `copygate disk` and `copygate machine`; for the rest, `copygate manual
    recovery`.
    """
    if click.get_current_context().invoked_subcommand is not None:
        return 0
    found = diagnose()
    lines = [*(f"problem: {one}" for one in found.problems), *(f"next: {s}" for s in found.next)]
    app.emit(found, lambda: click.echo("\n".join(lines) or "Nothing is lost."))
    return 1 if found.problems else 0


@recover.command()
@shared.yes_option
@shared.dry_run_option
@pass_app
def etcd(app: App, yes: bool, dry_run: bool) -> None:
    """Repair a server that has lost etcd's directory.

    While etcd has its quorum, this server joins it again. Otherwise the command asks, and restarts
    etcd with this server's metadata; then run it on the other servers.
    """
    shared.carry_out(app, etcd_plan.steps, yes=yes, dry_run=dry_run)


@recover.command("last-server")
@click.option(
    "--keep-disks", is_flag=True,
    help="Keep the others' replicas, because their data disks will return.",
)  # fmt: skip
@shared.yes_option
@shared.dry_run_option
@pass_app
def last_server(app: App, keep_disks: bool, yes: bool, dry_run: bool) -> None:
    """Give up the other servers, and continue with this one.

    This can lose acknowledged writes, so bring a server back instead if you can. Turn the others
    off first: servers that are only unreachable still serve, and their later writes are discarded.
    """
    shared.give_up_servers(app, keep_disks=keep_disks, yes=yes, dry_run=dry_run)


@recover.command("old-servers")
@shared.yes_option
@shared.dry_run_option
@pass_app
def old_servers(app: App, yes: bool, dry_run: bool) -> None:
    """Undo last-server, and return to the servers that it gave up.

    Turn the survivor off, and run this on each server that was given up. It discards what was
    written to the survivor since.
    """
    shared.carry_out(app, old_servers_plan.return_steps, yes=yes, dry_run=dry_run, waits=False)


@recover.command("from-disks")
@shared.disks_option
@click.option(
    "--from-backup", "backups", multiple=True, type=shared.FILE, metavar="FILE",
    help="On the first machine: a backup mds-TIME.sqlite or fs-TIME.sqlite.",
)  # fmt: skip
@click.option("--join", is_flag=True, help="Join the rebuild with the first machine's token.")
@click.option("--finish", is_flag=True, help="On the first machine, when all others have joined.")
@shared.address_option
@shared.token_option
@shared.mount_check_option
@shared.yes_option
@shared.dry_run_option
@pass_app
def from_disks(
    app: App,
    *,
    disks: tuple[str, ...],
    backups: tuple[str, ...],
    join: bool,
    finish: bool,
    address: str | None,
    token_file: Path | None,
    no_mount_check: bool,
    yes: bool,
    dry_run: bool,
) -> None:
    """Rebuild a cluster that has lost all servers from its disks.

    Repeat the command to add a forgotten disk. Until --finish, `copygate machine reset` abandons
    the rebuild, and leaves the disks as they are.

    \b
    copygate recover from-disks --disk /mnt/d1 --disk /mnt/d2
    copygate recover from-disks --join --disk /mnt/d1 --disk /mnt/d2
    copygate recover from-disks --finish
    """
    if finish and (disks or backups or join or address):
        raise click.UsageError("--finish cannot be combined with these options")
    if not (finish or disks):
        raise click.UsageError("name each data disk of this machine with --disk, or give --finish")
    if backups and join:
        raise click.UsageError("give --from-backup only on the first machine, without --join")
    if finish:
        shared.carry_out(app, from_disks_plan.steps, yes=yes, dry_run=dry_run)
        return
    request = Request(
        shared.resolved(disks),
        address,
        join=join,
        check_mounts=not no_mount_check,
        rebuild=True,
        backups=backups,
    )
    shared.set_up(app, request, token_file, yes=yes, dry_run=dry_run)
