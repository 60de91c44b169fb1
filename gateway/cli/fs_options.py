# SPDX-License-Identifier: BSD-3-Clause
"""What the `copygate fs` commands share."""

import contextlib
import functools
import os
from collections.abc import Callable, Iterator
from typing import Any

import click

from gateway.cli.app import SIZE
from gateway.errors import CopygateError, StorageError, UnavailableError
lazy from gateway.backup.store import UnansweredError
lazy from gateway.fs.data.backend import PassingError
lazy from gateway.fs.manage import Place

Command = Callable[..., Any]


class OrNone(click.ParamType[int]):
    """A number of another type, or "none" for 0."""

    def __init__(self, inner: Any) -> None:
        self.name = inner.name
        self._inner = inner

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> int:
        is_none = str(value).strip().lower() in ("none", "0")
        return 0 if is_none else int(self._inner.convert(value, param, ctx))


stage_option = click.option(
    "--stage", type=OrNone(SIZE), metavar="SIZE|none",
    help="For data in S3 or a directory: keep up to SIZE in a volume of the cluster until it is "
    "uploaded, so that closing a file does not wait for that. A new file system has none.",
)  # fmt: skip

service_option = click.option(
    "--service", metavar="NAME",
    help="Metadata service of the new file system (default: the running service that has the "
    "fewest).",
)  # fmt: skip


def place_options(endpoint_flag: str, region_flag: str) -> Callable[[Command], Command]:
    """Adds the options that choose where data is stored. The command gets them as `place`."""

    def decorate(function: Command) -> Command:
        @click.option(
            "--data", metavar="s3://BUCKET/PREFIX|DIR",
            help="Store the data in a bucket, or in a directory that all mounts can reach "
            "(default: a volume of the cluster).",
        )  # fmt: skip
        @click.option(
            endpoint_flag, "data_endpoint", metavar="URL",
            help="S3 endpoint of --data (default: AWS_ENDPOINT_URL, or Amazon S3).",
        )  # fmt: skip
        @click.option(region_flag, "data_region", help="S3 region of --data (default: AWS_REGION).")
        @stage_option
        @click.option(
            "--pool", help='Pool of the data volume or the stage (default: the pool "default").'
        )
        @functools.wraps(function)
        def wrapper(*args: Any, **options: Any) -> Any:
            keys = "data", "data_endpoint", "data_region", "pool", "stage"
            place = Place(*map(options.pop, keys))
            return function(*args, place=place, **options)

        return wrapper

    return decorate


@contextlib.contextmanager
def reserving_damage_status() -> Iterator[None]:
    """For a command whose status 10 means that it has finished, and has found damaged files."""
    try:
        yield
    except CopygateError as error:
        if error.exit_code == StorageError.exit_code:
            is_outage = isinstance(error, UnansweredError | PassingError)
            error.exit_code = (UnavailableError if is_outage else CopygateError).exit_code
        raise


def counted(number: int, singular: str = "file", plural: str = "files") -> str:
    return f"{number} {singular if number == 1 else plural}"


def printable(name: str) -> str:
    """A file name with escapes for what a terminal would interpret, or could not show."""
    text = os.fsencode(name).decode(errors="backslashreplace")
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
