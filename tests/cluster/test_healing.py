# SPDX-License-Identifier: BSD-3-Clause
"""The cluster heals alone, with real processes under a verified load: disks and zones go, others
come, the replicas agree and the load is even again."""

import contextlib
import shutil
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from chaos import replicas
from support.cells import default_layout
from support.process import Daemon
from support.stack import Stack
from support.waiting import LIMIT_S, wait_until
from support.writer import Writer

pytestmark = pytest.mark.timeout(900)

SIZE = 1 << 30
HEALING_LIMITS = 2  # healing takes minutes
OPTIONS = ("--wal-size", "64M")
SOON = ("--copysets", "3", "--unstable-after", "8s", "--offline-after", "12s")


@pytest.fixture
def four(stack_factory: Any) -> Iterator[tuple[Stack, Writer]]:
    """Three replicas on chunkservers in four zones, with a volume under load."""
    stack = stack_factory(replicas=3, chunkserver_options=OPTIONS, mds_options=SOON)
    stack.restart_mds(schedule_interval_s=1)
    stack.add_chunkserver()
    stack.create_volume("disk", str(SIZE))
    writer = Writer(stack.gateway("disk").uri, default_layout(SIZE), seed=5).start()
    wait_until(lambda: writer.stats.acknowledged > 300, "load")
    yield stack, writer
    with contextlib.suppress(AssertionError):
        writer.stop(verify=False)


def _loads(stack: Stack) -> list[int]:
    """Copysets of the chunkservers that count."""
    servers = stack.copygate_json("status")["chunkservers"]
    return [s["copysets"] for s in servers if s["state"] != "retired" and not s["retiring"]]


def _well(stack: Stack) -> bool:
    """Nothing is wrong or moves, and the load is even."""
    if stack.copygate_json("cluster", "operators"):
        return False
    [pool] = stack.copygate_json("cluster", "balance")["pools"]
    checked = stack.copygate_json("cluster", "check", status=None)
    return bool(checked["healthy"] and pool["imbalance"] <= 0.05)


def _heals(stack: Stack, what: str) -> None:
    wait_until(lambda: _well(stack), what, interval=1, limits=HEALING_LIMITS)


def _compare(stack: Stack, writer: Writer) -> None:
    """Everything that was acknowledged is there, and the same on each member."""
    writer.stop()
    _heals(stack, "health")
    names = {s["id"]: s["data"] for s in stack.copygate_json("status")["chunkservers"]}
    expected = {
        c["copyset"]: {names[m["chunkserver"]] for m in c["members"]} for c in stack.copysets()
    }
    for gateway in stack.gateways:
        gateway.daemon.stop()
    wait_until(lambda: not any(_behind(c) for c in stack.copysets()), "all to be applied")
    for daemon in stack.chunkservers:
        daemon.stop()
    folders = {str(folder): Path(folder) for folder in stack.data_folders}
    assert not replicas.compare(folders, expected)
    assert replicas.count(folders)[1] > 100
    for daemon in stack.chunkservers:
        daemon.start()


def _behind(copyset: dict[str, Any]) -> int:
    return sum(m["behind"] or 0 for m in copyset["members"])


def _forgets(stack: Stack, chunkserver: int) -> bool:
    return stack.copygate("retire", str(chunkserver), "--forget", status=None).returncode == 0


def _wipe(daemon: Daemon, folder: Path) -> None:
    daemon.stop()
    shutil.rmtree(folder)


def test_a_disk_is_retired_replaced_and_rejoins_and_a_server_is_added(
    four: tuple[Stack, Writer],
) -> None:
    stack, writer = four
    _heals(stack, "an even load at first")
    stack.copygate("retire", "1", "--wait", timeout=HEALING_LIMITS * LIMIT_S)
    _wipe(stack.chunkservers[0], stack.data_folders[0])
    wait_until(lambda: _forgets(stack, 1), "its last heartbeat to be old")
    stack.chunkservers[0].start()
    _heals(stack, "the new disk gets its part")
    assert min(_loads(stack)) > 0

    stack.chunkservers[1].stop()
    stack.copygate("rejoin", stack.data_folders[1], "--yes")
    stack.chunkservers[1].start()
    _heals(stack, "the folder that rejoined gets its part")

    stack.add_chunkserver("--zone", "z3")
    _heals(stack, "the new server gets its part")
    zones = Counter[str]()
    for server in stack.copygate_json("status")["chunkservers"]:
        zones[server["zone"]] += server["copysets"]
    assert all(zones.values())
    assert not writer.stats.errors
    _compare(stack, writer)


def test_a_zone_that_is_lost_for_long_is_made_anew_and_gets_its_part_when_it_is_back(
    four: tuple[Stack, Writer],
) -> None:
    stack, writer = four
    _heals(stack, "an even load at first")
    lost = stack.chunkservers[3]
    lost.kill()

    def healed() -> bool:
        found = stack.copysets()
        return all(c["state"] == "healthy" and not c["change"] for c in found) and not any(
            m["chunkserver"] == 4 for c in found for m in c["members"]
        )

    wait_until(healed, "three replicas without the zone", interval=1, limits=HEALING_LIMITS)
    checked = stack.copygate_json("cluster", "check", status=None)
    assert "chunkserver 4" in checked["problems"][0]["what"]
    lost.start()
    _heals(stack, "the zone gets its part again")
    assert min(_loads(stack)) > 0
    assert not writer.stats.errors
    _compare(stack, writer)
