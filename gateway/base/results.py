# SPDX-License-Identifier: BSD-3-Clause
"""Converts the library's results to the values that ``--json`` prints."""

import dataclasses
from collections.abc import Mapping
from datetime import datetime
from typing import Any

OMIT_IF_NONE: Mapping[str, object] = {"omit_if_none": True}
"""Metadata of a field whose key is absent, instead of null, when it has no value."""
NOT_IN_JSON: Mapping[str, object] = {"key": None}
"""Metadata of a field that only programs and the text output use."""


def json_key(key: str) -> Mapping[str, object]:
    """Metadata of a field whose key differs from its name, such as "from"."""
    return {"key": key}


def to_json(value: object) -> Any:
    """Returns dataclasses as dictionaries, tuples as lists and times as ISO 8601, at any depth."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        converted = {}
        for field in dataclasses.fields(value):
            key, item = field.metadata.get("key", field.name), getattr(value, field.name)
            if key is not None and not (item is None and field.metadata.get("omit_if_none")):
                converted[key] = to_json(item)
        return converted
    if isinstance(value, Mapping):
        return {key: to_json(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [to_json(item) for item in value]
    if isinstance(value, datetime):
        return value.isoformat()
    return value
