#!/usr/bin/env python3
# SPDX-License-Identifier: BSD-3-Clause
"""Writes the tables of README.md and the performance and benchmark pages, and the chart.

    make bench BENCH_ARGS="--only published"
    .venv/bin/python bench/tables.py build/bench.json

A page has each table between the lines `<!-- bench: NAME -->` and `<!-- end -->`.
"""

import argparse
import re
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

import chart
import pairs
from block_loads import ALONE, NBDKIT, OURS, TGTD, Results, median
from chaos.availability.table import FAULTS
from compare_loads import CEPH, DEPLOYED_ISCSI, ENGINE, ISCSI, LOADS, PLUGIN, PUBLISHED, TABLES
from publication import CATCH_UP, PAUSES, Publication, RefusalError, mean, read_reports

ROOT = Path(__file__).resolve().parents[1]
_MANUAL, _CHART = "docs/performance.md", "docs/images/against-ceph.svg"
_METHODS = "docs/internals/benchmarks.md"
_README_LOADS = ("read-1m-8", "read-4k-32", "write-1m-8", "write-4k-32", "mixed-8k-16")
_DEPLOYED = "deployed"
_RATIO = "Ratio (95 %)"
_HEADS = {"p99_ms": "p99, ms", "cpu_us": "CPU, µs", "memory_mib": "Memory, MiB"}


def _number(value: float) -> str:
    """With three significant digits, and at most two decimals."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:.{1 if rounded >= 10 else 2}f}"


def _table(head: Sequence[str], alignment: str, rows: Iterable[Sequence[str]]) -> str:
    first, *others = (f"| {' | '.join(row)} |" for row in (head, *rows))
    rule = "".join({"l": "|---", "r": "|--:"}[letter] for letter in alignment) + "|"
    return "\n".join((first, rule, *others))


def _keys(peer: str, part: str = "") -> list[str]:
    return [key for key in PUBLISHED if peer in LOADS[key].against and key.startswith(part)]


def _ratio(results: Results, key: str, peer: str) -> pairs.Ratio:
    return pairs.ratio(results[key][OURS], results[key][peer])


def _rates(results: Results, key: str, peer: str) -> list[str]:
    """Copygate's rate, the peer's, and their ratio."""
    found = _ratio(results, key, peer)
    rates = [_number(pairs.rate(results[key][side])) for side in (OURS, peer)]
    return [*rates, "{:.2f} ({:.2f}\N{EN DASH}{:.2f})".format(found.value, *found.interval)]


def _comparison(results: Results, peer: str, part: str = "") -> str:
    # The CPU time and the memory of a neighbour cannot be told from those of the load.
    figures = ["p99_ms"] if peer == ALONE else [*_HEADS]
    rows = [
        [
            f"{TABLES[LOADS[key].table]}: " * (peer == ALONE or part == _DEPLOYED)
            + LOADS[key].title,
            *_rates(results, key, peer),
            *(
                " / ".join(_number(median(results[key][side], figure)) for side in (OURS, peer))
                for figure in figures
            ),
        ]
        for key in _keys(peer, part)
    ]
    sides = ("Together", "Alone") if peer == ALONE else (OURS, peer)
    head = ("Load", *sides, _RATIO, *(_HEADS[figure] for figure in figures))
    return _table(head, "l".ljust(len(head), "r"), rows)


def _summary(results: Results) -> str:
    """Includes the loads with the lowest ratios to Ceph and to plain tgtd."""

    def worst(peer: str) -> tuple[str, str]:
        return min(_keys(peer), key=lambda key: _ratio(results, key, peer).value), peer

    chosen = [(f"{ISCSI}-{name}", CEPH) for name in _README_LOADS]
    chosen += [
        (f"{DEPLOYED_ISCSI}-uncached-1m-8", CEPH),
        worst(CEPH),
        worst(TGTD),
        (f"{PLUGIN}-write-4k-32", NBDKIT),
    ]
    rows = []
    for key, peer in dict.fromkeys(chosen):
        ours, *others = _rates(results, key, peer)
        rows.append((f"{TABLES[LOADS[key].table]}: {LOADS[key].title}", ours, peer, *others))
    return _table(("Load", OURS, "Compared with", "Its rate", _RATIO), "lrlrr", rows)


def _method(found: Publication) -> str:
    machine, results = found.machine, found.compared
    kind = "A virtual machine" if machine["virtual"] else "A machine"
    hardware = f"{machine['cores']} cores ({machine['cpu']}), {machine['memory_gib']} GiB of memory"
    software = ", ".join((machine["system"], f"Linux {machine['kernel']}", *machine["programs"]))
    rounds = [len(results[key][OURS]) for key in PUBLISHED]
    resting = (
        mean([run for key in _keys(CEPH) for run in results[key][side]], "resting")
        for side in (CEPH, OURS)
    )
    turns = f"{min(rounds)} to {max(rounds)} for each load and contender. The resting contenders "
    turns += "took {:.2f} cores during Ceph's turns, and {:.2f} during Copygate's.".format(*resting)
    rows = (
        ("Build", f"Commit {machine['commit']}, measured on {machine['date'][:10]}"),
        ("Hardware", f"{kind} with {hardware} and one disk with {machine['file_system']}"),
        ("Software", software),
        ("Turns", turns),
    )
    return _table(("", "This measurement"), "ll", rows)


def _catch_up(found: Publication) -> str:
    rows = []
    for title in CATCH_UP:
        value, unit = (found.targets[title][name] for name in ("value", "unit"))
        rows.append((title, f"{_number(value)} {unit}".removesuffix(" x")))
    return _table(("Measure", "Result"), "lr", rows)


def _pauses(found: Publication) -> str:
    rows = []
    for part, title in PAUSES.items():
        name = part if part.startswith("etcd") else part[0].upper() + part[1:]
        rows.append((name, *(f"{found.targets[title]['figures'][f]:.1f}" for f in FAULTS)))
    return _table(("Failed part", *map(str.capitalize, FAULTS)), "lrrrr", rows)


def _chart(results: Results) -> str:
    bars: dict[str, list[pairs.Ratio]] = {}
    for key in _keys(CEPH, ISCSI) + _keys(CEPH, ENGINE):
        bars.setdefault(LOADS[key].title, []).append(_ratio(results, key, CEPH))
    title = "Copygate's rate divided by Ceph RBD's, with 95 % intervals"
    return chart.ratios(title, (TABLES[ISCSI], TABLES[ENGINE]), bars)


def _filled(page: Path, tables: dict[str, str]) -> str:
    text = page.read_text()
    for name, table in tables.items():
        start, end = f"<!-- bench: {name} -->\n", "<!-- end -->"
        # A missing end must not swallow the text up to the end of the next table.
        places = list(re.finditer(f"{start}((?:\\|.*\n|\n)*){end}", text))
        if len(places) != 1:
            raise RefusalError(f"{page} needs one table between {start.strip()} and {end}")
        text = f"{text[: places[0].start(1)]}\n{table}\n\n{text[places[0].end(1) :]}"
    return text


def render(found: Publication, root: Path) -> dict[str, str]:
    """The new content of each file, by its path below `root`."""
    results = found.compared
    manual = {
        "method": _method(found),
        "ceph-iscsi": _comparison(results, CEPH, ISCSI),
        "ceph-engine": _comparison(results, CEPH, ENGINE),
        "deployed": _comparison(results, CEPH, _DEPLOYED),
        "tgtd": _comparison(results, TGTD),
        "nbdkit": _comparison(results, NBDKIT),
        "neighbours": _comparison(results, ALONE),
        "catch-up": _catch_up(found),
    }
    return {
        _MANUAL: _filled(root / _MANUAL, manual),
        "README.md": _filled(root / "README.md", {"summary": _summary(results)}),
        _METHODS: _filled(root / _METHODS, {"pauses": _pauses(found)}),
        _CHART: _chart(results),
    }


def main() -> None:
    """Changes no page unless all can be written."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("report", nargs="+", type=Path, help="further ones complete the first")
    parser.add_argument("--root", type=Path, default=ROOT, help="the checkout with the pages")
    arguments = parser.parse_args()
    try:
        for name, text in render(read_reports(arguments.report), arguments.root).items():
            (arguments.root / name).write_text(text)
            print(f"wrote {arguments.root / name}")
    except (OSError, RefusalError) as error:
        sys.exit(f"tables.py: {error}")


if __name__ == "__main__":
    main()
