# SPDX-License-Identifier: BSD-3-Clause
"""An open directory. A position stands for the name before it, so an entry that exists throughout
is listed exactly once, whatever else changes."""

from bisect import bisect_left
from dataclasses import dataclass

from gateway.fs.client.namespace import Namespace

HISTORY_MAX = 1 << 20
"""With more bytes of names than this, a rewind makes earlier positions invalid, as POSIX allows."""
_DOTS = 2
"""The positions after "." and ".." are 1 and 2."""

Entry = tuple[int, bytes, int, int]
"""The following position, the name, the inode and its mode."""


@dataclass(slots=True)
class Pass:
    """One reading of a directory from its beginning. Times are by the service's clock."""

    directory: int
    parent: int
    began_ns: int
    is_single: bool
    """It has only one name that does not begin with a dot."""
    read_ns: int = 0
    is_open: bool = True


class Listing:
    """Each page that is fetched gets new positions."""

    def __init__(self, namespace: Namespace, number: int) -> None:
        self._namespace = namespace
        self._number = number
        self._firsts: list[int] = []
        self._history: list[bytes] = []
        """For each page, the position before its first entry, and its names joined by slashes."""
        self._end = _DOTS
        self._dots: list[Entry] = []
        self._page: list[Entry] = []
        self._is_last = False
        self.current: Pass | None = None

    def close(self) -> None:
        if self.current is not None:
            self.current.is_open = False

    async def read(self, position: int) -> list[Entry]:
        """Some entries from a position on. None at the end."""
        if position <= _DOTS:
            if not position and sum(map(len, self._history)) > HISTORY_MAX:
                self._firsts, self._history, self._end = [], [], _DOTS
            await self._fetch(b"")
            return self._dots[position:] + self._page
        while position > self._end:  # it is from another handle, and counts the entries
            if self._is_last:
                return []
            await self._fetch(self._page[-1][1] if self._page else b"")
        if self._firsts[-1] < position < self._end + self._is_last:
            return self._page[position - self._firsts[-1] :]
        index = bisect_left(self._firsts, position) - 1
        await self._fetch(self._history[index].split(b"/")[position - self._firsts[index] - 1])
        return self._page

    async def _fetch(self, after: bytes) -> None:
        response = await self._namespace.page(self._number, after)
        directory, *inodes = response.inodes
        if not after or self.current is None:
            self.close()
            is_single = sum(not name.startswith(b".") for name in response.names) == 1
            self.current = Pass(directory.id, directory.parent, response.listed_ns, is_single)
        self.current.read_ns = response.listed_ns
        mode, first = directory.mode, self._end
        self._dots = [(1, b".", directory.id, mode), (2, b"..", directory.parent, mode)]
        entries = enumerate(zip(response.names, inodes, strict=True), first + 1)
        self._page = [(number, name, inode.id, inode.mode) for number, (name, inode) in entries]
        self._firsts.append(first)
        self._history.append(b"/".join(response.names) or b"/")
        self._end, self._is_last = first + len(inodes), not response.next
