# SPDX-License-Identifier: BSD-3-Clause
"""Reports an option that takes one value and is given several. click keeps only the last.

As in unused_options.py, it is a warning, because units and wrappers override options in this way.
The message has no value, because some are secret.
"""

import copy
from collections.abc import Iterator

import click

REFUSING = {
    ("iscsi", "export"): "for several CHAP accounts, repeat the command with --add-chap",
}
"""The commands whose dropped value would lock a host out, with the advice for --chap."""


def check(root: click.Command, words: list[str]) -> None:
    """Prints the warnings, or raises UsageError. Other mistakes are left to the real parsing."""
    seen: dict[object, list[object]] = {}
    warnings: dict[str, None] = {}
    for path, option, values in _given(root, words, ()):
        name = "/".join([max(option.opts, key=len), *option.secondary_opts])
        # An option that all commands share may stand before and after a command.
        given = seen.setdefault((path, name) if option.expose_value else name, [])
        given += values
        if all(value == given[0] for value in given):
            continue
        if option.expose_value and path in REFUSING:
            advice = f"; {REFUSING[path]}" if name.startswith("--chap") else ""
            raise click.UsageError(f"{name} is given more than once, but takes one value{advice}")
        warnings[f"warning: {name} is given more than once; only the last value is used"] = None
    for warning in warnings:
        click.echo(warning, err=True)


def _given(
    command: click.Command, words: list[str], path: tuple[str, ...]
) -> Iterator[tuple[tuple[str, ...], click.Option, list[object]]]:
    """Parses the words with copies of the options that collect all values."""
    ctx = click.Context(command, resilient_parsing=True)
    options = [one for one in command.params if isinstance(one, click.Option)]
    parser = click.Command(None, add_help_option=False).make_parser(ctx)
    for option in map(copy.copy, options):
        option.multiple = True
        option.add_to_parser(parser, ctx)
    values, rest, _ = parser.parse_args([*words])
    for option in options:
        if option.name in values and not (option.multiple or option.count):
            yield path, option, values[option.name]
    if isinstance(command, click.Group) and rest and (below := command.get_command(ctx, rest[0])):
        yield from _given(below, rest[1:], (*path, rest[0]))
