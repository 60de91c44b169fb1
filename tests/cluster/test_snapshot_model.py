# SPDX-License-Identifier: BSD-3-Clause
"""Random writes, trims, snapshots, rollbacks, clones, deletions and crashes of a whole store,
compared with what is expected byte for byte."""

import asyncio
import os
import random
import re
import time
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from support.tools import copygate
from support.up import Up
from support.waiting import wait_until

from gateway.client.mds import MdsClient
from gateway.core import Client, Volume
from gateway.errors import BusyError, StorageError

BLOCK = 4096
SIZE = 40 << 20
"""Three chunks."""
PLACES = (0, (16 << 20) - 32 * BLOCK, (32 << 20) - 64 * BLOCK)
"""Where most of it happens: some blocks are written again and again."""
SNAPSHOTS = 12
DISKS = 6
SEEDS = [(1, 1), (3, 2)]
SHORT_STEPS, LONG_STEPS = 100, 250
if "SNAPSHOT_SEEDS" in os.environ:  # "3:100-120": three replicas, these seeds
    number, first, last = map(int, re.split("[:-]", os.environ["SNAPSHOT_SEEDS"]))
    SEEDS = [(number, seed) for seed in range(first, last)]
    SHORT_STEPS = LONG_STEPS


@dataclass
class Disk:
    """A volume, and what it and its snapshots must have."""

    name: str
    volume: Volume
    now: bytearray
    kept: dict[str, bytes] = field(default_factory=dict)
    parent: str = ""
    """The snapshot that it needs."""


class Model:
    """A store with one volume; with ``clones`` others are made of its snapshots, and of theirs."""

    def __init__(self, up: Up, seed: int, *, clones: bool = False) -> None:
        self.up = up
        self.pick = random.Random(seed)
        self.log: list[str] = []
        self.client = Client(up.ready["mds"])
        self.runner = asyncio.Runner()
        self.mds = self.ask(self.connect())
        self.disks = [Disk("disk", self.client.open_volume("disk"), bytearray(SIZE))]
        self.disk = self.disks[0]
        self.cloned: set[str] = set()
        """Snapshots that are, or were, some clone's parent."""
        self.steps = {
            "write": 60, "trim": 8, "zero": 6, "take": 12, "delete": 9, "look": 8, "rollback": 3,
            "crash": 1,
        }  # fmt: skip
        if clones:
            self.steps |= {"clone": 8, "flatten": 1, "drop": 2, "reopen": 4, "read": 4}

    async def connect(self) -> MdsClient:
        return MdsClient(self.up.ready["mds_grpc"])

    def ask[T](self, question: Coroutine[Any, Any, T]) -> T:
        """What the metadata server answers."""
        return self.runner.run(question)

    def close(self) -> None:
        for disk in self.disks:
            disk.volume.close()
        self.ask(self.mds.close())
        self.runner.close()

    def range(self) -> tuple[int, int]:
        """Offset and length of a change."""
        length = BLOCK * self.pick.randint(1, 8)
        if self.pick.random() < 0.2:
            length = self.pick.randint(1, 20_000)
        start = self.pick.choice(PLACES) + BLOCK * self.pick.randrange(64)
        if self.pick.random() < 0.1:
            start, length = self.pick.randrange(SIZE // 2), self.pick.randint(1, SIZE // 2)
        return start, length

    def play(self, count: int) -> None:
        """Ends with the rare steps, which a short run may not draw."""
        for _ in range(count):
            self.disk = self.pick.choice(self.disks)
            getattr(self, self.pick.choices(list(self.steps), list(self.steps.values()))[0])()
        self.disk = max(self.disks, key=lambda disk: bool(disk.parent))
        self.flatten()
        self.crash()
        self.disk = self.disks[0]
        self.rollback()

    def note(self, what: str) -> None:
        self.log.append(f"{self.disk.name}: {what}")

    def write(self) -> None:
        offset, length = self.range()
        data = self.pick.randbytes(min(length, 100_000))
        self.note(f"write {offset} {len(data)}")
        self.disk.volume.pwrite(data, offset)
        self.disk.now[offset : offset + len(data)] = data

    def trim(self) -> None:
        offset, length = self.range()
        self.note(f"trim {offset} {length}")
        self.disk.volume.trim(length, offset)
        start, end = -(-offset // BLOCK) * BLOCK, (offset + length) // BLOCK * BLOCK
        if start < end:  # whole blocks only
            self.disk.now[start:end] = bytes(end - start)

    def zero(self) -> None:
        offset, length = self.range()
        self.note(f"zero {offset} {length}")
        self.disk.volume.write_zeroes(length, offset)
        self.disk.now[offset : offset + length] = bytes(length)

    def take(self) -> None:
        if sum(len(disk.kept) for disk in self.disks) < SNAPSHOTS:
            name = f"{self.disk.name}@s{len(self.log)}"
            self.note(f"take {name}")
            made = self.ask(self.mds.create_snapshot(name))
            assert not made.is_pending
            self.disk.kept[name] = bytes(self.disk.now)

    def delete(self) -> None:
        if self.disk.kept:
            name = self.pick.choice(list(self.disk.kept))
            self.note(f"delete {name}")

            def outcome() -> str | None:
                try:
                    self.ask(self.mds.delete_snapshot(name))
                except BusyError as error:
                    # On a busy machine a client may not wait until the snapshot is closed.
                    return None if "is open" in str(error) else "refused"
                return "deleted"

            if wait_until(outcome, f"{name} to be closed", interval=0.2) == "refused":
                assert name in self.cloned
                return
            assert name not in {disk.parent for disk in self.disks}
            del self.disk.kept[name]

    def clone(self) -> None:
        if self.disk.kept and len(self.disks) < DISKS:
            parent = self.pick.choice(list(self.disk.kept))
            name = f"clone{len(self.log)}"
            self.note(f"clone {parent} {name}")
            self.ask(self.mds.clone(parent, name))
            self.cloned.add(parent)
            opened = self.client.open_volume(name, on_write=self.pick.random() < 0.5)
            now = bytearray(self.disk.kept[parent])
            self.disks.append(Disk(name, opened, now, parent=parent))

    def flatten(self) -> None:
        """While it is written."""
        if self.disk.parent:
            self.note("flatten begins")
            with ThreadPoolExecutor(1) as pool:
                flattening = pool.submit(self.run, "flatten", self.disk.name)
                while not flattening.done():
                    getattr(self, self.pick.choice(["write", "trim", "zero"]))()
                    time.sleep(0.02)
                flattening.result()
            self.note("flatten ends")
            self.disk.parent = ""

    def rollback(self) -> None:
        if self.disk.kept:
            name = self.pick.choice(list(self.disk.kept))
            self.note(f"rollback {name}")
            self.disk.volume.close()
            self.run("snapshot", "rollback", name, "--no-snapshot", "--take-over")
            self.disk.now[:] = self.disk.kept[name]
            self.disk.volume = self.client.open_volume(self.disk.name)
            self.same(self.disk.volume, self.disk.now, self.disk.name)

    def run(self, *command: str) -> None:
        copygate("--mds", self.up.ready["mds"], "--mds-grpc", self.up.ready["mds_grpc"], *command)

    def reopen(self) -> None:
        self.disk.volume.close()
        on_write = self.pick.random() < 0.5
        self.disk.volume = self.client.open_volume(self.disk.name, on_write=on_write)

    def read(self) -> None:
        """As who writes the volume has it, and as others do."""
        self.same(self.disk.volume, self.disk.now, self.disk.name)
        with self.client.open_volume(self.disk.name, read_only=True) as opened:
            self.same(opened, self.disk.now, self.disk.name)

    def drop(self) -> None:
        """Deletes a clone that has no snapshots."""
        if self.disk is not self.disks[0] and not self.disk.kept:
            self.note("drop")
            self.disk.volume.close()
            self.ask(self.mds.delete(self.disk.name))
            self.disks.remove(self.disk)

    def crash(self) -> None:
        self.note("crash")
        self.up.daemon.kill()
        self.up.daemon.start()

    def look(self) -> None:
        if self.disk.kept:
            self.compare(self.pick.choice(list(self.disk.kept)))

    def compare(self, name: str) -> None:
        with self.client.open_volume(name) as snapshot:
            self.same(snapshot, self.disk.kept[name], name)

    def same(self, opened: Volume, expected: bytes | bytearray, name: str) -> None:
        try:
            found = opened.pread(SIZE, 0)
        except StorageError as error:
            raise AssertionError("\n".join([*self.log[-60:], str(error)])) from error
        if found != expected:
            at = next(i for i in range(SIZE) if found[i] != expected[i])
            last = "\n".join(self.log[-60:])
            raise AssertionError(f"{name} differs at byte {at} (block {at // BLOCK})\n{last}")

    def compare_all(self) -> None:
        for disk in self.disks:
            self.disk = disk
            self.same(disk.volume, disk.now, disk.name)
            for name in disk.kept:
                self.compare(name)


@pytest.mark.parametrize(("replicas", "seed"), SEEDS)
def test_snapshots_are_what_the_volume_was(tmp_path: Path, replicas: int, seed: int) -> None:
    with (
        Up(tmp_path / "up", "--replicas", str(replicas)) as up,
        closing(Model(up, seed)) as model,
    ):
        model.play(SHORT_STEPS if replicas > 1 else LONG_STEPS)  # CI runs three replicas
        model.compare_all()
        while model.disk.kept:
            model.delete()
        model.compare_all()


@pytest.mark.parametrize(("replicas", "seed"), SEEDS)
def test_clones_are_what_they_were_made_of(tmp_path: Path, replicas: int, seed: int) -> None:
    with (
        Up(tmp_path / "up", "--replicas", str(replicas)) as up,
        closing(Model(up, seed, clones=True)) as model,
    ):
        model.play(LONG_STEPS if replicas > 1 else SHORT_STEPS)  # CI runs one replica
        model.compare_all()
