# SPDX-License-Identifier: BSD-3-Clause
"""Arguments and options that the `copygate backup` commands share."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from gateway.api.backups import STREAMS, STREAMS_MAX, Backups
from gateway.cli.app import App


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
        **kwargs: Any,
    ) -> Any:
        app = click.get_current_context().ensure_object(App)
        backups = Backups(app, target, key_file, endpoint=endpoint, region=region)
        return function(*args, backups=backups, **kwargs)

    return wrapper


streams_option = click.option(
    "--streams", type=click.IntRange(1, STREAMS_MAX), default=STREAMS, show_default=True,
    help="Number of backup objects to copy concurrently.",
)  # fmt: skip
