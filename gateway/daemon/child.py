# SPDX-License-Identifier: BSD-3-Clause
"""A program that runs as our child: started, relayed to our log, started again when it dies, ended.

What differs between programs (nbdkit, tgtd) is a Launch, which says how to start one, and two
functions: one returns when it serves, the other asks it to end.
"""

import asyncio
import contextlib
import importlib.util
import logging
import os
import re
import select
import signal
import subprocess
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from gateway import syscalls
from gateway.daemon import background
from gateway.daemon.backoff import Backoff
from gateway.errors import CopygateError, reason_of

log = logging.getLogger("gateway.child")

BACKOFF_FIRST_S = 0.1
BACKOFF_MAX_S = 5.0
# A child that lived this long was healthy: its next restart is quick again.
HEALTHY_S = 30.0
ORPHAN_TIMEOUT_S = 5.0
LAST_WORDS_S = 2.0
IO_METRICS = "COPYGATE_METRICS"
"""In the environment of a child: where the IO core in it serves its metrics (copygate.h)."""


def package_folder() -> Path:
    """The folder of the installed `gateway` package."""
    spec = importlib.util.find_spec("gateway")
    if spec is None or spec.origin is None:
        raise CopygateError(
            "the Python package `gateway` is not installed", hint="run `make build`"
        )
    return Path(spec.origin).parent


def end_orphan(pidfile: Path, name: str) -> None:
    """Ends the child that an earlier run left behind, if there is one.

    Only for the holder of the lock of the folder that the pid file is in: whoever wrote it is then
    known to be gone. The program's words must name the pid file.
    """
    try:
        pid = int(pidfile.read_text(encoding="ascii"))
        descriptor = syscalls.pidfd_open(pid)
    except OSError, ValueError:
        return
    try:
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        # A number is given out again: only what was started with this very file is meant.
        if os.fsencode(pidfile) in words:
            log.warning("killing %s (pid %d), left over from a previous run", name, pid)
            syscalls.pidfd_send_signal(descriptor, signal.SIGKILL)
            ended = select.poll()  # select() takes no descriptor above 1023
            ended.register(descriptor, select.POLLIN)
            ended.poll(ORPHAN_TIMEOUT_S * 1000)
    except OSError as error:
        log.warning("cannot kill %s (pid %d): %s", name, pid, reason_of(error))
    finally:
        os.close(descriptor)


_LINE = re.compile(r"\S+Z (DEBUG|INFO|WARNING|ERROR|CRITICAL) \S+: (.*)")


def relay_log(name: str, line: str) -> None:
    """Passes on a log line of a child of `copygate up`, with our time and the child's level."""
    found = _LINE.fullmatch(line)
    level, text = found.groups() if found else ("WARNING", line)
    logging.getLogger("gateway.up").log(logging.getLevelNamesMapping()[level], "%s: %s", name, text)


@dataclass(frozen=True)
class Launch:
    """How to start a program."""

    command: Sequence[str]
    environment: Mapping[str, str]
    stdin: int = subprocess.DEVNULL


async def terminate(process: asyncio.subprocess.Process, name: str, timeout_s: float) -> None:
    """Ends a child: asks with SIGTERM first, and kills it when it does not go."""
    if process.returncode is not None:
        return
    with contextlib.suppress(ProcessLookupError):
        process.terminate()
    try:
        await asyncio.wait_for(process.wait(), timeout_s)
    except TimeoutError:
        log.warning("%s (pid %d) did not exit after SIGTERM; killing it", name, process.pid)
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


class Supervisor:
    """One child, restarted with a growing pause whenever it dies.

    `launch` is asked before each start. `ready(process)` returns when the child serves, and raises
    a CopygateError when it will not; it is cancelled when the child dies meanwhile. `ask` tells the
    child to end, before SIGTERM does. `relay` gets each line that the child writes to its standard
    error.
    """

    def __init__(
        self,
        name: str,
        *,
        launch: Callable[[], Launch],
        ready: Callable[[asyncio.subprocess.Process], Awaitable[None]],
        relay: Callable[[str], None],
        stop_timeout_s: float,
        ask: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self.name = name
        self.failure: str | None = None
        """Why it does not serve now; None while it serves."""
        self.restarts = 0
        self.settled = asyncio.Event()
        """Set once it serves, or has failed to, for the first time."""
        self._launch = launch
        self._ready = ready
        self._relay = relay
        self._ask = ask
        self._stop_timeout_s = stop_timeout_s
        self._process: asyncio.subprocess.Process | None = None
        self._task: asyncio.Task[None] | None = None
        self._last_line = ""
        self._retry = asyncio.Event()

    @property
    def pid(self) -> int | None:
        """The pid of the child that was started last, if there is one."""
        return self._process.pid if self._process is not None else None

    async def start(self) -> None:
        """Starts the child and returns when it serves; raises when it does not."""
        process, reader = await self._spawn()
        try:
            await self._until_ready(process, reader)
        except BaseException:
            await terminate(process, self.name, self._stop_timeout_s)
            await reader
            raise
        self._supervise_it(process, reader)

    def keep_trying(self) -> None:
        """Starts the child, and goes on trying when that fails; returns at once."""
        self.failure = "starting"
        self._supervise_it(None, None)

    def retry_now(self) -> None:
        """Ends the pause after a failed start, whose cause may be gone."""
        if self.failure is not None:
            self.failure = "starting"
            self._retry.set()

    def kill(self) -> None:
        """Ends the child at once; it is started again."""
        if self._process is not None and self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                self._process.kill()

    async def stop(self) -> None:
        """Ends the child, in order if it lets us."""
        await background.stop(self._task)
        self._task = None
        process = self._process
        if process is None or process.returncode is not None:
            return
        if self._ask is not None:
            try:
                async with asyncio.timeout(self._stop_timeout_s):
                    await self._ask()
                    await process.wait()
            except (TimeoutError, CopygateError) as error:
                log.info("%s did not shut down on request: %s", self.name, reason_of(error))
        await terminate(process, self.name, self._stop_timeout_s)

    async def _spawn(self) -> tuple[asyncio.subprocess.Process, asyncio.Task[None]]:
        launch = self._launch()
        self._last_line = ""
        process = await asyncio.create_subprocess_exec(
            *launch.command,
            stdin=launch.stdin,
            stdout=subprocess.DEVNULL,
            stderr=asyncio.subprocess.PIPE,
            env=dict(launch.environment),
            # Ctrl-C in a terminal is for us; we end our children in order.
            start_new_session=True,
        )
        self._process = process
        return process, background.start(self._read(process), f"the log reader for {self.name}")

    async def _read(self, process: asyncio.subprocess.Process) -> None:
        """Passes what the child says on, a line at a time."""
        assert process.stderr is not None  # noqa: S101 - it is a pipe
        while True:
            try:
                raw = await process.stderr.readline()
            except ValueError:  # a line longer than the reader's limit: the rest follows
                continue
            if not raw:
                return
            line = raw.decode(errors="replace").strip()
            if line:
                if not raw[:1].isspace():  # else it says what to do about the line before
                    self._last_line = line.split("error: ", 1)[-1].removeprefix("copygate: ")
                self._relay(line)

    async def _until_ready(
        self, process: asyncio.subprocess.Process, reader: asyncio.Task[None]
    ) -> None:
        serving = asyncio.ensure_future(self._ready(process))
        dying = asyncio.ensure_future(process.wait())
        try:
            await asyncio.wait({serving, dying}, return_when=asyncio.FIRST_COMPLETED)
            if serving.done():
                await serving
            elif dying.done():
                # Its last words say why; a child of its own may hold the pipe for longer.
                await asyncio.wait({reader}, timeout=LAST_WORDS_S)
                raise CopygateError(
                    f"{self.name} exited during startup: {self._last_line or 'no output'}",
                    context={"exit status": process.returncode},
                    hint="check the log above for the cause",
                )
        finally:
            for task in (serving, dying):
                task.cancel()
            await asyncio.gather(serving, dying, return_exceptions=True)
        self.failure = None
        self.settled.set()

    def _supervise_it(
        self, process: asyncio.subprocess.Process | None, reader: asyncio.Task[None] | None
    ) -> None:
        work = self._supervise(process, reader)
        self._task = background.start(work, f"the supervisor of {self.name}")

    async def _supervise(
        self, process: asyncio.subprocess.Process | None, reader: asyncio.Task[None] | None
    ) -> None:
        backoff = Backoff(BACKOFF_FIRST_S, BACKOFF_MAX_S)
        while True:
            if process is not None and reader is not None:
                began = time.monotonic()
                status = await process.wait()
                await reader
                if time.monotonic() - began > HEALTHY_S:
                    backoff.reset()
                self.failure = f"{self.name} exited with status {status}"
                self.restarts += 1
                pause_s = backoff.take()
                log.error("%s; restarting it in %.1f s", self.failure, pause_s)
                await asyncio.sleep(pause_s)
            try:
                process, reader = await self._spawn()
                await self._until_ready(process, reader)
            except (CopygateError, OSError) as error:
                self.failure = reason_of(error)
                self.settled.set()
                pause_s = backoff.take()
                log.error(
                    "cannot start %s: %s; retrying in %.1f s", self.name, self.failure, pause_s
                )
                if process is not None:
                    await terminate(process, self.name, self._stop_timeout_s)
                process = reader = None
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._retry.wait(), pause_s)
                self._retry.clear()
            else:
                log.info("%s is running, pid %d", self.name, process.pid)
