# SPDX-License-Identifier: BSD-3-Clause
"""The block devices that volumes are attached as, seen in /sys.

The kernel's NBD client keeps a name for each device, its "backend". The ublk driver has no room for
one: it is in a file, by the disk's sequence number, which no other disk gets until the machine is
restarted. So neither can be another device's.
"""

import contextlib
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from gateway.errors import BusyError, InvalidArgumentError

Way = Literal["nbd", "ublk"]

OWNER = "copygate/"
"""What the names of our devices begin with; the udev rule makes them their names in /dev."""

BLOCK_SIZE = 512
"""What partition tables of other disks count in. A last block that is not whole is left out."""

NAMES = Path("/run/copygate-ublk")
"""Those of ublk devices. Everybody may read them."""

_KEY = "COPYGATE_NAME"


@dataclass(frozen=True)
class Device:
    """A volume that is attached."""

    name: str
    """The kernel's: nbd0, ublkb0."""
    volume: str
    size: int
    read_only: bool

    @property
    def by(self) -> Way:
        """Who serves it."""
        return "ublk" if self.name.startswith("ublk") else "nbd"

    @property
    def index(self) -> int:
        return int(self.name.lstrip("nbdulk"))

    @property
    def path(self) -> Path:
        return Path("/dev", self.name)

    @property
    def link(self) -> Path:
        """The name that the udev rule gives it."""
        return Path("/dev", OWNER, self.volume.replace("~", "_"))  # udev allows no ~

    @property
    def is_named(self) -> bool:
        """Whether udev has given it that name."""
        return self.link.resolve() == self.path

    @property
    def sys(self) -> Path:
        return Path("/sys/block", self.name)

    def check_access(self, *, read_only: bool) -> None:
        """Raises BusyError if it can be written and that is not wanted."""
        if read_only and not self.read_only:
            raise BusyError(
                f"volume {self.volume} is already attached read-write",
                context={"device": self.path},
                hint=f"run `copygate detach {self.volume}`, then attach the volume again",
            )


def whole_blocks(size: int) -> int:
    """A device's size for a volume of so many bytes."""
    return size - size % BLOCK_SIZE


def need_root() -> None:
    """Raises InvalidArgumentError for everybody else."""
    if os.geteuid() != 0:
        raise InvalidArgumentError(
            "only root can attach and detach volumes", hint="run the command with sudo"
        )


def devices() -> Iterator[Device]:
    """All of ours."""
    disks = Path("/sys/block")
    for disk in (*sorted(disks.glob("nbd*")), *sorted(disks.glob("ublkb*"))):
        try:
            name = _name_of(disk)
            if name.startswith(OWNER):
                yield Device(
                    name=disk.name,
                    volume=name.removeprefix(OWNER),
                    size=int((disk / "size").read_text()) * BLOCK_SIZE,
                    read_only=(disk / "ro").read_text().strip() == "1",
                )
        except OSError:  # it is nobody's, or was detached in this moment
            continue


def find(volume: str) -> Device | None:
    """The device of a volume, if it is attached."""
    return next((device for device in devices() if device.volume == volume), None)


def _name_of(disk: Path) -> str:
    if disk.name.startswith("nbd"):
        return (disk / "backend").read_text().strip()
    return parse_name((NAMES / _sequence(disk)).read_text())


def _sequence(disk: Path) -> str:
    return (disk / "diskseq").read_text().strip()


def format_name(volume: str) -> str:
    """A file for udev's IMPORT."""
    return f'{_KEY}="{OWNER}' + re.sub(r'(["\\`$])', r"\\\1", volume) + '"\n'


def parse_name(text: str) -> str:
    """What `format_name` has written, with OWNER."""
    return re.sub(r"\\(.)", r"\1", text.strip().removeprefix(f'{_KEY}="').removesuffix('"'))


def give_name(disk: Path, volume: str) -> None:
    """Says whose ublk device this is, and has udev name it and its partitions."""
    NAMES.mkdir(exist_ok=True)
    NAMES.chmod(0o755)
    file = NAMES / _sequence(disk)
    file.write_text(format_name(volume))
    file.chmod(0o644)
    for event in (disk / "uevent", *disk.glob(f"{disk.name}p*/uevent")):
        event.write_text("change")
    _forget_old_names()


def _forget_old_names() -> None:
    names = list(NAMES.iterdir())  # first: one is written when its disk is there
    present = set()
    for disk in Path("/sys/block").iterdir():
        with contextlib.suppress(OSError):
            present.add(_sequence(disk))
    for file in names:
        if file.name not in present:
            file.unlink(missing_ok=True)
