# SPDX-License-Identifier: BSD-3-Clause
"""A disk with one path, without MPIO and with it.

Without MPIO, as on the desktop editions, the class driver uses one session directly. Nothing reads
or sets port groups, and nothing registers a key again after a login.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from support import scsi
from support.libiscsi import Answer
from support.waiting import eventually
from support.windows.mpio import Multipath, NoPathError, Path
from support.windows.session import Command, PathLostError, Session

_ALUA_REFUSALS = (0x040A, 0x040B, 0x040C)


class SinglePath:
    """Takes the place of Multipath."""

    def __init__(self, session: Session) -> None:
        self.sessions = [session]
        self._session = session

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(self._session.run(lambda: None, lambda: None, mpio=False))
            try:
                await eventually(lambda: self._session.connected, self._session.name)
                yield
            finally:
                task.cancel()

    async def execute(self, command: Command) -> Answer:
        """Raises NoPathError or ResetError.

        A removed disk stays removed for the application, even after a new login. Only MPIO is
        documented to handle ALUA, so the first such refusal is assumed to fail the command.
        """
        with contextlib.suppress(PathLostError):
            if not self._session.removals:
                answer = await self._session.execute(command)
                if answer.key == scsi.NOT_READY and answer.code in _ALUA_REFUSALS:
                    raise NoPathError(
                        f"the only path refuses command {command.cdb.hex()}: {answer}"
                    )
                return answer
        raise NoPathError("MaxRequestHoldTime expired")


class ClaimedPath(Multipath):
    """MPIO has claimed the disk, so it lasts for LinkDownTime and then PDORemovePeriod.

    The period also runs while the disk is idle, and a removed disk stays removed.
    """

    _is_removed = False

    async def execute(self, command: Command) -> Answer:
        if self._is_removed:
            raise NoPathError("PDORemovePeriod expired")
        return await super().execute(command)

    def _fail(self, path: Path, *, during_io: bool) -> None:
        super()._fail(path, during_io=during_io)
        self._spawn(self._await_path())

    async def _await_path(self) -> None:
        try:
            await self._select_path()
        except NoPathError:
            self._is_removed = True
