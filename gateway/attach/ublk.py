# SPDX-License-Identifier: BSD-3-Clause
"""The kernel's ublk driver: makes block devices whose requests a process answers, and keeps them
when that dies. See linux/ublk_cmd.h and csrc/frontends/ublk."""

import errno
import hashlib
import os
import platform
import re
import struct
import subprocess
import time
from enum import IntEnum
from pathlib import Path

from gateway import filestat
from gateway.attach.device import BLOCK_SIZE, need_root
from gateway.attach.ublk_server import DEPTH, IO_MAX, control
from gateway.errors import BusyError, CopygateError, UnavailableError

OLDEST = (6, 12)
"""The kernel. Earlier ones have the driver, too; what is said here and in csrc/frontends/ublk of
its ways with a server that died holds from this one on."""

DISCARD_MAX = 1 << 30
PHYSICAL_BLOCK = 4096
LEAVING_TIMEOUT_S = 20.0
"""The kernel has a dead server's requests back some milliseconds after its end."""

_NOBODY = (1 << 32) - 1
_RECOVERY, _REISSUE = 1 << 3, 1 << 4
_BASIC, _DISCARD = 1, 2
_READ_ONLY = 1

_INFO = struct.Struct("<4H2IiI2Q2I2Q")
"""Queues, depth, state, -, bytes of a request, device, pid, -, flags, ours, owner, -."""

_PARAMETERS = struct.Struct("<II I4B2I2Q 4I2H")
"""Length, kinds; attributes, block sizes, ...; discard."""


class State(IntEnum):
    """Of a device."""

    DEAD = 0
    """Not started, or stopped: there is no disk."""
    LIVE = 1
    QUIESCED = 2
    """Its server has died. Requests wait for the next one."""


def _code(number: int, *, writes: bool = True) -> int:
    """As the ioctl macros make it; a command has 32 bytes."""
    return (3 if writes else 2) << 30 | 32 << 16 | ord("u") << 8 | number


_GET_INFO = _code(0x02, writes=False)
_ADD = _code(0x04)
_START = _code(0x06)
_STOP = _code(0x07)
_SET_PARAMETERS = _code(0x08)
_BEGIN_RECOVERY = _code(0x10)
_END_RECOVERY = _code(0x11)
_DELETE = _code(0x14, writes=False)
"""Does not wait until nobody has it open."""


def tag_of(volume: str) -> int:
    """What the driver keeps for us: whose device it is, whatever becomes of our files."""
    return int.from_bytes(hashlib.sha256(f"copygate/{volume}".encode()).digest()[:8], "little")


def parameters(size: int, *, read_only: bool) -> bytes:
    """Of a device with so many bytes. It has no volatile cache: what was written is durable, so the
    kernel need not ask for that."""
    shift = PHYSICAL_BLOCK.bit_length() - 1
    discard = DISCARD_MAX // BLOCK_SIZE
    return _PARAMETERS.pack(
        *(_PARAMETERS.size, _BASIC | _DISCARD),
        *(_READ_ONLY if read_only else 0, BLOCK_SIZE.bit_length() - 1, shift, shift, shift),
        *(IO_MAX // BLOCK_SIZE, 0, size // BLOCK_SIZE, 0),
        *(0, PHYSICAL_BLOCK, discard, discard, 1, 0),
    )


def check_kernel(release: str) -> None:
    """Raises UnavailableError for one that is too old."""
    found = re.match(r"(\d+)\.(\d+)", release)
    if found is None or (int(found[1]), int(found[2])) < OLDEST:
        raise UnavailableError(
            f"ublk requires Linux {OLDEST[0]}.{OLDEST[1]} or later, but this kernel is {release}",
            hint="use --by nbd, or install a newer kernel (Debian 12: linux-image-6.12-amd64)",
        )


class Driver:
    """The way to the driver. Loads its module if that is missing."""

    def __init__(self) -> None:
        need_root()
        check_kernel(platform.release())
        if not filestat.exists(Path("/dev/ublk-control")):
            subprocess.run(["modprobe", "ublk_drv"], check=False, capture_output=True)
        if not filestat.exists(Path("/dev/ublk-control")):
            raise UnavailableError(
                "this kernel has no ublk driver",
                hint="run `modprobe ublk_drv` to see the cause, or use --by nbd",
            )

    def _ask(self, what: str, command: int, device: int, buffer: bytearray, data: int = 0) -> None:
        result = control(command, device, buffer, data)
        if result == -errno.EPERM:
            raise UnavailableError(
                f"this process is not permitted to {what}",
                hint="run with CAP_SYS_ADMIN and enable io_uring (sysctl kernel.io_uring_disabled)",
            )
        if result < 0:
            reason = os.strerror(-result)
            raise CopygateError(
                f"the ublk driver failed to {what}: {reason}",
                hint="check the kernel log with dmesg",
            )

    def find(self, volume: str) -> tuple[int, State] | None:
        """The volume's device."""
        for file in Path("/sys/class/ublk-char").glob("ublkc*"):
            index = int(file.name.removeprefix("ublkc"))
            buffer = bytearray(_INFO.size)
            if control(_GET_INFO, index, buffer, 0) != 0:  # it is being deleted
                continue
            info = _INFO.unpack(buffer)
            if info[9] == tag_of(volume):
                return index, State(info[2])
        return None

    def add(self, volume: str, size: int, *, read_only: bool) -> int:
        """Makes a device, which is to be started when it has a server."""
        info = _INFO.pack(
            *(1, DEPTH, 0, 0, IO_MAX, _NOBODY, 0, 0, _RECOVERY | _REISSUE, tag_of(volume)),
            *(0, 0, 0, 0),
        )
        buffer = bytearray(info)
        self._ask("create a device", _ADD, _NOBODY, buffer)
        index: int = _INFO.unpack(buffer)[5]
        about = bytearray(parameters(size, read_only=read_only))
        self._ask("set the device size", _SET_PARAMETERS, index, about)
        return index

    def start(self, index: int) -> None:
        """The disk appears. Returns when its partitions were read."""
        self._ask("start the device", _START, index, bytearray(), os.getpid())

    def begin_recovery(self, index: int) -> None:
        """The device is to get another server."""
        deadline = time.monotonic() + LEAVING_TIMEOUT_S
        while True:
            result = control(_BEGIN_RECOVERY, index, bytearray(), 0)
            # EINVAL: the one before us came so far, and no further.
            if result in {0, -errno.EINVAL}:
                return
            if result != -errno.EBUSY or time.monotonic() > deadline:
                raise BusyError(
                    f"/dev/ublkb{index} already has a server: {os.strerror(-result)}",
                    hint="detach the volume, then attach it again",
                )
            time.sleep(0.01)

    def end_recovery(self, index: int) -> None:
        """It has one: requests go on, those first that the one before has not answered."""
        self._ask("resume the device", _END_RECOVERY, index, bytearray(), os.getpid())

    def remove(self, index: int) -> None:
        """Requests fail, and the disk goes. Its server has to have ended: the driver would wait for
        its answers, and nobody could end that."""
        self._ask("stop the device", _STOP, index, bytearray())
        self._ask("delete the device", _DELETE, index, bytearray())
