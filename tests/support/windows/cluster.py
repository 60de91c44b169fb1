# SPDX-License-Identifier: BSD-3-Clause
"""A node of a failover cluster, and the arbitration for its disk.

The owner holds a Write Exclusive - Registrants Only reservation, and removes every other node's
registration at each defence interval. A challenger registers and waits for two intervals. If its
registration is still there, the owner is dead and the challenger preempts it.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Sequence

from support import scsi
from support.waiting import eventually
from support.windows.disk import Disk, DiskError, ReservationConflictError
from support.windows.mpio import Multipath, NoPathError
from support.windows.session import Command, Session
from support.windows.single_path import ClaimedPath, SinglePath
from support.windows.timers import Timers

log = logging.getLogger(__name__)

_TYPE = scsi.WRITE_EXCLUSIVE_RO


class Node:
    """One Windows machine with a session to each portal. Without MPIO it has one portal.

    `claimed` is for MPIO with the one portal of a floating address.
    """

    def __init__(
        self,
        number: int,
        portals: Sequence[str],
        target: str,
        timers: Timers,
        *,
        mpio: bool = True,
        claimed: bool = False,
        chap: tuple[str, str] | None = None,
    ) -> None:
        self.number = number
        self.key = 0x7A00_0000_0000_0000 + number
        name = f"iqn.1991-05.com.microsoft:node{number}"
        sessions = [
            Session(portal, target, name, n, timers, chap=chap) for n, portal in enumerate(portals)
        ]
        kind = ClaimedPath if claimed else Multipath
        self.multipath = kind(sessions, timers) if mpio else SinglePath(*sessions)
        self.disk = Disk(self.multipath, timers)
        self.defences = 0
        self.failed_commands = 0  # reservation commands that had to be repeated
        self._timers = timers
        self._name, self._target = name, target

    def add_path(self, portal: str) -> Session:
        """Starts one more login of the running node."""
        number = len(self.multipath.sessions)
        session = Session(portal, self._target, self._name, number, self._timers)
        self.multipath.add(session)
        return session

    async def wait_for_paths(self) -> None:
        """Waits until MPIO can use every portal."""

        def ready() -> bool:
            usable = self.multipath.usable()
            return sum(path.session.connected for path in usable) == len(self.multipath.sessions)

        await eventually(ready, f"all paths of node {self.number}")

    async def keys(self) -> set[int]:
        return set(scsi.keys_of(await self._query(scsi.READ_KEYS))[1])

    async def holder(self) -> int | None:
        reservation = scsi.reservation_of(await self._query(scsi.READ_RESERVATION))
        return reservation[0] if reservation else None

    async def register(self) -> None:
        await self._change(scsi.REGISTER_AND_IGNORE, 0, self.key)

    async def unregister(self) -> None:
        await self._change(scsi.REGISTER_AND_IGNORE, 0, 0)

    async def reserve(self) -> bool:
        try:
            await self._change(scsi.RESERVE, self.key, kind=_TYPE)
        except ReservationConflictError:
            return False
        return True

    async def preempt(self, key: int) -> None:
        """A conflict is no error: MPIO may have repeated a command that had been executed."""
        with contextlib.suppress(ReservationConflictError):
            await self._change(scsi.PREEMPT, self.key, key, _TYPE)

    async def clear(self) -> None:
        """Ignores a conflict, as preempt() does."""
        with contextlib.suppress(ReservationConflictError):
            await self._change(scsi.CLEAR, self.key)

    @contextlib.asynccontextmanager
    async def defending(self) -> AsyncIterator[None]:
        """Defends the reservation. `defences` counts the completed rounds."""
        stop = asyncio.Event()

        async def defend() -> None:
            while not stop.is_set():
                for key in await self.keys() - {self.key}:
                    await self.preempt(key)
                self.defences += 1
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(stop.wait(), self._timers.defence_s)

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(defend())
            yield
            stop.set()

    async def challenge(self, defender: Node | None = None) -> bool:
        """Returns whether this node now owns the disk.

        With `defender`, the challenger also waits for a whole round of that node's defence.
        Windows does not, but the result would otherwise depend on the machine's speed.
        """
        await self.register()
        rounds = defender.defences + 2 if defender else 0
        await asyncio.sleep(2 * self._timers.defence_s)
        await eventually(lambda: not defender or defender.defences >= rounds, "the defence")
        if self.key in await self.keys():
            holder = await self.holder()
            await (self.reserve() if holder is None else self.preempt(holder))
        if await self.holder() == self.key:
            return True
        await self.unregister()
        return False

    async def _query(self, action: int) -> bytes:
        return await self._until_answered(Command(scsi.persistent_in(action), in_length=8192))

    async def _change(self, action: int, key: int, action_key: int = 0, kind: int = 0) -> None:
        parameters = scsi.reserve_parameters(key, action_key)
        await self._until_answered(Command(scsi.persistent_out(action, kind), parameters))

    async def _until_answered(self, command: Command) -> bytes:
        """Repeats a command until it succeeds or conflicts, as a restart of the resource would."""

        async def attempt() -> list[bytes]:
            try:
                return [await self.disk.execute(command)]
            except ReservationConflictError:
                raise
            except (DiskError, NoPathError) as error:
                log.info("node %d: %s", self.number, error)
                self.failed_commands += 1
                return []

        what = f"node {self.number}'s reservation command {command.cdb[:2].hex()}"
        data: bytes = (await eventually(attempt, what, interval=self._timers.retry_s, limits=2))[0]
        return data
