# SPDX-License-Identifier: BSD-3-Clause
"""EXTENDED COPY against reading and writing through the initiator, both with `qemu-img convert`."""

import statistics
import time
from pathlib import Path

from iscsi import Target as Tgtd
from loads import say
from qemu_img import Load, rate
from support.stack import Stack
from support.tools import run
from targets import Target
from window import settle

_MIB = 1 << 20
_SIZE_MIB = 1024
_DEPTHS = (1, 8)


def copy_rate(source: str, destination: str, depth: int, *, offload: bool) -> float:
    """MiB per second."""
    words = ["qemu-img", "--trace", "iscsi_xcopy", "convert", "-n", "-f", "raw", "-O", "raw"]
    words += ["-W", "-m", str(depth), *(("-C",) if offload else ())]
    began = time.monotonic()
    traced = run(*words, source, destination, timeout=600).stderr.splitlines()
    seconds = time.monotonic() - began
    # After a refusal, qemu-img reads and writes without a message.
    if offload and not (traced and all(line.endswith("ret 0") for line in traced)):
        raise RuntimeError(f"qemu-img did not offload the copy: {traced[-1:]}")
    return _SIZE_MIB / seconds


def measure_iscsi_copy(folder: Path, rounds: int) -> list[Target]:
    """Copies one full volume over another of the same target, both ways in turns."""
    folder /= "iscsi-copy"
    folder.mkdir()
    with Stack(folder / "store") as stack:
        luns = []
        for name in ("source", "destination"):
            stack.create_volume(name, f"{_SIZE_MIB}M")
            luns.append(
                ["--bstype", "copygate", "-b", name, "--bsopts", f"mds={stack.mds_address}"]
            )
        tgtd = Tgtd("copy", luns[0], folder, 30, tuned=True, ours=True).start()
        try:
            urls = (tgtd.url, tgtd.add_lun(2, luns[1]))
            for url in urls:
                rate(url, Load(True, _MIB, 8, _SIZE_MIB), folder)
            return [_compare(urls, depth, rounds, folder) for depth in _DEPTHS]
        finally:
            tgtd.kill()


def _compare(urls: tuple[str, str], depth: int, rounds: int, folder: Path) -> Target:
    what = f"iSCSI, EXTENDED COPY, depth {depth}"
    rates: dict[bool, list[float]] = {True: [], False: []}
    for turn in range(1, rounds + 1):
        for offload, found in rates.items():
            found.append(copy_rate(*urls, depth, offload=offload))
            settle(folder)
        say(f"  {what}, turn {turn}: {rates[True][-1]:,.0f} to {rates[False][-1]:,.0f} MiB/s")
    ours, peer = (statistics.median(found) for found in rates.values())
    measured = f"{ours:,.0f} to {peer:,.0f} MiB/s"
    return Target(f"{what} / read and write", 1.0, ours / peer, True, "x", measured)
