# SPDX-License-Identifier: BSD-3-Clause
"""Prints the condition of a volume, and `copygate volume forget-jobs`."""

from collections.abc import Iterator

import click

from gateway.cli.app import VOLUME, App, pass_app
lazy from gateway.api.volumes import Volumes
lazy from gateway.health.condition import Condition


def condition_rows(condition: Condition) -> Iterator[tuple[str, object]]:
    """The lines of `copygate volume info`."""
    yield "condition", condition.summary
    is_bound = condition.redundancy == "reduced"
    note = " in a pool; this volume's data may be unaffected" if is_bound else ""
    yield "redundancy", condition.redundancy + note
    for job in condition.jobs:
        last = f"{job.last_success.astimezone():%Y-%m-%d %H:%M}" if job.last_success else "never"
        yield job.kind, f"{job.state}, to {job.target}; last success: {last}"
    for problem in condition.problems:
        yield "fault" if problem.serious else "warning", f"{problem.what}; {problem.hint}"


@click.command("forget-jobs")
@click.argument("volumes", metavar="[VOLUME...]", type=VOLUME, nargs=-1)
@click.option(
    "--target",
    help="Forget only the jobs with this backup target or destination, as `copygate volume info` "
    "shows it. Without VOLUME, this applies to all volumes.",
)  # fmt: skip
@pass_app
def forget_jobs(app: App, volumes: tuple[str, ...], target: str | None) -> None:
    """Stop expecting scheduled backups and replications.

    Run this after you have given up a job, so that the status no longer reports it as late or
    failed. Backups and replicas are not deleted. A job that runs again is expected again.
    """
    if not volumes and not target:
        raise click.UsageError("specify VOLUME or --target")
    forgotten = Volumes(app).forget_jobs(*volumes, target=target)
    lines = [f"forgot the {job.kind} of {job.volume} to {job.target}" for job in forgotten]
    app.emit(forgotten, lambda: click.echo("\n".join(lines) or "no such job is recorded"))
