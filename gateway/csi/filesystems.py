# SPDX-License-Identifier: BSD-3-Clause
"""Recognizes, creates, checks, mounts and grows file systems."""

import logging
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from gateway.base.session import Session
from gateway.csi import mounts
from gateway.csi.arguments import SIZE_TO_ADD_JOURNAL
from gateway.csi.programs import run
from gateway.csi.status import PreconditionError
from gateway.errors import CopygateError

log = logging.getLogger("gateway.csi")

SKIP_REPLAY = ("norecovery", "noload")
READ_BYTES = 1 << 20
IO_TIMEOUT_S = 60.0
_NOTHING_FOUND, _AMBIGUOUS = 2, 8
"""Exit statuses of blkid. It also reports the first one for a device that it cannot read."""


class MountError(CopygateError):
    """The kernel has refused to mount the file system."""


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
        hint = "check the mount options and the node's kernel log"
        raise MountError(error.message, hint=hint) from error
    if not read_only:
        grow(device, path, kind)


def has_failed(path: Path, *, read_only: bool) -> bool:
    """Whether the kernel has stopped a mounted file system after an error. Does no IO."""
    try:
        path.stat()
    except OSError:
        return True
    return not read_only and bool(mounts.options_at(path) & {"ro", "emergency_ro", "shutdown"})


def size_of(device: Path) -> int:
    return 512 * int(Path("/sys/block", device.name, "size").read_text())


def add_journal(device: Path) -> None:
    """Gives an unmounted ext4 a journal if it has none. One that is too full stays usable."""
    header = run("dumpe2fs", "-h", device, accept=range(256)).stdout
    fields = dict(re.findall(r"^(.+?): +(.*)$", header, re.MULTILINE))
    if "has_journal" in fields.get("Filesystem features", "has_journal"):
        return
    _check_ext4(device, "-f")
    size = min(size_of(device), SIZE_TO_ADD_JOURNAL)
    if int(fields["Block count"]) * int(fields["Block size"]) < size:
        run("resize2fs", device, f"{size >> 10}K")
    try:
        run("tune2fs", "-O", "has_journal", device)
    except CopygateError as error:
        log.warning("cannot add a journal to %s: %s; expand the claim", device, error)


def _check_ext4(device: Path, *options: str) -> None:
    done = run("e2fsck", "-p", *options, device, accept=(0, 1, 2, 3, 4))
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
