# SPDX-License-Identifier: BSD-3-Clause
"""Times commands on a volume with data in thousands of segments, and measures the memory.

Each size gets a cluster of three chunkservers in three zones, and a 64 TiB volume with one block in
each of its first segments. A command is timed from its start to its exit, and a deletion until the
snapshot is no longer listed. The exit status is 1 if a median misses its target.
"""

import argparse
import contextlib
import re
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

from support import libnbd
from support.forked import copygate_after
from support.process import Daemon, free_port
from support.scale import BLOCK, offset_in, write_segments
from support.segment_map import await_map
from support.stack import Stack
from support.waiting import wait_until

from gateway.api.snapshots import Snapshots

SEGMENTS = 4096
TARGETS_S = {
    "`snapshot diff` after one write": 3,
    "`volume info`": 2,
    "Incremental backup of one changed block": 5,
    "Deleting a snapshot": 15,
}
"""For SEGMENTS. A larger volume may take longer in proportion, plus a fifth."""
VOLUME = "large"
LIMIT_S = 3600
# For each new segment, the MDS counts the volume's records to detect damage.
_WITHOUT_COUNTING = "import gateway.mds.volumes.segments as s; s.check_complete = lambda *_: None\n"


def new_stack(folder: Path) -> Stack:
    return Stack(folder, replicas=3, chunkserver_options=("--wal-size", "128M"))


def fill(folder: Path, segments: int) -> None:
    """Creates the cluster and its volumes, unless an earlier run has."""
    if (folder / "filled").exists():
        return
    shutil.rmtree(folder, ignore_errors=True)
    print(f"writing to {segments} segments", file=sys.stderr)
    stack = new_stack(folder)
    stack.mds.argv[:1] = copygate_after(_WITHOUT_COUNTING)
    with stack, stack.new_session() as session:
        stack.create_volume(VOLUME, "64T")
        write_segments(session, VOLUME, range(segments))
        stack.create_volume("empty", "64T")
    (folder / "filled").touch()


def timed_round(stack: Stack, segments: int) -> Iterator[float]:
    """The seconds, in the order of TARGETS_S. Also checks the results."""

    def timed(check: Callable[[dict], bool], *arguments: str | Path) -> float:
        began = time.monotonic()
        result = stack.copygate_json(*arguments, timeout=LIMIT_S)
        seconds = time.monotonic() - began
        if not check(result):
            raise SystemExit(f"wrong result of {arguments}: {result}")
        return seconds

    with stack.new_session() as session:
        snapshots, changed = Snapshots(session), segments // 2

        def await_deletions() -> None:
            wait_until(
                lambda: not any(one.deleting for one in snapshots.list(VOLUME)),
                "the deletion", interval=0.1, limits=30,
            )  # fmt: skip

        await_deletions()
        path = snapshots.create(VOLUME).path
        write_segments(session, VOLUME, [changed], 2)
        ranges = [{"offset": offset_in(changed), "length": BLOCK}]
        yield timed(lambda diff: diff["ranges"] == ranges, "snapshot", "diff", path)
        yield timed(lambda info: info["used"] == segments * BLOCK, "volume", "info", VOLUME)
        target = stack.folder / "backups"
        yield timed(lambda backup: backup["read"] == BLOCK, "backup", "create", VOLUME, target)
        await_deletions()  # of the previous backup's snapshot
        began = time.monotonic()
        stack.copygate("snapshot", "delete", path)
        await_deletions()
        yield time.monotonic() - began


def peak_mib(daemon: Daemon) -> float:
    status = Path(f"/proc/{daemon.pid}/status").read_text()
    return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) / 1024


def client_mib(stack: Stack, name: str) -> float:
    """An NBD server that has loaded the volume's segment map."""
    port = free_port()
    gateway = stack.gateway(name, options=("--metrics", f"127.0.0.1:{port}"))
    client = libnbd.connect(gateway.uri)
    client.pread(BLOCK, 0)
    await_map(port, name)
    found = peak_mib(gateway.daemon)
    libnbd.close(client)
    gateway.daemon.stop()
    return found


def measure(folder: Path, segments: int, rounds: int) -> bool:
    """Prints the table of one size, and returns whether it meets the targets."""
    with new_stack(folder) as stack:
        idle = peak_mib(stack.mds)
        stack.copygate("backup", "create", VOLUME, folder / "backups", timeout=LIMIT_S)
        runs = [list(timed_round(stack, segments)) for _ in range(rounds)]
        clients = client_mib(stack, VOLUME), client_mib(stack, "empty")
        mds = peak_mib(stack.mds)
    factor, is_met = 1.2 * segments / SEGMENTS if segments > SEGMENTS else 1, True
    print(f"\n| {segments} segments | Median | Runs | Target |\n|---|--:|--:|--:|")
    for (name, target_s), seconds in zip(TARGETS_S.items(), zip(*runs, strict=True), strict=True):
        median, each = statistics.median(seconds), ", ".join(f"{s:.1f}" for s in seconds)
        print(f"| {name} | {median:.1f} s | {each} | {factor * target_s:.0f} s |")
        is_met = is_met and median <= factor * target_s
    print(f"\nPeak memory of the MDS: {mds:.0f} MiB ({idle:.0f} MiB after its start)")
    print("Peak memory of an NBD server: {:.0f} MiB ({:.0f} MiB if empty)".format(*clients))
    return is_met


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--segments", type=int, nargs="+", default=[SEGMENTS, 10 * SEGMENTS])
    parser.add_argument("--rounds", type=int, default=3, help="0 only fills the volumes")
    parser.add_argument("--folder", type=Path, help="keep the clusters here, and use them again")
    options = parser.parse_args()
    results = []
    with contextlib.ExitStack() as cleanup:
        base = options.folder or Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        for segments in options.segments:
            folder = base / f"segments-{segments}"
            fill(folder, segments)
            if options.rounds:
                results.append(measure(folder, segments, options.rounds))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
