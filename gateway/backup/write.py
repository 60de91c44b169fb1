# SPDX-License-Identifier: BSD-3-Clause
"""A snapshot is read and written to a target: what has changed since the last backup."""

import contextlib
import logging
import mmap
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict
from queue import SimpleQueue

from gateway.backup import layout
from gateway.backup.layout import Part, Piece, Range
from gateway.backup.records import Backup, Origin, Plan
from gateway.backup.repository import Repository
from gateway.backup.store import ArchivedError
from gateway.backup.turns import Turns
from gateway.base.progress import Monitor
from gateway.base.streams import Rate, parallel
from gateway.errors import AccessError, CopygateError, NotFoundError, StorageError
from gateway.volumes import scanning
lazy from gateway.core import Volume

log = logging.getLogger(__name__)

NOTE_PIECES = 8
NOTE_S = 60.0
"""What was written is noted after so many pieces, and so often: more is not done again after an
interruption."""


@contextlib.contextmanager
def kept_alive(repository: Repository, plan: Plan) -> Iterator[None]:
    """For long steps that write nothing, during which others would take the backup for dead."""
    over = threading.Event()

    def note() -> None:
        while not over.wait(NOTE_S):
            with contextlib.suppress(CopygateError):
                repository.note(plan.id, [])

    thread = threading.Thread(target=note, name="backup", daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


class Writer:
    """Writes one backup, which has begun (Repository.begin). ``volume`` is its snapshot."""

    def __init__(
        self,
        repository: Repository,
        plan: Plan,
        volume: Volume,
        *,
        streams: int,
        rate: int,
        sleep: Callable[[float], None] = time.sleep,
        origin: Origin | None = None,
        monitor: Monitor = scanning.QUIET,
    ) -> None:
        """`monitor` gets the progress of the scan for data."""
        self._monitor = monitor
        self._repository = repository
        self._plan = plan
        self._origin = origin or Origin()
        self._volume = volume
        self._streams = streams
        self._rate = Rate(rate, sleep)
        self._turns = Turns(volume)
        self._lock = threading.Lock()
        self._buffers = _buffers(streams)
        self._known: dict[str, Piece] = {}
        """By digest: pieces that need not be written again."""
        self._lost: dict[str, Piece] = {}
        """By digest: pieces of older backups that can be repaired if their content turns up."""

    def run(self, changed: list[Range] | None, report: Callable[[int], None]) -> Backup:
        """``changed`` since the base, None: all is read. ``report`` is told percentages."""
        plan, repository = self._plan, self._repository
        with kept_alive(repository, plan):
            base, noted = self._base(), repository.noted(plan.id)
            there = [*(base or []), *noted]
            lost = repository.lost(there)
        if lost or base is None:
            log.warning(
                "%s has lost, damaged or archived objects that older backups need; this backup "
                "writes the data again. Run `copygate backup verify` to see which backups can be "
                "restored",
                repository.target.url,
            )
        self._known |= {_digest(piece): piece for piece in there if piece.name not in lost}
        self._lost = {_digest(piece): piece for piece in there if piece.name in lost}
        kept: list[Piece] = []
        wanted: list[Range] = [(0, plan.size)]
        if changed is not None and base is not None:
            gone = [p[:2] for piece in base if piece.name in lost for p in piece.parts]
            kept, worn = layout.without(base, changed := layout.union([*changed, *gone]))
            wanted = sorted(changed + worn)
        with kept_alive(repository, plan):
            extents = scanning.data(self._volume, self._monitor, wanted)
            data = [(extent.offset, extent.length) for extent in extents]
            cuts = list(layout.cut(layout.intersection(wanted, data)))
        done = {piece.parts: piece for piece in noted if piece.name not in lost}
        written = [done[parts] for parts in cuts if parts in done]
        left = [parts for parts in cuts if parts not in done]
        written += self._write(left, len(cuts), report)
        pieces = kept + written
        if (repository.damage.pieces() - lost) & {piece.name for piece in pieces}:
            raise StorageError(
                "an object that this backup reuses was found to be damaged in the meantime",
                context={"backup": plan.id},
                hint="run the backup again",
            )
        own = {piece.name: piece.stored for piece in written if piece.name.startswith(plan.id)}
        backup = Backup(
            **asdict(plan),
            read=sum(part.length for parts in cuts for part in parts),
            added=sum(own.values()),
            origin=self._origin,
        )
        repository.finish(backup, pieces)
        return backup

    def _base(self) -> list[Piece] | None:
        """The pieces of the backup that this one builds on; None: nobody knows them any more."""
        if not self._plan.base:
            return []
        try:
            return self._repository.pieces(self._plan.base)
        except NotFoundError, StorageError, ArchivedError:
            return None

    def _write(
        self, cuts: list[tuple[Part, ...]], total: int, report: Callable[[int], None]
    ) -> list[Piece]:
        written: list[Piece] = []
        noted, last = 0, time.monotonic()
        before = total - len(cuts)
        for count, piece in enumerate(parallel(self._store, cuts, self._streams), before + 1):
            if piece is not None:
                written.append(piece)
            if len(written) - noted >= NOTE_PIECES or time.monotonic() - last > NOTE_S:
                self._repository.note(self._plan.id, written[noted:])
                noted, last = len(written), time.monotonic()
            report(100 * count // total)
        return written

    def _store(self, parts: tuple[Part, ...]) -> Piece | None:
        """Reads a piece, and writes it if it is not there; None if it is all zeros."""
        length = sum(part.length for part in parts)
        self._rate.take(length)
        with self._turns.work(parts[0].offset):
            buffer = self._buffers.get()
            try:
                return self._copy(parts, buffer[:length])
            finally:
                self._buffers.put(buffer)

    def _copy(self, parts: tuple[Part, ...], content: memoryview) -> Piece | None:
        for part in parts:
            self._volume.readinto(content[part.start : part.start + part.length], part.offset)
        if _is_zero(content[:512]) and _is_zero(content):
            return None
        digest = self._repository.seal.digest(content)
        with self._lock:
            known = self._known.get(digest)
        lost = self._lost.get(digest)
        if known is None and lost is not None and self._repaired(lost, content):
            known = lost
        if known is not None:
            return Piece(known.name, known.stored, known.length, parts)
        name = f"{self._plan.id}/{digest}"
        stored = self._repository.write_piece(name, content)
        piece = Piece(name, stored, len(content), parts)
        with self._lock:
            self._known[digest] = piece
        return piece

    def _repaired(self, piece: Piece, content: memoryview) -> bool:
        try:
            return self._repository.repair(piece, content)
        except AccessError, StorageError:  # the target may forbid overwriting
            return False


def _is_zero(content: memoryview) -> bool:
    return bytes(content) == bytes(len(content))


def _buffers(count: int) -> SimpleQueue[memoryview]:
    """Each for a piece, in huge pages: without any a backup took about a tenth longer."""
    space = mmap.mmap(-1, count * layout.PIECE)
    with contextlib.suppress(OSError):  # a kernel without them
        space.madvise(mmap.MADV_HUGEPAGE)
    found: SimpleQueue[memoryview] = SimpleQueue()
    for start in range(0, len(space), layout.PIECE):
        found.put(memoryview(space)[start : start + layout.PIECE])
    return found


def _digest(piece: Piece) -> str:
    return piece.name.rpartition("/")[2]
