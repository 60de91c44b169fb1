# SPDX-License-Identifier: BSD-3-Clause
"""Default values as text that is the same on every machine and Python version."""

import enum
from pathlib import PurePath


def describe(value: object) -> str:
    """The literal of a plain value, or the name of the type of any other."""
    if isinstance(value, enum.Enum):
        return f"{type(value).__name__}.{value.name}"
    if isinstance(value, PurePath):
        return repr(str(value))
    if isinstance(value, tuple | list):
        return f"[{', '.join(map(describe, value))}]"
    if value is None or isinstance(value, bool | int | float | str | bytes):
        return repr(value)
    return f"<{type(value).__name__}>"
