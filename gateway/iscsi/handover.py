# SPDX-License-Identifier: BSD-3-Clause
"""Passes connections to a tgtd, whose module receives them in tgtd/handover.c."""

import asyncio
import fcntl
import socket
import termios
from pathlib import Path

VARIABLE = "COPYGATE_CONNECTIONS"
RETRY_S = 0.05


def socket_path(folder: Path) -> Path:
    return folder / "portal"


class Handover:
    """The methods raise OSError if the tgtd does not run."""

    def __init__(self, folder: Path) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            self._socket.connect(str(socket_path(folder)))
        except OSError:
            self.close()
            raise

    def close(self) -> None:
        self._socket.close()

    @property
    def is_behind(self) -> bool:
        """Whether the tgtd has not yet taken an earlier connection."""
        return any(fcntl.ioctl(self._socket, termios.TIOCOUTQ, bytes(4)))

    async def send(self, connection: socket.socket, keys: dict[str, str]) -> None:
        """`keys` describes a login that has begun. The caller closes its own descriptor."""
        text = "".join(f"{key}={value}\0" for key, value in keys.items()).encode()
        while True:
            try:
                socket.send_fds(self._socket, [text], [connection.fileno()])
            except BlockingIOError:
                await asyncio.sleep(RETRY_S)
            else:
                return
