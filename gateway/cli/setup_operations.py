# SPDX-License-Identifier: BSD-3-Clause
"""What the commands share that change a machine or cluster of `copygate setup`.

They import gateway.setup only when they run, because that is slow.
"""

import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click

from gateway.cli.app import App
from gateway.cli.join import notice
from gateway.cli.progress import progress_bar
from gateway.textfile import read_text
lazy from gateway.setup import run
lazy from gateway.setup.last_server import plan
lazy from gateway.setup.model import Request
lazy from gateway.setup.run import Outcome, Planner

FILE = click.Path(dir_okay=False, exists=True, resolve_path=True)
_JOIN = "On each further machine, run `copygate setup --join --disk DIRECTORY` with this token."
_REBUILD = (
    "On each further machine, run `copygate recover from-disks --join --disk DIRECTORY` with this "
    "token, and name all its data disks."
)
_RETURN = "On each other machine, run `copygate cluster replace-secrets --join` with this token."
_WARNING = "It is valid for one hour, and gives full access to the cluster."


class _Word(click.types.StringParamType):
    """An empty value, as from an unset shell variable, would otherwise mean a default."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "":
            self.fail("it has an empty value", param, ctx)
        return super().convert(value, param, ctx)


WORD = _Word()
yes_option = click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
dry_run_option = click.option(
    "--dry-run", is_flag=True, help="Only check the machine and print the steps."
)
token_option = click.option(
    "--token-file", type=click.Path(path_type=Path, dir_okay=False),
    help="Read the token from this file (default: standard input).",
)  # fmt: skip
witness_option = click.option(
    "--witness",
    is_flag=True,
    help="Be the third machine, without disks. See `copygate manual witness`.",
)
address_option = click.option(
    "--address", metavar="IP", type=WORD,
    help="Address of this machine (default: its only one, or that towards the cluster).",
)  # fmt: skip
second_address_option = click.option(
    "--second-address", metavar="IP", type=WORD,
    help="Address of this machine on a second network. See `copygate machine set-second-address`.",
)  # fmt: skip
disks_option = click.option(
    "--disk", "disks", multiple=True, metavar="DIRECTORY", type=WORD,
    help="Mount point of a data disk. Give it once for each disk.",
)  # fmt: skip
mount_check_option = click.option(
    "--no-mount-check", is_flag=True,
    help="Accept any directory as a disk, also one on the root file system.",
)  # fmt: skip


def resolved(disks: Iterable[str]) -> tuple[str, ...]:
    return tuple(str(Path(disk).resolve()) for disk in disks)


def print_token(app: App) -> None:
    token = run.new_token()
    app.emit({"token": token}, lambda: click.echo(token))
    notice(f"{_REBUILD if run.is_rebuilding() else _JOIN} {_WARNING}")


def set_up(
    app: App, request: Request, token_file: Path | None = None, *, yes: bool = False, dry_run: bool
) -> None:
    _run(app, partial(run.set_up, request, partial(_read_token, token_file)), yes, dry_run)


def carry_out(
    app: App, planner: Planner, *, yes: bool = False, dry_run: bool, waits: bool = True
) -> None:
    """With `waits`, the summary is delayed until the services have started."""
    settle_s = run.SETTLE_S if waits else run.DISCOVERY_S
    _run(app, partial(run.carry_out, planner, settle_s=settle_s), yes, dry_run)


def give_up_servers(app: App, *, keep_disks: bool, yes: bool, dry_run: bool) -> None:
    planner = partial(plan.steps, plan.KEEPING if keep_disks else plan.OPTION)
    _run(app, partial(run.carry_out, planner), yes, dry_run, names=plan.other_names)


def replace_secrets(
    app: App, token_file: Path | None, *, join: bool, yes: bool, dry_run: bool
) -> None:
    start = partial(run.replace_secrets, partial(_read_token, token_file) if join else None)
    _run(app, start, yes, dry_run, advice=_RETURN)


def _read_token(file: Path | None) -> str:
    if file is None and sys.stdin.isatty():
        return str(click.prompt("Join token", hide_input=True, err=True))
    return read_text(file or sys.stdin.buffer, "the token")


def _run(
    app: App,
    start: Callable[..., Outcome],
    yes: bool,
    dry_run: bool,
    *,
    names: Callable[[], Sequence[str]] | None = None,
    advice: str | None = None,
) -> None:
    """`names` returns the machines that the user must name. `advice` is for a token."""

    def confirm(loss: str) -> None:
        notice(loss)
        if names and not yes:
            app.confirm("Type the names of the machines that are off", names())
        elif not yes:
            app.confirm("Continue?")

    with progress_bar(app) as bar:
        outcome = start(dry_run=dry_run, notice=notice, progress=bar, confirm=confirm)
    rebuilds = run.is_rebuilding()
    text = advice or (_REBUILD if rebuilds else _JOIN)
    app.emit(outcome, lambda: _show(outcome, text, dry_run=dry_run, has_web=not rebuilds))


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
