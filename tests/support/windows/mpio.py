# SPDX-License-Identifier: BSD-3-Clause
"""MPIO with the Microsoft module (MSDSM) and its default policy for ALUA, round robin with subset.

The module sends SET TARGET PORT GROUPS only when a path arrives, fails or is removed. NOT READY
makes it read the port groups again, and nothing more.
"""

import asyncio
import contextlib
import itertools
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator, Coroutine, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from support import scsi
from support.libiscsi import Answer
from support.raw_iscsi import HEAD_OF_QUEUE
from support.waiting import eventually
from support.windows.session import Command, PathLostError, ResetError, Session
from support.windows.timers import Timers

log = logging.getLogger(__name__)

# Sense key, additional sense code and qualifier.
_TRANSITIONING, _STANDBY, _UNAVAILABLE = 0x02040A, 0x02040B, 0x02040C
_STATE_CHANGED, _TRANSITION_FAILED, _RELEASED = 0x062A06, 0x062A07, 0x062A04
_FAILS_PATH = {0x000000, 0x052500, 0x04670A}
_RETRIED = {0x020403, 0x043E02, 0x044B06}
_ATTENTIONS_FOR_CLASS_DRIVER = {
    *(0x062A01, 0x062A03, 0x062A05, 0x062A09, 0x062F00),
    *(0x063807, 0x063F03, 0x063F0A, 0x063F0E),
}

_RETRY_COUNT = 3
_RESERVE_IN, _RESERVE_OUT, _REPORT_PORT_GROUPS, _SET_PORT_GROUPS = 0x5E, 0x5F, 0xA3, 0xA4
_PORT_GROUP_DESIGNATOR = 5
_REPORT_LENGTH = 4356


class NoPathError(Exception):
    """No path could be used. For IO, Windows has removed the disk."""


@dataclass(eq=False)
class Path:
    """`state` is the access state that the module last read, not the true one."""

    session: Session
    group: int = 0
    state: int = scsi.UNAVAILABLE
    preferred: bool = False
    failed: bool = False
    registered: bool = False
    in_flight: int = 0


def _sense(answer: Answer) -> int | None:
    return answer.key << 16 | answer.code if answer.status == scsi.CHECK_CONDITION else None


def _is_routine_attention(answer: Answer) -> bool:
    return answer.key == scsi.UNIT_ATTENTION and answer.code >> 8 in (0x29, 0x2A, 0x3F)


def _is_transient(answer: Answer) -> bool:
    return _is_routine_attention(answer) or _sense(answer) == _TRANSITIONING


def _best(paths: Iterable[Path]) -> Path | None:
    return min(paths, key=lambda path: path.state, default=None)


class Multipath:
    """`paths` is in order of arrival. `completed` counts successful commands by portal, without
    reservation commands."""

    def __init__(self, sessions: Sequence[Session], timers: Timers) -> None:
        self.sessions = sessions
        self.paths: list[Path] = []
        self.completed: Counter[str] = Counter()
        self.refused_takeovers = 0
        self.refused_reports = 0  # REPORT TARGET PORT GROUPS that returned NOT READY
        self.refused_registrations = 0  # of arriving paths
        self._timers = timers
        self._registration: Command | None = None
        self._fallback: Path | None = None
        self._changing_states = asyncio.Lock()  # IO waits while it is held
        self._tasks = asyncio.TaskGroup()
        self._running: list[asyncio.Task[None]] = []

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Connects the sessions in order, so the last one is the newest path."""
        async with self._tasks:
            try:
                for count, session in enumerate(self.sessions, 1):
                    self._spawn(self._run(session))
                    await eventually(lambda count=count: len(self.paths) == count, session.name)
                yield
            finally:
                for task in self._running:
                    task.cancel()

    def add(self, session: Session) -> None:
        """Starts to connect one more session, inside running()."""
        self.sessions = [*self.sessions, session]
        self._spawn(self._run(session))

    def usable(self) -> list[Path]:
        """While the node has a key, a path that could not register it is not used."""
        return [
            path
            for path in self.paths
            if not path.failed and (path.registered or self._registration is None)
        ]

    async def execute(self, command: Command) -> Answer:
        """Raises NoPathError or ResetError."""
        if command.cdb[0] in (_RESERVE_IN, _RESERVE_OUT):
            return await self._execute_reservation(command)
        retries = _RETRY_COUNT
        while True:
            path = await self._select_path()
            path.in_flight += 1
            try:
                answer = await path.session.execute(command)
            except PathLostError:
                continue
            finally:
                path.in_flight -= 1
            sense = _sense(answer)
            if sense in _FAILS_PATH:
                self._fail(path, during_io=True)
                continue
            if answer.status == scsi.GOOD:
                self.completed[path.session.portal] += 1
            cost = await self._retry_cost(path, sense)
            if cost is None or cost > retries:
                return answer
            retries -= cost
            await asyncio.sleep(0 if sense == _RELEASED else self._timers.retry_s)

    # Path selection

    def _active(self) -> Path | None:
        return next((path for path in self.usable() if path.state == scsi.ACTIVE_OPTIMIZED), None)

    async def _select_path(self) -> Path:
        deadline = None
        while True:
            await asyncio.sleep(0)  # lets a failover that was just started take the lock
            async with self._changing_states:
                if usable := self.usable():
                    fallback = self._fallback if self._fallback in usable else usable[0]
                    return self._active() or fallback
            deadline = deadline or time.monotonic() + self._timers.remove_disk_s
            if time.monotonic() > deadline:
                raise NoPathError("PDORemovePeriod expired")
            await asyncio.sleep(0.05)

    async def _retry_cost(self, path: Path, sense: int | None) -> int | None:
        """How many of its retries the command uses up. None passes the response up."""
        if sense is None or sense in _ATTENTIONS_FOR_CLASS_DRIVER:
            return None
        log.info("%s: sense %06x", path.session.name, sense)
        if sense in (_STATE_CHANGED, _TRANSITION_FAILED):
            await self._refresh_states(path)
            return 0
        if sense in (_TRANSITIONING, _STANDBY, _UNAVAILABLE):
            cost = int(sense == _STANDBY and self._active() is None)
            others = (other for other in self.usable() if other.group != path.group)
            await self._refresh_states(_best(others) or path)
            return cost
        return 1 if sense >> 16 == scsi.UNIT_ATTENTION or sense in _RETRIED else None

    # Port groups

    async def _send_own(self, path: Path, command: Command, attempts: int | None = None) -> Answer:
        """Sends a command of the module itself, and repeats it after a transient failure."""
        for _ in itertools.repeat(None) if attempts is None else range(attempts):
            answer = await path.session.execute(command)
            if answer.key == scsi.NOT_READY:
                self.refused_takeovers += command.cdb[0] == _SET_PORT_GROUPS
                self.refused_reports += command.cdb[0] == _REPORT_PORT_GROUPS
            if not _is_transient(answer):
                break
        return answer

    async def _refresh_states(self, path: Path) -> None:
        self._fallback = path
        if not self._changing_states.locked():
            async with self._changing_states:
                await self._read_states(path, len(self.paths) + 2)

    async def _read_states(self, path: Path, attempts: int | None = None) -> bool:
        command = Command(
            scsi.report_target_port_groups(_REPORT_LENGTH),
            in_length=_REPORT_LENGTH,
            attribute=HEAD_OF_QUEUE,
            timeout_s=self._timers.port_groups_s,
        )
        try:
            answer = await self._send_own(path, command, attempts)
        except PathLostError, ResetError:
            return False
        if answer.status != scsi.GOOD:
            return False
        groups = {group.group: group for group in scsi.port_groups_of(answer.data)}
        log.info("%s: states %s", path.session.name, {n: g.state for n, g in groups.items()})
        for known in {path, *self.paths}:
            if group := groups.get(known.group):
                known.state, known.preferred = group.state, group.preferred
        return True

    async def _activate(self, path: Path, *, head_of_queue: bool = False) -> None:
        groups = scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, path.group)])
        cdb = scsi.set_target_port_groups(len(groups))
        command, attempts = Command(cdb, groups, timeout_s=self._timers.pass_through_s), None
        if head_of_queue:
            timeout_s, attempts = self._timers.port_groups_s, len(self.paths) + 2
            command = replace(command, attribute=HEAD_OF_QUEUE, timeout_s=timeout_s)
        self._fallback = path
        with contextlib.suppress(PathLostError, ResetError):
            answer = await self._send_own(path, command, attempts)
            log.info("%s: SET TARGET PORT GROUPS: %s", path.session.name, answer)
            await self._read_states(path, attempts)

    # Arrival and failure of paths

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._running.append(self._tasks.create_task(work))

    async def _run(self, session: Session) -> None:
        def removed() -> None:
            for path in [path for path in self.paths if path.session is session]:
                self.paths.remove(path)
                self._fail(path, during_io=path.in_flight > 0)

        await session.run(lambda: self._spawn(self._claim(Path(session))), removed)

    async def _claim(self, path: Path) -> None:
        """A path that does not report its port group stays unused until it arrives again."""
        inquiry = Command(scsi.inquiry(length=36), in_length=36)
        names = Command(scsi.inquiry(0x83), in_length=255)
        with contextlib.suppress(PathLostError, ResetError):
            standard = await self._send_own(path, inquiry)
            designators = await self._send_own(path, names)
            if (standard.status, designators.status) != (scsi.GOOD, scsi.GOOD):
                return
            assert standard.data[5] & 0x20, "the model covers only explicit ALUA"
            [path.group] = [
                int.from_bytes(designator.value[2:], "big")
                for designator in scsi.designators_of(designators.data)
                if designator.kind == _PORT_GROUP_DESIGNATOR
            ]
            if await self._read_states(path):
                self.paths.append(path)
                await self._start_using(path)

    async def _start_using(self, path: Path) -> None:
        """The node's key is registered even if another node has preempted it. Only a unit
        attention repeats the registration: BUSY, TASK SET FULL and TASK ABORTED have no sense data.
        """
        if self._registration is not None:
            command = replace(self._registration, timeout_s=self._timers.pass_through_s)
            while _is_routine_attention(answer := await path.session.execute(command)):
                self.refused_registrations += 1
            self.refused_registrations += answer.status != scsi.GOOD
            log.info("%s: registration on arrival: %s", path.session.name, answer)
            path.registered |= answer.status == scsi.GOOD
        async with self._changing_states:
            wanted = self._active() is None or path.preferred
            if wanted and path in self.usable() and path.state != scsi.ACTIVE_OPTIMIZED:
                await self._activate(path)

    def _fail(self, path: Path, *, during_io: bool) -> None:
        if not path.failed:
            path.failed = True
            self._spawn(self._fail_over(during_io))
            self._spawn(self._recover(path))

    async def _fail_over(self, during_io: bool) -> None:
        """One attempt for the failed command, if there is one, and one for the path."""
        async with self._changing_states:
            for head_of_queue in (True, False) if during_io else (False,):
                if self._active() is None and (candidate := _best(self.usable())):
                    await self._activate(candidate, head_of_queue=head_of_queue)

    async def _recover(self, path: Path) -> None:
        """Puts a path back into use that has failed without being removed."""
        while path.failed and path in self.paths:
            await asyncio.sleep(self._timers.path_recovery_s)
            if path in self.paths and await self._read_states(path):
                path.failed = False
                with contextlib.suppress(PathLostError, ResetError):
                    await self._start_using(path)

    # Persistent reservations: the newest path comes first, whatever its access state.

    async def _execute_reservation(self, command: Command) -> Answer:
        action = command.cdb[1] if command.cdb[0] == _RESERVE_OUT else None
        if action in (scsi.REGISTER, scsi.REGISTER_AND_IGNORE):
            return await self._register(command)
        paths = [path for path in self.paths if not path.failed]
        failures = []
        for path in reversed(paths if action is None else self.usable()):
            answer = await self._try_reservation(path, command)
            if answer and answer.status == scsi.GOOD:
                break
            failures.append(answer)
        else:
            answer = failures[-1 if action is None else 0] if failures else None
        if action == scsi.CLEAR:
            self._forget_key()
        if answer is None:
            raise NoPathError("the reservation command was not answered")
        return answer

    async def _register(self, command: Command) -> Answer:
        """Registers or unregisters every path, and fails if one path fails."""
        unregister = not any(command.data[8:16])
        answers = []
        for path in [path for path in reversed(self.paths) if not path.failed]:
            answers.append(answer := await self._try_reservation(path, command))
            if answer and answer.status == scsi.GOOD and not unregister:
                self._registration, path.registered = command, True
        if unregister:
            self._forget_key()
        failures = [answer for answer in answers if not answer or answer.status != scsi.GOOD]
        result = (failures or answers or [None])[-1]
        if result is None:
            raise NoPathError("the registration was not answered on every path")
        return result

    async def _try_reservation(self, path: Path, command: Command) -> Answer | None:
        """A failure does not fail the path. Returns None if there is no response."""
        deadline = time.monotonic() + self._timers.reservation_retry_s
        repeats = command.cdb[0] == _RESERVE_OUT or self._registration is not None
        try:
            answer = await path.session.execute(command)
            while repeats and _is_transient(answer) and time.monotonic() < deadline:
                answer = await path.session.execute(command)
        except PathLostError, ResetError:
            return None
        log.info("%s: reservation command %s: %s", path.session.name, command.cdb[:2].hex(), answer)
        return answer

    def _forget_key(self) -> None:
        self._registration = None
        for path in self.paths:
            path.registered = False
