# SPDX-License-Identifier: BSD-3-Clause
"""Facts that only a running cluster shows: JSON documents, exit codes, metrics and HTTP routes."""

import contextlib
import itertools
import json
import os
import re
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
from compat.embedded import FREE_PORTS, Embedded
from compat.releases import CURRENT
from compat.surface import http_api, scenario
from support import libnbd
from support.process import free_port
from support.waiting import LIMIT_S, wait_until

from gateway.cli.main import cli, main

_JSON_TYPES = {
    bool: "boolean",
    int: "number",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
    type(None): "null",
}
_ROUTES = ("/health", "/metrics", "/targets")


def facts() -> Iterator[str]:
    """Starts an embedded cluster of the installed build and runs the scenario against it."""
    # The paths of unix sockets must be short.
    with (
        tempfile.TemporaryDirectory(prefix="cg-", dir="/tmp") as name,
        contextlib.chdir(name),
    ):
        directory = Path(name)
        Path("image.raw").write_bytes(b"\x01" * (1 << 20))
        Path("topology.toml").write_text(scenario.TOPOLOGY)
        Path("password").write_text("correct horse battery")
        values = {"run": directory / "run", "port": free_port()}
        options = [*FREE_PORTS, "--nbd", f"unix:{directory}/nbd"]
        options += ["--wal-size", "64M", "--volume", "disk:1G"]
        options += ["--iscsi", f"127.0.0.1:{free_port()}", "--run-dir", str(values["run"])]
        web = f"127.0.0.1:{free_port()}"
        options += ["--metrics", f"127.0.0.1:{free_port()}", "--web", web]
        with Embedded(CURRENT, directory, *options) as cluster:
            yield from _keys("json up:", "$", cluster.ready)
            yield from _api(cluster, web)
            client = libnbd.connect(cluster.ready["volumes"]["disk"])
            client.pwrite(b"\x01" * 4096, 0)
            wait_until(lambda: _shows_takeover(cluster), "the gateway's report of the takeover")
            for line in (*scenario.COMMANDS, *scenario.FAILURES):
                yield from _command(cluster, line, line.format(**values).split())
            yield from _http("chunkserver", cluster.ready["chunkserver"])
            yield from _http("mds", cluster.ready["metrics"])
            yield from _metrics(Path("backups.prom").read_text())
            libnbd.close(client)
            cluster.stop()


def _shows_takeover(cluster: Embedded) -> bool:
    """Only then are the keys of a volume's problems printed."""
    info = json.loads(_run([*cluster.client_options, "--json", "volume", "info", "disk"])[1])
    return bool(info["condition"]["problems"])


def _command_name(words: list[str]) -> str:
    """The command that `words` call."""
    command: Any = cli
    names = []
    for previous, word in itertools.pairwise(["", *words]):
        if isinstance(command, click.Group) and "--" not in (previous[:2], word[:2]):
            command = command.get_command(click.Context(command), word)
            names.append(word)
    return " ".join(names)


def _command(cluster: Embedded, line: str, words: list[str]) -> Iterator[str]:
    def result() -> tuple[int, str, str] | None:
        done = _run([*cluster.client_options, "--json", *words])
        # On a stalled machine, a benchmark can end before it has measured a read and a write.
        measured = not re.search(r'_latency_ns": (\{\}|null)', done[1])
        return done if measured else None

    status, output, errors = wait_until(result, f"the output of `{line}`")
    assert (status != 0) == (line in scenario.FAILURES), f"copygate {line}: {status}\n{errors}"
    if status != 0:
        yield f"json error of `{line}`: exit code = {status}"
    subject = f"json error of `{line}`:" if status else f"json {_command_name(words)}:"
    if output:
        yield from _keys(subject, "$", json.loads(output))


def _run(arguments: list[str]) -> tuple[int, str, str]:
    """Runs `copygate` in a fork of this process, which saves the time of the imports."""
    with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors:
        sys.stdout.flush()
        child = os.fork()
        if child == 0:
            status = 1
            try:
                os.dup2(output.fileno(), 1)
                os.dup2(errors.fileno(), 2)
                sys.argv = ["copygate", *arguments]
                main()
            except SystemExit as stop:
                status = int(stop.code or 0)
            finally:
                sys.stdout.flush()
                os._exit(status)
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        output.seek(0)
        errors.seek(0)
        return status, output.read(), errors.read()


def _keys(subject: str, path: str, value: object) -> Iterator[str]:
    yield f"{subject} {path} : {_JSON_TYPES[type(value)]}"
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _keys(subject, f"{path}.{key}", item)
    elif isinstance(value, list):
        for item in value:
            yield from _keys(subject, f"{path}[]", item)


def _api(cluster: Embedded, address: str) -> Iterator[str]:
    _, token, errors = _run([*cluster.client_options, "web", "token", "create", "surface"])
    assert token, errors
    description = _get(address, "/api/v1/openapi.json", token.strip())
    assert description, "the web server has no OpenAPI description"
    yield from http_api.facts(json.loads(description))


def _get(address: str, route: str, token: str = "") -> str | None:
    """The body, or None if there is no such route."""
    host = address.removeprefix("http://").partition("/")[0]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    if token:
        opener.addheaders = [("Authorization", f"Bearer {token}")]
    try:
        with opener.open(f"http://{host}{route}", timeout=LIMIT_S) as response:
            return str(response.read().decode())
    except urllib.error.HTTPError as error:
        if error.code != 404:
            raise
        return None


def _http(server: str, address: str) -> Iterator[str]:
    for route in _ROUTES:
        body = _get(address, route)
        if body is not None:
            yield f"http {server} GET {route}"
        if body is not None and route == "/targets":
            yield from _keys(f"json GET {route}:", "$", json.loads(body))

    def complete_page() -> str | None:
        # A daemon omits the metrics of a part that responds late.
        page = _get(address, "/metrics") or ""
        return None if re.search(r"^copygate_part_up.* 0$", page, re.M) else page

    yield from _metrics(wait_until(complete_page, f"all metrics of the {server}"))


def _metrics(page: str) -> Iterator[str]:
    types = dict(re.findall(r"^# TYPE (copygate_\w+) (\w+)$", page, re.M))
    yield from (f"metric {name} type = {kind}" for name, kind in types.items())
    for sample, labels in re.findall(r"^(copygate_\w+)(?:\{(.*)\})? \S+$", page, re.M):
        yield f"metric {sample}"
        for label, value in re.findall(r'(\w+)="((?:[^"\\]|\\.)*)"', labels):
            yield f"metric {sample} label {label}"
            if label in ("operation", "state"):
                yield f"metric {sample} label {label} has {value}"
