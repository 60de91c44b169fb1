# SPDX-License-Identifier: BSD-3-Clause
"""The life of a daemon: it serves until a signal, and stops in order."""

import asyncio
import logging
import os
import re
import signal
import socket
import sys
from collections.abc import Callable, Coroutine
from typing import Any

lazy import uvloop

from gateway.daemon import background
from gateway.errors import CopygateError
from gateway.rpc.sockets import raise_open_files

log = logging.getLogger("gateway.daemon")

INTERRUPTED = 130
FAILED_STOP_S = 20
"""What is left of a daemon has so long to stop in order after a part of it has failed."""


class Stopper:
    """Waits for SIGINT or SIGTERM; during the start such a signal cancels the task that starts.

    A second SIGINT ends the process at once: nothing is lost by it, since what was acknowledged is
    durable, and the next start replays the log.
    """

    def __init__(self) -> None:
        self.failure: CopygateError | None = None
        """Why a part of the daemon failed."""
        self.interrupted = False
        """It was ended from its terminal."""
        # Taken out of the environment: it is not for our children.
        self.notify_socket = take_notify_socket()
        self._asked = asyncio.Event()
        self._starting = asyncio.current_task()
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self._on_signal, number)
        loop.set_exception_handler(self._on_exception)

    def _on_exception(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """What nobody caught is logged; a background task's ends the daemon."""
        error, name = context.get("exception"), context.get(background.FATAL)
        if not isinstance(error, CopygateError):
            log.error("%s", context["message"], exc_info=error)
        if name is None or self.failure is not None:
            return
        self.failure = (
            error
            if isinstance(error, CopygateError)
            else CopygateError(
                f"{name} failed", hint="check the log above for the cause, then restart the daemon"
            )
        )
        loop.call_later(FAILED_STOP_S, os._exit, self.failure.exit_code)
        self.stop(f"{name} failed")

    def _on_signal(self, number: int) -> None:
        if self._asked.is_set():
            if number == signal.SIGINT:
                os._exit(INTERRUPTED)
            return
        self.interrupted = number == signal.SIGINT
        self.stop(signal.Signals(number).name)

    def stop(self, why: str) -> None:
        """Ends the daemon as a signal does."""
        if self._asked.is_set():
            return
        log.info("%s: stopping", why)
        self._asked.set()
        if self._starting is not None:
            self._starting.cancel()

    async def wait(self) -> None:
        """To be called when everything runs: returns when a signal comes."""
        self._starting = None
        tell_ready(self.notify_socket)
        await self._asked.wait()


def unblock_stop_signals() -> None:
    """A process inherits the signal mask of the thread that started it, which can block SIGTERM."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT, signal.SIGTERM})


def take_notify_socket() -> str:
    """Where systemd wants to hear that we are ready, if it does: Type=notify, sd_notify(3)."""
    return os.environ.pop("NOTIFY_SOCKET", "")


def tell_ready(notify_socket: str) -> None:
    """Tells systemd."""
    tell_systemd(notify_socket, "READY=1")


def tell_systemd(notify_socket: str, what: str) -> None:
    """Tells systemd, if it listens: sd_notify(3)."""
    if not notify_socket:
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as link:
        try:
            link.sendto(what.encode(), re.sub("^@", "\0", notify_socket))
        except OSError as error:
            log.warning("cannot send %s to systemd: %s", what, error.strerror or error)


def _new_uvloop() -> asyncio.AbstractEventLoop:
    return uvloop.new_event_loop()


def run_daemon(
    start: Callable[[Stopper], Coroutine[Any, Any, None]], *, use_uvloop: bool = False
) -> None:
    """Runs a daemon in an event loop until it ends, or a signal ends its start. Raises a
    CopygateError when a part of it failed: the process must not end with 0 then. After Ctrl-C it
    exits with INTERRUPTED.

    uvloop takes less CPU time for each event. Its subprocesses begin with a full fork(), so a
    daemon that uses it should start programs with the subprocess module."""

    async def run() -> bool:
        stopper = Stopper()
        try:
            await start(stopper)
        except asyncio.CancelledError:
            log.info("stopped during startup")
        if stopper.failure is not None:
            raise stopper.failure
        return stopper.interrupted

    raise_open_files()
    with asyncio.Runner(loop_factory=_new_uvloop if use_uvloop else None) as runner:
        interrupted = runner.run(run())
    if interrupted:
        sys.exit(INTERRUPTED)


def stop_with_parent(stopper: Stopper) -> None:
    """Ends the daemon when its standard input does: a pipe of which its parent has the other end,
    so that it does not outlive a parent that was killed."""
    loop = asyncio.get_running_loop()

    def readable() -> None:
        if not os.read(0, 4096):
            loop.remove_reader(0)
            stopper.stop("the parent process exited")

    loop.add_reader(0, readable)
