#!/usr/bin/env python3
# SPDX-License-Identifier: BSD-3-Clause
"""Writes the block storage tables of the documentation and README.md from a benchmark's report.

    make bench BENCH_ARGS="--only block"
    .venv/bin/python bench/tables.py build/bench.json

A page has each table between the lines `<!-- bench: NAME -->` and `<!-- end -->`.
"""

import argparse
import json
import re
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

import deployed_loads as deployed
from block_loads import LOADS, OURS, PEER_S, TABLES, TGTD, Results, Run, contenders, fastest, median

ROOT = Path(__file__).resolve().parents[1]
README_LOADS = (
    *("deployed-disk-read-1m-8", "deployed-disk-read-4k-32"),
    *("deployed-disk-write-1m-8", "deployed-disk-write-4k-32"),
    *("iscsi-write-4k-1", "nbd-write-4k-32", "python-against-nbdkit"),
)
"""The README also shows the load with the lowest ratio to another program."""
_MANUAL = "docs/performance.md"
_HEAD = ("Load", OURS, "Compared with", "Its rate", "Ratio", "Spread")
_PUBLISHED = deployed.LOADS | LOADS
_INTERNAL_TABLES = ("aged", "background", "changing")
# No other load is compared with them.
_OPTIONAL = ("iscsi-write-4k-32", "iscsi-write-4k-1", "three-write-4k-1")
_LEAST_ROUNDS = 3
_MAY_DIFFER = {"copygate", "date", "load_before"}
_MISSING = "not measured"
_KEPT = " †"
_KEPT_ROW = "Rows with †"


class RefusalError(Exception):
    """The reports or the pages are not fit for publication."""


def _has_disk_bytes(key: str) -> bool:
    return key in LOADS and LOADS[key].writes and LOADS[key].table != "neighbours"


def _check(report: dict[str, Any], first: dict[str, Any]) -> None:
    settings, machine = report["settings"], report["machine"]
    if settings["quick"] or settings["seconds"] or settings["rounds"] < _LEAST_ROUNDS:
        raise RefusalError(f"measured with --quick, --seconds or fewer than {_LEAST_ROUNDS} rounds")
    if not machine["commit"] or machine["commit"].endswith("-dirty"):
        raise RefusalError("the build is not that of a commit; commit your changes and run again")
    for key, runs in report["block"].items():
        if _has_disk_bytes(key) and "disk_factor" not in runs[OURS][0]:
            raise RefusalError("the disk has no counters; choose another --folder")
    for part in ("machine", "settings"):
        for name, value in report[part].items():
            if name not in _MAY_DIFFER and value != first[part][name]:
                raise RefusalError(f"mixed reports: {name} is {value}, and was {first[part][name]}")


def read_reports(paths: Sequence[Path], without: Sequence[str]) -> dict[str, Any]:
    """The first report. The later ones only add the loads that it lacks.

    Together they must have all loads but those of `without`.
    """
    first: dict[str, Any] = {}
    for path in paths:
        try:
            report = json.loads(path.read_text())
            first = first or report
            _check(report, first)
            first["block"] = report.get("deployed", {}) | report["block"] | first["block"]
        except (OSError, RefusalError) as error:
            raise RefusalError(f"{path}: {error}") from None
        except (ValueError, KeyError, TypeError):
            raise RefusalError(f"{path}: not a report of this version of bench/run.py") from None
    if missing := [key for key in _PUBLISHED if key not in {*first["block"], *without}]:
        raise RefusalError(f"not measured: {', '.join(missing)}; --only block measures all loads")
    return first


def _number(value: float) -> str:
    """With three significant digits."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:.{1 if rounded >= 10 else 2}f}"


def _table(head: Sequence[str], alignment: str, rows: Iterable[Sequence[str]]) -> str:
    first, *others = (f"| {' | '.join(row)} |" for row in (head, *rows))
    rule = "".join({"l": "|---", "r": "|--:"}[letter] for letter in alignment) + "|"
    return "\n".join((first, rule, *others))


def _spread(*compared: list[Run]) -> str:
    spread = max(abs(run["iops"] / median(side) - 1) for side in compared for run in side)
    return f"{spread * 100:.0f} %"


def _comparison(results: Results, key: str) -> list[str]:
    if key not in results:
        return [_MISSING, *[""] * 4]
    runs, peer = contenders(results, key), fastest(results, key)
    ours, other = median(runs[OURS]), median(runs[peer])
    spread = _spread(runs[OURS], runs[peer])
    return [_number(ours), peer, _number(other), f"{ours / other:.2f}", spread]


def _row(results: Results, key: str) -> list[str]:
    if key not in results:
        return [LOADS[key].title, _MISSING, *[""] * 6]
    ours = contenders(results, key)[OURS]
    return [
        LOADS[key].title,
        *_comparison(results, key),
        f"{_number(median(ours, 'p99_ms'))} ms",
        f"{median(ours, 'disk_factor'):.2f}" if _has_disk_bytes(key) else "",
    ]


def _deployed_row(results: Results, key: str) -> list[str]:
    title = deployed.LOADS[key].title
    if key not in results:
        return [title, _MISSING, *[""] * 6]
    runs = results[key]
    rates = [median(runs[name]) for name in (OURS, deployed.PLAIN, TGTD)]
    cpu_us = (median(runs[OURS], figure) for figure in ("gateway_us", "chunkservers_us"))
    ratio = f"{rates[0] / rates[2]:.2f}"
    return [title, *map(_number, rates), ratio, _spread(*runs.values()), *map(_number, cpu_us)]


def _deployed_table(results: Results, name: str) -> str:
    head = ("Load", OURS, "Without TLS", TGTD, "Ratio", "Spread", "Gateway, µs", "Chunkservers, µs")
    keys = [key for key, load in deployed.LOADS.items() if load.table == name]
    return _table(head, "lrrrrrrr", [_deployed_row(results, key) for key in keys])


def _method(report: dict[str, Any]) -> str:
    machine = report["machine"]
    kind = "A virtual machine" if machine["virtual"] else "A machine"
    hardware = f"{machine['cores']} cores ({machine['cpu']}), {machine['memory_gib']} GiB of memory"
    software = ", ".join((machine["system"], f"Linux {machine['kernel']}", *machine["programs"]))
    reads, writes = (
        [load.seconds for load in _PUBLISHED.values() if load.writes == kind]
        for kind in (False, True)
    )
    runs = f"The median of {report['settings']['rounds']} runs. Reads take {min(reads)} to "
    runs += f"{max(reads)} s, Copygate's writes {min(writes)} to {max(writes)} s, and a peer's "
    runs += f"writes up to {PEER_S} s."
    rows = (
        ("Build", f"Commit {machine['commit']}, measured on {machine['date'][:10]}"),
        ("Hardware", f"{kind} with {hardware} and one disk with {machine['file_system']}"),
        ("Software", software),
        ("Runs", runs),
    )
    return _table(("", "This measurement"), "ll", rows)


def _memory(results: Results) -> str:
    keys = {"8 GiB": "three-write-4k-32", "256 GiB": "three-large"}
    rows = [
        (
            size,
            f"{_number(median(results[key][OURS], 'memory_mib'))} MiB"
            if key in results
            else _MISSING,
        )
        for size, key in keys.items()
    ]
    return _table(("4 KiB random writes over", "A chunkserver's peak resident memory"), "lr", rows)


def _background(results: Results) -> str:
    keys = {"The random writes": "aged-read", "The deletion of the snapshot": "aged-read-deleted"}
    rows = []
    for event, key in keys.items():
        if key not in results:
            rows.append((event, _MISSING, ""))
            continue
        seconds, mib = (median(results[key][OURS], f"background_{u}") for u in ("s", "mib"))
        rows.append((event, f"{seconds:.0f} s", f"{mib:,.0f} MiB"))
    return _table(("Background work after", "The disk is busy for", "Written"), "lrr", rows)


def render(report: dict[str, Any]) -> dict[str, dict[str, str]]:
    """The tables of each page but the README, by name."""
    results = report["block"]
    manual = {"method": _method(report), "memory": _memory(results)}
    manual["background"] = _background(results)
    for name in TABLES:
        rows = [_row(results, key) for key, load in LOADS.items() if load.table == name]
        manual[name] = _table((*_HEAD, "p99", "Disk bytes"), "lrlrrrrr", rows)
    manual |= {name: _deployed_table(results, name) for name in deployed.TABLES}
    internal = {name: manual.pop(name) for name in _INTERNAL_TABLES}
    return {_MANUAL: manual, "docs/internals/benchmarks.md": internal}


def _summary(manual: str) -> str:
    """The README's table. It is taken from the finished page, which also has the kept rows."""
    rows = {}
    for key, load in _PUBLISHED.items():
        table = manual.partition(f"<!-- bench: {load.table} -->")[2].partition("<!-- end -->")[0]
        if row := re.search(
            rf"^\| ({re.escape(load.title)}(?:{_KEPT})? \| .*)", table, re.MULTILINE
        ):
            title, rate, peer, *figures = row[1].split(" | ")[: len(_HEAD)]
            subject = (TABLES | deployed.TABLES)[load.table]
            rows[key] = (
                f"{subject}: {title}",
                rate,
                TGTD if key in deployed.LOADS else peer,
                *figures,
            )
    ratios = {
        key: float(row[4]) for key, row in rows.items() if row[4] and "the same" not in row[2]
    }
    worst = sorted(ratios, key=ratios.__getitem__)[:1]
    return _table(_HEAD, "lrlrrr", [rows[key] for key in dict.fromkeys((*README_LOADS, *worst))])


def _with_earlier_rows(table: str, earlier: str) -> str:
    """Replaces the rows that were not measured by those of the `earlier` table, and marks them."""
    rows = dict(re.findall(rf"^\| (.+?)(?:{_KEPT})? \| (.*)$", earlier, re.MULTILINE))

    def replace(row: re.Match[str]) -> str:
        figures = rows.get(row[1], _MISSING)
        return row[0] if figures.startswith(_MISSING) else f"| {row[1]}{_KEPT} | {figures}"

    return re.sub(rf"^\| ([^|]+) \| {_MISSING} \|.*$", replace, table, flags=re.MULTILINE)


def _with_earlier_builds(method: str, earlier: str) -> str:
    """Adds a row to the method's table that names the builds and processors of the marked rows."""

    def build(table: str) -> list[str]:
        found = re.search(r"^\| Build \| Commit (\w+).*\n.*? cores \((.*)\), ", table, re.MULTILINE)
        return [f"{found[1]} on {found[2]}"] if found else []

    kept = re.search(rf"^\| {_KEPT_ROW} \| Commit (.*) \|$", earlier, re.MULTILINE)
    builds = build(earlier) + (kept[1].split(", or ") if kept else [])
    others = ", or ".join(one for one in builds if one not in build(method))
    return f"{method}\n| {_KEPT_ROW} | Commit {others} |" if others else method


def _filled(page: Path, tables: dict[str, str], *, keep: bool) -> str:
    text = page.read_text()
    for name, table in tables.items():
        start, end = f"<!-- bench: {name} -->\n", "<!-- end -->"
        # A missing end must not swallow the text up to the end of the next table.
        places = list(re.finditer(f"{start}((?:\\|.*\n|\n)*){end}", text))
        if len(places) != 1:
            raise RefusalError(f"{page} needs one table between {start.strip()} and {end}")
        merge = _with_earlier_builds if name == "method" else _with_earlier_rows
        merged = merge(table, places[0][1]) if keep else table
        text = f"{text[: places[0].start(1)]}\n{merged}\n\n{text[places[0].end(1) :]}"
    return text


def main() -> None:
    """Changes no page unless all can be written."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("report", nargs="+", type=Path, help="further ones complete the first")
    parser.add_argument("--root", type=Path, default=ROOT, help="the checkout with the pages")
    parser.add_argument(
        "--without", action="append", default=[], choices=_OPTIONAL, help="show it as not measured"
    )
    parser.add_argument(
        "--keep", action="store_true", help="keep and mark the published rows that the reports lack"
    )
    arguments = parser.parse_args()
    try:
        without = [*_PUBLISHED] if arguments.keep else arguments.without
        report = read_reports(arguments.report, without)
        keep = arguments.keep and not report["block"].keys() >= _PUBLISHED.keys()
        texts = {
            name: _filled(arguments.root / name, tables, keep=keep)
            for name, tables in render(report).items()
        }
        summary = {"summary": _summary(texts[_MANUAL])}
        texts["README.md"] = _filled(arguments.root / "README.md", summary, keep=False)
        for name, text in texts.items():
            (arguments.root / name).write_text(text)
            print(f"wrote {arguments.root / name}")
    except (OSError, RefusalError) as error:
        sys.exit(f"tables.py: {error}")


if __name__ == "__main__":
    main()
