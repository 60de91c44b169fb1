# SPDX-License-Identifier: BSD-3-Clause
"""What a daemon tells Prometheus, and the few words of HTTP that this takes.

A page is the daemon's own registry (prometheus_client) and the texts of others that belong to it:
engines in C, child processes. They count by themselves, and are asked when somebody looks.
"""

import asyncio
import contextlib
import logging
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from pathlib import Path

import prometheus_client
from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from gateway.errors import CopygateError, UnavailableError, reason_of
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.sockets import bind_error, bind_tcp, bind_unix

log = logging.getLogger("gateway.metrics")

REQUEST_TIMEOUT_S = 10.0
PART_TIMEOUT_S = 3.0
"""For each part of a page, all at once: one that hangs must not take the page away."""
REQUEST_MAX = 8192
AT_ONCE = 16
TEXT = "text/plain; version=0.0.4; charset=utf-8"
JSON = "application/json"

Read = Callable[[], Awaitable[str]]

_SAMPLE = re.compile(r"^([a-zA-Z_:][a-zA-Z0-9_:]*)(?:\{(.*)\})? (\S+)$")
_ESCAPES = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})

# A gauge beside each counter, with the time of its first increment: nobody asks for it.
prometheus_client.disable_created_metrics()  # type: ignore[no-untyped-call]


class Page:
    """The metrics of one daemon."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        """For what is counted in Python: prometheus_client's metrics take it as `registry`."""
        ProcessCollector(registry=self.registry)
        self._parts: dict[str, tuple[Read, Mapping[str, str]]] = {}

    def add(self, name: str, read: Read, **labels: str) -> None:
        """Adds a part that tells its metrics itself, with these labels in each of its samples. One
        of the same name is replaced."""
        self._parts[name] = read, labels

    def remove(self, name: str) -> None:
        self._parts.pop(name, None)

    async def text(self) -> str:
        """Everything. A part that does not answer is missing; its `copygate_part_up` is 0."""
        found = [prometheus_client.generate_latest(self.registry).decode()]
        parts = list(self._parts.items())
        answers = await asyncio.gather(*(self._ask(name, read) for name, (read, _) in parts))
        up = []
        for (name, (_, labels)), answer in zip(parts, answers, strict=True):
            if answer is not None:
                found.append(label(answer, labels))
            up.append((name, int(answer is not None)))
        if up:
            lines = [f'copygate_part_up{{part="{_escape(name)}"}} {value}' for name, value in up]
            head = (
                "# HELP copygate_part_up 1 if this part of the daemon reports its metrics.\n"
                "# TYPE copygate_part_up gauge\n"
            )
            found.append(head + "\n".join(lines) + "\n")
        return merge(found)

    @staticmethod
    async def _ask(name: str, read: Read) -> str | None:
        try:
            async with asyncio.timeout(PART_TIMEOUT_S):
                return await read()
        except (CopygateError, OSError) as error:  # TimeoutError is one
            log.debug("cannot read the metrics of %s: %s", name, reason_of(error))
            return None


class _Fixed(Collector):
    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterable[Metric]:
        return self._metrics


def render(metrics: Iterable[Metric]) -> str:
    """Text of metrics that were put together when somebody asked."""
    registry = CollectorRegistry()
    registry.register(_Fixed(metrics))
    return prometheus_client.generate_latest(registry).decode()


def _escape(value: str) -> str:
    return value.translate(_ESCAPES)


def label(text: str, labels: Mapping[str, str]) -> str:
    """Adds labels to all samples of a text."""
    if not labels:
        return text
    more = ",".join(f'{name}="{_escape(value)}"' for name, value in labels.items())
    lines = []
    for line in text.splitlines():
        sample = _SAMPLE.match(line)
        if sample is not None:
            name, there, value = sample.groups()
            line = f"{name}{{{more}{',' if there else ''}{there or ''}}} {value}"  # noqa: PLW2901
        lines.append(line)
    return "\n".join(lines) + "\n"


def merge(texts: list[str]) -> str:
    """One text out of several: the samples of a metric have to stand together, below one head.
    Each metric begins with its HELP."""
    families: dict[str, list[str]] = {}
    for text in texts:
        samples: list[str] = []
        for line in text.splitlines():
            if line.startswith("# HELP "):
                name = line.split(" ", 3)[2]
                samples = families.setdefault(name, [])
                is_new = not samples
            if is_new or not line.startswith("#"):
                samples.append(line)
    return "\n".join(line for family in families.values() for line in family) + "\n"


# ---- HTTP


async def fetch(endpoint: Endpoint, path: str = "/metrics") -> str:
    """Asks a process on this machine. Raises UnavailableError."""
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            if endpoint.is_unix:
                reader, writer = await asyncio.open_unix_connection(endpoint.path)
            else:
                reader, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
            with contextlib.closing(writer):
                writer.write(f"GET {path} HTTP/1.1\r\nHost: copygate\r\n\r\n".encode())
                head, _, body = (await reader.read(-1)).partition(b"\r\n\r\n")
    except (OSError, TimeoutError) as error:
        raise UnavailableError(
            "the metrics endpoint does not respond", context={"address": endpoint}
        ) from error
    if b" 200 " not in head.partition(b"\r\n")[0]:
        raise UnavailableError(
            "the metrics endpoint returned an error", context={"address": endpoint}
        )
    return body.decode()


def reached(endpoint: Endpoint | None) -> str | None:
    """How others are told where metrics are; None: they do not reach them."""
    return None if endpoint is None or endpoint.is_unix else str(endpoint)


Answer = Callable[[], Awaitable[tuple[str, str]]]
"""Returns the kind of the content, and the content."""


@contextlib.asynccontextmanager
async def serving(
    endpoint: Endpoint | None, page: Page, more: Mapping[str, Answer] | None = None
) -> AsyncIterator[Endpoint | None]:
    """Serves a page as /metrics, and more paths; yields the endpoint bound. None: it is not served.
    Raises BusyError and InvalidArgumentError for an endpoint that cannot be had."""
    if endpoint is None:
        yield None
        return

    async def metrics() -> tuple[str, str]:
        return TEXT, await page.text()

    async def health() -> tuple[str, str]:
        return TEXT, "OK\n"

    answers = {"/metrics": metrics, "/health": health, **(more or {})}
    connections = 0

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal connections
        connections += 1
        try:
            if connections <= AT_ONCE:
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    await _answer(reader, writer, answers)
        except OSError, TimeoutError, asyncio.IncompleteReadError, asyncio.LimitOverrunError:
            log.debug("a metrics request failed or timed out")
        finally:
            connections -= 1
            writer.close()

    try:
        if endpoint.is_unix:
            sock = bind_unix(endpoint)
            servers = [await asyncio.start_unix_server(connected, sock=sock, limit=REQUEST_MAX)]
        else:
            bound = await asyncio.to_thread(bind_tcp, endpoint)
            servers = [
                await asyncio.start_server(connected, sock=sock, limit=REQUEST_MAX)
                for sock in bound
            ]
            endpoint = Endpoint(host=endpoint.host, port=bound[0].getsockname()[1])
    except OSError as error:
        raise bind_error(endpoint, error) from error
    try:
        yield endpoint
    finally:
        for server in servers:
            server.close()
        if endpoint.is_unix:
            Path(endpoint.path).unlink(missing_ok=True)  # noqa: ASYNC240 - no disk is asked


async def _answer(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, answers: Mapping[str, Answer]
) -> None:
    words = (await reader.readuntil(b"\r\n\r\n")).split(b"\r\n")[0].decode("latin-1").split(" ")
    status, kind, body = "404 Not Found", TEXT, f"available paths: {', '.join(sorted(answers))}\n"
    if len(words) != 3 or words[0] not in ("GET", "HEAD"):
        status, body = "405 Method Not Allowed", "only GET and HEAD are supported\n"
    elif (answer := answers.get(words[1].partition("?")[0])) is not None:
        status, (kind, body) = "200 OK", await answer()
    data = body.encode()
    head = (
        f"HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {len(data)}\r\n"
        "Connection: close\r\n\r\n"
    )
    writer.write(head.encode() + (b"" if words[0] == "HEAD" else data))
    await writer.drain()
