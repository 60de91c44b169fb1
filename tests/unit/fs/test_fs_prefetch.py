# SPDX-License-Identifier: BSD-3-Clause
"""Which pages of a directory a mount fetches for a series of lookups."""

import bisect
import random

from gateway.fs.client.prefetch import SCAN_PAGES_MAX, Prefetch
from gateway.fs.service.namespace import LIST_PAGE


def look_up(files, numbers, per_second=2000):
    """Returns the numbers of misses and of pages, with a cache time of one second."""
    names = [b"%06d" % number for number in range(files)]
    prefetch, cached, misses, pages = Prefetch(), {}, 0, 0
    for step, number in enumerate(numbers):
        time_s = step / per_second
        if cached.get(names[number], 0) > time_s:
            continue
        misses += 1
        if (after := prefetch.miss(names[number], time_s, 1)) is not None:
            pages += 1
            page = names[bisect.bisect(names, after) :][:LIST_PAGE]
            cached |= dict.fromkeys(page, time_s + 1)
            prefetch.fetched(after, page[-1] if len(page) == LIST_PAGE else b"")
    return misses, pages


def at_random(files, count):
    return random.Random(1).choices(range(files), k=count)


def test_random_lookups_fetch_each_page_once_per_cache_time():
    misses, pages = look_up(1000, at_random(1000, 6000))
    assert pages == 3 * 4
    assert misses < 300


def test_ordered_lookups_fetch_each_page_once():
    assert look_up(10 * LIST_PAGE, range(10 * LIST_PAGE)) == (80, 10)


def test_occasional_lookups_fetch_no_page():
    assert look_up(1000, at_random(1000, 500), per_second=15) == (500, 0)


def test_a_large_directory_is_scanned_only_once():
    assert look_up(100_000, at_random(100_000, 6000))[1] == SCAN_PAGES_MAX
