# SPDX-License-Identifier: BSD-3-Clause
"""Copies one state of a volume to an image.

That state is a snapshot's, where one can be taken. Otherwise the volume must not change during the
copy. The MDS does not see every writer (other Ceph clients, a client that has lost only the MDS),
so the volume is then read a second time and compared.
"""

import contextlib
import hashlib
import time
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from typing import IO
lazy from pathlib import Path

from gateway.base.timeouts import STORE_TIMEOUT
from gateway.client._capabilities import Capability
from gateway.errors import BusyError, CopygateError, NotFoundError
from gateway.images import fitting, target
from gateway.images import volume as volume_io
from gateway.images.disk import data_runs
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission, snapshots
from gateway.volumes.names import torn_warning
from gateway.volumes.salvage import Salvage, is_damage
lazy from gateway.base.progress import Monitor
lazy from gateway.base.session import Session
lazy from gateway.core import Client
lazy from gateway.images.disk import Disk, Range
lazy from gateway.images.formats import Format
lazy from gateway.records import Volume

type Chunks = Generator[tuple[int, bytes]]

_WRITER_POLL_S = 1.0
_STOP_WRITER = "stop the client that writes the volume, or export a snapshot"


@dataclass(frozen=True)
class Export:
    """One export to `image`, which has passed target.check_target()."""

    session: Session
    image: Path | IO[bytes]
    chosen: Format
    monitor: Monitor
    overwrite: bool
    skip_damaged: bool
    threads: int

    def run(self, path: str) -> tuple[int, int, set[Range]]:
        """Returns the size of the disk, that of its data, and the ranges that were skipped."""
        session, monitor = self.session, self.monitor
        record = namespace.get(session, path)
        permission.check(session, path, Operation.OPEN)
        with session.core() as client, _advising_salvage():
            if record.is_pending:
                snapshots.await_final(session, snapshots.find(session, path), monitor)
                record = namespace.get(session, path)
            if record.is_read_only:
                if record.may_be_torn:
                    monitor.notify(torn_warning(path))
                return self._copy_snapshot(client, path, record)
            with snapshots.temporary(session, path, monitor) as taken:
                if isinstance(taken, CopygateError):
                    return self._copy_unused(client, path, record, taken)
                if taken.may_be_torn:
                    raise BusyError(
                        f"cannot export one state of {path}: a writer could not be paused",
                        hint="see `copygate volume info`; if that client has crashed, create a "
                        "snapshot and export the snapshot",
                    )
                return self._copy_snapshot(client, taken.path, namespace.get(session, taken.path))

    def _copy_snapshot(
        self, client: Client, path: str, record: Volume
    ) -> tuple[int, int, set[Range]]:
        """A snapshot can be deleted once its reader's lease has expired."""

        def checked(chunks: Chunks) -> Chunks:
            yield from chunks
            now = self._ask(lambda: namespace.find(self.session, path))
            if now is None or now.uuid != record.uuid or now.is_being_purged:
                raise NotFoundError(
                    f"{path} was deleted during the export",
                    hint="the export was suspended or cut off from the cluster; repeat it",
                )

        return self._copy(client, path, record, checked)

    def _copy_unused(
        self, client: Client, path: str, record: Volume, refusal: CopygateError
    ) -> tuple[int, int, set[Range]]:
        """`refusal` is the reason why the volume has no snapshot."""
        session = self.session

        def busy(what: str) -> BusyError:
            message = f"{path} {what}, and no snapshot can be taken: {refusal.message}"
            return BusyError(message, hint=_STOP_WRITER)

        def refuse_writers() -> None:
            if writers := self._ask(lambda: namespace.clients(session, path, writers=True)):
                raise busy(f"is in use by {', '.join(writers)}")

        def check() -> None:
            if Capability.SERVICES in session.capabilities:  # CurveBS lists this reader too
                refuse_writers()
            now = self._ask(lambda: namespace.get(session, path))
            if (now.id, now.epoch) != (record.id, record.epoch):
                raise busy("got a writer during the export")

        def checked(chunks: Chunks) -> Chunks:
            first, second = hashlib.sha256(), hashlib.sha256()
            yield from _polling(_hashing(chunks, first.update), check)
            with self._open(client, path, "compare") as (_, again, _):
                for _ in _polling(_hashing(again, second.update), check):
                    pass
            if first.digest() != second.digest():
                raise busy("changed during the export")

        refuse_writers()
        return self._copy(client, path, record, checked)

    def _copy(
        self, client: Client, path: str, record: Volume, checked: Callable[[Chunks], Chunks]
    ) -> tuple[int, int, set[Range]]:
        with (
            self._open(client, path, "export") as (disk, chunks, lost),
            contextlib.closing(checked(chunks)) as checked_chunks,
        ):
            layout = fitting.layout(disk, record.block_size, self.chosen, self.monitor)
            target.write_image(
                self.image, self.chosen, _withholding_last(checked_chunks), self.monitor,
                layout=layout, overwrite=self.overwrite,
            )  # fmt: skip
        return disk.size, layout.data_bytes, lost

    @contextlib.contextmanager
    def _open(
        self, client: Client, path: str, step: str
    ) -> Iterator[tuple[Disk, Chunks, set[Range]]]:
        monitor = self.monitor
        with client.open_volume(path, read_only=True, io_timeout=float(STORE_TIMEOUT)) as opened:
            salvage = Salvage(opened, check=monitor.check) if self.skip_damaged else None
            disk = volume_io.as_disk(opened, monitor, salvage)
            chunks = volume_io.read_chunks(disk, self.threads, monitor, step)
            with contextlib.closing(chunks):
                yield disk, chunks, salvage.lost if salvage else set()

    def _ask[T](self, call: Callable[[], T]) -> T:
        return self.monitor.persist(call, float(STORE_TIMEOUT))


def _hashing(chunks: Chunks, update: Callable[[bytes | memoryview], None]) -> Chunks:
    """Omits zeros, because a flatten or a lazy restore changes which of them are holes."""
    for start, data in chunks:
        for offset, run in data_runs(data, start):
            update(f"{offset}+{len(run)}:".encode())
            update(run)
        yield start, data


def _polling(chunks: Chunks, check: Callable[[], None]) -> Chunks:
    """Calls `check` now and then, and at the end."""
    checked = time.monotonic()
    for chunk in chunks:
        yield chunk
        if time.monotonic() - checked > _WRITER_POLL_S:
            check()
            checked = time.monotonic()
    check()


def _withholding_last(chunks: Chunks) -> Chunks:
    """An image that fails its last check must not look complete to the reader of a pipe."""
    previous = next(chunks, None)
    for chunk in chunks:
        if previous is not None:
            yield previous
        previous = chunk
    if previous is not None:
        yield previous


@contextlib.contextmanager
def _advising_salvage() -> Iterator[None]:
    try:
        yield
    except CopygateError as error:
        if is_damage(error):
            error.hint = "see `copygate status`; add --skip-damaged to export the rest"
        raise
