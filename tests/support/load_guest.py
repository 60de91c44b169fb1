# SPDX-License-Identifier: BSD-3-Clause
"""A guest in one boot sector, which writes its first hard disk and verifies it."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from support.tools import ROOT
from support.waiting import wait_until

LOAD = ROOT / "tests/vm/disk_load.s"


def boot_sector(folder: Path) -> Path:
    """The guest of disk_load.s, as a floppy disk's image."""
    if os.uname().machine != "x86_64" or not shutil.which("qemu-system-x86_64"):
        pytest.skip("the guest is a boot sector for x86-64: needs such a machine and its qemu")
    sector = folder / "load.img"
    subprocess.run(["as", "--32", LOAD, "-o", folder / "load.o"], check=True)
    layout = ("-m", "elf_i386", "-Ttext", "0x7c00", "--oformat", "binary")
    subprocess.run(["ld", *layout, folder / "load.o", "-o", sector], check=True)
    return sector


def wait_for_load(serial: Path) -> None:
    """Waits until the guest has done more IO, and checks that all that it has read was right."""
    before = len(serial.read_bytes())

    def advanced() -> bool:
        output = serial.read_bytes()
        assert not output.strip(b"."), "X is wrong data, E a failed request"
        return len(output) >= before + 3

    wait_until(advanced, "the guest's load")
