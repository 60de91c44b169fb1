# SPDX-License-Identifier: BSD-3-Clause
"""Where `copygate nbd serve` keeps the record of its clients."""

import contextlib
import hashlib
import os
import socket
from pathlib import Path

from gateway.rpc.endpoint import Endpoint

SYSTEM = Path("/var/lib/copygate-nbd")


def _directory() -> Path:
    """Not the run directory: clients on other machines outlast a reboot of this one."""
    if given := os.environ.get("STATE_DIRECTORY", "").split(":")[0]:
        return Path(given)
    if home := os.environ.get("XDG_STATE_HOME"):
        return Path(home) / SYSTEM.name
    if os.geteuid() == 0:
        return SYSTEM
    return Path(os.path.expanduser("~/.local/state")) / SYSTEM.name  # noqa: PTH111 - never raises


def clients_file(endpoint: Endpoint, listener: socket.socket) -> Path:
    """The file of the server at this address. The server logs it if it cannot write the file."""
    directory = _directory().absolute()
    with contextlib.suppress(OSError):
        directory.mkdir(0o700, parents=True, exist_ok=True)
    if endpoint.is_unix:
        address = os.path.realpath(endpoint.path)
    else:
        address = "{}:{}".format(*listener.getsockname())
    return directory / f"clients-{hashlib.sha256(os.fsencode(address)).hexdigest()[:16]}"
