# SPDX-License-Identifier: BSD-3-Clause
"""Reads the commands and options from click's objects.

Click's own formatting is not used: it depends on the terminal and on the version of click.
"""

import inspect
import re
from collections.abc import Iterator
from dataclasses import dataclass

import click

from gateway import config
from gateway.cli.main import cli
from refgen.document import Block, Paragraph, Verbatim

# An option, or an environment variable, in a help text.
_LITERAL = re.compile(r"(`[^`]+`)|(?<![\w-])(--[a-z0-9][a-z0-9-]*|COPYGATE_[A-Z_]+)")


@dataclass(frozen=True)
class Option:
    name: str
    syntax: str
    description: str
    variable: str


@dataclass(frozen=True)
class Command:
    path: tuple[str, ...]
    summary: str
    usage: str
    description: list[Block]
    epilog: list[Block]
    options: list[Option]
    subcommands: dict[str, Command]

    @property
    def name(self) -> str:
        return " ".join(self.path)

    def walk(self) -> Iterator[Command]:
        """This command and all commands below it."""
        yield self
        for subcommand in self.subcommands.values():
            yield from subcommand.walk()


def read(command: click.Command = cli, path: tuple[str, ...] = ("copygate",)) -> Command:
    """Describes a command and its subcommands. Only the root lists the shared options."""
    subcommands = {}
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            subcommand = command.get_command(context, name)
            if subcommand is not None and not subcommand.hidden:
                subcommands[name] = read(subcommand, (*path, name))
    shared = set() if command is cli else {param.name for param in cli.params}
    options = [
        _option(param, path)
        for param in command.params
        if isinstance(param, click.Option)
        and not param.hidden
        and (param.expose_value or param.name not in shared)
    ]
    return Command(
        path=path,
        summary=command.get_short_help_str(limit=1000),
        usage=_usage(command, path),
        description=_blocks(command.help or ""),
        epilog=_blocks(command.epilog or ""),
        options=options,
        subcommands=subcommands,
    )


def _prose(text: str) -> str:
    return _LITERAL.sub(lambda match: match[1] or f"`{match[2]}`", " ".join(text.split()))


def _blocks(text: str) -> list[Block]:
    """Splits a help text. Click keeps the lines of a paragraph that begins with a backspace."""
    blocks: list[Block] = []
    for paragraph in re.split(r"\n\s*\n", inspect.cleandoc(text).partition("\f")[0]):
        first, _, rest = paragraph.partition("\n")
        if first.strip() == "\b":
            blocks.append(Verbatim(rest.replace("\b", "").rstrip()))
        elif paragraph.strip():
            blocks.append(Paragraph(_prose(paragraph)))
    return blocks


def _usage(command: click.Command, path: tuple[str, ...]) -> str:
    words = [*path, "[OPTIONS]"]
    words += [_argument(param) for param in command.params if isinstance(param, click.Argument)]
    if isinstance(command, click.Group):
        words.append(
            "[COMMAND [ARGS]...]" if command.invoke_without_command else "COMMAND [ARGS]..."
        )
    return " ".join(words)


def _argument(param: click.Argument) -> str:
    if param.metavar:
        return param.metavar
    text = _choices(param) or (param.name or "").upper()
    return (text if param.required else f"[{text}]") + ("" if param.nargs == 1 else "...")


def _choices(param: click.Parameter) -> str:
    return "|".join(map(str, param.type.choices)) if isinstance(param.type, click.Choice) else ""


def _option(param: click.Option, path: tuple[str, ...]) -> Option:
    syntax = " / ".join(", ".join(names) for names in (param.opts, param.secondary_opts) if names)
    if not param.is_flag:
        syntax += " " + (param.metavar or _choices(param) or param.type.name.split()[0].upper())
    return Option(
        name=param.name or "",
        syntax=syntax,
        description=" ".join(filter(None, [_prose(param.help or ""), *_facts(param)])),
        variable=_variable(param, path),
    )


def _facts(param: click.Option) -> Iterator[str]:
    """What the declaration of an option adds to its help text."""
    if isinstance(param.type, click.IntRange | click.FloatRange):
        if param.type.min is not None:
            yield f"{'Greater than' if param.type.min_open else 'Minimum:'} {param.type.min}."
        if param.type.max is not None:
            yield f"{'Less than' if param.type.max_open else 'Maximum:'} {param.type.max}."
    # A default that the help text states is in the user's units: 1d, not 86400.
    unstated = param.show_default or not re.search(r"[(;] ?default", param.help or "")
    has_default = isinstance(param.default, str | int | float) and param.default != ""
    if isinstance(param.show_default, str):
        yield f"Default: {param.show_default}."
    elif unstated and has_default and not param.is_flag:
        yield f"Default: `{param.default}`."
    if param.required:
        yield "Required."


def _variable(param: click.Option, path: tuple[str, ...]) -> str:
    if isinstance(param.envvar, str):
        return param.envvar
    # Neither --version nor one of several flags for the same value is a setting.
    if not param.allow_from_autoenv or param.is_eager or (param.is_flag and not param.is_bool_flag):
        return ""
    return "_".join((config.ENV_PREFIX, *path[1:], param.name or "")).upper().replace("-", "_")
