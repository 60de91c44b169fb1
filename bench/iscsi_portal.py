# SPDX-License-Identifier: BSD-3-Clause
"""A gateway with 100 targets at one portal, against a tgtd that listens at a port of its own."""

import contextlib
import re
import statistics
from pathlib import Path

from iscsi import Target as Tgtd
from loads import say
from qemu_img import LOADS, Load, rate
from support.iscsi_service import PREFIX, Iscsi, reaches
from support.process import free_port
from support.stack import Stack
from targets import Target

TARGETS = 100
_SPAN_MIB = 2048


def _memory_mib(pids: list[int]) -> float:
    """Shared pages count once."""
    texts = (Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in pids)
    return sum(int(re.findall(r"^Pss: +(\d+)", text, re.MULTILINE)[0]) for text in texts) / 1024


def _export_all(stack: Stack, gateway: Iscsi, portal: str) -> Target:
    for name in (f"disk{number}" for number in range(TARGETS)):
        stack.create_volume(name, f"{_SPAN_MIB}M")
        gateway.export(name, "--portal", portal)
        if not reaches(portal, name):
            raise RuntimeError(f"the target of {name} does not serve")
    memory = _memory_mib([gateway.daemon.pid, *gateway.tgtds()])
    return Target(f"iSCSI, memory of {TARGETS} targets", 600, memory, False, "MiB", "proportional")


def measure_iscsi_portal(folder: Path, rounds: int) -> list[Target]:
    """Runs each load on both targets in turns."""
    folder /= "iscsi-portal"
    folder.mkdir()
    portal = f"127.0.0.1:{free_port()}"
    with Stack(folder / "store") as stack, contextlib.ExitStack() as running:
        gateway = running.enter_context(contextlib.closing(Iscsi(stack)))
        gateway.daemon.start()
        found = [_export_all(stack, gateway, portal)]
        stack.create_volume("own", f"{_SPAN_MIB}M")
        lun = ["--bstype", "copygate", "-b", "own", "--bsopts", f"mds={stack.mds_address}"]
        peer = Tgtd("own port", lun, folder, 23, tuned=True, ours=True).start()
        running.callback(peer.kill)
        urls = f"iscsi://{portal}/{PREFIX}:disk0/1", peer.url
        for url in urls * 2:  # overwrites make the log grow to its full size
            rate(url, Load(True, 1 << 20, 8, _SPAN_MIB), folder)
        for title, load in LOADS.items():
            rates: dict[str, list[float]] = {url: [] for url in urls}
            for turn in range(rounds):
                for url in urls[:: -1 if turn % 2 else 1]:
                    rates[url].append(rate(url, load, folder))
                    say(f"  iSCSI, {title}, turn {turn + 1}: {url}: {rates[url][-1]:,.0f}/s")
            shared, own = (statistics.median(rates[url]) for url in urls)
            what, measured = f"iSCSI, {title}: shared / own port", f"{shared:,.0f} to {own:,.0f}/s"
            found.append(Target(what, 0.95, shared / own, True, "x", measured))
    return found
