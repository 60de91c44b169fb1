# SPDX-License-Identifier: BSD-3-Clause
"""What is noted of an attached volume for who looks after it next."""

from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from urllib.parse import quote

from gateway.attach.device import Device
from gateway.daemon.folder import make_folder

FOLDER = Path("/run/copygate-attach")
"""Root's: the other run folders are of the daemons' user, who shall not choose what root writes."""

NAME_MAX = 200

_TROUBLE = "trouble"
_ENCRYPTED = "tls"

_WRITES, _DISCARDS = 4, 11
"""Of the words in a disk's `stat`."""


def folder_of(volume: str) -> Path:
    """Where a volume's supervisor has its lock and its log."""
    name = quote(volume, safe="")
    # A path may be longer than a file's name can be.
    return FOLDER / (name if len(name) <= NAME_MAX else sha256(name.encode()).hexdigest())


def make_folder_of(volume: str) -> Path:
    """Creates `folder_of(volume)` if it does not exist."""
    return make_folder(folder_of(volume), "the supervisor's directory", option=None)


def _write(file: Path, text: str) -> None:
    new = file.with_suffix(".new")
    new.write_text(text)
    new.replace(file)  # whole, whenever we are killed


def trouble_of(volume: str) -> str:
    """Why its device fails all requests; empty: it does not, as far as we know."""
    try:
        return (folder_of(volume) / _TROUBLE).read_text()
    except OSError:
        return ""


def note_trouble(folder: Path, trouble: str) -> None:
    """For `trouble_of`, in the volume's folder."""
    _write(folder / _TROUBLE, trouble)


def note_encryption(folder: Path, *, encrypted: bool) -> None:
    """For `is_encrypted`, in the volume's folder."""
    _write(folder / _ENCRYPTED, "yes" if encrypted else "")


def is_encrypted(volume: str) -> bool:
    """Whether the volume's NBD device was attached with TLS."""
    try:
        return bool((folder_of(volume) / _ENCRYPTED).read_text())
    except FileNotFoundError:
        return False


def writes_of(disk: Path) -> int:
    """How often a disk in /sys/block was written, by all volumes that it has been. 0 if the kernel
    has not counted."""
    counts = (disk / "stat").read_text().split()
    return int(counts[_WRITES]) + sum(map(int, counts[_DISCARDS : _DISCARDS + 1]))


@dataclass(frozen=True)
class Seen:
    """By what a server can tell whether somebody else has written to the volume since the device
    did."""

    told: bytes
    """By the server, for the device's next one."""
    writes_before: int = 0
    """Those of the disk when the volume was attached."""

    @staticmethod
    def read(folder: Path) -> Seen:
        """The volume's, in its folder."""
        try:
            told, writes = (folder / "seen").read_text().split(",")
        except FileNotFoundError:  # attached by an earlier version
            return Seen(b"")
        return Seen(bytes.fromhex(told), int(writes))

    def write(self, folder: Path) -> None:
        """For `read`."""
        _write(folder / "seen", f"{self.told.hex()},{self.writes_before}")

    def claim_of(self, device: Device) -> bytes:
        """What a server is told when the device needs another connection. Empty for one that has
        not written: like anybody new it may take the volume over."""
        counts = (device.sys / "queue/iostats").read_text().strip() != "0"
        written = not counts or writes_of(device.sys) > self.writes_before
        return self.told if written and not device.read_only else b""
