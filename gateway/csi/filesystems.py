# SPDX-License-Identifier: BSD-3-Clause
"""Recognizes, creates, checks, mounts and grows file systems."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from gateway.base.session import Session
from gateway.csi.programs import run
from gateway.csi.status import PreconditionError
from gateway.errors import CopygateError

READ_BYTES = 1 << 20
IO_TIMEOUT_S = 60.0
_NOTHING_FOUND, _AMBIGUOUS = 2, 8
"""Exit statuses of blkid. It also reports the first one for a device that it cannot read."""


@dataclass(frozen=True)
class Signature:
    """What blkid has found on a device."""

    kind: str
    uuid: str = ""


def probe(device: Path) -> Signature | None:
    """Raises CopygateError if the start of the device cannot be read."""
    run("dd", f"if={device}", "of=/dev/null", f"bs={READ_BYTES}", "count=1", "iflag=direct")
    done = run(
        "blkid", "--probe", "--output=export", device, accept=(0, _NOTHING_FOUND, _AMBIGUOUS)
    )
    if done.returncode == _NOTHING_FOUND:
        return None
    found = dict(line.partition("=")[::2] for line in done.stdout.splitlines())
    if "TYPE" in found:
        return Signature(found["TYPE"], found.get("UUID", ""))
    return Signature("a partition table" if "PTTYPE" in found else "an ambiguous signature")


def is_blank(session: Session, volume_id: str) -> bool:
    """Whether the volume contains only zeros. A missing signature does not prove that: it may be a
    file system with a damaged superblock."""
    with (
        session.core(errors_only=True) as client,
        client.open_volume(volume_id, read_only=True, io_timeout=IO_TIMEOUT_S) as volume,
    ):
        for extent in volume.data_extents(volume.info().size, 0):
            end = extent.offset + extent.length
            for offset in range(extent.offset, end, READ_BYTES):
                data = volume.pread(min(READ_BYTES, end - offset), offset)
                if data.count(0) != len(data):
                    return False
    return True


def create(device: Path, kind: str, uuid: str, *, blank: bool) -> None:
    """Formats the device. Unless it is `blank`, it has the remains of an interrupted attempt."""
    if not blank:
        run("wipefs", "--all", "--quiet", device)
    if kind == "xfs":
        run("mkfs.xfs", "-q", "-K", "-m", f"uuid={uuid}", device)
    else:
        extended = "nodiscard,assume_storage_prezeroed=1" if blank else "nodiscard"
        run("mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-U", uuid, "-E", extended, device)


def mount(device: Path, path: Path, kind: str, flags: Sequence[str], *, read_only: bool) -> None:
    """Mounts the file system. If it is writable, checks it first and grows it afterwards."""
    # A clone has the UUID of its source, which may be mounted on the same node.
    options = [*flags, "ro" if read_only else "rw", *(["nouuid"] if kind == "xfs" else [])]
    if kind == "ext4" and not read_only:
        _check_ext4(device)
    try:
        run("mount", "--no-mtab", "-t", kind, "-o", ",".join(options), "--", device, path)
    except CopygateError as error:
        error.hint = "check the mount options and the node's kernel log"
        if read_only:
            error.hint += (
                "; a file system that was not unmounted, as in a snapshot, has to be mounted "
                "read-write once, or with the option norecovery"
            )
        raise
    if not read_only:
        grow(device, path, kind)


def _check_ext4(device: Path) -> None:
    done = run("e2fsck", "-p", device, accept=(0, 1, 2, 3, 4))
    if done.returncode == 4:
        raise PreconditionError(
            "the file system has errors that cannot be repaired automatically",
            hint="take a snapshot, attach the volume with `copygate attach` and run e2fsck",
        )


def grow(device: Path, path: Path, kind: str) -> None:
    """Extends a mounted file system to the size of its device."""
    if kind == "xfs":
        run("xfs_growfs", "-d", path)
    else:
        run("resize2fs", device)
