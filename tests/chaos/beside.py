# SPDX-License-Identifier: BSD-3-Clause
"""A process that changes something beside the clients' IO until SIGTERM, and notes what it was
told."""

import argparse
import asyncio
import signal
from collections.abc import Awaitable, Callable
from pathlib import Path

from support.process import Daemon, says
from support.tools import run
from support.waiting import LIMIT_S, eventually

from chaos.cluster import Cluster
from gateway.errors import BusyError, CopygateError, NoSpaceError, UnavailableError

_READY = "has begun"


async def until_known(act: Callable[[], Awaitable[object]], done: type[CopygateError]) -> bool:
    """Repeats a request until its outcome is known; `done` says that it was carried out before.
    Returns whether the first answer came. Raises what else the server says."""
    lost: list[CopygateError] = []

    async def known() -> bool:
        try:
            await act()
        except done:
            if not lost:
                raise
        except (UnavailableError, BusyError, NoSpaceError) as error:
            lost.append(error)
            return False
        return True

    try:
        await eventually(known, "the outcome of a request", interval=0.1)
    except TimeoutError as error:
        if not lost:
            raise
        raise lost[-1] from error
    return not lost


def arguments() -> argparse.Namespace:
    """What Beside gives to that process."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--mds", required=True)
    parser.add_argument("--mds-grpc", required=True)
    parser.add_argument("--prefix", required=True, help="of the names that it gives")
    parser.add_argument("--notes", type=Path, required=True)
    return parser.parse_args()


def begin() -> asyncio.Event:
    """In that process, once it is ready: the event is set by SIGTERM."""
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    print(_READY, flush=True)
    return stop


class Beside:
    """That process, on a host; one a round, with other names each time. It runs `module`."""

    def __init__(self, cluster: Cluster, host: str, module: str) -> None:
        self.cluster = cluster
        self.notes = cluster.folder / f"{module}.notes"
        self._host, self._module = host, module
        self._rounds = 0
        self.daemon: Daemon | None = None

    def launch(self) -> None:
        """Begins with new names; does not wait."""
        self._rounds += 1
        name = f"{self._module}-{self._rounds}"
        log = self.cluster.folder / f"{name}.log"
        argv, env = self.cluster.program(self._host, self._module, *self._options())
        self.daemon = Daemon(name, argv, log, lambda: says(log, _READY), env)
        self.daemon.launch()

    def _options(self) -> list[str]:
        return ["--prefix", f"{self._module[0]}{self._rounds}", "--notes", str(self.notes)]

    def follow_up(self, module: str) -> None:
        """Runs another module with the same arguments. AssertionError if it fails."""
        argv, env = self.cluster.program(self._host, module, *self._options())
        run(*argv, env=env)

    def finish(self) -> None:
        """Ends it. AssertionError if it failed."""
        assert self.daemon is not None
        self.daemon.send_signal(signal.SIGTERM)
        status = self.daemon.wait(2 * LIMIT_S)
        assert status == 0, f"{self.daemon.name} failed: {self.daemon.log.read_text()[-2000:]}"

    def kill(self) -> None:
        """kill -9, if it runs."""
        if self.daemon is not None:
            self.daemon.kill()
