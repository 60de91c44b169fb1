# SPDX-License-Identifier: BSD-3-Clause
"""The home of a metadata store: what a restart preserves, and a copy does not inherit."""

import contextlib
import ctypes
import os
import struct
from collections.abc import Iterator
from pathlib import Path

from gateway import filestat
from gateway.proto import fs_pb2 as pb

MACHINE_ID, SYSTEMD = Path("/etc/machine-id"), Path("/run/systemd/system")
INTERFACES, DISKS = Path("/sys/class/net"), Path("/sys/dev/block")
_AT_FDCWD, _STATX_BTIME = -100, 0x800
_STATX = struct.Struct("=I76xqI164x")
"""stx_mask and stx_btime; see statx(2)."""


def of_directory(path: Path) -> pb.Home:
    home = pb.Home(inode=path.stat().st_ino, born_ns=_born_ns(path), disk=_disk(path))
    # The machine ID may change in a container, or if it is mounted for one boot.
    with contextlib.suppress(OSError):
        if (
            filestat.is_dir(SYSTEMD)
            and (found := MACHINE_ID.stat()).st_dev == MACHINE_ID.parent.stat().st_dev
        ):
            home.machine = MACHINE_ID.read_text("ascii", "replace").strip()
            home.machine_ns = found.st_mtime_ns
            home.cards.extend(sorted(_cards()))
    return home


def is_younger(home: pb.Home, time_s: int) -> bool:
    """Whether the directory or the machine ID was made after that second."""
    return max(home.born_ns, home.machine_ns) // 10**9 > time_s


def is_same(one: pb.Home, other: pb.Home) -> bool:
    """What only one of them knows does not count: that can change with the kernel or a sandbox."""
    if one.etcd or other.etcd:
        return one.etcd == other.etcd
    if one.machine and other.machine and one.machine != other.machine:
        return False
    kinds = (home.disk.partition("=")[0] for home in (one, other))
    if len({*kinds}) == 1 and one.disk != other.disk:
        return False
    if one.cards and other.cards and set(one.cards).isdisjoint(other.cards):
        return False
    if one.born_ns and other.born_ns:  # some file systems do not keep inode numbers
        return one.born_ns == other.born_ns
    return one.inode == other.inode


def _cards() -> Iterator[str]:
    """A cloned machine often keeps its ID, but a hypervisor gives it new hardware addresses."""
    for interface in INTERFACES.iterdir():
        with contextlib.suppress(OSError):
            is_permanent = (interface / "addr_assign_type").read_text().strip() == "0"
            if is_permanent and filestat.exists(interface / "device"):
                yield (interface / "address").read_text().strip()


def _disk(path: Path) -> str:
    """KIND=VALUE, or "". A cloned disk has another one, which a container can see too."""
    number = path.stat().st_dev
    folder = (DISKS / f"{os.major(number)}:{os.minor(number)}").resolve()
    whole = folder.parent if filestat.exists(folder / "partition") else folder
    for kind in ("dm/uuid", "wwid", "device/wwid", "serial"):
        with contextlib.suppress(OSError):
            if value := (whole / kind).read_text("ascii", "replace").strip():
                return f"{kind}={value}"
    return ""


def _born_ns(path: Path) -> int:
    """0: not known."""
    statx, found = getattr(ctypes.CDLL(None), "statx", None), ctypes.create_string_buffer(256)
    if statx is None or statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, found):
        return 0
    mask, seconds, nanoseconds = _STATX.unpack(found.raw)
    return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME else 0
