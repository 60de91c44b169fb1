# SPDX-License-Identifier: BSD-3-Clause
"""The web server's copy of a backup target's listing."""

import queue

import pytest
from support.waiting import wait_until

from gateway.errors import UnavailableError
from gateway.web import cached


def test_change_during_a_read_is_not_missed():
    def read():
        reads.append(len(reads))
        if len(reads) == 1:
            listing.expire()
        return reads[-1]

    reads = []
    listing = cached.Cached(read)
    assert [listing.get() for _ in range(3)] == [0, 1, 1]


def test_peek_returns_and_keeps_nothing_of_a_target_that_hangs_or_fails():
    def read():
        if isinstance(answer := answers.get(), Exception):
            raise answer
        return answer

    answers, now = queue.Queue(), [0]
    listing = cached.Cached(read, lambda: now[0])
    assert listing.peek() is None
    answers.put("first")
    wait_until(lambda: listing.peek() == "first")
    now[0] += 2 * cached.PEEK_FRESH_S
    assert listing.peek() is None
    answers.put("second")
    assert listing.get() == "second"
    listing.expire()
    answers.put(UnavailableError("down"))
    with pytest.raises(UnavailableError):
        listing.get()
    assert listing.peek() is None
