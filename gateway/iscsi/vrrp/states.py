# SPDX-License-Identifier: BSD-3-Clause
"""The state of each VRRP instance, as keepalived writes it to its vrrp_notify_fifo."""

import ipaddress
import os
import re
from collections.abc import Container
from io import FileIO
from pathlib import Path

from gateway.iscsi.vrrp.offer import Address

_LINE = re.compile(r'^INSTANCE "([0-9a-f.:]+)" (MASTER|BACKUP|FAULT|STOP) ', re.MULTILINE)
"""Other lines report events, such as MASTER_RX_LOWER_PRI."""


class States:
    """Methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._fifo: FileIO | None = None
        self._states: dict[Address, str] = {}

    def open(self) -> None:
        """Call it before keepalived starts."""
        self.close()
        os.mkfifo(self._path, 0o600)
        self._fifo = FileIO(os.open(self._path, os.O_RDONLY | os.O_NONBLOCK))

    def close(self) -> None:
        if self._fifo is not None:
            self._fifo.close()
        self._fifo, self._states = None, {}
        self._path.unlink(missing_ok=True)

    def keep(self, ips: Container[Address]) -> None:
        """Forgets the other instances."""
        self._states = {ip: state for ip, state in self._states.items() if ip in ips}

    def having(self, *states: str) -> set[Address]:
        """The instances that are now in one of these states. keepalived writes whole lines."""
        news = self._fifo.readall() if self._fifo is not None else None
        for name, state in _LINE.findall((news or b"").decode(errors="replace")):
            self._states[ipaddress.ip_address(name)] = state
        return {ip for ip, state in self._states.items() if state in states}
