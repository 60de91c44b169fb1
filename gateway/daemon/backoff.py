# SPDX-License-Identifier: BSD-3-Clause
"""The pauses between tries: each is twice as long as the one before, up to a longest."""

import random


class Backoff:
    """``take()`` a pause after each failure, ``reset()`` after a success.

    With ``spread`` each is cut by up to that part, at random, so that many who failed together do
    not come back together.
    """

    def __init__(self, first_s: float, most_s: float, *, spread: float = 0.0) -> None:
        self._first_s = self._next_s = first_s
        self._most_s = most_s
        self._spread = spread

    @property
    def fresh(self) -> bool:
        """Nothing has failed since the last reset."""
        return self._next_s == self._first_s

    def take(self) -> float:
        """Seconds to wait now."""
        pause_s = self._next_s
        self._next_s = min(pause_s * 2, self._most_s)
        return pause_s * (1 - self._spread * random.random())  # noqa: S311 - it only spreads

    def reset(self) -> None:
        """The next pause is the first one again."""
        self._next_s = self._first_s
