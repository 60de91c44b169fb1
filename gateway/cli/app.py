# SPDX-License-Identifier: BSD-3-Clause
"""What every command has: the shared options, the two ways to answer (people, `--json`), the
log."""

import contextlib
import functools
import json
import logging
import os
import re
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NoReturn

import click
from click.core import ParameterSource
from click.shell_completion import CompletionItem
lazy from rich.console import Console
lazy from rich.table import Table
lazy from rich.text import Text

from gateway.base.results import to_json
from gateway.base.session import Session
from gateway.cli import unused_options
from gateway.errors import CopygateError, InvalidArgumentError
from gateway.units import parse_period, parse_size
lazy from gateway.cli.completion import names
lazy from gateway.config.client import inherited_grpc
lazy from gateway.security.identity import VARIABLE as IDENTITY_VARIABLE

BAD = ("offline", "unstable", "retired", "no majority", "no leader")
"""What the cells begin with that somebody has to see to."""


@dataclass
class App(Session):
    """The options that all commands share, as they came out of the four places (gateway.config)."""

    json: bool = False
    debug: bool = False
    log_level: str = "info"
    core_log_level: str | None = field(default="warning", kw_only=True)

    def emit(self, data: object, human: Callable[[], None]) -> None:
        """Answers: `data` as JSON on standard output with --json, else by calling `human`."""
        if self.json:
            click.echo(json.dumps(to_json(data), indent=2, default=str))
        else:
            human()

    def note(self, text: str) -> None:
        """A line for people on standard output; nothing with --json."""
        if not self.json:
            click.echo(text)

    def confirm(self, question: str, names: Sequence[str] = ()) -> None:
        """Prompts before an operation that cannot be undone. Without a terminal, --yes is needed.

        With `names`, the answer must be those, in any order.
        """
        if self.json or not sys.stdin.isatty():
            raise InvalidArgumentError(
                "this operation cannot be undone and requires confirmation",
                hint="cannot prompt in non-interactive mode; run the command again with --yes",
            )
        if not names:
            click.confirm(question, abort=True)
        elif set(re.findall(r"[^\s,]+", click.prompt(question))) - {"and"} != set(names):
            raise InvalidArgumentError(f"the answer was not: {' '.join(names)}")


def console(*, stderr: bool = False) -> Console:
    """A rich console; imported only when there is something to draw."""
    return Console(stderr=stderr, highlight=False, soft_wrap=True)


def table(columns: Sequence[str], rows: Iterable[Sequence[object]], empty: str) -> None:
    """Prints a table; a column whose title begins with '>' is aligned right. What is in BAD is red
    in a terminal."""
    drawn = Table(box=None, pad_edge=False, header_style="bold")
    for title in columns:
        drawn.add_column(
            title.lstrip(">"), justify="right" if title.startswith(">") else "left", no_wrap=True
        )
    count = 0
    for row in rows:
        cells = map(str, row)
        drawn.add_row(*(Text(cell, "red" if cell.startswith(BAD) else "") for cell in cells))
        count += 1
    if count == 0:
        click.echo(empty)
        return
    target = console()
    # As wide as it has to be: a cell that is cut off helps nobody, and a file has no width.
    unbounded = target.options.update(max_width=10_000)
    target.width = max(target.width, target.measure(drawn, options=unbounded).maximum)
    target.print(drawn)


def pairs(rows: Iterable[tuple[str, object]]) -> None:
    """Prints names and values, aligned."""
    listed = list(rows)
    width = max((len(name) for name, _ in listed), default=0)
    for name, value in listed:
        click.echo(f"{name + ':':<{width + 1}} {value}")


class SizeType(click.ParamType[int]):
    """A size in bytes, written 4096, 512M, 10G or 1TiB: powers of two."""

    name = "size"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> int:
        if isinstance(value, int):
            return value
        try:
            return parse_size(str(value))
        except InvalidArgumentError as error:
            self.fail(f"{error.message}: {error.hint}" if error.hint else error.message, param, ctx)


SIZE = SizeType()


class VolumeType(click.ParamType[str]):
    """A volume's name, or behind it and an @ that of a snapshot. The shell completes those that
    there are."""

    def __init__(self, name: str) -> None:
        self.name = name

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        return [CompletionItem(name) for name in names(ctx, incomplete, of=self.name)]


VOLUME = VolumeType("volume")
SNAPSHOT = VolumeType("snapshot")
FILE_SYSTEM = VolumeType("file system")


class PeriodType(click.ParamType[int]):
    """A time such as 12h, as seconds."""

    name = "period"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> int:
        if isinstance(value, int):
            return value
        try:
            return parse_period(str(value))
        except InvalidArgumentError as error:
            self.fail(f"{error.message}: {error.hint}" if error.hint else error.message, param, ctx)


PERIOD = PeriodType()


class TimeoutType(click.ParamType[str]):
    """How long requests wait for the store: seconds or "forever", as our plugins take it."""

    name = "timeout"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> str:
        text = str(value)
        digits = text.isascii() and text.isdigit() and len(text) <= 4
        if text != "forever" and not (digits and 1 <= int(text) <= TIMEOUT_MAX_S):
            self.fail(f"'{text}' is neither 1 to {TIMEOUT_MAX_S} seconds nor forever", param, ctx)
        return text if text == "forever" else str(int(text))


TIMEOUT_MAX_S = 3600


def timeout_option(default: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """--timeout, the same for all that serve volumes. ``default`` says what holds without it."""
    return click.option(
        "--timeout", type=TimeoutType(), metavar="SECONDS|forever",
        help="How long an I/O request waits for an unresponsive cluster before the request "
        f"fails (default: {default}).",
    )  # fmt: skip


def _store(name: str) -> Callable[[click.Context, click.Parameter, Any], Any]:
    def callback(ctx: click.Context, param: click.Parameter, value: Any) -> Any:
        # Behind a command only what was typed there counts: the environment and the file were read
        # in front of it, and must not win over what was typed there.
        typed = ctx.get_parameter_source(param.name or "") is ParameterSource.COMMANDLINE
        if value is not None and value is not False and (typed or ctx.parent is None):
            setattr(ctx.ensure_object(App), name, value)
        return value

    return callback


def _store_address(name: str) -> Callable[[click.Context, click.Parameter, Any], Any]:
    """Stores --mds or --mds-grpc. Unless the second is typed, it depends on the first."""

    def callback(ctx: click.Context, param: click.Parameter, value: Any) -> Any:
        _store(name)(ctx, param, value)
        if name == "mds_grpc" and ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            ctx.meta["has_typed_grpc"] = True
        if "has_typed_grpc" not in ctx.meta:
            app = ctx.ensure_object(App)
            app.mds_grpc = inherited_grpc(app.given_mds, ctx.meta.get("client_table", {}))
        return value

    return callback


def _store_identity(ctx: click.Context, param: click.Parameter, value: str | None) -> str | None:
    """Also sets the variable, so that child processes and plugins use the same identity."""
    if value == "":
        raise click.BadParameter("give a directory, or none", ctx, param)
    named = value if value in (None, "none") else str(Path(value).expanduser().absolute())
    _store("identity")(ctx, param, named)
    if named is not None and named == ctx.ensure_object(App).identity:
        before = os.environ.get(IDENTITY_VARIABLE)
        os.environ[IDENTITY_VARIABLE] = named
        ctx.call_on_close(functools.partial(_restore_identity, before))
    return value


def _restore_identity(before: str | None) -> None:
    if before is None:
        os.environ.pop(IDENTITY_VARIABLE, None)
    else:
        os.environ[IDENTITY_VARIABLE] = before


def shared_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds the shared options to a command; they may stand before or after its name."""
    options = [
        click.option(
            "--mds",
            # "mds" is a table of the configuration: that of the command.
            "mds_address",
            metavar="HOST:PORT|unix:PATH[,...]",
            envvar="COPYGATE_MDS",
            expose_value=False,
            callback=_store_address("given_mds"),
            help="Address of the metadata server (MDS). Separate several addresses with commas "
            "(default: the cluster that runs on this machine).",
        ),
        click.option(
            "--mds-grpc",
            metavar="HOST:PORT[,...]",
            expose_value=False,
            callback=_store_address("mds_grpc"),
            help="gRPC address of the MDS (default: the port of --mds plus 1, or PATH.grpc).",
        ),
        click.option(
            "--owner",
            metavar="NAME",
            expose_value=False,
            callback=_store("owner"),
            help="Act as this volume owner (default: copygate).",
        ),
        click.option(
            "--root-password-file",
            type=click.Path(path_type=Path, dir_okay=False),
            expose_value=False,
            callback=_store("root_password_file"),
            help="Read the password of the owner root from this file (default: the value of "
            "COPYGATE_ROOT_PASSWORD).",
        ),
        click.option(
            "--identity",
            metavar="DIR|none",
            envvar=IDENTITY_VARIABLE,
            expose_value=False,
            callback=_store_identity,
            help="Directory with the certificate and key for a secured cluster (default: "
            "~/.config/copygate/identity or /var/lib/copygate-identity, if one exists).",
        ),
        click.option(
            "--json",
            is_flag=True,
            expose_value=False,
            callback=_store("json"),
            help="Print the result as JSON on standard output.",
        ),
        click.option(
            "--log-level",
            type=click.Choice(["debug", "info", "warning", "error"]),
            expose_value=False,
            callback=_store("log_level"),
            help="Minimum level of the messages logged to standard error (default: info).",
        ),
        click.option(
            "--debug",
            is_flag=True,
            expose_value=False,
            callback=_store("debug"),
            help="Print a traceback when an error occurs.",
        ),
    ]
    for option in reversed(options):
        function = option(function)
    return function


def pass_app(function: Callable[..., Any]) -> Callable[..., Any]:
    """Adds the shared options and passes the App as the first argument."""

    @shared_options
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        unused_options.check(ctx := click.get_current_context())
        return function(ctx.ensure_object(App), *args, **kwargs)

    return wrapper


class _UtcFormatter(logging.Formatter):
    """2026-11-21T01:47:38.123Z INFO mds: text, always on one line."""

    def format(self, record: logging.LogRecord) -> str:
        stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        source = record.name.removeprefix("gateway.")
        text = record.getMessage()
        if record.exc_info:
            text += " | " + self.formatException(record.exc_info)
        text = text.replace("\r", "\\r").replace("\n", "\\n")
        return f"{stamp}.{int(record.msecs):03d}Z {record.levelname} {source}: {text}"


def setup_log(level: str) -> None:
    """Sends the log to standard error, a line an event."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_UtcFormatter())
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)


@contextlib.contextmanager
def quiet_start(level: str) -> Iterator[None]:
    """Of the log's usual level only warnings are shown meanwhile: who waits in front of a terminal
    wants to see what is wrong, or that all is ready."""
    root = logging.getLogger()
    if level == "info":
        root.setLevel(logging.WARNING)
    try:
        yield
    finally:
        root.setLevel(level.upper())


def fail(error: CopygateError, *, as_json: bool) -> NoReturn:
    """Prints an error, what and then the mend, and exits with its code."""
    click.echo(f"copygate: {error}", err=True)
    if error.hint:
        click.echo(f"  {error.hint}", err=True)
    if as_json:
        body = {
            "message": error.message,
            "context": error.context,
            "hint": error.hint,
            "exit_code": error.exit_code,
        }
        click.echo(json.dumps({"error": body}, indent=2, default=str))
    sys.exit(error.exit_code)
