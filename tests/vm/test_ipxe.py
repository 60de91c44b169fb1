# SPDX-License-Identifier: BSD-3-Clause
"""iPXE, the firmware of network cards, starts a machine from a volume: from unit 0, its default."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest
from support import iscsi
from support.iscsi import Lun, Target
from support.stack import Stack
from support.tools import run, which
from support.waiting import LIMIT_S

pytestmark = [pytest.mark.vm, pytest.mark.timeout(120)]

WORD = b"Copygate boots"
# Real mode at 0000:7C00: writes what follows to the first serial port, then ends the machine by
# qemu's debug port.
CODE = bytes.fromhex(
    "31c08ed8"  # xor ax, ax; mov ds, ax
    "be187c"  # mov si, 7C18h
    "baf803"  # mov dx, 3F8h
    "ac"  # next: lodsb
    "84c0"  # test al, al
    "7403"  # jz end
    "ee"  # out dx, al
    "ebf8"  # jmp next
    "baf404"  # end: mov dx, 4F4h
    "ee"  # out dx, al
    "f4"  # hlt
    "90"
)


def test_ipxe_boots_from_unit_0(stack_factory: Callable[..., Stack], tmp_path: Path) -> None:
    reason = iscsi.missing()
    if reason:
        pytest.skip(reason)
    if os.uname().machine != "x86_64" or which("qemu-system-x86_64") is None:
        pytest.skip("no qemu for x86-64: packaging/install-deps.sh vm installs it")
    assert len(CODE) == 0x18
    image = tmp_path / "boot.img"
    image.write_bytes((CODE + WORD).ljust(510, b"\0") + b"\x55\xaa")
    stack = stack_factory()
    stack.create_volume("boot", "64M")
    target = Target(
        stack.folder, [Lun("boot", 256, options={"lun-0": "yes"})], mds=stack.mds_address
    )
    with target:
        with target.session(lun=0) as session:
            session.good(bytes.fromhex("2a000000000000000100"), image.read_bytes())
        script = tmp_path / "boot.ipxe"
        script.write_text(f"#!ipxe\nsanboot iscsi:10.0.2.2::{target.ports[0]}:0:{target.name}\n")
        serial = tmp_path / "serial.log"
        run(
            *("qemu-system-x86_64", "-accel", "tcg", "-m", "256", "-display", "none"),
            *("-nic", f"user,model=virtio-net-pci,tftp={tmp_path},bootfile={script.name}"),
            *("-boot", "n,reboot-timeout=0", "-no-reboot", "-serial", f"file:{serial}"),
            *("-device", "isa-debug-exit,iobase=0x4f4"),
            status=None,
            timeout=LIMIT_S,
        )
        assert WORD in serial.read_bytes()
