# SPDX-License-Identifier: BSD-3-Clause
"""Fetches a page of a directory when its names are looked up in order, as by `git status`.

A page answers lookups for as long as the kernel would have cached them after listing the directory.
It never shows that a name is absent, so a file that another mount has created is found immediately.
"""

from __future__ import annotations

import time
from collections import OrderedDict
from dataclasses import dataclass, field

from gateway.proto import fs_pb2 as pb

DIRECTORIES_MAX = 16
STREAK = 8
"""A page costs about as much as this many lookups."""


@dataclass
class _Directory:
    last: bytes = b""
    streak: int = 0
    asked_s: float = 0
    entries: dict[bytes, pb.Inode] = field(default_factory=dict)


class Lookahead:
    """The mount calls `forget` whenever it has changed something."""

    def __init__(self, cache_s: float) -> None:
        self._cache_s = cache_s
        self._directories: OrderedDict[int, _Directory] = OrderedDict()
        self._forgotten_s = 0.0

    def forget(self) -> None:
        self._directories.clear()
        self._forgotten_s = time.monotonic()

    def take(self, parent: int, name: bytes) -> tuple[pb.Inode, float] | None:
        """An inode and the time from which it dates. Only once, because the kernel asks again if it
        doubts what it has."""
        known = self._directories.get(parent)
        if known is None or name not in known.entries:
            return None
        if time.monotonic() - known.asked_s >= self._cache_s:
            return None
        known.streak += 1
        return known.entries.pop(name), known.asked_s

    def wants_page(self, parent: int, name: bytes) -> bool:
        """Counts a name that exists and was not at hand."""
        known = self._directories.setdefault(parent, _Directory())
        self._directories.move_to_end(parent)
        if len(self._directories) > DIRECTORIES_MAX:
            self._directories.popitem(last=False)
        known.streak, known.last = known.streak + 1 if name > known.last else 0, name
        return known.streak >= STREAK and self._cache_s > 0

    def add(self, parent: int, page: pb.Response, asked_s: float) -> None:
        if (known := self._directories.get(parent)) is not None and asked_s > self._forgotten_s:
            known.entries = dict(zip(page.names, page.inodes[1:], strict=True))
            known.streak, known.asked_s = 0, asked_s
