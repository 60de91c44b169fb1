# SPDX-License-Identifier: BSD-3-Clause
"""Who uses a device."""

import contextlib
import errno
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

from gateway.attach.device import Device
from gateway.errors import BusyError

BLKFLSBUF = 0x1261  # linux/fs.h


def _numbers(device: Device) -> set[str]:
    """Major and minor, as in "43:0", of the device and its partitions."""
    files = [device.sys / "dev", *device.sys.glob(f"{device.name}p*/dev")]
    return {file.read_text().strip() for file in files}


def mounted_at(device: Device) -> list[str]:
    """Where it, or a partition of it, is mounted."""
    numbers = _numbers(device)
    mounts = map(str.split, Path("/proc/self/mountinfo").read_text().splitlines())
    return [words[4] for words in mounts if words[2] in numbers]


def _is_inherited(file: Path) -> bool:
    """Whether /proc/PID/fd/N is a descriptor that this process got from its parent, such as a
    shell. Descriptors that a Python program opens itself are not inheritable."""
    return int(file.parts[2]) == os.getpid() and os.get_inheritable(int(file.name))


def _opened_by(device: Device) -> list[str]:
    numbers = _numbers(device)
    found = set()
    for file in Path("/proc").glob("[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            number = file.stat().st_rdev
            if f"{os.major(number)}:{os.minor(number)}" in numbers and not _is_inherited(file):
                found.add(int(file.parts[2]))
    names = {}
    for pid in sorted(found):
        with contextlib.suppress(OSError):
            names[pid] = Path(f"/proc/{pid}/comm").read_text().strip()
    # udev looks at a device for a moment whenever somebody has written to it.
    return [f"process {pid} ({name})" for pid, name in names.items() if "udev" not in name]


def users_of(device: Device) -> list[str]:
    """Who has it mounted or open, in words."""
    return [f"mounted at {place}" for place in mounted_at(device)] or _opened_by(device)


@contextlib.contextmanager
def unused(device: Device) -> Iterator[None]:
    """Nobody can mount it meanwhile, and all that was written to it is with the server. Raises
    BusyError when it is in use."""
    if users := users_of(device):
        raise _in_use(device, ", ".join(users))
    try:
        descriptor = os.open(device.path, os.O_RDONLY | os.O_EXCL | os.O_CLOEXEC)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        raise _in_use(device, "held by another device or used as swap (see lsblk)") from error
    try:
        # The kernel writes when the last one closes it, who may be udev, and that later. Unlike
        # fsync this asks nothing of a server that is away if there is nothing to write.
        fcntl.ioctl(descriptor, BLKFLSBUF)
        yield
    finally:
        os.close(descriptor)


def _in_use(device: Device, how: str) -> BusyError:
    return BusyError(
        f"volume {device.volume} is in use: {how}",
        context={"device": device.path},
        hint="unmount the device or stop its users first; --force discards unwritten data",
    )
