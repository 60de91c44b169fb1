# SPDX-License-Identifier: BSD-3-Clause
"""Starts `copygate attach --foreground` as the background process of a device.

Every setting is passed explicitly. Neither the caller's command line nor the configuration file
affects the process.
"""

import contextlib
import math
import os
import select
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import IO

from gateway.attach.notes import make_folder_of
from gateway.attach.request import Request
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.errors import BusyError, CopygateError
from gateway.rpc.endpoint import Endpoint
from gateway.security import identity as identities

POLL_MS = 100
"""Cancellation is noticed within this time."""

_NOT_INHERITED = ("COPYGATE_ATTACH_", "COPYGATE_ROOT_PASSWORD", "NOTIFY_SOCKET")
"""Prefixes of environment variables."""


@dataclass(frozen=True)
class Command:
    """The command line and environment of a background process."""

    arguments: tuple[str, ...]
    environment: Mapping[str, str] = field(repr=False)


def nbd_command(request: Request, server: Endpoint, session: Session | None = None) -> Command:
    """The process that supervises an NBD device. With --tls, it renews its certificate at the
    session's cluster."""
    options, tls = ["--server", str(server)], request.tls
    if tls is not None and tls.kind == "cluster":
        options += ["--tls", "--identity", tls.path]
        if session is not None:
            with contextlib.suppress(CopygateError):  # the process logs that it cannot renew
                options += ["--mds-grpc", session.grpc_address]
    elif tls is not None:
        options += [f"--tls-{tls.kind}", tls.path]
        options += [] if tls.user is None else ["--tls-user", tls.user]
    return _command(request, options, {})


def ublk_command(request: Request, session: Session) -> Command:
    """The process that serves a ublk device from the session's cluster."""
    options = ["--mds", session.mds, "--owner", session.owner]
    if (identity := identities.find(session.identity)) is not None:
        options += ["--identity", str(identity.directory), "--mds-grpc", session.grpc_address]
    elif session.identity is not None:
        options += ["--identity", session.identity]
    # Other users can read a command line, but not an environment. The file is read here because it
    # can be a pipe or standard input.
    password = session.root_password()
    secrets = {} if password is None else {"COPYGATE_ROOT_PASSWORD": password}
    return _command(request, options, secrets)


def _command(request: Request, options: list[str], variables: dict[str, str]) -> Command:
    arguments = [sys.executable, "-P", "-m", "gateway.cli.main", "--config", os.devnull]
    arguments += ["--log-level", request.log_level, "attach", "--foreground", "--by", request.by]
    arguments += ["--timeout", str(request.timeout_s or "forever"), *options]
    if request.read_only:
        arguments.append("--read-only")
    inherited = {k: v for k, v in os.environ.items() if not k.startswith(_NOT_INHERITED)}
    return Command((*arguments, "--", request.volume), inherited | variables)


class Starting:
    """A background process that prints a line when its device exists."""

    def __init__(self, process: subprocess.Popen[bytes], output: IO[bytes]) -> None:
        self._process = process
        self._output = output

    def responds(self, monitor: Monitor, timeout_s: float) -> bool:
        """Whether the process prints or exits within this time."""
        poller = select.poll()  # select() fails in a program with many open files
        poller.register(self._output, select.POLLIN)
        deadline = time.monotonic() + timeout_s
        while not poller.poll(POLL_MS):
            monitor.check()
            if time.monotonic() > deadline:
                return False
        return True

    def wait_ready(self, monitor: Monitor) -> bool:
        """True when this process or another one manages the device. False if the process failed."""
        self.responds(monitor, math.inf)
        return bool(self._output.readline()) or self._process.wait() == BusyError.exit_code


@contextlib.contextmanager
def start(request: Request, command: Command) -> Iterator[Starting]:
    """Starts the process in its own session. It keeps running after the block."""
    with (make_folder_of(request.volume) / "log").open("w") as log_file:
        process = subprocess.Popen(
            command.arguments,
            env=command.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=log_file,
            start_new_session=True,
        )
    # Otherwise a long-running caller would collect a zombie for each detached volume.
    threading.Thread(target=process.wait, name="copygate-attach", daemon=True).start()
    assert process.stdout is not None  # noqa: S101 - a pipe
    with process.stdout:
        yield Starting(process, process.stdout)
