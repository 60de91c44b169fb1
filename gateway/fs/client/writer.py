# SPDX-License-Identifier: BSD-3-Clause
"""The uncommitted writes of one file. Slices are stored concurrently and committed in order."""

import asyncio
import contextlib
import errno
import logging
import time
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from gateway.fs import late, layout
from gateway.fs.client.buffer import Buffer
from gateway.fs.client.chunks import ChunkMaps
from gateway.fs.client.compaction import Compactor
from gateway.fs.client.pages import Pages
from gateway.fs.client.sealed import Sealed
from gateway.fs.client.session import EndedError, MountSession
from gateway.fs.client.storage import Storage
from gateway.fs.client.uploads import FILE_MAX, Upload, Uploads
from gateway.fs.data.backend import Bytes, DamagedError
from gateway.fs.layout import CHUNK
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

COMMIT_MAX = 16
SLOW_S = 0.25
GAP_NS = 10**9
"""A write after such a pause begins a new batch, so that the earlier ones keep their time."""
MOVE_MAX = 4 * CHUNK
"""So many appended bytes are moved to the end of the file at a time."""
OVERTAKEN = "its program has ended, and another mount has made many changes near it since"


@dataclass
class Shared:
    """What all writers of a mount use."""

    session: MountSession
    storage: Storage
    pages: Pages
    uploads: Uploads = field(default_factory=Uploads)
    held: int = 0
    """Bytes that are not committed."""
    memory: int = 0
    """Those of them that are in memory."""
    dropped: int = 0
    """Bytes that errors have lost."""
    relieved: asyncio.Event = field(default_factory=asyncio.Event)
    """Is set and cleared when a writer frees memory or commits."""

    def fits(self, length: int) -> bool:
        """Whether the mount may hold so many more bytes."""
        room = 0 if self.storage.lacks_space else self.session.room
        return room is None or self.held + length <= room


@dataclass(eq=False)
class Outcome:
    """Collects the failure of the writes through one handle."""

    error: OSError | None = None
    has_failed_write: bool = False
    """A write has reported the error."""
    is_lost: bool = False
    """Its data or its locks have ended with the session, so it fails for good."""


class Writer:
    """It waits for the store. After an error that cannot pass, it drops all its data, which could
    otherwise overwrite newer data later."""

    def __init__(self, shared: Shared, maps: ChunkMaps) -> None:
        self._shared = shared
        self._maps = maps
        self._open: dict[int, Buffer] = {}
        self._sealed: deque[Sealed] = deque()
        self._serial = self._learned = 0
        self._written_ns = 0
        """The time of the last write by the service's clock, or 0."""
        self._followed = 0
        """`end` reflects the truncations up to this data version."""
        self._committing: asyncio.Task[None] | None = None
        self._progress = asyncio.Event()
        self._changing = asyncio.Lock()
        """Held to commit, and to truncate."""
        self._places = asyncio.Semaphore(FILE_MAX)
        self._compactor = Compactor(shared.session, shared.storage)
        self.outcomes: set[Outcome] = set()
        """Those that depend on the data that it holds."""
        self.attributes: dict[str, int] = {}
        """They are set with the next commit."""
        self.is_appending = False
        """Its data must follow the end of the file. Change this only while it holds nothing."""
        self.has_long_append = False
        """Its data includes a write that can be divided elsewhere than between chunks."""
        self.has_bypassed_pages = False
        """Its data includes a write that the kernel does not have in its pages."""
        self._lacks_turn = False
        self.is_tentative = False
        """Its data is that of one write, which waits for the commit."""
        self.at = pb.Name(parent=layout.ROOT)
        """The name of the file, if that is known."""
        self.is_interrupted = False
        """A program has ended without waiting for the data."""
        self.has_shrunk = False
        """The kernel may take the file for longer than it is, and read zeros beyond its end."""
        self.held = 0
        """Uncommitted bytes. While it is not 0, `end` and `mtime_ns` override the inode's."""
        self.memory = 0
        """Those of them that are in memory."""
        self.end = self.mtime_ns = 0
        self.open_since_s = self.written_s = 0.0

    @property
    def slices(self) -> int:
        """How many are not committed."""
        return len(self._sealed)

    @property
    def batches(self) -> list[pb.Batch]:
        """Those that are not committed."""
        return [one.batch for one in self._sealed] + [one.batch for one in self._open.values()]

    def write(self, offset: int, data: Bytes, outcome: Outcome) -> None:
        now_ns = 0 if self.is_appending else self._shared.session.clock_ns()
        if not self.held:
            self._written_ns, self._followed = now_ns, self._maps.inode.data_version
        elif self._written_ns:  # a write must never seem older than the data that is held
            if now_ns > self._written_ns + GAP_NS:
                self.seal_all()
            self._written_ns = now_ns and max(now_ns, self._written_ns)
        self.written_s, self.mtime_ns = time.monotonic(), time.time_ns()
        if not self._open:
            self.open_since_s = self.written_s
        self.attributes.pop("mtime_ns", None)
        self.outcomes.add(outcome)
        self._serial += 1
        self._buffer(offset, data)

    def defer(self, attributes: Mapping[str, int]) -> bool:
        """Takes attributes along with the file's first commit, if that has not begun."""
        is_first = not self._maps.inode.data_version and not self._sealed and len(self._open) == 1
        if is_first:
            self.attributes.update(attributes)
        return is_first

    async def read(self, index: int, start: int, end: int) -> list[tuple[int, Bytes]]:
        """What the writes have in a part of a chunk, oldest first."""
        now_ns = self._shared.session.clock_ns()
        if index in self._open:
            order = late.order_of(self._open[index].batch, None, now_ns)
            if await self._maps.changed(index, order):
                self.seal_all()  # another write to the batch would bring the hidden data back
        while True:
            found: list[tuple[int, Bytes]] = []
            latest = list(self._open[index].read(start, end)) if index in self._open else []
            for sealed in [one for one in self._sealed if one.index == index]:
                try:
                    hidden = await self._maps.changed(index, sealed.order(now_ns))
                    found += await sealed.read(start, end, hidden)
                except (OSError, DamagedError) as error:
                    if sealed in self._sealed:
                        raise OSError(errno.EIO, str(error)) from error
                    break  # it has been committed or dropped meanwhile
            else:
                return [*found, *latest]

    def seal_all(self) -> None:
        """Begins to store and commit everything."""
        for index in sorted(self._open):
            self._seal(index)

    async def flush(self) -> None:
        """Returns when all earlier writes are committed, or their outcomes have an error."""
        self.seal_all()
        goal = self._serial
        while self._sealed and self._sealed[0].serial <= goal:
            await self._progress.wait()

    def relieve(self) -> None:
        """Makes sure that much of its memory is on the way to the store."""
        if 2 * sum(buffer.memory for buffer in self._open.values()) > self.memory:
            self.seal_all()

    def is_beyond(self, size: int) -> bool:
        """Whether it has data, and a truncation to this size would cut off all of it."""
        if not self.held or not size or self.is_appending:
            return bool(self.held) and not size
        starts = [index * CHUNK + buffer.spans()[0][0] for index, buffer in self._open.items()]
        return min([*starts, *(sealed.start for sealed in self._sealed)]) >= size

    async def truncate(self, request: pb.SetAttributes) -> pb.Inode:
        """For a size that `is_beyond` accepts. The data is dropped in place of being stored, but
        only once the truncation has succeeded, and then also if the caller has been cancelled."""
        self.seal_all()
        truncating = asyncio.create_task(self._truncate(request, self._serial))
        truncating.add_done_callback(lambda task: task.cancelled() or task.exception())
        return await asyncio.shield(truncating)

    def leave_turn(self) -> bool:
        """Whether other mounts can append before its data without dividing a write. If so, it
        takes the turn again before it commits."""
        size = self._maps.inode.size
        if self.has_long_append or self._changing.locked() or (size and not size % CHUNK):
            return False
        self._lacks_turn = True
        return True

    def interrupt(self) -> None:
        """A program has ended while it waited. Others may keep its descriptor open."""
        self.is_interrupted = bool(self.held)

    def abandon(self) -> None:
        """Nobody waits for the data, so it yields in doubt. Appends overwrite nothing."""
        self.seal_all()
        for sealed in () if self.is_appending else self._sealed:
            if sealed.after is None:
                sealed.after, self._followed = self._maps.inode.data_version, 0

    def follow_truncations(self) -> None:
        """Late data must not extend the file beyond what later truncations leave of it."""
        inode = self._maps.inode
        if not self.held or not inode.erasures or inode.erasures[-1].version <= self._followed:
            return
        self._followed, now_ns = inode.data_version, self._shared.session.clock_ns()
        self.seal_all()
        ends = [min(one.end, late.limit(inode, one.order(now_ns))) for one in self._sealed]
        if max(inode.size, *ends) < self.end and not self.is_appending:
            self.end = max(ends)
            self._spoil()

    def discard(self) -> None:
        """Drops the data of a file that nobody can read any longer."""
        if not self._changing.locked():
            self._drop()

    def fail(self, error: OSError) -> None:
        """Drops the data, and reports that to those who depend on it."""
        self._report(error, self.held)
        self._drop()

    def end_session(self) -> None:
        """Other mounts may have had the file's locks since, so the data cannot be committed."""
        self.attributes.clear()
        if self.held:
            for outcome in self.outcomes:
                outcome.is_lost = True
            self.fail(EndedError())

    def note_loss(self, error: OSError) -> None:
        """Has the service mark the file, because the program may never see the error."""
        inode = self._maps.inode
        log.error("dropping unwritten data of inode %d: %s", inode.id, error.strerror)
        loss = pb.Loss(inode=inode.id, at=self.at, data_version=inode.data_version)
        self._shared.session.losses[inode.id] = loss

    def _report(self, error: OSError, lost: int) -> None:
        for outcome in self.outcomes:
            outcome.error, outcome.has_failed_write = error, False
        if not self.is_tentative:
            self.note_loss(error)
            self._shared.dropped += lost

    async def _truncate(self, request: pb.SetAttributes, serial: int) -> pb.Inode:
        async with self._changing:
            for name in self.attributes.keys() - {"mtime_ns", *request.fields}:
                setattr(request.values, name, self.attributes[name])
                request.fields.append(name)
            inode = (await self._shared.session.change(pb.Request(set_attributes=request))).inodes[
                0
            ]
            self._maps.learn(inode)
            self.attributes.clear()
            while self._sealed and self._sealed[0].serial <= serial:
                self._retire(is_committed=False)
            self.seal_all()
            for sealed in self._sealed:
                sealed.batch.seen = inode.data_version
            self.end = max((sealed.end for sealed in self._sealed), default=0)
            self._wake()
            return inode

    def _buffer(self, offset: int, data: Bytes) -> None:
        self.end, rest = max(self.end, offset + len(data)), memoryview(data)
        while rest:
            index, position = divmod(offset, CHUNK)
            part, rest = rest[: CHUNK - position], rest[CHUNK - position :]
            buffer = self._open.get(index) or self._open.setdefault(index, Buffer())
            before, batch = buffer.memory, buffer.batch
            batch.first_ns, batch.last_ns = batch.first_ns or self._written_ns, self._written_ns
            batch.seen = self._maps.inode.data_version
            buffer.write(position, part)
            self._hold(buffer.memory - before)
            self._use(buffer.memory - before)
            if buffer.is_complete:
                # A file must not grow over data that is not committed: it would read as zeros.
                size = self._maps.inode.size
                for lower in sorted(self._open):
                    if lower == index or size // CHUNK <= lower < index:
                        self._seal(lower)
            offset += len(part)

    def _hold(self, change: int) -> None:
        self.held += change
        self._shared.held += change
        if not self.held:
            self.end, self.has_long_append, self.is_interrupted = 0, False, False
            self.has_bypassed_pages = False
            self.outcomes.clear()

    def _use(self, change: int) -> None:
        self.memory += change
        self._shared.memory += change
        if change < 0:
            self._shared.relieved.set()
            self._shared.relieved.clear()

    def _seal(self, index: int) -> None:
        buffer, shared = self._open.pop(index), self._shared
        places = self._places, shared.uploads.places_for(buffer.length)
        pieces, on_freed = layout.pack(buffer.spans()), partial(self._use, -buffer.memory)
        upload = Upload(shared.storage, places, buffer.content(), pieces, on_freed)
        self._sealed.append(Sealed(self._serial, index, buffer.memory, upload, buffer.batch))
        if self._committing is None:
            self._committing = asyncio.create_task(self._commit_all())

    def _retire(self, *, is_committed: bool) -> None:
        """Ends the oldest slice."""
        sealed = self._sealed.popleft()
        sealed.upload.close(is_committed=is_committed)
        self._hold(-sealed.held)

    async def _commit_all(self) -> None:
        try:
            while self._sealed:
                first = self._sealed[0]
                try:
                    await self._commit_next(first)
                except OSError as error:
                    await self._fail(first, error)
                except Exception as error:
                    log.exception("cannot write inode %d", self._maps.inode.id)
                    await self._fail(first, OSError(errno.EIO, str(error)))
        finally:
            self._committing = None

    async def _commit_next(self, first: Sealed) -> None:
        while not first.upload.task.done():
            if not (await asyncio.wait([first.upload.task], timeout=SLOW_S))[0]:
                await self._learn_version()
        while self._lacks_turn and self.is_appending and self._is_first(first):
            self._lacks_turn = False
            await self._maps.take_turn()
        try:
            async with self._changing:
                if not self._is_first(first):
                    return
                response = await self._commit()
        except BlockingIOError:
            await self._move_to_end()
            return
        for chunk in response.chunks:
            await self._compactor.follow(response.inodes[0], chunk)

    async def _learn_version(self) -> None:
        """Data without a time may be abandoned. It must then follow the changes before it."""
        if self._learned != self._serial and not (self.is_appending or self._written_ns):
            self._learned, wanted = self._serial, pb.OfInode(inode=self._maps.inode.id)
            with contextlib.suppress(OSError):
                self._maps.learn(
                    (await self._shared.session.call(pb.Request(get=wanted))).inodes[0]
                )

    def _is_first(self, sealed: Sealed) -> bool:
        return bool(self._sealed) and self._sealed[0] is sealed

    async def _commit(self) -> pb.Response:
        first = self._sealed[0]
        if isinstance(first.upload.result, OSError):
            raise first.upload.result
        request = pb.Commit(
            inode=self._maps.inode.id,
            mtime_ns=self.mtime_ns,
            append=self.is_appending,
            attributes=self._deferred(),
            before_version=0 if first.after is None else first.after + 1,
            is_accepted=not self.is_tentative,
        )
        end = first.start
        for sealed in islice(self._sealed, COMMIT_MAX):
            # The service checks only where the first append begins.
            is_in_place = not self.is_appending or sealed.start == end
            is_in_place &= sealed.after == first.after
            if not is_in_place or not isinstance(part := sealed.upload.result, pb.Slice):
                break
            request.chunks.add(index=sealed.index, slices=[part])
            request.batches.append(sealed.batch)
            end = sealed.end
        response = await self._shared.session.change(pb.Request(commit=request))
        self._maps.learn(response.inodes[0], response.chunks)
        self._follow_late(request, response)
        if not self.has_bypassed_pages:
            self._shared.pages.follow(response.inodes[0])
        self.attributes.clear()
        for _ in request.chunks if self._is_first(first) else ():
            self._retire(is_committed=True)
        self._wake()
        return response

    def _follow_late(self, request: pb.Commit, response: pb.Response) -> None:
        """Precedes the retirement of the committed slices."""
        inode, after = response.inodes[0], request.before_version - 1
        self.follow_truncations()
        if request.before_version:
            chunks, lost = {chunk.index: chunk for chunk in response.chunks}, 0
            for given, batch in zip(request.chunks, request.batches, strict=True):
                order = late.order_of(batch, after, self._shared.session.clock_ns())
                lost += late.doubted(inode, chunks[given.index], given.slices[0], order)
            if lost:
                self._report(OSError(errno.EIO, OVERTAKEN), lost)
            return
        for sealed in self._sealed:  # data that has become late meanwhile follows this commit
            if sealed.after is None:
                break
            sealed.after = max(sealed.after, inode.data_version)

    def _deferred(self) -> pb.SetAttributes | None:
        if not self.attributes:
            return None
        values = pb.Inode()
        for name, value in self.attributes.items():
            setattr(values, name, value)
        return pb.SetAttributes(inode=self._maps.inode.id, values=values, fields=self.attributes)

    async def _move_to_end(self) -> None:
        """The file's size has changed under the appends: it was truncated, or the turn was lost.
        They may not all fit into memory, so later ones move when their own commit is refused."""
        moved: list[Sealed] = []
        contents: list[Bytes] = []
        self.seal_all()
        for sealed in list(self._sealed):
            if sum(map(len, contents)) >= MOVE_MAX:
                break
            try:
                contents.append(await sealed.upload.read(0, sealed.upload.length))
            except (OSError, DamagedError) as error:
                if sealed not in self._sealed:
                    return
                if isinstance(error, OSError):
                    raise
                raise OSError(errno.EIO, str(error)) from error
            moved.append(sealed)
        await self._maps.take_turn()
        async with self._changing:
            if moved and self._is_first(moved[0]):
                self._replace(moved, contents)

    def _replace(self, moved: list[Sealed], contents: list[Bytes]) -> None:
        self.seal_all()
        kept = self._serial, set(self.outcomes), self.has_long_append
        for _ in moved:
            self._retire(is_committed=False)
        later, self._sealed = self._sealed, deque()
        self._serial = moved[0].serial  # whoever waited for some of the data now waits for all
        self.end = self._maps.inode.size
        for content in contents:
            self._buffer(self.end, content)
        self.seal_all()
        self._sealed += later
        self.end += sum(sealed.upload.length for sealed in later)
        self._serial, self.outcomes, self.has_long_append = kept
        self.has_long_append |= bool(later)
        self._spoil()

    async def _fail(self, first: Sealed, error: OSError) -> None:
        async with self._changing:
            if (attributes := self._deferred()) is not None:
                with contextlib.suppress(OSError):
                    request = pb.Request(set_attributes=attributes)
                    self._maps.learn((await self._shared.session.change(request)).inodes[0])
                self.attributes.clear()
            if self._is_first(first):  # otherwise the data is newer than the error
                self.fail(error)

    def _drop(self) -> None:
        while self._sealed:
            self._retire(is_committed=False)
        self._open.clear()
        self._use(-self.memory)
        self._hold(-self.held)
        self._spoil()
        self._wake()

    def _spoil(self) -> None:
        self.has_shrunk = True
        self._shared.pages.spoil(self._maps.inode)
        self._shared.pages.kernel.drop_attributes(self._maps.inode.id)  # so that a read asks

    def _wake(self) -> None:
        for event in (self._progress, self._shared.relieved):
            event.set()
            event.clear()
