# SPDX-License-Identifier: BSD-3-Clause
"""Time limits that several operations share."""

import time

STORE_TIMEOUT = "300"
"""Seconds that the IO of a long operation waits for the cluster: enough to restart a machine."""


class ProgressDeadline:
    """Expires when work has made no progress for `limit_s`, however long the work takes."""

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s
        self._since = time.monotonic()
        self._least: float | None = None

    def renew(self) -> None:
        self._since = time.monotonic()

    def has_expired(self, remaining: float = 0) -> bool:
        """Only a new minimum of the `remaining` work is progress, so fluctuation is not."""
        if self._least is not None and remaining < self._least:
            self.renew()
        self._least = remaining if self._least is None else min(self._least, remaining)
        return time.monotonic() - self._since > self._limit_s
