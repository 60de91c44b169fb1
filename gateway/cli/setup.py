# SPDX-License-Identifier: BSD-3-Clause
"""`copygate setup`: makes this machine part of a cluster."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from gateway.cli.app import App, pass_app, setup_log
from gateway.cli.join import notice
from gateway.cli.progress import progress_bar
from gateway.report.smtp import PORTS
from gateway.textfile import read_text

if TYPE_CHECKING:
    from gateway.setup.run import Outcome

_FILE = click.Path(dir_okay=False, exists=True, resolve_path=True)
_NEXT = "On each further machine, run `copygate setup {} --disk DIRECTORY` and paste this token."
_RETURN = "On each other machine, run `copygate setup --replace-secrets --join` with this token."
_WARNING = "It is valid for one hour, and gives full access to the cluster."


@click.group(invoke_without_command=True, subcommand_metavar="")
@click.option(
    "--disk", "disks", multiple=True, metavar="DIRECTORY",
    help="Mount point of a data disk. Can be given more than once, also later.",
)  # fmt: skip
@click.option(
    "--address", metavar="IP",
    help="Address of this machine (default: its only one, or that towards the cluster). Given "
    "alone after the setup, it moves the machine there.",
)  # fmt: skip
@click.option("--join", is_flag=True, help="Join a cluster instead of creating one.")
@click.option(
    "--token-file", type=click.Path(path_type=Path, dir_okay=False),
    help="Read the token for --join from this file (default: standard input).",
)  # fmt: skip
@click.option("--replace", metavar="MACHINE", help="With --join, take the place of a dead machine.")
@click.option("--remove", metavar="MACHINE", help="Move a machine's data away, and remove it.")
@click.option(
    "--replace-disk", metavar="DIRECTORY",
    help="Rebuild the data of the disk that was mounted here. First mount an empty one there.",
)  # fmt: skip
@click.option("--remove-disk", metavar="DIRECTORY", help="Move a disk's data away, and release it.")
@click.option(
    "--restart", is_flag=True,
    help="After an upgrade, restart this machine's outdated services in a safe order.",
)  # fmt: skip
@click.option("--adopt", is_flag=True, help="Take over the cluster of copygate.service in place.")
@click.option(
    "--only-server", is_flag=True, help="Give up the other servers, and continue with this one."
)
@click.option(
    "--keep-disks", is_flag=True,
    help="With --only-server, keep the others' replicas, because their data disks will return.",
)  # fmt: skip
@click.option(
    "--rebuild", is_flag=True,
    help="With --disk, make a new server for the disks of a cluster that has lost all of them, or "
    "add a forgotten disk. "
    "Alone, finish that, or replace an etcd that has lost its data.",
)  # fmt: skip
@click.option(
    "--from-backup", "backups", multiple=True, type=_FILE, metavar="FILE",
    help="With --rebuild, on the first machine: a backup mds-TIME.sqlite or fs-TIME.sqlite.",
)  # fmt: skip
@click.option(
    "--reset", is_flag=True,
    help="Undo a cluster or a join that holds no data. On a server that was given up, and during a "
    "rebuild, undo the setup and keep the data disks.",
)  # fmt: skip
@click.option(
    "--replace-secrets", is_flag=True,
    help="After a leak, replace the authorities of the cluster and of etcd. Run it on one server, "
    "and then with --join on each other machine.",
)  # fmt: skip
@click.option("--new-token", is_flag=True, help="Only print a token for --join.")
@click.option(
    "--backup-target", metavar="DIRECTORY|s3://BUCKET",
    help="Back up the volumes there every night. The whole [backup] table is shared.",
)  # fmt: skip
@click.option(
    "--mail-to", "to", metavar="ADDRESS[,...]",
    help="Mail alerts and the daily report there. The whole [report] table is shared.",
)  # fmt: skip
@click.option("--mail-from", "from", metavar="ADDRESS", help="The sender.")
@click.option("--smtp", metavar="HOST[:PORT]", help="The mail server.")
@click.option("--smtp-tls", type=click.Choice(list(PORTS)), help="As for `report mail`.")
@click.option("--smtp-user", metavar="NAME", help="Log in to the mail server as this user.")
@click.option("--smtp-password-file", type=_FILE, help="File with that user's password.")
@click.option(
    "--no-mount-check", is_flag=True,
    help="Accept any directory as a disk, also one on the root file system.",
)  # fmt: skip
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
@click.option("--dry-run", is_flag=True, help="Only check the machine and print the steps.")
@pass_app
def setup(
    app: App,
    *,
    disks: tuple[str, ...],
    address: str | None,
    join: bool,
    token_file: Path | None,
    replace: str | None,
    remove: str | None,
    replace_disk: str | None,
    remove_disk: str | None,
    restart: bool,
    adopt: bool,
    only_server: bool,
    keep_disks: bool,
    rebuild: bool,
    backups: tuple[str, ...],
    reset: bool,
    replace_secrets: bool,
    new_token: bool,
    backup_target: str | None,
    no_mount_check: bool,
    yes: bool,
    dry_run: bool,
    **mail: Any,
) -> None:
    """Create, join or change a cluster.

    Run this as root on each machine. It writes the configuration, starts the services, and says
    which failures the cluster survives. With the third machine, all data gets three replicas. It
    formats no disk. After an interruption, run it again. See `copygate manual cluster`.

    \b
    copygate setup --disk /mnt/d1
    copygate setup --join --disk /mnt/d1
    """
    if click.get_current_context().invoked_subcommand is not None:
        return
    from gateway.setup import disk_change, run, survivor  # noqa: PLC0415 - slow imports
    from gateway.setup import rebuild as rebuilding  # noqa: PLC0415
    from gateway.setup import reset as resetting  # noqa: PLC0415
    from gateway.setup import restart as restarts  # noqa: PLC0415
    from gateway.setup.model import Request  # noqa: PLC0415

    if "" in (
        *disks,
        address,
        replace,
        remove,
        replace_disk,
        remove_disk,
    ):  # as from an unset shell variable
        raise click.UsageError("an option has an empty value")
    if (rebuild and (replace or adopt or remove)) or (backups and (join or not rebuild)):
        raise click.UsageError("--rebuild takes --disk, and either --join or --from-backup")
    request = Request(
        disks=tuple(str(Path(disk).resolve()) for disk in disks),
        address=address,
        join=join,
        replace=replace,
        remove=remove,
        adopt=adopt,
        rebuild=rebuild and bool(disks),
        backups=backups,
        check_mounts=not no_mount_check,
        settings=_settings(mail, backup_target),
    )
    operations: dict[str, run.Planner | None] = {
        "--restart": partial(restarts.steps, dry_run=dry_run) if restart else None,
        "--replace-disk": partial(disk_change.replacement_steps, replace_disk, request)
        if replace_disk
        else None,
        "--remove-disk": partial(disk_change.removal_steps, remove_disk) if remove_disk else None,
        "--only-server": partial(
            survivor.steps, survivor.KEEPING if keep_disks else survivor.OPTION
        )
        if only_server
        else None,
        "--rebuild": rebuilding.steps if rebuild and not disks else None,
        "--reset": resetting.steps if reset else None,
    }
    chosen = {option: planner for option, planner in operations.items() if planner}
    if new_token and dry_run:
        raise click.UsageError("--new-token has no --dry-run")
    if keep_disks and not only_server:
        raise click.UsageError("--keep-disks needs --only-server")
    if join + adopt + bool(remove) > 1 or (new_token and request != Request()):
        raise click.UsageError("give only one of --join, --adopt, --remove and --new-token")
    if chosen and (
        len(chosen) > 1 or new_token or request != Request(check_mounts=not no_mount_check)
    ):
        raise click.UsageError(f"{next(iter(chosen))} cannot be combined with these options")
    if replace_secrets and (chosen or new_token or request != Request(join=join)):
        raise click.UsageError("--replace-secrets cannot be combined with these options")
    if new_token:
        token = run.new_token()
        app.emit({"token": token}, lambda: click.echo(token))
        notice(f"{_next(rebuilds=run.is_rebuilding())} {_WARNING}")
        return

    def read_token() -> str:
        if token_file is None and sys.stdin.isatty():
            return str(click.prompt("Join token", hide_input=True, err=True))
        return read_text(token_file or sys.stdin.buffer, "the token")

    def confirm(loss: str) -> None:
        notice(loss)
        if only_server and not yes:
            app.confirm("Type the names of the machines that are off", survivor.other_names())
        elif not yes:
            app.confirm("Continue?")

    start = partial(run.set_up, request, read_token)
    if replace_secrets:
        start = partial(run.replace_secrets, read_token if join else None)
    for planner in chosen.values():
        start = partial(run.carry_out, planner)
    with progress_bar(app) as bar:
        outcome = start(dry_run=dry_run, notice=notice, progress=bar, confirm=confirm)
    rebuilds = run.is_rebuilding()
    advice = _RETURN if replace_secrets else _next(rebuilds=rebuilds)
    app.emit(outcome, lambda: _show(outcome, advice, dry_run=dry_run, has_web=not rebuilds))


def _settings(mail: dict[str, Any], backup_target: str | None) -> dict[str, dict[str, Any]]:
    from gateway.backup import location  # noqa: PLC0415 - slow import

    settings = {"report": {key: value for key, value in mail.items() if value is not None}}
    if backup_target is not None and backup_target.startswith(location.S3):
        location.parse_bucket(backup_target)
        settings["backup"] = {"target": backup_target}
    elif backup_target is not None:
        settings["backup"] = {"target": str(location.parse_directory(backup_target).resolve())}
    return {table: values for table, values in settings.items() if values}


def _next(*, rebuilds: bool) -> str:
    return _NEXT.format("--rebuild --join" if rebuilds else "--join")


def _show(outcome: Outcome, advice: str, *, dry_run: bool, has_web: bool) -> None:
    if dry_run and outcome.steps:
        click.echo("\n  ".join(["nothing was changed; the steps would be:", *outcome.steps]))
    elif not outcome.steps:
        click.echo("nothing to do")
    for line in outcome.losses if dry_run else outcome.summary:
        click.echo(line)
    if (web := outcome.web) is not None:
        if web.link:
            click.echo(f"\nTo log in to the web page once, open within an hour:\n  {web.link}")
        else:
            click.echo(f"The web page is at {web.url}. For a link, run: copygate web login")
        click.echo(
            f"The browser warns about its certificate, whose SHA-256 is:\n  {web.fingerprint}"
        )
    elif outcome.token is not None and has_web:
        click.echo("For the web page: copygate web login")
    if outcome.token is not None:
        click.echo(f"\n{advice}\n{_WARNING}\n\n{outcome.token}")


@setup.command(hidden=True)
@pass_app
def follow(app: App) -> None:
    """Apply what setup changes on other machines. copygate-setup.service runs this."""
    from gateway.setup import run  # noqa: PLC0415 - slow import

    setup_log(app.log_level)
    run.follow()


@setup.command(hidden=True)
@click.argument("own")
@click.argument("servers")
@click.option("--mail", is_flag=True, help="Also exchange the record of the sent mail.")
@pass_app
def duty(app: App, own: str, servers: str, mail: bool) -> int:
    """Exit with status 0 if this server is the one to run a scheduled job, and otherwise 1."""
    from gateway.setup import duty as jobs  # noqa: PLC0415 - slow import

    if mail:
        jobs.exchange_mail_state(app)
    if jobs.is_on_duty(own, servers.split(",")):
        return 0
    if not mail:
        click.echo(f"this job runs on the first of these servers that is up: {servers}")
    return 1
