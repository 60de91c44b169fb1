# SPDX-License-Identifier: BSD-3-Clause
"""Decides when lookups in a directory fetch a whole page of its entries.

Lookups in the order of the names, as from git, fetch the page that follows. Frequent lookups in any
other order start a scan from the beginning, which advances only while they continue to miss.
"""

from dataclasses import dataclass

STREAK = 8
"""A page of a directory costs about as much as this many lookups."""
SCAN_START = 16
SCAN_STEP = STREAK // 2
"""Both count misses whose name sorts before the previous one: half of all, in a random order."""
SCAN_PAGES_MAX = 16
"""A larger directory is not scanned again, because most entries would expire unused."""


@dataclass(slots=True)
class Prefetch:
    """For one directory. A page is given by the name that precedes it."""

    _last: bytes = b""
    _streak: int = 0
    _until_s: float = 0
    _misses: int = 0
    _pages: int = 0
    _next: bytes | None = None
    _pending: bytes | None = None

    def miss(self, name: bytes, time_s: float, valid_s: float) -> bytes | None:
        """Counts a name that the service has found, and returns the page to fetch, if any.
        `valid_s` is how long a page stays cached."""
        last, self._last = self._last, name
        self._streak = self._streak + 1 if name > last else 0
        if self._streak == STREAK:
            self._streak = 0
            return name
        return self._scan(time_s, valid_s) if name < last else None

    def fetched(self, page: bytes, following: bytes) -> None:
        """`following` is empty after the last page."""
        if page == self._pending and following:
            self._next, self._pending = following, None
            self._pages += 1

    def _scan(self, time_s: float, valid_s: float) -> bytes | None:
        if self._pages >= SCAN_PAGES_MAX:
            return None
        if time_s >= self._until_s:
            self._until_s, self._misses, self._pages = time_s + valid_s, 0, 0
            self._next, self._pending = b"", None
        self._misses += 1
        if self._next is None or self._misses < SCAN_START + self._pages * SCAN_STEP:
            return None
        self._pending, self._next = self._next, None
        return self._pending
