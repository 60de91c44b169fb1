# SPDX-License-Identifier: BSD-3-Clause
"""An open directory. It holds one page, and continues by name, so that an entry that exists
throughout is listed exactly once, whatever else changes."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator

from gateway.fs.client.files import Stat
from gateway.fs.client.mount import Mount
from gateway.proto import fs_pb2 as pb


class Listing:
    def __init__(self, mount: Mount, number: int) -> None:
        self._mount = mount
        self._number = number
        self._first = 0
        self._page: list[tuple[bytes, pb.Inode]] = []
        self._next = b""
        self._asked_s = 0.0
        self._changes = 0

    async def read(self, position: int) -> Iterator[tuple[int, bytes, Stat]]:
        """Some entries from a position on, each with the position that follows it."""
        await self._mount.session.ensure()
        if not position or position < self._first or not self._page:
            self._first, self._page, self._next = 0, [], b""
            await self._fetch()
        while position >= self._first + len(self._page) and self._next:
            await self._fetch()
        return self._entries(position)

    def _entries(self, position: int) -> Iterator[tuple[int, bytes, Stat]]:
        # After a change by this mount, the kernel must not cache what the page says.
        asked_s = self._asked_s if self._changes == self._mount.changes else -math.inf
        for index in range(position - self._first, len(self._page)):
            name, inode = self._page[index]
            yield self._first + index + 1, name, self._mount.files.describe(inode, asked_s)

    async def _fetch(self) -> None:
        asked_s, changes = time.monotonic(), self._mount.changes
        response = await self._mount.call(list=pb.Page(inode=self._number, after=self._next))
        directory, *inodes = response.inodes
        page = list(zip(response.names, inodes, strict=True))
        if not self._next:
            page[:0] = (
                (b".", directory),
                (b"..", pb.Inode(id=directory.parent, mode=directory.mode)),
            )
        self._first += len(self._page)
        self._page, self._next, self._asked_s, self._changes = page, response.next, asked_s, changes
