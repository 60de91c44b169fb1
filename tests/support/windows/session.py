# SPDX-License-Identifier: BSD-3-Clause
"""One persistent session of the Microsoft iSCSI initiator.

After a lost connection the session holds its commands and logs in again. If that succeeds within
LinkDownTime, it repeats the commands and MPIO notices nothing. Otherwise the path is removed, and
the next login is the arrival of a new path. Without MPIO the limit is MaxRequestHoldTime.
"""

import asyncio
import contextlib
import logging
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass

from support import scsi
from support.libiscsi import Answer
from support.raw_iscsi import FUNCTION_COMPLETE, LUN_RESET, SIMPLE, RawSession
from support.windows.timers import Timers

log = logging.getLogger(__name__)

LOGIN_PARAMETERS = {
    "HeaderDigest": "None,CRC32C",
    "DataDigest": "None,CRC32C",
    "ErrorRecoveryLevel": "2",
    "InitialR2T": "No",
    "ImmediateData": "Yes",
    "MaxRecvDataSegmentLength": "65536",
    "MaxBurstLength": "262144",
    "FirstBurstLength": "65536",
    "MaxConnections": "32",
    "DataPDUInOrder": "Yes",
    "DataSequenceInOrder": "Yes",
    "DefaultTime2Wait": "0",
    "DefaultTime2Retain": "60",
    "MaxOutstandingR2T": "16",
}
_ISID = 0x01370000
_CLOSE_WITH_RST = struct.pack("ii", 1, 0)
_BUSY_RETRIES = 20  # BusyRetryCount


class PathLostError(Exception):
    """The path was removed. The target may have executed the command."""


class ResetError(Exception):
    """A timeout and the reset after it ended the command. The target may have executed it."""


@dataclass(frozen=True)
class Command:
    """Without `timeout_s`, the disk's timeout applies."""

    cdb: bytes
    data: bytes = b""
    in_length: int = 0
    attribute: int = SIMPLE
    timeout_s: float | None = None


class Session:
    """run() keeps the session logged in until it is cancelled."""

    def __init__(
        self,
        portal: str,
        target: str,
        initiator: str,
        number: int,
        timers: Timers,
        *,
        lun: int = 1,
        chap: tuple[str, str] | None = None,
    ) -> None:
        self.portal = portal
        self.name = f"{initiator.rpartition(':')[2]} to {portal}"
        self.present = False
        self.logins = 0
        self.removals = 0
        self.timeouts = 0
        self.logs_out = False  # when run() ends, as with Disconnect-IscsiTarget; else it crashes
        self._target = target
        self._initiator = initiator
        self._isid = _ISID + number
        self._timers = timers
        self._lun = lun
        self._chap = chap
        self._connection: RawSession | None = None
        self._resets = 0
        self._reset_lock = asyncio.Lock()
        self._changed = asyncio.Event()

    @property
    def connected(self) -> bool:
        return self._connection is not None

    async def run(
        self, arrived: Callable[[], None], removed: Callable[[], None], *, mpio: bool = True
    ) -> None:
        hold_s = self._timers.link_down_s if mpio else self._timers.request_hold_s

        def remove() -> None:
            log.info("%s: no login within %g s", self.name, hold_s)
            self.present = False
            self.removals += 1
            removed()
            self._notify()

        loop = asyncio.get_running_loop()
        connection = await self._login()
        while True:
            if not self.present:
                self.present = True
                arrived()
            await self._serve(connection)
            log.info("%s: connection lost", self.name)
            link_down = loop.call_later(hold_s, remove)
            try:
                connection = await self._login()
            finally:
                link_down.cancel()

    async def execute(self, command: Command) -> Answer:
        """Raises PathLostError or ResetError."""
        for _ in range(_BUSY_RETRIES):
            answer = await self._execute(command)
            if answer.status not in (scsi.BUSY, scsi.TASK_SET_FULL):
                break
            await asyncio.sleep(self._timers.busy_pause_s)
        return answer

    async def switch_account(self, chap: tuple[str, str]) -> None:
        """Drops the connection, and waits for a login with another CHAP account."""
        self._chap, logins = chap, self.logins
        if self._connection is not None:
            self._connection.connected = False
            self._notify()
        await self._until(lambda: self.logins > logins)

    async def _login(self) -> RawSession:
        while True:
            with contextlib.suppress(OSError):
                return await asyncio.to_thread(
                    RawSession,
                    self.portal.replace("[", "").replace("]", ""),
                    self._target,
                    initiator=self._initiator,
                    isid=self._isid,
                    lun=self._lun,
                    parameters=LOGIN_PARAMETERS,
                    timeout_s=self._timers.login_s,
                    chap=self._chap,
                )
            await asyncio.sleep(self._timers.reconnect_s)

    async def _serve(self, connection: RawSession) -> None:
        """Receives responses until the connection is lost or dropped."""
        log.info("%s: logged in", self.name)
        loop = asyncio.get_running_loop()
        self.logins += 1
        self._connection = connection
        limit_ms = round(1000 * self._timers.retransmit_s)
        connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, limit_ms)
        loop.add_reader(connection.socket, self._notify)
        self._notify()
        try:
            while connection.connected:
                await self._changed.wait()
                connection.pump()
                if connection.answers:
                    connection.answers.clear()
                    self._notify()
        except OSError as error:
            log.info("%s: TCP has given up: %s", self.name, error)
            connection.connected = False
        finally:
            loop.remove_reader(connection.socket)
            connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _CLOSE_WITH_RST)
            if self.logs_out and connection.connected:
                connection.logout()
            connection.close()
            self._connection = None
            self._notify()

    async def _execute(self, command: Command) -> Answer:
        removals = self.removals
        while True:
            await self._until(lambda: self.connected or not self.present)
            if self._connection is None or self.removals != removals:
                raise PathLostError(self.name)
            if answer := await self._send(self._connection, command):
                return answer

    async def _send(self, connection: RawSession, command: Command) -> Answer | None:
        """Returns None if the connection is lost first."""
        resets = self._resets
        task = connection.submit(
            command.cdb, command.data, in_length=command.in_length, attribute=command.attribute
        )
        timeout_s = (command.timeout_s or self._timers.disk_s) + self._timers.timeout_delta_s

        def ended() -> bool:
            return bool(task.answer) or self._connection is not connection or self._resets != resets

        if not await self._until(ended, timeout_s):
            async with self._reset_lock:
                if not ended():
                    log.info("%s: command %02x timed out", self.name, command.cdb[0])
                    self.timeouts += 1
                    await self._reset(connection)
        if task.answer is None and self._resets != resets:
            raise ResetError(self.name)
        return task.answer

    async def _reset(self, connection: RawSession) -> None:
        """Resets the LUN. Drops the connection if the target does not confirm the reset."""
        reset = connection.manage(LUN_RESET)
        await self._until(
            lambda: bool(reset.answer) or not connection.connected, self._timers.reset_s
        )
        if reset.answer and reset.answer.status == FUNCTION_COMPLETE:
            self._resets += 1
            self._notify()
        else:
            connection.connected = False
            self._notify()
            await self._until(lambda: self._connection is not connection)

    def _notify(self) -> None:
        self._changed.set()
        self._changed.clear()

    async def _until(self, condition: Callable[[], bool], seconds: float | None = None) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not condition():
                    await self._changed.wait()
        return condition()
