# SPDX-License-Identifier: BSD-3-Clause
"""Arguments and options that the `copygate backup` commands share."""

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

import click

from gateway.api.backup_restoring import STREAMS, STREAMS_MAX
from gateway.api.backups import Backups
from gateway.cli.app import App
lazy from gateway.config.environment import check_backup_variables


def on_target(function: Callable[..., Any]) -> Callable[..., Any]:
    """Adds TARGET and what is needed to use it. The command gets them as `backups`."""

    @click.argument("target", type=click.Path())
    @click.option(
        "--key-file", type=click.Path(path_type=Path, dir_okay=False),
        help="File with the key that encrypts the backups (64 hexadecimal digits).",
    )  # fmt: skip
    @click.option(
        "--endpoint", metavar="URL",
        help="S3 endpoint (default: AWS_ENDPOINT_URL, or Amazon S3).",
    )  # fmt: skip
    @click.option("--region", help="S3 region (default: AWS_REGION).")
    @functools.wraps(function)
    def wrapper(
        *args: Any,
        target: str,
        key_file: Path | None,
        endpoint: str | None,
        region: str | None,
        no_encryption: bool = False,
        **kwargs: Any,
    ) -> Any:
        app = click.get_current_context().ensure_object(App)
        check_variables(has_key=key_file is not None)
        backups = Backups(
            app, target, key_file, endpoint=endpoint, region=region, no_encryption=no_encryption
        )
        return function(*args, backups=backups, **kwargs)

    return wrapper


def check_variables(*, has_key: bool) -> None:
    """Warns of misspelt variables, and refuses one that would leave a new backup unencrypted."""
    ctx = click.get_current_context()
    group = cast("click.Group", (ctx.parent or ctx).command)
    known = {
        f"COPYGATE_BACKUP_{name}_{option.name}".upper()
        for name, command in group.commands.items()
        for option in command.params
        if isinstance(option, click.Option)
    }
    at_risk = not has_key and ctx.info_name in ("create", "run")
    key_variable = f"{ctx.auto_envvar_prefix}_KEY_FILE" if at_risk else None
    for warning in check_backup_variables(known, key_variable):
        click.echo(f"copygate: warning: {warning}", err=True)


no_encryption_option = click.option(
    "--no-encryption", is_flag=True, help="Allow a new S3 target without an encryption key."
)
new_target_option = click.option(
    "--new-target", is_flag=True,
    help="Start again at a target that lacks this cluster's earlier backups, such as a new disk.",
)  # fmt: skip
streams_option = click.option(
    "--streams", type=click.IntRange(1, STREAMS_MAX), default=STREAMS, show_default=True,
    help="Number of backup objects to copy concurrently.",
)  # fmt: skip
