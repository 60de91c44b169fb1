# SPDX-License-Identifier: BSD-3-Clause
"""Import and export of disk images."""

import contextlib
import os
import secrets
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO

from gateway import cancellation
from gateway.backup.operations.results import LostRange
from gateway.base.progress import Monitor, NoticeCallback, ProgressCallback
from gateway.base.results import OMIT_IF_NONE
from gateway.base.session import Session
from gateway.base.timeouts import STORE_TIMEOUT, ProgressDeadline
from gateway.client._capabilities import Capability
from gateway.client._requests import delete_request
from gateway.errors import BusyError, CopygateError, ExistsError, InvalidArgumentError, NoSpaceError
from gateway.images import block_size, formats, target
from gateway.images import volume as volume_io
from gateway.images.disk import Disk, data_runs
from gateway.images.errors import naming
from gateway.images.streams import Stream, spool
from gateway.unfinished import IMPORT
from gateway.units import format_size
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission, rewriting, space, usage
from gateway.volumes.names import MARK, volume_path
from gateway.volumes.space import DEFAULT_POOL
from gateway.volumes.writing import open_for_writing, refuse_in_use, refuse_read_only
lazy from gateway import core
lazy from gateway.backup.layout import union
lazy from gateway.backup.operations import volume_pools
lazy from gateway.images.export import Export
lazy from gateway.images.source import check_source, open_source
lazy from gateway.records import Volume

type ImageFile = str | os.PathLike[str] | IO[bytes]

_PART_NAME_MAX = 180
"""Leaves room for the suffix of a temporary volume in a name of 200 characters."""


@dataclass(frozen=True, slots=True)
class ImageCopy:
    """The result of an import or export."""

    volume: str
    image: str
    """The path, or "-" for a file object."""
    format: str
    size: int
    """Of the virtual disk, in bytes."""
    data_bytes: int
    """The part of `size` that is not holes."""
    seconds: float
    created: bool | None = field(default=None, metadata=OMIT_IF_NONE)
    """Whether an import created the volume. None for an export."""
    compression: str | None = field(default=None, metadata=OMIT_IF_NONE)
    """One of gzip, xz, zstd and bzip2."""
    member: str | None = field(default=None, metadata=OMIT_IF_NONE)
    """The name of the disk in an archive."""
    lost: tuple[LostRange, ...] | None = field(default=None, metadata=OMIT_IF_NONE)
    """Empty unless `skip_damaged` was given. None for an import."""


class Images:
    """Copies disk images to and from volumes, preserving holes. See `copygate manual volumes`."""

    def __init__(self, session: Session) -> None:
        self._session = session

    @cancellation.operation
    def import_image(
        self,
        image: ImageFile,
        volume: str,
        *,
        format: str | None = None,  # noqa: A002 - as --format
        pool: str | None = None,
        overwrite: bool = False,
        take_over: bool = False,
        if_id: int | None = None,
        allow_backing_file: bool = False,
        as_is: bool = False,
        threads: int = 8,
        progress: ProgressCallback | None = None,
        notice: NoticeCallback | None = None,
        cancel: threading.Event | None = None,
    ) -> ImageCopy:
        """Imports a file, block device, pipe or binary file object into `volume`.

        The content determines the format, also inside compression and archives. `format="raw"`
        copies the bytes as they are. A new volume gets its name only when it is complete. It is
        stored in `pool`, by default in the pool "default". An existing volume stays in its pool.

        An existing volume requires `overwrite`, and `take_over` if it is exported or a client has
        it open for writing. It changes only after the whole image is known to be readable and to
        fit. If the import then fails, the volume is unusable until an import completes or
        `Volumes.accept` is called. With `if_id`, the volume must exist and have that ID.
        `allow_backing_file` lets the image name other files to be read: use it only for images
        that you trust.

        Raises InvalidArgumentError if the image is damaged, incomplete or of an unsupported format.
        So does a file whose neighbours hold later writes or further parts of its disk, unless
        `as_is` is given.
        """
        monitor = Monitor(progress, cancel, notice)
        wanted = formats.parse(format, formats.READABLE) if format else None
        file, name = _file_and_name(image)
        job = _Import(
            self._session, volume_path(volume), _threads(threads), take_over, monitor, pool
        )
        with naming(name):
            check_source(file)
            existing = job.check_volume(overwrite=overwrite, if_id=if_id)
            began = time.monotonic()
            with open_source(
                file, wanted, monitor, allow_backing=allow_backing_file, as_is=as_is
            ) as source:
                job = replace(job, stated_block_size=source.block_size)
                size, data_bytes = job.run(source.content, existing)
        return ImageCopy(
            job.path, name, source.format, size, data_bytes, _since(began),
            created=existing is None, compression=source.compression, member=source.member,
        )  # fmt: skip

    @cancellation.operation
    def export_image(
        self,
        volume: str,
        image: ImageFile,
        *,
        format: str | None = None,  # noqa: A002 - as --format
        overwrite: bool = False,
        skip_damaged: bool = False,
        threads: int = 8,
        progress: ProgressCallback | None = None,
        notice: NoticeCallback | None = None,
        cancel: threading.Event | None = None,
    ) -> ImageCopy:
        """Exports a volume or snapshot to a file, block device, pipe or binary file object.

        `format` is a name such as "vhdx" or "raw.zst". The default is the format in the suffix of
        the file name, or raw. An existing file or device requires `overwrite`. A file appears or is
        replaced only when the image is complete. A file object is flushed and stays open.

        The image is one state of the volume, read from a temporary snapshot. Where none can be
        taken, raises BusyError if the volume has a writer or changes during the copy. Raises
        InvalidArgumentError before copying if the format cannot express the disk's sector size, or
        if a "vhd-fixed" would not be whole MiB.

        With `skip_damaged`, lost and damaged data does not raise an error. Its ranges become zeros
        and are listed in the result's `lost`. An outage still raises an error.
        """
        monitor = Monitor(progress, cancel, notice)
        wanted = formats.parse(format, formats.WRITABLE) if format else None
        file, name = _file_and_name(image)
        path, threads = volume_path(volume), _threads(threads)
        with naming(name):
            chosen = target.choose_format(file, wanted, monitor)
            target.check_target(file, overwrite=overwrite)
            began = time.monotonic()
            export = Export(self._session, file, chosen, monitor, overwrite, skip_damaged, threads)
            size, data_bytes, lost = export.run(path)
        return ImageCopy(
            path, name, chosen.disk, size, data_bytes, _since(began),
            compression=chosen.compression, lost=tuple(LostRange(*one) for one in union(lost)),
        )  # fmt: skip


@dataclass(frozen=True)
class _Import:
    """The side of an import that concerns the cluster."""

    session: Session
    path: str
    threads: int
    take_over: bool
    monitor: Monitor
    pool: str | None
    stated_block_size: int | None = None

    def check_volume(self, *, overwrite: bool, if_id: int | None) -> Volume | None:
        """Returns the volume if it exists and may be overwritten."""
        if MARK in self.path:
            raise InvalidArgumentError(
                f"cannot import into a snapshot: a volume name must not contain {MARK}",
                context={"volume": self.path},
            )
        if self.pool is not None:
            volume_pools.check_exists(self.session, self.pool)
        existing = namespace.find(self.session, self.path)
        namespace.check_id(existing, self.path, if_id)
        if existing is not None:
            if not overwrite:
                raise ExistsError(
                    "the volume already exists",
                    context={"volume": self.path},
                    hint="add --overwrite to replace its contents",
                )
            rewriting.check(self.session, self.path, take_over=self.take_over)
            refuse_read_only(existing, self.path)
            if self.pool is not None and existing.link is not None:
                permission.check(self.session, self.path, Operation.MOVE, hint="omit --pool")
            volume_pools.check_unchanged(existing, self.path, self.pool)
            refuse_in_use(self.session, self.path, take_over=self.take_over)
        return existing

    def run(self, content: Disk | Iterator[bytes], existing: Volume | None) -> tuple[int, int]:
        """Returns the size of the disk and of its data."""
        with self.session.core() as client:
            if existing is not None and existing.link is not None:
                with client.open_volume(self.path, read_only=True, allow_mixed=True) as volume:
                    existing = replace(existing, size=volume.info().size)  # Ceph can resize it
            if not isinstance(content, Disk):
                return self._from_stream(client, content, existing)
            if existing is None:
                self._check_space(content, None)
                with self._part(content.size, None) as (part, _), _open(client, part) as volume:
                    volume_io.write_disk(content, volume, self.threads, self.monitor)
                    block_size.record_stated(self.session, part, volume, self.stated_block_size)
            else:
                self._check_fits(content.size, existing)
                if self.stated_block_size:
                    block_size.check_stated(
                        self.session, self.path, content, self.stated_block_size
                    )
                awaited = self._check_space(content, existing)
                if content.compressed:
                    for _ in volume_io.read_chunks(content, self.threads, self.monitor, "verify"):
                        pass
                self._overwrite(client, content, existing, awaited)
            return content.size, content.data_bytes()

    def _from_stream(
        self, client: core.Client, pieces: Iterator[bytes], existing: Volume | None
    ) -> tuple[int, int]:
        """A stream can fail at its very end, so it never goes directly to an existing volume."""
        if existing is not None:
            pieces = self._limited(pieces, existing)
            if existing.link is not None:  # it has no pool for a temporary volume
                with spool(Stream(pieces), self.monitor) as file:
                    ranges = list(file.data_ranges())
                    disk = Disk(file.size, lambda: ranges, file.read)
                    self._overwrite(client, disk, existing)
                return disk.size, disk.data_bytes()
        with self._part(self._volume_size(formats.SIZE_MIN, existing), existing) as (part, own_id):

            def open_at(size: int) -> core.Volume:
                size = self._volume_size(size, existing)
                self.session.run(lambda mds: mds.resize(part, size, own_id=own_id))
                return _open(client, part)

            result = volume_io.write_stream(pieces, open_at, self.threads, self.monitor)
            if existing is not None:
                with _open(client, part, read_only=True) as staged:
                    disk = volume_io.as_disk(staged, self.monitor)
                    self._overwrite(client, disk, existing, self._check_space(disk, existing))
            elif (size := self._volume_size(result[0], None)) != result[0]:
                self.monitor.notify(f"the volume is rounded up to {format_size(size)} for CurveBS")
        return result

    def _volume_size(self, size: int, existing: Volume | None) -> int:
        """A size that the MDS accepts for the temporary volume of a stream."""
        if Capability.ANY_SIZE in self.session.capabilities:
            return size
        return existing.size if existing else max(10 << 30, size + -size % (1 << 30))

    @contextlib.contextmanager
    def _part(self, size: int, existing: Volume | None) -> Iterator[tuple[str, int | None]]:
        """A temporary volume. On success it gets the final name, unless that is `existing`.

        Yields its path and, if the MDS has marked it as unfinished, its ID.
        """
        session = self.session
        folder, _, name = self.path.rpartition("/")
        part = f"{folder}/{name[:_PART_NAME_MAX]}.part-{secrets.token_hex(4)}"
        pool = existing.pool or None if existing else self.pool
        made = namespace.create(session, part, size, pool=pool, unfinished=IMPORT)
        own_id, keep = made.id if made.unfinished else None, False
        try:
            yield part, own_id
            if existing is None:
                try:
                    namespace.rename(session, part, self.path, own_id=own_id)
                except BusyError as error:  # an MDS without marks has let another client open it
                    keep = True
                    error.hint = (
                        f"the data is complete; run `copygate volume rename {part} {self.path}`"
                    )
                    raise
                keep = True
        finally:
            try:
                if not keep and Capability.SYSTEM_DIRECTORIES in session.capabilities:
                    namespace.destroy(session, part, with_snapshots=True)
                elif not keep:
                    session.call(delete_request(part))
                    self.monitor.notify(f"the temporary volume {part} is in the recycle bin")
            except CopygateError as error:
                self.monitor.notify(f"cannot delete the temporary volume {part}: {error}")

    def _overwrite(
        self, client: core.Client, disk: Disk, existing: Volume, awaited: int = 0
    ) -> None:
        # Reading the image may have taken long.
        session = self.session
        self._check_same(namespace.get(session, self.path).id, existing)
        self.monitor.check()
        with open_for_writing(
            session, client, self.path, take_over=self.take_over, allow_mixed=True
        ) as volume:
            self._check_same(volume.info().volume_id, existing)
            self._check_fits(disk.size, replace(existing, size=volume.info().size))
            if existing.link is not None:  # a full Ceph pool would allow only the erasure
                volume.pwrite(volume.pread(512, 0), 0)
            else:
                rewriting.check_reachable(volume, self.monitor)
            with rewriting.marked(
                session, self.path, volume, IMPORT, self.monitor, take_over=self.take_over
            ):
                try:
                    volume_io.erase(volume, self.monitor)
                    self._await_space(existing, awaited)
                    volume_io.write_disk(disk, volume, self.threads, self.monitor)
                except BaseException:
                    self.monitor.notify(
                        f"{self.path} is partly overwritten; repeat the import, or keep the "
                        f"content as it is with `copygate volume accept {self.path}`"
                    )
                    raise
                block_size.follow_content(
                    session, self.path, volume, self.monitor, self.stated_block_size
                )

    def _check_same(self, volume_id: int, existing: Volume) -> None:
        if volume_id != existing.id:
            raise ExistsError(
                "another volume took the name during the import", context={"volume": self.path}
            )

    def _limited(self, pieces: Iterator[bytes], existing: Volume) -> Iterator[bytes]:
        size = 0
        for data in pieces:
            size += len(data)
            if size > existing.size:
                raise InvalidArgumentError(
                    f"the image is larger than the volume of {format_size(existing.size)}",
                    context={"volume": self.path},
                    hint="resize the volume, or import into a new one",
                )
            yield data

    def _check_fits(self, size: int, existing: Volume) -> None:
        if existing.size < size:
            command = f"copygate volume resize {self.path} {size}"
            if existing.link is not None:
                command = f"rbd resize {existing.link.name} --size {-(-size >> 20)}M"
            raise InvalidArgumentError(
                f"the image is larger than the volume: image {format_size(size)}, "
                f"volume {format_size(existing.size)}",
                context={"volume": self.path},
                hint=f"run `{command}`",
            )

    def _await_space(self, existing: Volume, awaited: int) -> None:
        """Chunkservers free the space some time after they have acknowledged the erasure."""
        deadline, has_told = ProgressDeadline(float(STORE_TIMEOUT)), False
        while awaited:
            lacking = awaited - (space.free_bytes(self.session, existing.pool) or 0)
            if lacking <= 0 or deadline.has_expired(lacking):
                return
            if not has_told:
                self.monitor.notify(f"waiting until the former data of {self.path} is freed")
                has_told = True
            self.monitor.sleep(rewriting.POLL_S)

    def _check_space(self, disk: Disk, existing: Volume | None) -> int:
        """Returns the free space that the import needs after the erasure; 0 if it has that now."""
        if existing is not None and existing.link is not None:
            return 0
        pool = (existing.pool if existing else self.pool) or DEFAULT_POOL
        free = space.free_bytes(self.session, pool, in_place=existing is not None)
        if free is None or disk.data_bytes() <= free:
            return 0
        # A disk without free space first refills its reserve from what the erasure frees.
        reusable = usage.unshared(self.session, self.path, self.monitor) if existing and free else 0
        needed = disk.data_bytes() - reusable
        if needed <= free:
            return disk.data_bytes()
        # A preallocated image can be mostly zeros, which take no space.
        left = free + reusable
        chunks = volume_io.read_chunks(disk, self.threads, self.monitor, "measure")
        with contextlib.closing(chunks):
            for offset, data in chunks:
                left -= sum(len(run) for _, run in data_runs(data, offset))
                if left < 0:
                    raise NoSpaceError(
                        f"not enough free space in the cluster: {format_size(needed)} needed, "
                        f"{format_size(free)} free in pool {pool}",
                        hint="add a disk, or delete volumes with --permanent",
                    )
        return free + reusable - left


def _open(client: core.Client, path: str, *, read_only: bool = False) -> core.Volume:
    return client.open_volume(path, read_only=read_only, io_timeout=float(STORE_TIMEOUT))


def _file_and_name(image: ImageFile) -> tuple[Path | IO[bytes], str]:
    if isinstance(image, str | os.PathLike):
        return Path(image), str(Path(image))
    return image, "-"


def _threads(count: int) -> int:
    if not 1 <= count <= 64:
        raise InvalidArgumentError(f"threads must be between 1 and 64, not {count}")
    return count


def _since(began: float) -> float:
    return round(time.monotonic() - began, 3)
