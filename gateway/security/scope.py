# SPDX-License-Identifier: BSD-3-Clause
"""Which paths a client's scope covers. Pure functions, shared by the MDS and the front ends."""

from collections.abc import Iterable
from typing import Protocol


class Entry(Protocol):
    """A volume with its snapshots, or a directory with everything below it."""

    @property
    def path(self) -> str: ...

    @property
    def write(self) -> bool: ...


def allows(scope: Iterable[Entry], path: str, *, write: bool, snapshot: bool = True) -> bool:
    """Whether the scope allows reading, or writing, at an absolute path.

    VOLUME@NAME counts as VOLUME. Early versions allowed @ in the name of a volume: pass
    ``snapshot=False`` if the path is not a snapshot's.
    """
    names = _names(path)
    if names is None:
        return False
    forms = [names]
    if snapshot and names and "@" in names[-1]:
        forms.append([*names[:-1], names[-1].rpartition("@")[0]])
    granted = (_names(entry.path) for entry in scope if entry.write or not write)
    return any(top is not None and form[: len(top)] == top for top in granted for form in forms)


def leads_to(scope: Iterable[Entry], path: str) -> bool:
    """Whether the path is a directory above an entry of the scope."""
    above = path.rstrip("/") + "/"
    return _names(path) is not None and any(entry.path.startswith(above) for entry in scope)


def _names(path: str) -> list[str] | None:
    """None if the path is not absolute and in normal form."""
    names = [] if path == "/" else path.split("/")[1:]
    return names if path.startswith("/") and not {"", ".", ".."} & set(names) else None
