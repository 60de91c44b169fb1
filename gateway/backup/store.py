# SPDX-License-Identifier: BSD-3-Clause
"""What a directory and a bucket have in common as the storage of a backup target."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

from gateway.errors import AccessError, CopygateError, NoSpaceError, NotFoundError, StorageError


class UnansweredError(CopygateError):
    """The store fails or cannot be reached, so the state of the object is unknown."""

    exit_code = StorageError.exit_code


class ArchivedError(AccessError):
    """The object is intact, but the store does not return it until it is thawed."""


@dataclass(frozen=True, slots=True)
class Found:
    """An object in a listing."""

    name: str
    size: int
    modified: datetime


class Store(Protocol):
    """Objects by name. `Target` describes the methods."""

    def put(self, name: str, data: bytes) -> None: ...

    def put_first(self, name: str, data: bytes) -> bool: ...

    def get(self, name: str, *, first: bool = False) -> bytes: ...

    def has(self, name: str) -> bool: ...

    def is_archived(self, name: str) -> bool: ...

    def list(self, prefix: str) -> Iterator[Found]: ...

    def delete(self, names: Sequence[str]) -> None: ...


def full_error(context: Mapping[str, object]) -> NoSpaceError:
    """The error for a target without free space or over its quota."""
    return NoSpaceError(
        "the backup target is full",
        context=context,
        hint="free up space with `copygate backup prune`, then run the backup again to resume it",
    )


def missing_error(context: Mapping[str, object]) -> NotFoundError:
    """The error for an object that does not exist."""
    return NotFoundError("the object does not exist at the backup target", context=context)
