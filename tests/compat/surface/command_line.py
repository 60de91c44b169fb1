# SPDX-License-Identifier: BSD-3-Clause
"""Facts about commands, options, arguments, configuration keys and exit codes."""

import importlib.metadata
import inspect
from collections.abc import Iterator

import click
from compat.surface.values import describe

from gateway import config, errors
from gateway.cli.main import cli

# The types of configuration keys that accept more than one TOML type.
_TOML_TYPES = {
    "size": ("text", "integer"),
    "switch": ("text", "boolean"),
    "timeout": ("text", "integer"),
    "addresses": ("text", "list"),
}


def facts() -> Iterator[str]:
    """The facts of the installed command."""
    for entry in importlib.metadata.distribution("copygate").entry_points:
        yield f"cli program {entry.name}"
    root = click.Context(
        cli, info_name="copygate", auto_envvar_prefix=config.ENV_PREFIX, **cli.context_settings
    )
    yield from _command(root)
    for table, keys in config.SCHEMA.items():
        for key, kind in keys.items():
            for accepted in _TOML_TYPES.get(kind, (kind,)):
                yield f"config [{table}] {key} accepts {accepted}"
    for name, error in inspect.getmembers(errors, inspect.isclass):
        if issubclass(error, errors.CopygateError):
            yield f"cli exit code of {name} = {error.exit_code}"


def _command(context: click.Context) -> Iterator[str]:
    command = context.command
    names = []
    ancestor: click.Context | None = context
    while ancestor is not None:
        names.insert(0, str(ancestor.info_name))
        ancestor = ancestor.parent
    subject = f"cli {' '.join(names)}:"
    required = []
    position = 0
    for parameter in command.params:
        if isinstance(parameter, click.Argument):
            position += 1
            name = f"argument-{position}"
        else:
            name = max(parameter.opts, key=len)
        if parameter.required:
            required.append(name)
        yield from _parameter(f"{subject} {name}", parameter, context)
    yield f"{subject} requires = {' '.join(sorted(required))}".rstrip()
    if isinstance(command, click.Group):
        if command.invoke_without_command:
            yield f"{subject} runs without a subcommand"
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            assert child is not None
            yield from _command(click.Context(child, parent=context, info_name=name))


def _parameter(subject: str, parameter: click.Parameter, context: click.Context) -> Iterator[str]:
    is_flag = isinstance(parameter, click.Option) and parameter.is_flag
    yield f"{subject} takes {'no value' if is_flag else 'a value'}"
    if parameter.multiple or parameter.nargs == -1:
        yield f"{subject} repeats"
    if isinstance(parameter.type, click.Choice):
        yield from (f"{subject} accepts {choice}" for choice in parameter.type.choices)
    # Versions of click differ in how they store the absence of a default.
    default = parameter.to_info_dict()["default"]
    if default is not None and default is not False and default != ():
        yield f"{subject} default = {describe(default)}"
    if isinstance(parameter, click.Option):
        for spelling in (*parameter.opts, *parameter.secondary_opts):
            if spelling != max(parameter.opts, key=len):
                yield f"{subject} alias {spelling}"
        yield from (f"{subject} environment {name}" for name in _variables(parameter, context))


def _variables(option: click.Option, context: click.Context) -> Iterator[str]:
    # Behind a command, the shared options ignore the environment.
    if context.parent is not None and not option.expose_value:
        return
    yield from [option.envvar] if isinstance(option.envvar, str) else option.envvar or ()
    if option.allow_from_autoenv:
        yield f"{context.auto_envvar_prefix}_{str(option.name).upper()}"
