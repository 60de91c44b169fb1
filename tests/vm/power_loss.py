#!/usr/bin/env python3
# SPDX-License-Identifier: BSD-3-Clause
"""Power loss of a whole machine under verified load.

`copygate up` runs in a virtual machine, its data on ext4 on a virtual disk with a volatile write
cache: nbdkit's cache filter holds what was written until the guest flushes, or sets FUA. A writer
on the host works over NBD. At a random moment the machine and its disk are killed: the guest's page
cache is lost and so is the disk's cache. Then a new machine starts with the same disk, and every
acknowledged write has to be there.

With --replicas 3 the machine is a rack: three chunkservers, and all of them lose what they had not
synced.

    python tests/vm/power_loss.py --rounds 10 --seed 1
    python tests/vm/power_loss.py --rounds 10 --replicas 3
"""

import argparse
import random
import shutil
import signal
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from support import vm
from support.cells import default_layout
from support.filler import Filler
from support.waiting import wait_until
from support.writer import Writer
from vm.power_machine import BOOT_LIMITS, Machine

VOLUME_SIZE = 1 << 30
WRITES_MIN = 20
"""Before the plug is pulled; the machine may be slow."""


def has_connected(writer: Writer, machine: Machine) -> bool:
    """Raises if that will never be."""
    machine.check()
    return writer.connected.is_set()


def has_written(writer: Writer, count: int) -> bool:
    """Whether so many writes were acknowledged."""
    return writer.stats.acknowledged >= count


def campaign(folder: Path, rounds: int, seed: int, replicas: int = 1) -> None:
    """Boots, loads, pulls the plug, verifies after the next boot; `rounds` times."""
    pick = random.Random(seed)
    machine = Machine(folder)
    layout = default_layout(VOLUME_SIZE, cells=256)
    writer = Writer(
        machine.uri,
        layout,
        seed=seed,
        depth=8,
        limits=BOOT_LIMITS,
        log=folder / "writer.bin",
    )
    # Between the writer's regions.
    filler = Filler(writer.uri, VOLUME_SIZE // 4, VOLUME_SIZE // 2, patient=True)
    overwriter = Filler(writer.uri, VOLUME_SIZE // 8, 48 << 20, overwrites=True, patient=True)
    began = time.monotonic()
    try:
        machine.prepare(replicas)
        machine.boot()
        writer.start()
        wait_until(
            partial(has_connected, writer, machine),
            "the first connection",
            interval=0.1,
            limits=BOOT_LIMITS,
        )
        for number in range(1, rounds + 1):
            enough = writer.stats.acknowledged + WRITES_MIN
            wait_until(partial(has_written, writer, enough), "writes", interval=0.1)
            time.sleep(pick.uniform(1, 6))
            overwriter.start()
            wait_until(lambda: len(overwriter.acknowledged) > 48, "overwrites", limits=BOOT_LIMITS)
            filler.start()
            wait_until(lambda: len(filler.acknowledged) > 4, "long writes", interval=0.1)
            time.sleep(pick.uniform(0, 1))
            machine.check()
            writer.check()
            done = writer.stats.acknowledged
            machine.pull_the_plug()
            filler.stop()
            overwriter.stop()
            machine.boot()
            writer.verify()  # it waits for the server
            pieces = filler.verify() + overwriter.verify()
            machine.check()
            print(
                f"[{time.monotonic() - began:6.1f} s] round {number}/{rounds}: "
                f"{done} acknowledged writes and {pieces} long ones survived",
                flush=True,
            )
        writer.stop()
    except BaseException:
        print(machine.output()[-4000:])
        raise
    finally:
        machine.scrap()


def main() -> int:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seed", type=int, default=None, help="default: from the clock")
    parser.add_argument("--replicas", type=int, default=1, help="of everything, one disk for all")
    arguments = parser.parse_args()
    if reason := vm.missing():
        print(reason, file=sys.stderr)
        return 2
    seed = arguments.seed if arguments.seed is not None else time.time_ns() % 1_000_000
    folder = Path(tempfile.mkdtemp(prefix="copygate-power-"))
    print(f"seed {seed}, {arguments.rounds} rounds, files in {folder}", flush=True)
    for number in (signal.SIGTERM, signal.SIGHUP):  # qemu is not in this process group
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    try:
        campaign(folder, arguments.rounds, seed, arguments.replicas)
    except (AssertionError, TimeoutError) as error:
        print(f"FAILED with seed {seed}; files stay in {folder}\n{error}")
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
