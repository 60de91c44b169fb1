# SPDX-License-Identifier: BSD-3-Clause
"""Takes a volume's logical block size from its content, where no record has followed the data."""

import contextlib

from gateway.errors import BusyError, CopygateError, OperationCancelledError, UnsupportedError
from gateway.images import sectors
from gateway.proto.cluster_pb2 import SetBlockSizeRequest
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission
lazy from gateway.base.progress import Monitor
lazy from gateway.base.session import Session
lazy from gateway.core import Volume
lazy from gateway.images.disk import Disk
lazy from gateway.records import Volume as VolumeRecord

TIMEOUT_S = 10.0


def detect_unrecorded(session: Session, path: str) -> int | None:
    """The size that the content shows. None if it shows none, or if the volume has a size.

    A writer keeps the volume. An unreadable volume raises an error, because the first export would
    record a guess for good.
    """
    record = namespace.get(session, path)
    return None if record.block_size else _used_size(session, path, record)


def check_change(session: Session, path: str, size: int) -> None:
    """Raises BusyError if the volume was partitioned or formatted for another block size."""
    record = namespace.get(session, path)
    if size != record.block_size and (used := _used_size(session, path, record)) not in (
        None,
        size,
    ):
        raise BusyError(
            f"{path} is partitioned or formatted for blocks of {used} bytes",
            hint=f"with {size}, hosts would not find its data; to change it anyway, use --force",
        )


def _used_size(session: Session, path: str, record: VolumeRecord) -> int | None:
    """Partitions that show no size were made with the recorded one."""
    if not (record.allocated or record.is_clone or record.is_snapshot or record.link is not None):
        return None
    permission.check(session, path, Operation.OPEN)
    try:
        with (
            session.core(errors_only=True) as client,
            client.open_volume(
                path, read_only=True, io_timeout=TIMEOUT_S, open_timeout=TIMEOUT_S
            ) as volume,
        ):
            found = sectors.detect(volume.pread, volume.info().size)
            is_recorded = not found and record.block_size and sectors.is_partitioned(volume.pread)
            return record.block_size if is_recorded else found
    except OperationCancelledError:
        raise
    except CopygateError as error:
        error.message = f"cannot read {path} to find its block size: {error.message}"
        advice = (
            "to export it without reading it, give --force with --4kn or --512e to "
            "`copygate iscsi export`"
        )
        error.hint = f"{error.hint}; {advice}" if error.hint else advice
        raise


def check_stated(session: Session, path: str, disk: Disk, stated: int) -> None:
    """Refuses to overwrite a volume that cannot take the block size of an image that states one."""
    size = sectors.detect(disk.read, disk.size) or stated
    if (recorded := namespace.get(session, path).block_size) not in (0, size):
        try:
            permission.check(session, path, Operation.SET_BLOCK_SIZE)
        except BusyError as error:
            raise BusyError(
                f"the image has blocks of {size} bytes, but {path} is exported with {recorded}",
                hint=f"run `copygate iscsi unexport {path}` first, or import into a new volume",
            ) from error


def record_stated(session: Session, path: str, volume: Volume, stated: int | None) -> None:
    """Gives a new volume the size that its image states. The default needs no record."""
    if stated not in (None, sectors.SIZES[0]):
        size = sectors.detect(volume.pread, volume.info().size) or stated
        with contextlib.suppress(UnsupportedError):  # CurveBS has no block sizes
            session.call(SetBlockSizeRequest(fileName=path, block_size=size))


def follow_content(
    session: Session, path: str, volume: Volume, monitor: Monitor, stated: int | None
) -> None:
    """Corrects the recorded size of a volume whose content has been replaced.

    The content counts more than the size that its image has `stated`.
    """
    recorded = namespace.get(session, path).block_size
    if not recorded:
        record_stated(session, path, volume, stated)
        return
    found = sectors.detect(volume.pread, volume.info().size) or stated
    if found in (None, recorded):
        return
    try:
        session.call(SetBlockSizeRequest(fileName=path, block_size=found))
    except BusyError, UnsupportedError:
        option = "--512e" if found == sectors.SIZES[0] else "--4kn"
        monitor.notify(
            f"the image has blocks of {found} bytes, but {path} is exported with {recorded}; "
            f"run `copygate iscsi export {path} {option}`"
        )
    else:
        monitor.notify(f"{path} now has the image's block size of {found} bytes")
