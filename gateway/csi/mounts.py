# SPDX-License-Identifier: BSD-3-Clause
"""Mount points and read-only loop devices. Nothing here accesses a mounted file system, which may
have failed."""

import contextlib
import os
import re
import struct
from collections.abc import Iterable
from pathlib import Path

from gateway import syscalls
from gateway.csi.programs import run
from gateway.errors import InvalidArgumentError

# From linux/mount.h. The system calls have the same numbers on all current architectures.
_OPEN_TREE, _MOVE_MOUNT, _MOUNT_SETATTR = 428, 429, 442
_AT_FDCWD, _AT_EMPTY_PATH, _OPEN_TREE_CLONE, _MOVE_MOUNT_F_EMPTY_PATH = -100, 0x1000, 1, 4
_ATTRIBUTES = {"ro": 1, "nosuid": 2, "nodev": 4, "noexec": 8}


def resolve(text: str) -> Path:
    """A mount point as the kernel names it."""
    path = Path(text)
    if not path.is_absolute() or path.name in ("", "..") or "\0" in text:
        raise InvalidArgumentError(f"{text[:256]!r} is not the absolute path of a mount point")
    return path.parent.resolve() / path.name


def _entry(path: Path) -> list[bytes]:
    """The type, the source and the options of the file system there, or an empty list."""
    escaped = re.sub(rb"[ \t\n\\]", lambda match: b"\\%03o" % ord(match[0]), bytes(path))
    for line in reversed(Path("/proc/self/mountinfo").read_bytes().split(b"\n")):
        words = line.split(b" ")
        if words[4:5] == [escaped]:
            return words[words.index(b"-", 6) + 1 :]
    return []


def file_system_at(path: Path) -> str | None:
    """The type of the file system that is mounted there, if there is one."""
    entry = _entry(path)
    return entry[0].decode() if entry else None


def options_at(path: Path) -> set[str]:
    """The options of the file system itself, which all its mounts share."""
    return set(os.fsdecode(b"".join(_entry(path)[2:])).split(","))


def is_mounted(path: Path) -> bool:
    return file_system_at(path) is not None


def unmount(path: Path) -> None:
    """Removes all mounts at the path. A file that is open there keeps its file system alive."""
    while is_mounted(path):
        run("umount", "--lazy", "--no-canonicalize", "--", path)


def drop_copies(path: Path) -> None:
    """Unmounts a former mount point in all other mount namespaces. The kernel does that when the
    directory is removed. The directory belongs to the kubelet, so it is created again."""
    with contextlib.suppress(OSError):
        mode = path.stat().st_mode
        path.rmdir()
        path.mkdir(mode)


def bind(source: Path, target: Path, flags: Iterable[str]) -> None:
    """Creates a bind mount in one step. `mount --bind` would apply `ro` in a second step, which
    does not propagate out of a container and which a crash could skip."""
    tree = _system_call(
        source, _OPEN_TREE, _AT_FDCWD, bytes(source), _OPEN_TREE_CLONE | os.O_CLOEXEC
    )
    try:
        attributes = struct.pack(
            "4Q", sum(_ATTRIBUTES.get(flag, 0) for flag in set(flags)), 0, 0, 0
        )
        _system_call(source, _MOUNT_SETATTR, tree, b"", _AT_EMPTY_PATH, attributes, len(attributes))
        place = (_AT_FDCWD, bytes(target), _MOVE_MOUNT_F_EMPTY_PATH)
        _system_call(target, _MOVE_MOUNT, tree, b"", *place)
    finally:
        os.close(tree)


def _system_call(path: Path, *arguments: int | bytes) -> int:
    return syscalls.call("syscall", *arguments, path=str(path))


def read_only_views(device: Path) -> list[Path]:
    """The read-only loop devices on a device."""
    listed = run("losetup", "--noheadings", "--raw", "--output=NAME,RO,BACK-FILE").stdout
    rows = (line.split(" ") for line in listed.splitlines())
    return [Path(row[0]) for row in rows if row[1:] == ["1", str(device)]]


def read_only_view(device: Path) -> Path:
    """A device that cannot be written. A read-only mount of a device node does not prevent it."""
    if views := read_only_views(device):
        return views[0]
    options = ("--find", "--show", "--read-only", "--direct-io=on")
    return Path(run("losetup", *options, device).stdout.strip())
