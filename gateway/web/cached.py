# SPDX-License-Identifier: BSD-3-Clause
"""Keeps a listing of the backup target, which is slow to read and may hang."""

import contextlib
import math
import threading
import time
from collections.abc import Callable

from gateway.errors import BusyError, CopygateError

FRESH_S = 30
PEEK_FRESH_S = 300
WAIT_S = 5
PEEK_WAIT_S = 0.2


class Cached[T]:
    """Only one thread reads at a time."""

    def __init__(self, read: Callable[[], T], clock: Callable[[], float] = time.monotonic) -> None:
        self._read, self._clock = read, clock
        self._lock = threading.Lock()
        self._value: T | None = None
        self._read_s = -math.inf
        self._changes = self._seen = 0

    def get(self) -> T:
        """Waits for a fresh value. Raises the reader's errors."""
        if not self._lock.acquire(timeout=WAIT_S):
            raise BusyError("the backup target is still being read", hint="try again")
        try:
            if self._value is None or self._is_older(FRESH_S):
                return self._refresh()
            return self._value
        finally:
            self._lock.release()

    def peek(self) -> T | None:
        """Renews the value in the background. None: no recent one is known."""
        age_s = FRESH_S if self._value is None else PEEK_FRESH_S
        if self._is_older(age_s) and self._lock.acquire(blocking=False):
            reader = threading.Thread(target=self._refresh_and_release, daemon=True)
            reader.start()
            reader.join(PEEK_WAIT_S)
        is_known = self._clock() - self._read_s < 2 * PEEK_FRESH_S
        return self._value if is_known else None

    @property
    def is_reading(self) -> bool:
        return self._lock.locked()

    def expire(self) -> None:
        """The target has changed. A read that is in progress may have missed that."""
        self._changes += 1

    def _is_older(self, age_s: float) -> bool:
        return self._seen != self._changes or self._clock() - self._read_s >= age_s

    def _refresh(self) -> T:
        changes, value = self._changes, None
        try:
            value = self._read()
            return value
        finally:
            self._value, self._seen, self._read_s = value, changes, self._clock()

    def _refresh_and_release(self) -> None:
        try:
            with contextlib.suppress(CopygateError, OSError):  # the page of the backups shows it
                self._refresh()
        finally:
            self._lock.release()
