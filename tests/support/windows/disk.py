# SPDX-License-Identifier: BSD-3-Clause
"""The disk class driver: what an application sees after the last retry."""

import asyncio

from support import scsi
from support.libiscsi import Answer
from support.windows.mpio import Multipath
from support.windows.session import Command, ResetError
from support.windows.single_path import SinglePath
from support.windows.timers import Timers

SECTOR = 512
_RETRIES = 8
_NOT_RETRIED = (scsi.ILLEGAL_REQUEST, scsi.DATA_PROTECT, scsi.MEDIUM_ERROR)


class DiskError(Exception):
    """A command failed, and the application gets an error."""


class ReservationConflictError(DiskError):
    pass


class Disk:
    """Every method raises DiskError or NoPathError."""

    def __init__(self, multipath: Multipath | SinglePath, timers: Timers) -> None:
        self.multipath = multipath
        self._timers = timers

    async def execute(self, command: Command) -> bytes:
        answer: Answer | None = None
        for _ in range(1 + _RETRIES):
            try:
                answer = await self.multipath.execute(command)
            except ResetError:
                await asyncio.sleep(self._timers.retry_s)
                continue
            if answer.status == scsi.GOOD:
                return answer.data
            if answer.status == scsi.RESERVATION_CONFLICT:
                raise ReservationConflictError(command.cdb.hex())
            if answer.key in _NOT_RETRIED:
                break
        raise DiskError(f"command {command.cdb.hex()} failed: {answer or 'timed out'}")

    async def read(self, offset: int, length: int) -> bytes:
        cdb = scsi.read10(offset // SECTOR, length // SECTOR)
        return await self.execute(Command(cdb, in_length=length))

    async def write(self, offset: int, data: bytes) -> None:
        await self.execute(Command(scsi.write10(offset // SECTOR, len(data) // SECTOR), data))
