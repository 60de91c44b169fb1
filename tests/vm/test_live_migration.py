# SPDX-License-Identifier: BSD-3-Clause
"""A running virtual machine moves from a host with one gateway to a host with another."""

import json
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from support.load_guest import boot_sector, wait_for_load
from support.process import Daemon, unix_accepts
from support.stack import Gateway, Stack
from support.waiting import LIMIT_S, wait_until

pytestmark = [pytest.mark.vm, pytest.mark.timeout(180)]


class Machine:
    """One qemu with the load as its guest and an NBD export as its disk."""

    def __init__(self, stack: Stack, name: str, gateway: Gateway, *options: str) -> None:
        sector = boot_sector(stack.folder)
        control = stack.sockets / f"{name}.qmp"
        self.told = stack.folder / f"{name}.serial"
        disk = f"driver=nbd,node-name=disk,server.type=unix,server.path={gateway.socket}"
        self.daemon = Daemon(
            name,
            [
                *("qemu-system-x86_64", "-machine", "pc,accel=tcg", "-m", "32", "-nodefaults"),
                *("-display", "none", "-serial", f"file:{self.told}", "-boot", "a"),
                *("-drive", f"file={sector},if=floppy,format=raw,readonly=on"),
                *("-blockdev", disk, "-device", "virtio-blk-pci,drive=disk"),
                *("-qmp", f"unix:{control},server=on,wait=off", *options),
            ],
            stack.folder / f"{name}.log",
            lambda: unix_accepts(control),
        ).start()
        self._control = socket.socket(socket.AF_UNIX)
        self._control.settimeout(LIMIT_S)
        self._control.connect(str(control))
        self._answers = self._control.makefile("r")
        self._answers.readline()
        self.ask("qmp_capabilities")

    def ask(self, command: str, **arguments: Any) -> Any:
        """Has qemu do something; returns what it answers."""
        message = {"execute": command, "arguments": arguments}
        self._control.sendall(json.dumps(message).encode())
        while True:
            answer = json.loads(self._answers.readline())
            if "event" not in answer:
                assert "return" in answer, f"{command}: {answer}"
                return answer["return"]

    def works(self) -> None:
        """Waits until the guest has done something more, and all that it has read was right."""
        wait_for_load(self.told)

    def move_to(self, other: Machine, by: Path) -> None:
        """Migrates the guest, which goes on working meanwhile."""
        other.ask("migrate-incoming", uri=f"unix:{by}")
        self.ask("migrate", uri=f"unix:{by}")
        wait_until(
            lambda: self.ask("query-migrate")["status"] in {"completed", "failed"}, "migration"
        )
        assert self.ask("query-migrate")["status"] == "completed"

    def end(self) -> None:
        """As management software does with the machine that was left."""
        self.ask("quit")
        self._answers.close()
        self._control.close()
        self.daemon.stop()


def test_a_machine_moves_to_another_gateway_and_back(stack_factory: Callable[..., Stack]) -> None:
    """It never reads anything but what it wrote; the one that was left can write no more."""
    stack = stack_factory()
    stack.create_volume("disk", "1G")
    here, there = stack.gateway("disk"), stack.gateway("disk")
    first = Machine(stack, "first", here)
    first.works()
    second = Machine(stack, "second", there, "-incoming", "defer")
    first.works()
    first.move_to(second, stack.sockets / "away")
    second.works()

    first.ask("cont")  # by mistake: now it runs twice
    wait_until(lambda: first.told.read_bytes().endswith(b"E"), "the refusal of its writes")
    second.works()
    first.end()

    third = Machine(stack, "third", here, "-incoming", "defer")
    second.works()
    second.move_to(third, stack.sockets / "back")
    third.works()
    second.end()
    third.end()
