# SPDX-License-Identifier: BSD-3-Clause
"""The lists of commands and exit codes in the help."""

import inspect
import re
from collections.abc import Iterator

import click
import pytest
from click.testing import CliRunner

from gateway import errors
from gateway.cli.main import COMMANDS, EXIT_CODES, TOPICS, cli

# Click leaves two columns of a terminal free.
HELP_WIDTH = 80 - 2


def subcommands(group: click.Group) -> dict[str, click.Command]:
    context = click.Context(group)
    found = {name: group.get_command(context, name) for name in group.list_commands(context)}
    return {name: command for name, command in found.items() if command and not command.hidden}


def groups(group: click.Group, *path: str) -> Iterator[object]:
    yield pytest.param(group, path, id="-".join(("copygate", *path)))
    for name, command in subcommands(group).items():
        if isinstance(command, click.Group):
            yield from groups(command, *path, name)


@pytest.mark.parametrize(("group", "path"), list(groups(cli)))
def test_summaries_fit_on_one_line_at_80_columns(group: click.Group, path: tuple[str, ...]) -> None:
    result = CliRunner().invoke(cli, [*path, "--help"], terminal_width=HELP_WIDTH)
    assert result.exit_code == 0, result.output
    lines = {" ".join(line.split()) for line in result.output.splitlines()}
    expected = []
    for name, command in subcommands(group).items():
        text = " ".join((command.short_help or command.help or "").split())
        assert text, f"{name} has no help"
        first_sentence = re.split(r"(?<=\.) ", text)[0]
        expected.append(f"{name} {first_sentence}")
    assert [line for line in expected if line not in lines] == [], "shorten these summaries"


def test_every_command_is_in_exactly_one_topic() -> None:
    assert sorted(name for names in TOPICS.values() for name in names) == sorted(COMMANDS)


def test_exit_code_of_every_error_is_documented() -> None:
    classes = [member for _, member in inspect.getmembers(errors, inspect.isclass)]
    codes = {each.exit_code for each in classes if issubclass(each, errors.CopygateError)}
    assert codes <= set(EXIT_CODES)
