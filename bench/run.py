#!/usr/bin/env python3
# SPDX-License-Identifier: BSD-3-Clause
"""Measures every target in one run and prints the ratios.

Figures of one machine mean little, the ratios carry over. The store lies on the disk of --folder,
and so do the peers' files.

    python bench/run.py                     # several hours
    python bench/run.py --only published    # what bench/tables.py needs
    python bench/run.py --quick             # shorter runs
"""

import argparse
import json
import os
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

import block_loads
import compare_loads
import everyday_copies
import everyday_front_ends
from availability import measure_availability, measure_pair_pauses
from block import BlockBench
from catch_up import (
    measure_catch_up,
    measure_catch_up_rate,
    measure_catch_up_space,
    measure_pair_catch_up,
)
from checksums import compare_pair_writes, measure_checksums
from compare import Comparison
from csi import measure_csi
from daily import measure_up
from everyday import Setting
from filesystem import measure_filesystem, measure_names
from fio_engine import measure_fio_engine
from floating import measure_floating
from fs_objects import measure_objects
from fs_services import measure_services
from images import judge_images, measure_images
from iscsi import IscsiLoads
from iscsi_copy import measure_iscsi_copy
from iscsi_portal import measure_iscsi_portal
from last_release import measure_last_release
from limits import judge_limits, measure_limits
from linked import measure_ceph
from loads import Loads
from machine import describe_machine
from measure import split_nanoseconds
from pauses import measure_failover, measure_idle, measure_pauses, measure_rejoin, measure_start
from rdma_ratio import measure_rdma
from replica_report import EVENTS, judge_replicas, print_replicas
from rpc_instructions import measure_instructions
from slow_disk import measure_slow_disk
from snapshots import SnapshotLoads, judge_snapshots
from status import measure_status
from steady import measure_steady
from targets import Target, judge, print_details, print_targets
from tls import judge_tls, measure_tls
from web_pages import measure_web
from windows import judge_windows, measure_windows

_EVERYDAY = {
    "restore": everyday_copies.measure_restore,
    "flatten": everyday_copies.measure_flatten,
    "move": everyday_copies.measure_move,
    "backup-s3": everyday_copies.measure_s3_backups,
    "nbd-map": everyday_front_ends.measure_map,
    "unmap": everyday_front_ends.measure_unmap,
    "misaligned": everyday_front_ends.measure_misaligned,
    "new-segments": everyday_front_ends.measure_new_segments,
    "iscsi-list": everyday_front_ends.measure_iscsi_list,
}
_PARTS = (*block_loads.PARTS, "random", "sequential", "up", "split", "windows", "images", "limits")
_PARTS += ("csi", "ceph", "web", "status", "steady", "iscsi-copy", "iscsi-portal", "fio-engine")
_PARTS += ("fs", "fs-large", "fs-names", "fs-s3", "fs-services", "last-release")
_PARTS += ("replica-pauses", "replica-failover", "replica-idle", "replica-tls")  # parts of replicas
_PARTS += ("witness", "witness-pauses", "witness-catch-up", "witness-writes", "catch-up-space")
_PARTS += ("witness-slow-disk", "everyday", *_EVERYDAY)
_PARTS += ("rpc", "checksums", "rdma", "availability", "floating", "catch-up", *compare_loads.PARTS)


def sustained_bytes(quick: bool) -> int:
    """How much has to be written until the page cache cannot take it any more."""
    if quick:
        return 2 << 30
    memory = {}
    for line in Path("/proc/meminfo").read_text().splitlines():
        name, _, value = line.partition(":")
        memory[name] = int(value.split()[0]) << 10
    ratio = int(Path("/proc/sys/vm/dirty_ratio").read_text())
    limit = memory["MemAvailable"] * max(ratio, 10) // 100
    return min(max(6 << 30, limit * 3 // 2), 24 << 30)


def make_folder(base: Path) -> Path:
    """An empty one below `base`, for everything that is measured."""
    base.mkdir(parents=True, exist_ok=True)
    return Path(tempfile.mkdtemp(prefix="bench-", dir=base))


def measure_replicas(
    folder: Path, only: set[str], rounds: int, seconds: float, quick: bool
) -> dict[str, Any]:
    """Three replicas: the part `replicas` as a whole, or some of it."""
    every = not only or "replicas" in only
    found: dict[str, Any] = {}
    if every or "replica-tls" in only:
        found |= measure_tls(folder, rounds, seconds)
    if every or "replica-pauses" in only:
        found["pauses"] = measure_pauses(folder, 5 if quick else 20)
        found["rejoin"] = measure_rejoin(folder, min(seconds, 5.0))  # its worst moments
    if every or "replica-failover" in only:
        found["failover"] = measure_failover(folder, 3 if quick else 10)
    if every or "replica-idle" in only:
        found["idle"] = measure_idle(folder, 5.0 if quick else 20.0)
        found["start"] = measure_start(folder)
    return found


def measure_ratios(
    folder: Path, build: Path, only: set[str], rounds: int, seconds: float
) -> list[Target]:
    """The parts that have targets and no table of details."""
    found = []
    if not only or "rpc" in only:
        found += measure_instructions(folder)
    if not only or only & {"fs", "fs-large"}:
        found += measure_filesystem(folder, rounds, large=not only or "fs-large" in only)
    elif "fs-names" in only:
        found += measure_names(folder, rounds)
    for part, measure_pair in (
        ("witness-pauses", partial(measure_pair_pauses, folder)),
        ("witness-catch-up", partial(measure_pair_catch_up, folder)),
        ("witness-slow-disk", partial(measure_slow_disk, folder)),
        ("witness-writes", partial(compare_pair_writes, folder, rounds)),
    ):
        if not only or only & {"witness", part}:
            found += measure_pair()
    for part, measure_once in (
        ("catch-up-space", measure_catch_up_space),
        ("floating", measure_floating),
        ("web", measure_web),
        ("status", measure_status),
    ):
        if not only or part in only:
            found += measure_once(folder)
    for part, measure in (
        ("catch-up", measure_catch_up_rate),
        ("checksums", measure_checksums),
        ("csi", measure_csi),
        ("fs-s3", measure_objects),
        ("fs-services", measure_services),
        ("fio-engine", measure_fio_engine),
        ("iscsi-copy", measure_iscsi_copy),
        ("iscsi-portal", measure_iscsi_portal),
        ("last-release", measure_last_release),
    ):
        if not only or part in only:
            found += measure(folder, rounds)
    if not only or "ceph" in only:
        found += measure_ceph(folder, build, rounds, min(seconds, 5.0))
    if not only or "rdma" in only:
        found += measure_rdma(folder, rounds, seconds)
    if not only or "steady" in only:
        found += measure_steady(folder, rounds, seconds)
    return found


def measure_everyday(setting: Setting, only: set[str]) -> list[Target]:
    """The part `everyday` as a whole, or some of it."""
    chosen = (part for part in _EVERYDAY if not only or only & {"everyday", part})
    return [target for part in chosen for target in _EVERYDAY[part](setting)]


def disturbance(details: dict[str, Any]) -> float:
    """The most that other programs took while something was measured, in cores."""
    loads = {**details, **details.get("replicas", {})}
    rows = [
        row
        for name, found in loads.items()
        if name not in {"up", "split", "snapshots", "replicas", "windows", "images", *EVENTS}
        and name != "limits"
        for kind, row in found.items()
        if kind != "system calls"
    ]
    return max((float(row["disturbance"]) for row in rows), default=0.0)


def print_report(details: dict[str, Any], targets: list[Target]) -> None:
    """Prints all tables."""
    print_details(details)
    print_replicas(details.get("replicas", {}))
    print_targets(targets)
    if details:
        taken = disturbance(details)
        print(f"Other programs took up to {taken:.2f} of {os.cpu_count()} cores meanwhile.")


def save(path: Path, report: dict[str, Any]) -> None:
    """Replaces the JSON report."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(report, indent=2) + "\n")


def measure_block(
    folder: Path, only: set[str], arguments: argparse.Namespace, report: dict[str, Any]
) -> list[Target]:
    """Saves the report after each load, so that a later failure loses none of them."""
    faults: list[Target] = []

    def record(results: block_loads.Results) -> None:
        report["block"] = results
        targets = faults + block_loads.judge_block(results)
        report["targets"] = [target.as_dict() for target in targets]
        save(arguments.output, report)

    for part, measure in (("availability", measure_availability), ("catch-up", measure_catch_up)):
        if not only or only & {part, "published"}:
            faults += measure(folder)
            record({})

    if keys := block_loads.select(only):
        BlockBench(folder, arguments.build, keys, save=record, **report["settings"]).measure()

    def record_compared(results: block_loads.Results) -> None:
        report["compared"] = results
        save(arguments.output, report)

    chosen = compare_loads.select(only)
    Comparison(
        folder, arguments.build, chosen, save=record_compared, **report["settings"]
    ).measure()
    compared = compare_loads.judge_compared(report["compared"])
    return faults + block_loads.judge_block(report["block"]) + compared


def options() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--quick", action="store_true", help="shorter runs")
    parser.add_argument("--rounds", type=int, default=3, help="turns of each contender (3)")
    parser.add_argument("--seconds", type=float, default=None, help="of one run (2 to 60)")
    parser.add_argument("--folder", type=Path, default=None, help="on the disk to measure")
    parser.add_argument("--output", type=Path, default=Path("build/bench.json"), help="JSON report")
    parser.add_argument("--only", default="", help=f"of {','.join(_PARTS)}")
    parser.add_argument(
        "--build", type=Path, default=Path("build/plain"), help="meson's build folder"
    )
    parser.add_argument("--strict", action="store_true", help="exit 1 if a target is missed")
    arguments = parser.parse_args()
    if unknown := set(arguments.only.split(",")) - {"", *_PARTS}:
        parser.error(f"--only: unknown part {', '.join(sorted(unknown))}; --help lists the parts")
    return arguments


def main() -> int:
    """Exit status 1 if a target is missed and --strict was given."""
    arguments = options()
    seconds = arguments.seconds or (2.0 if arguments.quick else 5.0)
    # A shorter turn sees a random part of a checkpoint's cycle.
    sustained = arguments.seconds or (2.0 if arguments.quick else 15.0)
    only = set(filter(None, arguments.only.split(",")))
    folder = make_folder(arguments.folder or Path.cwd() / "build")
    about = describe_machine(folder)
    print(f"{about['cores']} cores, {about['cpu']}, Linux {about['kernel']}; store in {folder}")
    print(f"Measuring {about['copygate']}")
    details: dict[str, Any] = {}
    settings = {name: getattr(arguments, name) for name in ("rounds", "seconds", "quick")}
    report = {"machine": about, "settings": settings, "details": details}
    report |= {"block": {}, "compared": {}}
    try:
        targets = measure_block(folder, only, arguments, report)
        if not only or only & {"random", "sequential"}:
            with Loads(folder, rounds=arguments.rounds, seconds=seconds) as loads:
                if not only or "random" in only:
                    details |= loads.random()
                if not only or "sequential" in only:
                    details |= loads.sequential(sustained_bytes(arguments.quick))
        if not only or "iscsi" in only:
            build = arguments.build.absolute()
            with IscsiLoads(folder, build, rounds=arguments.rounds, seconds=seconds) as iscsi:
                details |= iscsi.measure()
        for part, measure in (("windows", measure_windows), ("limits", measure_limits)):
            if not only or part in only:
                details[part] = measure(folder)
        if not only or "images" in only:
            details["images"] = measure_images(folder, arguments.rounds)
        if (not only or "split" in only) and (split := split_nanoseconds(arguments.build)):
            details["split"] = split
        if not only or "up" in only:
            details["up"] = measure_up(folder, quick=arguments.quick)
        if not only or "snapshots" in only:
            with SnapshotLoads(folder, rounds=arguments.rounds, seconds=seconds) as snapshots:
                details["snapshots"] = snapshots.measure()
        if replicas := measure_replicas(folder, only, arguments.rounds, sustained, arguments.quick):
            details["replicas"] = replicas
        targets += measure_ratios(folder, arguments.build, only, arguments.rounds, sustained)
        targets += measure_everyday(
            Setting(folder, arguments.build, arguments.rounds, arguments.quick), only
        )
        targets += judge(details) + judge_replicas(replicas) + judge_tls(replicas)
        targets += judge_snapshots(details.get("snapshots", {}))
        targets += judge_windows(details.get("windows", {}))
        targets += judge_images(details.get("images", {})) + judge_limits(details.get("limits", {}))
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    print_report(details, targets)
    save(arguments.output, report | {"targets": [target.as_dict() for target in targets]})
    print(f"JSON: {arguments.output}")
    return 1 if arguments.strict and not all(target.met for target in targets) else 0


if __name__ == "__main__":
    sys.exit(main())
