# SPDX-License-Identifier: BSD-3-Clause
"""Reads what is left of a damaged backup."""

from collections.abc import Callable, Iterable

from gateway.backup.layout import Piece, Range, Source, union
from gateway.errors import NotFoundError, StorageError

DAMAGE_HINT = "restore another backup, or add --skip-damaged to restore the rest"


class Salvage:
    """Collects the ranges of the volume that damaged objects held. Threads can share it.

    `check` raises an error unless the backup is still there. It keeps an unmounted or deleted
    target from passing for damage.
    """

    def __init__(self, check: Callable[[], object]) -> None:
        self._check = check
        self._lost: list[Range] = []

    def skip(self, ranges: Iterable[Range]) -> None:
        """Records ranges that cannot be read."""
        self._check()
        self._lost.extend(list(ranges))

    def lost(self) -> list[Range]:
        """The skipped ranges, merged and in order."""
        return union(self._lost)


class Strict:
    """A `Source` whose damaged pieces raise an error with advice."""

    def __init__(self, source: Source) -> None:
        self._source = source

    def pieces(self, name: str) -> list[Piece]:
        return self._source.pieces(name)

    def content(self, piece: Piece) -> bytes:
        try:
            return self._source.content(piece)
        except (NotFoundError, StorageError) as error:
            error.hint = error.hint or DAMAGE_HINT
            raise


class ZeroFilled:
    """A `Source` whose damaged pieces read as zeros."""

    def __init__(self, source: Source, salvage: Salvage) -> None:
        self._source = source
        self._salvage = salvage

    def pieces(self, name: str) -> list[Piece]:
        return self._source.pieces(name)

    def content(self, piece: Piece) -> bytes:
        try:
            return self._source.content(piece)
        except NotFoundError, StorageError:
            self._salvage.skip((part.offset, part.length) for part in piece.parts)
            return bytes(piece.length)
