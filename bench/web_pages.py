# SPDX-License-Identifier: BSD-3-Clause
"""The volume list of a large cluster beside that of a small one, and the traffic of idle pages."""

import contextlib
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from loads import say
from support.browsing import chromium
from support.stack import Stack
from support.web import Web
from targets import Target

from gateway.api.volumes import Volumes

_FEW, _MANY = 100, 10_000
_ROUNDS = 21
_IDLE_S = 15
_LISTS = {
    "first page": "/volumes",
    "sorted by size": "/volumes?sort=-size&offset=50",
    "search": "/volumes?search=vol-000",
    "filtered by condition": "/volumes?level=ok",
}


def _start(folder: Path, count: int, cleanup: contextlib.ExitStack) -> tuple[Web, Volumes]:
    say(f"  web: creating {count:,} volumes")
    web = cleanup.enter_context(Web(cleanup.enter_context(Stack(folder / f"web-{count}"))))
    volumes = Volumes(cleanup.enter_context(web.session()))
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda n: volumes.create(f"vol-{n:05}", f"{1 + n % 97}G"), range(count)))
    return web, volumes


def _compare(what: str, clusters: list[tuple[Web, Volumes]], *, changing: bool) -> Target:
    clients = [web.api() for web, _ in clusters]
    times: list[list[float]] = [[], []]
    for _ in range(_ROUNDS):
        for client, (_, volumes), found in zip(clients, clusters, times, strict=True):
            if changing:  # so that the MDS cannot reuse its last result
                volumes.resize("vol-00000", "+4K")
            start = time.perf_counter()
            client.get(_LISTS[what]).raise_for_status()
            found.append(1000 * (time.perf_counter() - start))
    few, many = map(statistics.median, times)
    name = f"Web, {_MANY:,} volumes, {what}{', after a change' if changing else ''}"
    return Target(name, 2.0, many / few, False, "x", f"{many:.1f} ms ({_FEW}: {few:.1f} ms)")


def _idle(page: Any, url: str, path: str) -> Target:
    """Counts the headers and bodies in both directions."""
    page.goto(url + path, wait_until="networkidle")
    loaded = len(page.requests())
    page.wait_for_timeout(_IDLE_S * 1000)
    requests = page.requests()[loaded:]
    rate = sum(sum(request.sizes().values()) for request in requests) / 1024 / _IDLE_S
    measured = f"{len(requests)} requests in {_IDLE_S} s"
    return Target(f"Web, idle page {path}", 5.0, rate, False, "KiB/s", measured)


def measure_web(folder: Path) -> list[Target]:
    """A time is that of the server's response, with 50 volumes in both clusters."""
    with contextlib.ExitStack() as cleanup:
        clusters = [_start(folder, count, cleanup) for count in (_FEW, _MANY)]
        found = [_compare(what, clusters, changing=c) for what in _LISTS for c in (False, True)]
        web, page = clusters[1][0], cleanup.enter_context(chromium()).new_page()
        page.goto(web.link())
        page.wait_for_url(f"{web.url}/")
        return found + [_idle(page, web.url, p) for p in ("/", "/volumes", "/volumes/vol-00000")]
