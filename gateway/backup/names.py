# SPDX-License-Identifier: BSD-3-Clause
"""The names of the objects that Copygate writes. Everything else at a target is ignored."""

import re
import secrets
from collections.abc import Iterator
from datetime import datetime
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gateway.backup.store import Found
    from gateway.backup.target import Target

_ID = r"(\d{8}T\d{6}Z-[0-9a-f]{6})"
_NAMES = {
    "backups": _ID,
    "maps": _ID,
    "pools": _ID,
    "deleted": _ID,
    "pieces": _ID + r"/[0-9a-f]{64}",
    "damaged": _ID + r"/[0-9a-f]{64}",
    "unfinished": _ID + r"/(?:plan|[0-9a-f]{16}|cluster_[0-9a-f-]+)",
    "history": _ID + r"_[0-9a-f-]*_\d+_\d+",
}


def new_id(now: datetime) -> str:
    """Returns an ID for a new backup or hold."""
    return f"{now:%Y%m%dT%H%M%SZ}-{secrets.token_hex(3)}"


def is_id(text: str) -> bool:
    """Whether `new_id` could have returned this."""
    return re.fullmatch(_ID, text, re.ASCII) is not None


def owner(name: str) -> str:
    """Returns the ID of the backup that an object belongs to, or "" for a foreign object."""
    folder, _, rest = name.partition("/")
    match = re.fullmatch(_NAMES[folder], rest, re.ASCII) if folder in _NAMES else None
    return match[1] if match else ""


def is_ours(name: str) -> bool:
    """Whether Copygate writes objects with such a name."""
    return bool(owner(name))


def ours(target: Target, prefix: str) -> Iterator[Found]:
    """Lists the objects under `prefix` that Copygate wrote."""
    return (found for found in target.list(prefix) if is_ours(found.name))
