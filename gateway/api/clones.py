# SPDX-License-Identifier: BSD-3-Clause
"""Clones: creating them, and flattening them.

To flatten a clone, a client reads the data that only the parents have, and writes it where the
clone still has nothing. The clone's writer is not disturbed.
"""

import dataclasses
import itertools
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from gateway import cancellation
from gateway.api.volumes import VolumeInfo, volume_info
from gateway.base.progress import Monitor, NoticeCallback, ProgressCallback
from gateway.base.session import Session
from gateway.base.streams import Rate, parallel
from gateway.base.timeouts import STORE_TIMEOUT
from gateway.errors import InvalidArgumentError, StorageError
from gateway.units import parse_size
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission, snapshots
from gateway.volumes.names import torn_warning, volume_path
lazy from gateway.volumes.scanning import Range

PIECE = 1 << 20
"""Bytes that are read and written at a time."""
GAP_MAX = 32 << 10
"""Writing so many bytes of the clone's own data again is cheaper than another request."""
PARALLEL = 8
POLL_S = 0.2
LET_GO_S = 60
_ZEROS = bytes(4096)


@dataclass(frozen=True)
class CloneResult(VolumeInfo):
    """A new clone, as it was when it was created."""

    copied: int | None
    """The bytes that a full clone copied. None: the clone shares its data with ``parent``."""


@dataclass(frozen=True, slots=True)
class FlattenResult:
    """The clone ``path`` has all of its data, after ``copied`` bytes were copied."""

    path: str
    copied: int


class Clones:
    """Writable volumes that begin as a snapshot. ``Volumes`` manages them like other volumes.

    A `rate` limits the bytes copied per second. It is a number, or text such as "100M".
    """

    def __init__(self, session: Session) -> None:
        self._session = session

    @cancellation.operation
    def create(
        self,
        snapshot: str,
        name: str,
        *,
        full: bool = False,
        pool: str | None = None,
        rate: int | str | None = None,
        progress: ProgressCallback | None = None,
        cancel: threading.Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> CloneResult:
        """Creates the volume `name` from `snapshot`, "volume@name", without copying data.

        The snapshot cannot be deleted while the clone depends on it. With `full`, the clone is also
        flattened. If that fails or is cancelled, a usable clone remains, and `flatten` resumes.

        The clone's own data is stored in `pool`, by default in the pool of the snapshot's volume.
        Shared data stays in that pool until the clone is flattened.
        """
        monitor, limit = Monitor(progress, cancel, notice), parse_size(str(rate or 0))
        if limit and not full:
            raise InvalidArgumentError("rate requires full=True")
        monitor.check()
        session = self._session
        info = volume_info(namespace.clone(session, snapshot, name, pool=pool), volume_path(name))
        if notice is not None and namespace.get(session, snapshot).may_be_torn:
            notice(torn_warning(volume_path(snapshot)))
        if not full:
            return CloneResult(**vars(info), copied=None)
        copied = self._flatten(info.path, limit, monitor)
        return CloneResult(**vars(dataclasses.replace(info, parent=None)), copied=copied)

    @cancellation.operation
    def flatten(
        self,
        name: str,
        *,
        rate: int | str | None = None,
        progress: ProgressCallback | None = None,
        cancel: threading.Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> FlattenResult:
        """Copies the data that a clone shares with its parent. The clone can stay in use.

        To resume after a failure or cancellation, call it again. Earlier snapshots of the clone
        still depend on the parent. Raises InvalidArgumentError if the volume is not a clone.
        """
        path, limit = volume_path(name), parse_size(str(rate or 0))
        found = namespace.get(self._session, name)
        permission.check(self._session, path, Operation.FLATTEN)
        if not found.is_clone:
            raise InvalidArgumentError(
                "the volume is not a clone, or is already flattened", context={"volume": path}
            )
        return FlattenResult(path, self._flatten(path, limit, Monitor(progress, cancel, notice)))

    def _flatten(self, path: str, rate: int, monitor: Monitor) -> int:
        copied, volume_id = copy_missing(self._session, path, rate, monitor)
        let_go(self._session, path, volume_id, monitor)
        return copied


def copy_missing(session: Session, path: str, rate: int, monitor: Monitor) -> tuple[int, int]:
    """Returns how many bytes were copied, and the id of the volume that has them now."""
    pace = Rate(rate, monitor.sleep)
    with (
        session.core() as client,
        client.open_volume(
            path, read_only=True, io_timeout=float(STORE_TIMEOUT), allow_mixed=True
        ) as volume,
    ):
        info = volume.info()

        # A snapshot would keep a second copy of the clone's blocks that are written again.
        gap_max = 0 if snapshots.of_volume(session, path) else GAP_MAX

        def inherited() -> Iterator[Range]:
            for extent in volume.data_extents(info.size, 0):
                monitor.check()
                if extent.inherited:
                    yield extent.offset, extent.length

        def paced() -> Iterator[list[Range]]:
            monitor.report("flatten", 0, info.size)
            for window in windows(inherited(), gap_max):
                pace.take(sum(window[-1]) - window[0][0])
                monitor.report("flatten", window[0][0], info.size)
                yield window

        def copy(window: list[Range]) -> int:
            start, end = window[0][0], sum(window[-1])
            try:
                for data, offset in writes(window, volume.pread(end - start, start)):
                    volume.write_missing(data, offset)
            except StorageError as error:
                if len(window) == 1 or error.context.get("errno") != "EBADMSG":
                    raise
                return sum(copy([one]) for one in window)  # the bad block may be the clone's
            return sum(length for _, length in window)

        copied = sum(parallel(copy, paced(), PARALLEL))
        monitor.report("flatten", info.size, info.size)
        return copied, info.volume_id


def windows(ranges: Iterable[Range], gap_max: int) -> Iterator[list[Range]]:
    """Cuts the ranges at the multiples of PIECE, and groups those at most `gap_max` bytes apart."""
    window: list[Range] = []
    for start, length in ranges:
        cuts = range(start - start % PIECE + PIECE, start + length, PIECE)
        for offset, end in itertools.pairwise((start, *cuts, start + length)):
            if window and (
                offset - sum(window[-1]) > gap_max or offset // PIECE != window[0][0] // PIECE
            ):
                yield window
                window = []
            window.append((offset, end - offset))
    if window:
        yield window


def writes(window: Sequence[Range], data: bytes) -> Iterator[tuple[bytes, int]]:
    """The data and offsets that store a window, which reads as `data`.

    A write includes the gaps, where the clone keeps its own blocks. It would allocate a block that
    is a hole or was trimmed, so it ends before a gap with a block of zeros.
    """
    base = start = window[0][0]
    for before, (offset, _) in itertools.pairwise(window):
        if data.find(_ZEROS, sum(before) - base, offset - base) >= 0:
            yield data[start - base : sum(before) - base], start
            start = offset
    yield data[start - base :], start


def let_go(session: Session, path: str, volume_id: int, monitor: Monitor) -> None:
    """Tells that the clone has all its data, and waits until all who use it know: some seconds.
    Another one may have its name by now: that one is refused."""
    volume = monitor.persist(lambda: namespace.get(session, path), LET_GO_S)
    monitor.persist(lambda: session.run(lambda mds: mds.detach_clone(path, volume_id)), LET_GO_S)
    deadline = time.monotonic() + LET_GO_S
    while monitor.persist(lambda: namespace.get(session, path), LET_GO_S).is_clone:
        if time.monotonic() > deadline:
            monitor.notify(
                f"{volume.parent} cannot be deleted yet: the client that writes {path} does "
                "not respond to the MDS; wait until it responds or another client takes over"
            )
            break
        monitor.sleep(POLL_S)
