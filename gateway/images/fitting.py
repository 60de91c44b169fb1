# SPDX-License-Identifier: BSD-3-Clause
"""Fits a disk to what the readers of an image format need, or refuses the format."""

from dataclasses import dataclass

from gateway.images import sectors
from gateway.images.errors import ImageError
from gateway.images.formats import FIXED_VHD, RAW, SECTOR
lazy from gateway.base.progress import Monitor
lazy from gateway.images.disk import Disk
lazy from gateway.images.formats import Format

_MIB = 1 << 20
_STATES_SECTOR_SIZE = ("vhdx",)
_LEAVES_SECTOR_SIZE = (RAW, "qcow2", "qcow", "qed")
"""The virtual machine's configuration chooses it. The remaining formats always mean 512 bytes."""


@dataclass(frozen=True)
class Layout:
    """The disk as the image presents it."""

    size: int
    data_bytes: int
    sector_size: int = SECTOR
    needs_sector_size: bool = False
    """The content was partitioned or formatted for `sector_size`."""


def layout(disk: Disk, block_size: int, chosen: Format, monitor: Monitor) -> Layout:
    """`block_size` is the volume's recorded one, or 0. The content has the last word."""
    used = sectors.detect(disk.read, disk.size)
    sector_size, name = used or block_size or SECTOR, chosen.disk
    if sector_size != SECTOR and name in _LEAVES_SECTOR_SIZE:
        monitor.notify(
            f"{name} does not store the sector size; attach the image with {sector_size}-byte "
            f"sectors (QEMU: logical_block_size={sector_size},physical_block_size={sector_size})"
        )
    elif sector_size != SECTOR and name not in _STATES_SECTOR_SIZE:
        raise ImageError(
            f"the disk has {sector_size}-byte sectors, but {name} has only {SECTOR}-byte sectors",
            hint="use vhdx, which stores the sector size, or qcow2 or raw",
        )
    if name == FIXED_VHD and disk.size % _MIB:
        raise ImageError(
            f"Azure takes a fixed VHD only in whole MiB, but the disk has {disk.size} bytes",
            hint=f"first run `copygate volume resize VOLUME {-(-disk.size // _MIB)}M`, on a clone "
            "of a snapshot or a restored backup if necessary; for other readers, use vhd or vhdx",
        )
    unit = sector_size if name in _STATES_SECTOR_SIZE else SECTOR
    padding = 0 if name == RAW else -disk.size % unit
    if padding:
        monitor.notify(f"{name} counts in sectors, so {padding} zero bytes are appended")
    return Layout(disk.size + padding, disk.data_bytes(), sector_size, used is not None)
