# SPDX-License-Identifier: BSD-3-Clause
"""No option silently drops a value. The commands are parsed, and never run."""

import click
import pytest

from gateway.cli import repeated_options
from gateway.cli.main import cli


def commands(command=cli, path=()):
    yield path, command
    context = click.Context(command)
    for name in command.list_commands(context) if isinstance(command, click.Group) else ():
        yield from commands(command.get_command(context, name), (*path, name))


def complaint(words, capsys):
    try:
        repeated_options.check(cli, words)
    except click.UsageError as error:
        return f"refused: {error}"
    return capsys.readouterr().err


def test_every_option_reports_a_dropped_value(capsys):
    for path, command in commands():
        for option in (one for one in command.params if isinstance(one, click.Option)):
            name = max(option.opts, key=len)
            if option.secondary_opts:
                words = [name, option.secondary_opts[0]]
            elif not option.is_flag:
                words = [name, *["VALUE1"] * option.nargs, name, *["VALUE2"] * option.nargs]
            else:
                continue
            said = complaint([*path, *words], capsys)
            assert (name in said) != option.multiple, (path, name)
            assert "VALUE" not in said


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("iscsi export v --chap a --chap=b", "refused"),
        ("--json iscsi export --floating a v --floating b", "refused"),
        ("iscsi export v --shared --exclusive", "refused"),
        ("--mds a iscsi export v --mds b", "warning"),
        ("volume create v 1G --pool a --pool b", "warning"),
        ("--mds a iscsi export v --chap a --chap a --force --force --mds a", ""),
        ("iscsi export --chap a -- --chap b", ""),
        ("iscsi export v --unknown --chap", ""),
        ("unknown --chap a --chap b", ""),
    ],
)
def test_export_refuses_and_other_commands_warn(line, expected, capsys):
    assert complaint(line.split(), capsys).partition(":")[0] == expected
