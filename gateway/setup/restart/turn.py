# SPDX-License-Identifier: BSD-3-Clause
"""Lets one machine at a time restart a service.

The turn is an attribute of a directory that exists only meanwhile. Every machine may set that, also
while the MDS still runs an earlier release.
"""

import contextlib

from gateway.base.session import Session
from gateway.errors import CopygateError, ExistsError, NotFoundError
from gateway.setup import state
from gateway.volumes import namespace
from gateway.volumes.attributes import Attributes

DIRECTORY, KEY = "/restart-in-progress", "machine"
LEASE_S = 120
"""After this time by the clock of the MDS, the turn of a killed command has ended."""


class Turn:
    def __init__(self, mds: Session, machine: str) -> None:
        self._mds, self._machine = mds, machine
        self._attributes = Attributes(mds, DIRECTORY)

    def other_holder(self) -> str | None:
        holder, left_s, _, _ = self._read()
        return holder if holder != self._machine and left_s > 0 else None

    def take(self) -> bool:
        """Takes or renews the turn, unless another machine has it."""
        holder, left_s, value, now_s = self._read()
        if holder != self._machine and left_s > 0:
            return False
        if left_s > LEASE_S / 2:  # each renewal is a line in the audit log
            return True
        if value is None:
            with contextlib.suppress(ExistsError):
                namespace.create_directory(self._mds, DIRECTORY)
        with contextlib.suppress(NotFoundError):  # the last holder has just deleted it
            new = f"{self._machine} {now_s + LEASE_S}".encode()
            return self._attributes.change({KEY: new}, expect={KEY: value})
        return False

    def release(self) -> None:
        """If that fails, the turn expires."""
        with contextlib.suppress(CopygateError):
            if self._read()[0] == self._machine and self.take():
                self._mds.run(lambda mds: mds.delete(DIRECTORY))

    def _read(self) -> tuple[str, int, bytes | None, int]:
        """The holder, its remaining time, the attribute and the present time."""
        value, now_s = None, state.get(self._mds, "cluster").now_s
        with contextlib.suppress(NotFoundError):
            value = self._attributes.get(KEY)[KEY]
        holder, _, end = (value or b"").decode(errors="replace").partition(" ")
        left_s = int(end) - now_s if end.isdecimal() else 0
        return holder, left_s if left_s <= 2 * LEASE_S else 0, value, now_s
