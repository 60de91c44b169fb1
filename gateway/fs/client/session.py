# SPDX-License-Identifier: BSD-3-Clause
"""A mount's session: its lease, the sequence of its changes, and what it has reserved."""

import asyncio
import contextlib
import errno
import logging
import math
import secrets
import time
import weakref
from collections.abc import Callable, Iterator

from gateway.errors import (
    AccessError,
    CopygateError,
    FencedError,
    UnavailableError,
    UnsupportedError,
)
from gateway.fs import layout
from gateway.fs.link import PATIENCE_S, Link, error_of
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

SLOTS = 32
RENEW_S = 1.0
RENEW_TRY_S = 4.0
"""A leader that is silent for so long may have died, and the mount looks for its successor."""
TRUSTED = 0.9
"""The share of the lease that the mount relies on, since clocks run at different rates."""
ABANDON_MAX = 1000
RETRY_S = 1.0
"""Notices can be lost, so whoever waits for one tries again after this time."""


def now_s() -> float:
    """Includes the time in which the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _too_old() -> UnsupportedError:
    return UnsupportedError(
        "the file metadata service is older than this mount", hint="upgrade and restart it first"
    )


class EndedError(OSError):
    """The session has ended during a change, which may have been made before that."""

    def __init__(self) -> None:
        super().__init__(errno.EIO, "the mount has lost its lease")


class MountSession:
    """While its lease has run out, calls wait until the service renews it. If the service has ended
    the session, they wait for a new one, and raise EIO while that is refused."""

    def __init__(self, link: Link, *, read_only: bool) -> None:
        self.read_only = read_only
        self.is_lost = False
        """The service refuses a new session."""
        self.on_end: list[Callable[[], None]] = []
        """They give up what depends on the session, before the next one begins."""
        self.room: int | None = 0
        """So many bytes of writes may be uncommitted. None: the service is too old to tell."""
        self.losses: dict[int, pb.Loss] = {}
        """By inode. They go along with changes, until one has succeeded."""
        self.on_reply: Callable[[pb.Request, pb.Response], None] = lambda *_: None
        self._link = link
        self.on_address: Callable[[str, str], None] = lambda *_: None
        """Gets the endpoint and the region of the data with each renewal."""
        self._id = 1 + secrets.randbits(63)
        self._ended = 0
        """The ID of the former session, until the next one is open."""
        self._client = self._uuid = ""
        self._lease_s = self._until_s = 0.0
        self._offset_s: float | None = None
        """From `now_s` to the service's clock."""
        self._renewed = asyncio.Event()
        self._slots: asyncio.LifoQueue[tuple[int, int]] = asyncio.LifoQueue()
        for slot in range(SLOTS):
            self._slots.put_nowait((slot, 0))
        self._inodes: Iterator[int] = iter(())
        self._addresses = pb.Range()
        self._abandoned: list[layout.Span] = []
        self._reserving = asyncio.Lock()
        self._retries = weakref.WeakValueDictionary[int, asyncio.Event]()

    @property
    def has_lease(self) -> bool:
        return now_s() < self._until_s

    def clock_ns(self) -> int:
        """The service's time, or 0 if it does not tell it."""
        return 0 if self._offset_s is None else int(1e9 * (now_s() + self._offset_s))

    def _set_clock(self, clock_s: float, asked_s: float) -> None:
        """The service has read its clock at some time since it was asked. The offset changes only
        as far as that demands, so a slow reply does no harm."""
        known_s = math.inf if self._offset_s is None else self._offset_s
        low_s, high_s = clock_s - now_s(), clock_s - asked_s
        self._offset_s = min(max(known_s, low_s), high_s) if clock_s else None

    async def open(self, client: str) -> pb.Description:
        """`client` describes the mount for people. Raises CopygateError."""
        self._client = client
        try:
            return await self._open(PATIENCE_S)
        except OSError as error:
            raise error_of(error) from error

    async def _open(self, patience_s: float) -> pb.Description:
        """The session's ID in the request makes an outdated copy of the service refuse it."""
        began_s = now_s()
        session = pb.Session(id=self._id, client=self._client, read_only=self.read_only)
        request = pb.Request(session=self._id, open_session=session)
        response = await self._link.call(request, patience_s=patience_s)
        uuid = response.descriptions[0].file_system.uuid
        if response.protocol < layout.PROTOCOL:
            await self._close(self._id)
            raise _too_old()
        if self._uuid not in ("", uuid):
            await self._close(self._id)
            raise OSError(errno.ENOENT, "another file system has its name now")
        self.on_reply(request, response)
        self._uuid, self._ended, self.is_lost = uuid, 0, False
        self._lease_s = response.lease_ms / 1000
        self._until_s = began_s + TRUSTED * self._lease_s
        return response.descriptions[0]

    async def _reopen(self) -> bool:
        """Returns False if the file system that this mount has cached no longer exists."""
        problem = ""
        while True:
            await self._close(self._ended)
            try:
                await self._open(0)
            except (FencedError, FileNotFoundError) as error:
                log.error("%s; all requests fail until the file system is mounted again", error)
                self._refuse()
                return False
            except UnavailableError:
                await asyncio.sleep(RETRY_S)
            except (CopygateError, OSError) as error:
                if problem != (problem := str(error)):
                    log.error("requests fail while the service refuses a new session: %s", error)
                self._refuse()
                await asyncio.sleep(RENEW_TRY_S)
            else:
                log.warning("the mount has a new session, and works again")
                return True

    async def close(self) -> None:
        """Otherwise the service waits for the lease before it purges deleted files."""
        await self._close(self._id)
        await self._link.close()

    async def _close(self, number: int) -> None:
        request = pb.Request(session=number, close_session=pb.Empty())
        with contextlib.suppress(CopygateError, OSError):
            await self._link.call(request, patience_s=RENEW_TRY_S, try_s=RENEW_TRY_S)

    async def keep(self, report: Callable[[], pb.Renew]) -> None:
        """Renews the lease, and replaces a session that has ended."""
        known_round, problem = 0, ""
        while not self._ended or await self._reopen():
            began_s, renewal = now_s(), report()
            renewal.round, renewal.waiting_ns = known_round, renewal.waiting_ns or self.clock_ns()
            request = pb.Request(session=self._id, renew=renewal)
            try:
                response = await self._link.call(request, patience_s=0, try_s=RENEW_TRY_S)
                if response.protocol < layout.PROTOCOL:
                    raise _too_old()
            except (FencedError, AccessError, UnsupportedError) as error:
                self._end(request.session, error)
            except (CopygateError, OSError) as error:
                if not problem:
                    log.warning("requests wait: %s", error)
                problem = str(error)
                await asyncio.sleep(0.2)
            else:
                if self._ended:
                    continue
                if problem:
                    log.info("the file metadata service responds again")
                known_round, problem = response.round, ""
                self._learn(request, response)
                self._set_clock(response.clock_ns / 1e9, began_s)
                self._until_s = began_s + TRUSTED * self._lease_s
                self._wake()
                if response.HasField("address"):
                    self.on_address(response.address.endpoint, response.address.region)
                await asyncio.sleep(min(RENEW_S, self._lease_s / 5))

    async def ensure(self) -> None:
        """Returns when the mount may use what it has cached."""
        while not self.has_lease:
            if self.is_lost:
                raise OSError(errno.EIO, "the mount has lost its lease")
            await self._renewed.wait()

    async def call(self, request: pb.Request) -> pb.Response:
        """For a request that can be repeated, also in another session. Raises only OSError."""
        while True:
            await self.ensure()
            try:
                return await self._send(request, self._id)
            except EndedError:
                continue

    async def change(self, request: pb.Request) -> pb.Response:
        """For a request that must not be applied twice, or in a later session than the present one:
        the caller may rely on a lock. Raises only OSError."""
        if self.read_only and not request.HasField("set_lock"):
            raise OSError(errno.EROFS, "the mount is read-only")
        number = self._ended or self._id
        slot, last = await self._slots.get()
        try:
            await self.ensure()
            request.slot, request.sequence, request.now_ns = slot, last + 1, time.time_ns()
            if self.losses:
                request.losses.extend(self.losses.values())
            response = await self._send(request, number)
        finally:
            self._slots.put_nowait((slot, last + 1))
        for loss in request.losses:
            if self.losses.get(loss.inode) == loss:
                del self.losses[loss.inode]
        return response

    async def report_losses(self) -> None:
        if self.losses:
            with contextlib.suppress(OSError):  # they stay for the next change
                await self.change(pb.Request(reserve=pb.Reserve()))

    async def _send(self, request: pb.Request, number: int) -> pb.Response:
        if number != self._id:
            raise EndedError
        request.session = number
        try:
            response = await self._link.call(request)
        except (FencedError, AccessError) as error:
            self._end(number, error)
            raise EndedError from error
        except CopygateError as error:
            raise OSError(errno.EIO, str(error)) from error
        if number != self._id:
            raise EndedError
        self._learn(request, response)
        return response

    def _learn(self, request: pb.Request, response: pb.Response) -> None:
        if response.HasField("room"):
            self.room = response.room
        elif request.HasField("renew"):
            self.room = None
        self.on_reply(request, response)

    def expect_retry(self, number: int) -> asyncio.Event:
        """Is set by the next notice RETRY for an inode. Call it before the attempt."""
        return self._retries.setdefault(number, asyncio.Event())

    def retry(self, number: int) -> None:
        if (event := self._retries.pop(number, None)) is not None:
            event.set()

    async def pause(self, *events: asyncio.Event) -> None:
        """Returns when one of the events is set, or it is time for another attempt."""
        waits = [asyncio.ensure_future(event.wait()) for event in events]
        try:
            await asyncio.wait(waits, timeout=RETRY_S, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()

    async def new_inode(self) -> int:
        while (number := next(self._inodes, None)) is None:
            async with self._reserving:
                if (number := next(self._inodes, None)) is not None:
                    break
                given = (await self.change(pb.Request(reserve=pb.Reserve(inodes=True)))).inode_ids
                self._inodes = iter(range(given.start, given.end))
        return number

    async def new_address(self, length: int) -> int:
        """The caller commits a slice there, or abandons the address."""
        size = layout.padded(length)
        async with self._reserving:
            if self._addresses.start + size > self._addresses.end:
                rest = self._addresses
                request = pb.Request(reserve=pb.Reserve(addresses=True, abandon=[rest]))
                self._addresses = pb.Range()
                self._addresses = (await self.change(request)).addresses
            self._addresses.start += size
            return self._addresses.start - size

    def abandon(self, address: int, length: int) -> None:
        """The address may hold data that will never be committed."""
        self._abandoned.append((address, address + layout.padded(length)))

    def abandon_bundle(self, address: int, length: int) -> None:
        """As `abandon`, and later slices get their addresses from another bundle."""
        self.abandon(address, length)
        rest = self._addresses
        if rest.start < rest.end and rest.start // layout.BUNDLE == address // layout.BUNDLE:
            self._abandoned.append((rest.start, rest.end))
            self._addresses = pb.Range()

    async def disown(self, address: int, length: int) -> None:
        """Another writer has used the address, and so probably the rest of its bundle too. Neither
        may be deleted."""
        ranges = [pb.Range(start=address, end=address + layout.padded(length))]
        if self._addresses.start // layout.BUNDLE == address // layout.BUNDLE:
            ranges.append(self._addresses)
            self._addresses = pb.Range()
        await self.change(pb.Request(reserve=pb.Reserve(disown=ranges)))

    async def return_abandoned(self) -> None:
        while some := self._abandoned[:ABANDON_MAX]:
            ranges = [pb.Range(start=start, end=end) for start, end in some]
            await self.change(pb.Request(reserve=pb.Reserve(abandon=ranges)))
            del self._abandoned[: len(some)]

    def _end(self, number: int, error: CopygateError) -> None:
        if number == self._id:
            log.error("%s; its locks and unwritten data are lost", error.message)
            self._ended, self._id, self._until_s = number, 1 + secrets.randbits(63), 0
            self._inodes, self._addresses = iter(()), pb.Range()
            for give_up in self.on_end:
                give_up()

    def _refuse(self) -> None:
        self.is_lost = True
        self._wake()

    def _wake(self) -> None:
        self._renewed.set()
        self._renewed = asyncio.Event()
