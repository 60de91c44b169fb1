# SPDX-License-Identifier: BSD-3-Clause
"""Slices as objects in S3 or a directory: UUID/BUNDLE/ADDRESS, with numbers in hexadecimal."""

import asyncio
import contextlib
import itertools
import math
import re
import secrets
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial

from gateway.backup import location
from gateway.backup.s3 import FIRST_PATIENCE, PATIENCE
from gateway.backup.store import UnansweredError
from gateway.base import loop
from gateway.base.session import Session
from gateway.errors import AccessError, ConfigError, CopygateError, StorageError
from gateway.fs import layout
from gateway.fs.data import retries
from gateway.fs.data.backend import (
    Bytes,
    Check,
    DamagedError,
    PassingError,
    TakenError,
    ThrottledError,
    UnreadableError,
    wrong_checksum,
)
from gateway.fs.data.bucket import Bucket, reworded
from gateway.fs.data.directory import Directory
from gateway.fs.data.ownership import Ownership
from gateway.fs.data.retries import Kind, Retries
from gateway.fs.data.store import MARKER, Store, wrong_place
from gateway.fs.layout import BUNDLE, Span
from gateway.proto import fs_pb2 as pb

LISTED_BUNDLES_MAX = 8
CONFIRMED_S = 1.0
"""For so long after the marker was seen, and until a request fails, a change can begin."""
READS = 3
"""So many equal replies make it certain that an object is missing or has other content."""
COMMAND_BYTES_PER_S, COMMAND_REPLY_S = 32 << 10, 15.0
"""A command does not learn the speed of its link, so it expects a slow one."""
SETTLE_S = 0.1
"""For the threads of the S3 library to leave the interpreter before the process exits."""
_SLICE = re.compile(r"[0-9a-f]{6}/([0-9a-f]{13})")


@contextlib.contextmanager
def explained() -> Iterator[None]:
    """Rewords errors that speak of backups."""
    try:
        yield
    except CopygateError as error:
        reworded(error)
        raise


def normal_form(text: str) -> str:
    """Checks the argument of --data."""
    with explained():
        if not text.startswith(location.S3):
            return str(location.parse_directory(text))
        location.parse_bucket(text)
    return text.rstrip("/")


def create(system: pb.FileSystem) -> None:
    with contextlib.closing(ObjectBackend(system, lazy=True)) as backend:
        backend.run(Kind.WRITE, backend.objects.store.prepare, is_first=True)


def claim(system: pb.FileSystem, cluster: Session) -> None:
    """Raises an error unless this cluster can reach the data, and may change it."""
    with contextlib.closing(ObjectBackend(system, cluster)) as backend:
        backend.run(Kind.DELETE, backend.objects.admit, is_first=True)


def destroy(system: pb.FileSystem, cluster: Session | None = None) -> None:
    """Deletes everything below the file system's UUID."""
    with contextlib.closing(ObjectBackend(system, cluster, lazy=True)) as backend:
        backend.run(Kind.DELETE, backend.objects.destroy, None)


class Objects:
    """The rules for slices in a Store. Each call is one attempt, and can be repeated.

    Changes require that `cluster` owns the objects. Without one, the caller answers for that.
    """

    def __init__(self, system: pb.FileSystem, cluster: Session | None = None) -> None:
        self._system = system
        self._marker = system.name.encode()
        self._confirmed_s = self._doubted_s = -math.inf
        with explained():
            is_s3 = system.data.startswith(location.S3)
            self.store: Store = Bucket(system) if is_s3 else Directory(system)
        self.ownership = Ownership(cluster, system, self.store, self._confirm) if cluster else None

    @property
    def doubts_writes(self) -> bool:
        """Whether the only write of an idle mount, that of its claim, has failed."""
        return self.ownership is not None and self.ownership.has_failed

    def become_asynchronous(self) -> bool:
        """For a mount. Returns whether a cancellation now ends an attempt."""
        if isinstance(self.store, Bucket):
            self.store.is_asynchronous = True
        return isinstance(self.store, Bucket)

    async def refresh_keys(self) -> None:
        if isinstance(self.store, Bucket):
            await self.store.refresh_keys()

    async def close(self) -> None:
        if self.ownership is not None:
            await self.ownership.close()
        self.store.close()
        if isinstance(self.store, Bucket):
            await asyncio.sleep(SETTLE_S)

    def follow(self, system: pb.FileSystem) -> None:
        """Later attempts go to the endpoint and the region of this record."""
        if (system.endpoint, system.region) != (self._system.endpoint, self._system.region):
            self._system, self._doubted_s = pb.FileSystem(), time.monotonic()
            self._system.CopyFrom(system)
            if isinstance(self.store, Bucket):
                self.store.follow(self._system)

    async def write(self, address: int, data: Bytes) -> None:
        name = _name(address)
        with self._doubting():
            await self._confirm()
            await self.admit(address)
            if await self.store.create(name, data):
                await self._confirm(again=True)  # the store may have been replaced since
                return
            # An earlier attempt, whose reply was lost, may have written it.
            content = bytes(data)
            found, is_ours = await self._fetch(name, None, lambda other: bytes(other) == content)
            if found is None:
                raise PassingError(f"the data store both has and lacks the object {name}")
        if not is_ours:
            raise TakenError(
                f"the object {self._system.uuid}/{name} exists with other content",
                hint="another cluster may write to this file system's data",
            )

    async def read(self, address: int, start: int, end: int, is_right: Check | None) -> Bytes:
        name = _name(address)
        with self._doubting():
            data, is_good = await self._fetch(name, (start, end), is_right or (lambda _: True))
        if data is None:
            raise DamagedError(f"the object {self._system.uuid}/{name} is missing")
        if not is_good:
            raise wrong_checksum(address)
        return data

    async def delete(self, slices: Sequence[Span]) -> None:
        with self._doubting():
            await self._confirm()
            await self.admit()
            await self.store.delete([_name(start) for start, _ in slices])

    async def destroy(self) -> None:
        with contextlib.suppress(ConfigError):  # an earlier attempt has deleted the marker
            async with asyncio.timeout(retries.REPLY_MAX_S):
                await self.admit()
        await self.store.destroy()

    async def stored(self, span: Span) -> list[Span]:
        bundles = range(span[0] // BUNDLE, -(-span[1] // BUNDLE))
        is_short = len(bundles) <= LISTED_BUNDLES_MAX
        found = []
        with self._doubting():
            async with asyncio.timeout(retries.REPLY_MAX_S):
                await self._confirm()
            for prefix in [f"{bundle:06x}" for bundle in bundles] if is_short else [""]:
                for name, size in await self.store.list(prefix):
                    match = _SLICE.fullmatch(name)
                    if match and span[0] <= (address := int(match[1], 16)) < span[1]:
                        found.append((address, address + layout.padded(size or 1)))
        return found

    async def free_bytes(self) -> int | None:
        with contextlib.suppress(CopygateError):
            return await self.store.free_bytes()
        return None

    async def probe(self, kind: Kind) -> None:
        """A request of this kind that leaves nothing behind."""
        with self._doubting():
            await (self._read_marker() if kind is Kind.READ else self._confirm())
            if kind is Kind.WRITE:
                await self.admit()
                await self.store.create(name := f"probe-{secrets.token_hex(8)}", b"")
                with contextlib.suppress(CopygateError):
                    await self.store.delete([name])
            elif kind is Kind.DELETE:
                await self.admit()
                await self.store.delete(["probe"])

    async def admit(self, address: int | None = None) -> None:
        """Each attempt to write at an address, or to delete, passes here. Raises FencedError."""
        if self.ownership is not None:
            await self.ownership.admit(address)

    async def _fetch(
        self, name: str, span: Span | None, is_right: Check
    ) -> tuple[Bytes | None, bool]:
        """A wrong reply counts only if it is repeated while the marker reads correctly."""
        replies: set[bytes | None] = set()
        for number in range(READS):
            if number:
                await self._read_marker()
            data = await self.store.get(name, span)
            if data is not None and is_right(data):
                return data, True
            replies.add(None if data is None else bytes(data))
            if len(replies) > 1:
                raise PassingError(f"the data store gives changing replies for the object {name}")
        return data, False

    async def _confirm(self, *, again: bool = False) -> None:
        """An empty store at the same address would accept writes, and they would be lost."""
        asked_s = time.monotonic()
        if again or self._confirmed_s <= max(self._doubted_s, asked_s - CONFIRMED_S):
            if await self.store.size(MARKER) != len(self._marker):
                await self._read_marker()
            self._confirmed_s = asked_s

    async def _read_marker(self) -> None:
        if (found := await self.store.get(MARKER)) is None:
            raise wrong_place(self._system)
        if found != self._marker:
            raise PassingError(
                f"the data store gives wrong content for the object {self._system.uuid}/{MARKER}",
                hint="check the endpoint; the object must hold the file system's name",
            )

    @contextlib.contextmanager
    def _doubting(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self._doubted_s = time.monotonic()
            raise


class ObjectBackend:
    """A Backend for commands, which give up: at once on a lasting error, else after minutes.

    Unless it is `lazy`, the constructor checks that the place has the file system's data.
    """

    def __init__(
        self, system: pb.FileSystem, cluster: Session | None = None, *, lazy: bool = False
    ) -> None:
        self.objects = Objects(system, cluster)
        self._retries = Retries(
            can_cancel=True, bytes_per_s=COMMAND_BYTES_PER_S, reply_s=COMMAND_REPLY_S
        )
        if not lazy:
            self.run(Kind.READ, partial(self.objects.probe, Kind.READ), is_first=True)

    def write(self, address: int, data: Bytes) -> None:
        self.run(Kind.WRITE, partial(self.objects.write, address, data), len(data))

    def read(self, address: int, start: int, end: int, is_right: Check | None = None) -> Bytes:
        """Raises UnreadableError if the read fails twice while the marker can be read."""
        reading = partial(self.objects.read, address, start, end, is_right)
        probing = partial(self.objects.probe, Kind.READ)
        for is_last in (False, True):
            try:
                return self.run(Kind.READ, reading, end - start, is_first=is_last)
            except DamagedError, ThrottledError:
                raise
            except (AccessError, StorageError, UnansweredError) as error:
                self.run(Kind.READ, probing, is_first=True)
                failure = error
        raise UnreadableError(failure.message, hint=failure.hint) from failure

    def delete(self, slices: Sequence[Span]) -> None:
        for batch, size in retries.deletions(slices):
            self.run(Kind.DELETE, partial(self.objects.delete, batch), size)

    def stored(self, span: Span) -> Iterator[Span]:
        return iter(self.run(Kind.READ, partial(self.objects.stored, span), None))

    def free_bytes(self) -> int | None:
        return self.run(Kind.PROBE, self.objects.free_bytes)

    def close(self) -> None:
        self.objects.store.close()
        if self.objects.ownership is not None:
            with contextlib.suppress(CopygateError):
                loop.wait(self.objects.ownership.close())

    def run[T](
        self,
        kind: Kind,
        attempt: Callable[[], Awaitable[T]],
        size: int | None = 0,
        *,
        is_first: bool = False,
    ) -> T:
        """As `Retries.run`. `is_first`: the address may be wrong, so this gives up sooner."""
        deadline_s = time.monotonic() + (FIRST_PATIENCE if is_first else PATIENCE).total_seconds()

        failures = itertools.count()

        def give_up(error: CopygateError) -> None:
            if not retries.is_passing(error) or (next(failures) and time.monotonic() > deadline_s):
                raise error

        return loop.wait(self._retries.run(kind, attempt, size, give_up))


def _name(address: int) -> str:
    return f"{address // BUNDLE:06x}/{address:013x}"
