# SPDX-License-Identifier: BSD-3-Clause
"""Rebuilds a result from what ``--json`` prints, for functions that accept dictionaries."""

from collections.abc import Mapping
from typing import Any, get_args, get_origin, get_type_hints


def from_json[T](kind: type[T], data: Mapping[str, Any]) -> T:
    """Returns the dataclass `kind`, whose field names must equal its keys. Ignores other keys."""
    hints = get_type_hints(kind)
    return kind(**{name: _value(hints[name], data[name]) for name in hints if name in data})


def _value(hint: Any, value: Any) -> Any:
    if isinstance(value, list):
        return tuple(_value(get_args(hint)[0], item) for item in value)
    if isinstance(value, Mapping) and get_origin(hint) is not dict:
        return from_json(get_args(hint)[0] if get_args(hint) else hint, value)
    return value
