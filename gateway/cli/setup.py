# SPDX-License-Identifier: BSD-3-Clause
"""`copygate setup`: makes this machine part of a cluster."""

from pathlib import Path
from typing import Any

import click

from gateway.cli import setup_operations as shared
from gateway.cli.app import App, pass_app, setup_log
from gateway.cli.setup_operations import FILE
from gateway.report.smtp import PORTS
lazy from gateway.backup import location
lazy from gateway.setup import duty as jobs
lazy from gateway.setup import layout, run
lazy from gateway.setup.model import Request
lazy from gateway.setup.old_servers import plan


@click.group(invoke_without_command=True, subcommand_metavar="")
@shared.disks_option
@shared.address_option
@shared.second_address_option
@click.option("--join", is_flag=True, help="Join a cluster instead of creating one.")
@shared.witness_option
@shared.token_option
@click.option("--adopt", is_flag=True, help="Take over the cluster of copygate.service in place.")
@click.option(
    "--backup-target", metavar="DIRECTORY|s3://BUCKET",
    help="Back up everything there every night. The whole [backup] table is shared.",
)  # fmt: skip
@click.option(
    "--no-encryption", is_flag=True,
    help="Allow a new S3 target although the [backup] table has no key_file.",
)  # fmt: skip
@click.option(
    "--mail-to", "to", metavar="ADDRESS[,...]",
    help="Mail alerts and the daily report there. The whole [report] table is shared.",
)  # fmt: skip
@click.option("--mail-from", "from", metavar="ADDRESS", help="The sender.")
@click.option("--smtp", metavar="HOST[:PORT]", help="The mail server.")
@click.option("--smtp-tls", type=click.Choice(list(PORTS)), help="As for `report mail`.")
@click.option("--smtp-user", metavar="NAME", help="Log in to the mail server as this user.")
@click.option("--smtp-password-file", type=FILE, help="File with that user's password.")
@click.option(
    "--alert-url", "alert_urls", metavar="URL|none", multiple=True,
    help="Send alerts to this URL of the Apprise library, such as a Teams workflow. Repeat the "
    "option for up to 8 services. They replace the former URLs; `none` leaves only the mail.",
)  # fmt: skip
@click.option(
    "--alert-url-file", type=FILE,
    help="The same from a file with one URL on each line, which keeps them out of the shell's "
    "history.",
)  # fmt: skip
@shared.mount_check_option
@shared.yes_option
@shared.dry_run_option
@pass_app
def setup(
    app: App,
    *,
    disks: tuple[str, ...],
    address: str | None,
    join: bool,
    token_file: Path | None,
    adopt: bool,
    backup_target: str | None,
    no_encryption: bool,
    no_mount_check: bool,
    yes: bool,
    dry_run: bool,
    witness: bool = False,
    alert_urls: tuple[str, ...] = (),
    second_address: str | None = None,
    **mail: Any,
) -> None:
    """Create or join a cluster, or set its backups and alerts.

    Run this as root on each machine. It writes the configuration, starts the services, and says
    which failures the cluster survives. With the third machine, all data gets three replicas, or
    two if that machine is a witness. It formats no disk. After an interruption, run it again. See
    `copygate manual cluster`.

    For later changes, see `copygate disk`, `copygate machine` and `copygate recover`.

    \b
    copygate setup --disk /mnt/d1
    copygate setup --join --disk /mnt/d1
    copygate setup --join --disk /mnt/d1 --second-address 10.9.0.2
    copygate setup --join --witness
    """
    if click.get_current_context().invoked_subcommand is not None:
        return
    if witness and (disks or not join):
        raise click.UsageError("--witness needs --join, and takes no --disk")
    if join and adopt:
        raise click.UsageError("give only one of --join and --adopt")
    if alert_urls and mail["alert_url_file"]:
        raise click.UsageError("give only one of --alert-url and --alert-url-file")
    if any(not url.strip() or url.strip().startswith("#") for url in alert_urls):
        raise click.UsageError("--alert-url needs a URL, or `none`")
    settings = _settings(mail, backup_target, no_encryption=no_encryption)
    request = Request(
        disks=shared.resolved(disks),
        address=address,
        join=join,
        adopt=adopt,
        check_mounts=not no_mount_check,
        settings={"report": {}} | settings if alert_urls else settings,
        alert_urls=() if alert_urls == ("none",) else alert_urls or None,
        witness=witness,
        second_address=second_address,
    )
    shared.set_up(app, request, token_file, yes=yes, dry_run=dry_run)


def _settings(
    mail: dict[str, Any], backup_target: str | None, *, no_encryption: bool
) -> dict[str, dict[str, Any]]:
    settings = {"report": {key: value for key, value in mail.items() if value is not None}}
    if backup_target is not None and backup_target.startswith(location.S3):
        location.parse_bucket(backup_target)
        settings["backup"] = {"target": backup_target}
        if no_encryption:
            settings["backup"]["no_encryption"] = True
    elif backup_target is not None:
        settings["backup"] = {"target": str(location.parse_directory(backup_target).resolve())}
    return {table: values for table, values in settings.items() if values}


@setup.command(hidden=True)
@pass_app
def follow(app: App) -> None:
    """Apply what setup changes on other machines. copygate-setup.service runs this."""
    setup_log(app.log_level)
    run.follow()


@setup.command("check-server", hidden=True)
def check_server() -> int:
    """Exit with status 77 if the cluster has given this server up. It precedes the MDS."""
    if not plan.steps():
        return 0
    click.echo("the cluster has given this server up; see: copygate recover")
    return layout.GIVEN_UP


@setup.command(hidden=True)
@click.argument("own")
@click.argument("servers")
@click.option("--mail", is_flag=True, help="Also exchange the record of the sent mail.")
@pass_app
def duty(app: App, own: str, servers: str, mail: bool) -> int:
    """Exit with status 0 if this server is the one to run a scheduled job, and otherwise 1."""
    if mail:
        jobs.exchange_mail_state(app)
    if jobs.is_on_duty(own, servers.split(",")):
        return 0
    if not mail:
        click.echo(f"this job runs on the first of these servers that is up: {servers}")
    return 1
