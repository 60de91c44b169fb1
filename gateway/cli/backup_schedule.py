# SPDX-License-Identifier: BSD-3-Clause
"""`copygate backup run`: the backups of the [backup] table, for a timer."""

from typing import Any

import click

from gateway.api.backup_schedule import MAX_AGE, BackupJob
from gateway.cli.app import PERIOD, SIZE, VOLUME, App, pass_app
from gateway.cli.backup_options import (
    check_variables,
    new_target_option,
    no_encryption_option,
    streams_option,
)
from gateway.cli.progress import progress_bar
lazy from gateway.backup.streams import end_at_once, yield_processor
lazy from gateway.library.backup_run import run_backups


@click.command()
@click.option("--target", type=click.Path(), help="A directory or s3://BUCKET/PREFIX. Required.")
@click.option("--volume", "volumes", type=VOLUME, multiple=True, help="A volume to back up.")
@click.option(
    "--group", "groups", metavar="'VOLUME VOLUME...'", multiple=True,
    help="Volumes to back up as of the same point in time (a consistency group).",
)  # fmt: skip
@click.option(
    "--all-volumes", is_flag=True,
    help="Back up the volumes and file systems of all owners, except replicas.",
)  # fmt: skip
@click.option(
    "--exclude", metavar="PATTERN", multiple=True,
    help="A volume, directory or shell pattern that --all-volumes omits. A file system is "
    "filesystems/NAME.",
)  # fmt: skip
@click.option("--key-file", type=click.Path(dir_okay=False), help="File with the encryption key.")
@no_encryption_option
@click.option("--endpoint", metavar="URL", help="S3 endpoint (default: AWS_ENDPOINT_URL).")
@click.option("--region", help="S3 region (default: AWS_REGION).")
@click.option(
    "--keep", metavar="COUNT[,COUNT...]",
    help="Backups to keep for each volume, for example 7d,4w,6mo (default: all).",
)  # fmt: skip
@click.option(
    "--keep-last", type=click.IntRange(1), metavar="N",
    help="Keep the latest N backups of each volume, in addition to those of --keep.",
)  # fmt: skip
@streams_option
@click.option(
    "--rate", type=SIZE, default=0,
    help="Maximum bytes to read per second (default: 0, no fixed limit).",
)  # fmt: skip
@click.option(
    "--metrics-file", type=click.Path(dir_okay=False),
    help="Write Prometheus metrics to this file, for the node exporter's textfile collector.",
)  # fmt: skip
@click.option(
    "--max-age", type=PERIOD, default=MAX_AGE, show_default=True, metavar="PERIOD",
    help="Age of a volume's latest backup at which the status and the alerts report it as late.",
)  # fmt: skip
@new_target_option
@pass_app
def run(app: App, *, target: str | None, groups: tuple[str, ...], **options: Any) -> int:
    """Back up the configured volumes and prune their backups.

    The settings come from the [backup] table of the configuration file; copygate-backup.timer runs
    this command every night. If a volume fails, the others are still backed up, and the exit status
    is 1. --volume, --group and --exclude can be given more than once.
    """
    if target is None:
        raise click.UsageError("set target in the [backup] table of the configuration, or --target")
    check_variables(has_key=options["key_file"] is not None)
    end_at_once()
    yield_processor()
    job = BackupJob(target=target, groups=[group.split() for group in groups], **options)
    with progress_bar(app) as bar:
        done = run_backups(app, job, progress=bar, notice=app.note)
    for failure in done.failures:
        subject = " ".join((failure.step, *failure.volumes))
        click.echo(f"copygate: {subject} failed: {failure.message}", err=True)
        if failure.hint:
            click.echo(f"  {failure.hint}", err=True)
    text = (
        f"{len(done.created) + len(done.file_systems)} backups created, {len(done.deleted)} deleted"
    )
    app.emit(done, lambda: click.echo(f"{text}, {len(done.failures)} failures"))
    return 0 if done.ok else 1


COMMANDS = (run,)
