# SPDX-License-Identifier: BSD-3-Clause
"""The longest IO pause of the Windows model, with default timers, when its gateway's machine goes.

There are three machines with three disks each, and TLS (tests/chaos/floating). Then two such
machines with a witness lose the link between them.
"""

import asyncio
import itertools
import shutil
from pathlib import Path

from chaos.floating import site as sites
from chaos.floating.trial import POWER_OFF, REBOOT, SILENT, cut_link, lose_active_path, lose_holder
from loads import say
from targets import Target

_TARGETS = (
    ("power-off of the holder", (POWER_OFF, SILENT), False, 15.0),
    ("power-off of the holder that leads the MDS and etcd", (POWER_OFF, SILENT), True, 15.0),
    ("planned reboot of the holder that leads the MDS and etcd", (REBOOT,), True, 5.0),
)


async def _measure(site: sites.Site) -> list[Target]:
    found = []
    for row, (what, faults, leads, limit_s) in enumerate(_TARGETS):
        pauses = {}
        for number, fault in enumerate(faults):
            pauses[fault] = await lose_holder(site, f"disk{row}-{number}", fault, leads=leads)
            say(f"floating: {fault}{' of the leader' * leads}: {pauses[fault]['Windows']:.1f} s")
        each = "; ".join(
            f"{f} {s['Windows']:.1f} (QEMU {s['QEMU']:.1f})" for f, s in pauses.items()
        )
        longest_s = max(one["Windows"] for one in pauses.values())
        found.append(Target(f"floating address, {what}", limit_s, longest_s, False, "s", each))
    for number, fault in enumerate((POWER_OFF, SILENT)):
        say(f"floating: MPIO, {fault}")
        pause_s = await lose_active_path(site, f"mpio{number}", fault)
        found.append(Target(f"Windows model with MPIO, {fault}", None, pause_s, False, "s", ""))
    return found


async def _measure_cut(site: sites.Site) -> list[Target]:
    pauses = {}
    for number, (mds, etcd) in enumerate(itertools.product((True, False), repeat=2)):
        led = " and ".join(["the MDS"] * mds + ["etcd"] * etcd) or "nothing"
        pauses[led] = await cut_link(site, f"cut{number}", leads_mds=mds, leads_etcd=etcd)
        say(f"floating: cut link, the holder leads {led}: {pauses[led]:.1f} s")
    each = "; ".join(f"the holder leads {led} {s:.1f}" for led, s in pauses.items())
    what = "floating address, cut link between two data machines"
    return [Target(what, 10.0, max(pauses.values()), False, "s", each)]


def measure_floating(folder: Path) -> list[Target]:
    """Runs each fault once, because timers determine the pauses. Empty if it cannot run here."""
    if reason := sites.missing():
        say(f"floating: skipped: {reason}")
        return []
    found = []
    for layout, measure in ((sites.FULL, _measure), (sites.PAIR, _measure_cut)):
        with (
            sites.running(folder / "floating", layout) as site,
            site.network.entered(sites.CLIENTS),
        ):
            found += asyncio.run(measure(site))
        shutil.rmtree(site.folder)
    return found
