# SPDX-License-Identifier: BSD-3-Clause
"""Disk images that fdisk has partitioned, and an initiator's view of a disk."""

import shutil
import subprocess
from pathlib import Path

from support import scsi
from support.libiscsi import Session

SIZE = 16 << 20
START = 1 << 20
"""The offset of the partition."""


def partitioned(path: Path, block_size: int, label: str = "gpt", *, logical: bool = False) -> Path:
    """Writes a table with one partition. A `logical` one starts at 2 * START."""
    with path.open("ab") as file:
        file.truncate(SIZE)
    first = START // block_size
    if label == "gpt":
        keys = ["g", "n", "1", first, ""]
    elif logical:
        keys = ["o", "n", "e", "1", first, "", "n", 2 * first, ""]
    else:
        keys = ["o", "n", "p", "1", first, ""]
    fdisk = shutil.which("fdisk") or "/sbin/fdisk"
    command = [fdisk, "--wipe", "never", "--sector-size", str(block_size), str(path)]
    script = "".join(f"{key}\n" for key in [*keys, "w"])
    subprocess.run(command, input=script, text=True, check=True, capture_output=True)
    return path


def block_size_at(portal: str, iqn: str, lun: int = 1) -> int:
    """What READ CAPACITY returns."""
    with Session(portal, iqn, lun=lun) as host:
        host.clear_attentions()
        return int.from_bytes(host.good(scsi.read_capacity10(), in_length=8)[4:], "big")
