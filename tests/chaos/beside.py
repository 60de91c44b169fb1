# SPDX-License-Identifier: BSD-3-Clause
"""A process that changes something beside the clients' IO until SIGTERM, and notes what it was
told."""

import argparse
import asyncio
import signal
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

from support.process import Daemon, says
from support.tools import ROOT
from support.waiting import LIMIT_S, eventually

from chaos.cluster import Cluster
from chaos.secured import ADMIN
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

    def start(self) -> None:
        """Begins with new names."""
        self._rounds += 1
        name = f"{self._module}-{self._rounds}"
        log = self.cluster.folder / f"{name}.log"
        argv = [sys.executable, "-P", "-m", f"chaos.{self._module}"]
        argv += ["--prefix", f"{self._module[0]}{self._rounds}", "--notes", str(self.notes)]
        argv += ["--mds", self.cluster.metadata.address]
        argv += ["--mds-grpc", self.cluster.metadata.grpc_address]
        argv = self.cluster.network.argv(self._host, argv)
        env = {**self.cluster.shims.environment(self._host), "PYTHONPATH": str(ROOT / "tests")}
        if self.cluster.identities is not None:
            env |= self.cluster.identities.environment(ADMIN)
        self.daemon = Daemon(name, argv, log, lambda: says(log, _READY), env)
        self.daemon.start()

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
