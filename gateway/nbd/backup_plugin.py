# SPDX-License-Identifier: BSD-3-Clause
"""The nbdkit plugin of `copygate backup serve`.

Its parameters are target, backup (an ID), and optionally key-file, endpoint and region.
"""

from __future__ import annotations

import errno
from pathlib import Path

import nbdkit  # type: ignore[import-not-found]

from gateway.backup.repository import Repository
from gateway.backup.seal import read_key
from gateway.backup.serve import Content
from gateway.backup.target import Target
from gateway.errors import CopygateError

API_VERSION = 2

_parameters: dict[str, str] = {}
_opened: list[tuple[Content, int]] = []


def config(key: str, value: str) -> None:
    _parameters[key] = value


def thread_model() -> int:
    return int(nbdkit.THREAD_MODEL_PARALLEL)


def get_ready() -> None:
    given = _parameters.get
    target = Target(_parameters["target"], endpoint=given("endpoint"), region=given("region"))
    key_file = given("key-file")
    repository = Repository(target, read_key(Path(key_file)) if key_file else None)
    backup = repository.backup(_parameters["backup"])
    _opened.append((Content(repository, repository.pieces(backup.id)), backup.size))


def open(_readonly: bool) -> tuple[Content, int]:  # noqa: A001 - nbdkit's name
    return _opened[0]


def get_size(handle: tuple[Content, int]) -> int:
    return handle[1]


def can_multi_conn(_handle: tuple[Content, int]) -> bool:
    return True


def pread(handle: tuple[Content, int], buffer: memoryview, offset: int, _flags: int) -> None:
    try:
        buffer[:] = handle[0].read(offset, len(buffer))
    except CopygateError as error:
        nbdkit.set_error(errno.EIO)
        raise OSError(f"cannot read the backup at offset {offset}: {error}") from None


def extents(
    handle: tuple[Content, int], count: int, offset: int, _flags: int
) -> list[tuple[int, int, int]]:
    hole = nbdkit.EXTENT_HOLE | nbdkit.EXTENT_ZERO
    found, at = [], offset
    for start, length in handle[0].ranges(offset, count):
        found += [(at, start - at, hole), (start, length, 0)]
        at = start + length
    return [extent for extent in (*found, (at, offset + count - at, hole)) if extent[1]]
