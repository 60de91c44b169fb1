# SPDX-License-Identifier: BSD-3-Clause
"""Finds the pieces that a lifecycle rule has moved to an archive storage class.

The object store library omits the storage class from listings, so only a read shows it.
"""

import secrets
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing

from gateway.backup.store import Found
from gateway.backup.target import Target
from gateway.base.streams import parallel

_STREAMS = 8
_SMALL = 128 << 10
"""By default, Amazon's lifecycle rules leave smaller objects where they are."""


def archived(target: Target, pieces: Sequence[Found]) -> set[str]:
    """The names of the archived objects. Tests a sample, and all if one of those is archived."""
    found = _tested(target, sorted(set(_sample(pieces))))
    return found and _tested(target, [piece.name for piece in pieces])


def _sample(pieces: Sequence[Found]) -> Iterator[str]:
    """Of each backup's pieces the oldest, which a rule reaches first, and a random one: in a class
    that archives what is not read, the test itself would keep the oldest readable."""
    by_writer: dict[str, list[Found]] = defaultdict(list)
    for piece in pieces:
        by_writer[piece.name.rpartition("/")[0]].append(piece)
    for those in by_writer.values():
        large = [piece for piece in those if piece.size >= _SMALL] or those
        yield min(large, key=lambda piece: piece.modified).name
        yield secrets.choice(large).name


def _tested(target: Target, names: Sequence[str]) -> set[str]:
    with closing(parallel(target.is_archived, names, _STREAMS)) as answers:
        return {name for name, answer in zip(names, answers, strict=True) if answer}
