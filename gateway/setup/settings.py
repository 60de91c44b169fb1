# SPDX-License-Identifier: BSD-3-Clause
"""Changes single settings in a TOML or environment file, and keeps all other lines. Pure."""

import re
from collections.abc import Mapping
from typing import Any

import tomlkit
from tomlkit.items import Table

from gateway.setup.model import Tables


def with_settings(text: str, changes: Tables) -> str:
    """The value None removes a key."""
    document = tomlkit.parse(text)
    for table, values in changes.items():
        for key, value in values.items():
            if document.get(table, {}).get(key) == value:
                continue
            if value is None:
                del document.setdefault(table)[key]
            else:
                _set(document.setdefault(table, {}), key, value)
    return tomlkit.dumps(document)


def _set(table: Any, key: str, value: object) -> None:
    """A new key goes above the table's last comments, which can introduce the next table."""
    body = table.value.body if isinstance(table, Table) else []
    trailing: list[Any] = []
    while body and body[-1][0] is None and body[-1][1].as_string():  # "" is a deleted key
        trailing.insert(0, body.pop())
    table[key] = value
    body += trailing


def are_lost(applied: Tables, found: Tables) -> bool:
    """Whether the file was deleted or replaced, for example by the package's sample."""
    kept = (key in found.get(table, {}) for table, values in applied.items() for key in values)
    return bool(applied) and not any(kept)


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
