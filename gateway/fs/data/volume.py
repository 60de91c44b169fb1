# SPDX-License-Identifier: BSD-3-Clause
"""Slices in one sparse volume, which all mounts share. A slice's address is its offset."""

import contextlib
import time
from collections.abc import Iterator, Sequence

from gateway.api.volumes import Volumes, chunk_of
from gateway.base.session import Session
from gateway.errors import (
    BusyError,
    CopygateError,
    ExistsError,
    NoSpaceError,
    NotFoundError,
    StorageError,
)
from gateway.fs import layout
from gateway.fs.data.backend import Bytes, Check, DamagedError, wrong_checksum
from gateway.fs.layout import Span
from gateway.fs.report import volume_of
from gateway.proto import fs_pb2 as pb
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission, space
from gateway.volumes.salvage import Salvage

OPEN_TIMEOUT_S = 30.0
RELEASE_TIMEOUT_S = 30.0
"""The volume can stay open for this long after a mount was killed."""
CLAIM_BYTES = 16
CLAIM_TIMEOUT_S = 20.0
_CLAIM = b"copygate fs claim\n"


def is_used(system: pb.FileSystem) -> bool:
    """Whether the file system has a volume, for all its data or as a stage."""
    return not system.data or bool(system.stage_id)


def create(cluster: Session, system: pb.FileSystem) -> None:
    path = volume_of(system)
    try:
        Volumes(cluster).create(path, layout.ADDRESS_MAX, pool=system.pool or None)
    except ExistsError:
        permission.check_if_exists(cluster, path, Operation.FILE_SYSTEM)


def destroy(cluster: Session, system: pb.FileSystem) -> None:
    """Raises BusyError if a client keeps the volume open."""
    deadline = time.monotonic() + RELEASE_TIMEOUT_S
    while True:
        try:
            _destroy(cluster, volume_of(system))
            return
        except BusyError as error:
            if time.monotonic() > deadline:
                error.hint = "unmount the file system there, then run the command again"
                raise
        time.sleep(0.2)


def _destroy(cluster: Session, path: str) -> None:
    with contextlib.suppress(NotFoundError):
        Volumes(cluster).delete(path, with_snapshots=True, force=True)
    for found in Volumes(cluster).list_deleted():
        if found.original_path == path and not found.purging:
            Volumes(cluster).delete(path, permanent=True, volume_id=found.id)


def read_claim(cluster: Session, system: pb.FileSystem) -> bytes:
    """Empty if the volume has none. Then this needs no chunkserver, and works for a held volume."""
    found = namespace.get(cluster, path := volume_of(system))
    number, _ = chunk_of(layout.CLAIM_AT, found.chunk_size, found.stripe_unit, found.stripe_count)
    if cluster.run(lambda mds: mds.chunk(path, number, found)) is None:
        return b""
    opened = VolumeBackend(cluster, system, read_only=True, timeout_s=CLAIM_TIMEOUT_S)
    with contextlib.closing(opened), contextlib.suppress(DamagedError):
        block = bytes(opened.read(layout.CLAIM_AT, 0, layout.BLOCK))
        return block[len(_CLAIM) :][:CLAIM_BYTES] if block.startswith(_CLAIM) else b""
    return b"damaged"


def write_claim(cluster: Session, system: pb.FileSystem, claim: bytes) -> None:
    opened = VolumeBackend(cluster, system, read_only=False, timeout_s=CLAIM_TIMEOUT_S)
    with contextlib.closing(opened):
        with contextlib.suppress(DamagedError):
            block = bytes(opened.read(layout.CLAIM_AT, 0, layout.BLOCK))
            if any(block) and not block.startswith(_CLAIM):  # earlier releases gave that bundle out
                raise NoSpaceError("the last block of the volume has data")
        opened.write(layout.CLAIM_AT, _CLAIM + claim)


class VolumeBackend:
    """A Backend. IO waits for an unreachable cluster for `timeout_s`."""

    def __init__(
        self, cluster: Session, system: pb.FileSystem, *, read_only: bool, timeout_s: float
    ) -> None:
        self._cluster = cluster
        self._path = volume_of(system)
        self._has_lost_data = False
        self._client = cluster.core(errors_only=True)
        try:
            self._volume = self._client.open_volume(
                self._path,
                read_only=read_only,
                shared=not read_only,
                force=True,  # other shared writers are refused this volume
                io_timeout=timeout_s,
                open_timeout=OPEN_TIMEOUT_S,
            )
        except BaseException:
            self._client.close()
            raise

    def write(self, address: int, data: Bytes) -> None:
        if padding := layout.padded(len(data)) - len(data):  # a partial block would be read first
            data = b"".join((data, bytes(padding)))
        try:
            self._volume.pwrite(data, address)
        except StorageError as error:
            if not self._is_lost(error):
                raise
            raise DamagedError(f"the address {address:#x} is in a lost chunk") from error

    def read(self, address: int, start: int, end: int, is_right: Check | None = None) -> Bytes:
        try:
            data = self._volume.pread(end - start, address + start)
        except StorageError as error:
            if error.context.get("errno") != "EBADMSG" and not self._is_lost(error):
                raise
            raise DamagedError(f"no replica has the slice at {address:#x} intact") from error
        if is_right is not None and not is_right(data):
            raise wrong_checksum(address)
        return data

    def delete(self, slices: Sequence[Span]) -> None:
        for start, end in layout.merged(slices):
            try:
                self._volume.trim(end - start, start)
            except StorageError as error:
                if not self._is_lost(error):
                    raise

    def stored(self, span: Span) -> Iterator[Span]:
        end = min(span[1], layout.CLAIM_AT)
        if span[0] < end:
            for offset, length in Salvage(self._volume, self._is_lost).data_ranges(span[0], end):
                yield offset, offset + length

    def _is_lost(self, error: CopygateError) -> bool:
        """Whether copysets that were given up explain the error."""
        if error.context.get("errno") != "EIO":
            return False
        if not self._has_lost_data:
            with contextlib.suppress(CopygateError):
                found = Volumes(self._cluster).conditions(self._path).values()
                self._has_lost_data = any(p.code == "data_lost" for c in found for p in c.problems)
        return self._has_lost_data

    def free_bytes(self) -> int | None:
        with contextlib.suppress(CopygateError):
            return space.free_bytes(self._cluster, Volumes(self._cluster).get(self._path).pool)
        return None

    def close(self) -> None:
        self._client.close()
