# SPDX-License-Identifier: BSD-3-Clause
"""The nbdkit plugin of `copygate backup serve`.

Its parameters are target, backup (an ID), and optionally key-file, endpoint, region and
ready-file, which it creates when it can serve.
"""

from __future__ import annotations

import errno
from pathlib import Path

import nbdkit  # type: ignore[import-not-found]

from gateway.backup.repository import Repository
from gateway.backup.seal import read_key
from gateway.backup.serve import Content
from gateway.backup.target import Target
from gateway.errors import ConfigError, CopygateError
from gateway.nbd import startup

API_VERSION = 2

_REQUIRED = ("target", "backup")
_OPTIONAL = ("key-file", "endpoint", "region", "ready-file")

_parameters: dict[str, str] = {}
_key: bytes | None = None
_opened: list[tuple[Content, int]] = []

startup.log_through_nbdkit()


def config(key: str, value: str) -> None:
    if key not in _REQUIRED + _OPTIONAL:
        raise ConfigError(f"unknown option {key}=: use {'=, '.join(_REQUIRED + _OPTIONAL)}=")
    _parameters[key] = value


def config_complete() -> None:
    for key in _REQUIRED:
        if key not in _parameters:
            raise ConfigError(f"{key}= is required")


def thread_model() -> int:
    return int(nbdkit.THREAD_MODEL_PARALLEL)


def get_ready() -> None:
    global _key  # noqa: PLW0603
    if key_file := _parameters.get("key-file"):
        _key = read_key(Path(key_file))
    startup.prepare(keep_directory=True)  # the AWS_ variables can name files too


def after_fork() -> None:
    """Opens the backup as the serving process. An S3 client's threads would not survive a fork."""
    given = _parameters.get
    with startup.resumed():
        target = Target(_parameters["target"], endpoint=given("endpoint"), region=given("region"))
        repository = Repository(target, _key)
        backup = repository.backup(_parameters["backup"])
        _opened.append((Content(repository, repository.pieces(backup.id)), backup.size))
        if ready_file := given("ready-file"):
            Path(ready_file).touch()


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
