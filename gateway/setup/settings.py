# SPDX-License-Identifier: BSD-3-Clause
"""Changes single settings in a TOML or environment file, and keeps all other lines. Pure."""

from __future__ import annotations

import contextlib
import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from typing import Any

from gateway.errors import ConfigError
from gateway.setup.model import Tables


def with_settings(text: str, changes: Tables) -> str:
    """The value None removes a key. Raises ConfigError for a file that this cannot edit."""
    for table, values in changes.items():
        for key, value in values.items():
            text = _with_key(text, table, key, value)
    return text


def are_lost(applied: Tables, found: Tables) -> bool:
    """Whether the file was deleted or replaced, for example by the package's sample."""
    kept = (key in found.get(table, {}) for table, values in applied.items() for key in values)
    return bool(applied) and not any(kept)


def _with_key(text: str, table: str, key: str, value: Any) -> str:
    """Takes the first edit that the parser confirms, so it need not understand the syntax."""
    wanted = tomllib.loads(text)
    if wanted.get(table, {}).get(key) == value:
        return text
    wanted.setdefault(table, {})[key] = value
    if value is None:
        del wanted[table][key]
    new = [] if value is None else [f"{key} = {json.dumps(value, ensure_ascii=False)}"]
    for lines in _edits(text.splitlines(), table, key, new):
        edited = "\n".join(lines) + "\n"
        with contextlib.suppress(tomllib.TOMLDecodeError):
            if tomllib.loads(edited) == wanted:
                return edited
    raise ConfigError(
        f"cannot set {key} in the configuration file",
        hint=f"write its table under a line [{table}], with one key on each line",
    )


def _edits(lines: list[str], table: str, key: str, new: list[str]) -> Iterator[list[str]]:
    for at, line in enumerate(lines):
        if re.match(rf"\s*[\"']?{key}[\"']?\s*=", line):
            for end in range(at + 1, len(lines) + 1):  # a value can have several lines
                yield [*lines[:at], *new, *lines[end:]]
    for header, line in enumerate(lines):
        if re.match(rf"\s*\[\s*{table}\s*]", line):
            at = header + 1
            while at < len(lines) and re.match(r"\w+ = .*[^\[,]$", lines[at]):
                at += 1
            yield [*lines[:at], *new, *lines[at:]]
    yield [*lines, "", f"[{table}]", *new]


def with_variables(text: str, variables: Mapping[str, str]) -> str:
    """For an EnvironmentFile=, in which the last assignment counts."""
    lines = text.splitlines()
    for name, value in variables.items():
        if variable(text, name) != value:
            lines = [line for line in lines if not line.startswith(f"{name}=")]
            lines.append(f"{name}={value}")
    return "".join(f"{line}\n" for line in lines)


def variable(text: str, name: str) -> str | None:
    values = re.findall(rf"(?m)^\s*{name}=(.*)", text)
    return str(values[-1]).strip("\"' ") if values else None
