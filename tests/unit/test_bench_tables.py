# SPDX-License-Identifier: BSD-3-Clause
"""How the benchmarks judge their results, and the tables that bench/tables.py writes from them."""

import copy
import importlib
import itertools
import json
import math
import re
import sys
from types import SimpleNamespace
from unittest import mock
from xml.etree import ElementTree

import pytest
from support.tools import ROOT

PAGES = ("docs/performance.md", "README.md", "docs/images/against-ceph.svg")
METHODS = "docs/internals/benchmarks.md"
SMALL_READS = "against-ceph-iscsi-read-4k-32"


@pytest.fixture(scope="module")
def bench():
    """The modules of bench/ have common names, so they do not stay imported."""
    with mock.patch.object(sys, "path", [str(ROOT / "bench"), *sys.path]):
        names = ("block_loads", "tables", "publication", "pairs", "compare_loads")
        modules = SimpleNamespace(**{name: importlib.import_module(name) for name in names})
    for file in (ROOT / "bench").glob("*.py"):
        if getattr(sys.modules.get(file.stem), "__file__", None) == str(file):
            del sys.modules[file.stem]
    return modules


@pytest.fixture
def loads(bench):
    return bench.block_loads


def runs(*rates, **figures):
    usual = {"p99_ms": 2, "longest_ms": 9, "tail_factor": 2, "disk_factor": 1.1, "memory_mib": 100}
    usual |= {"cpu_us": 30, "disturbance": 0, "resting": 0.02}
    return [{"iops": rate, **usual, **figures} for rate in rates]


@pytest.fixture
def report(bench):
    """Of `--only published`. Copygate has twice the rate of every other contender."""
    compared = {
        key: {"Copygate": runs(*[2000] * 4)}
        | {name: runs(*[1000] * 4) for name in bench.compare_loads.LOADS[key].against}
        for key in bench.compare_loads.select({"published"})
    }
    pauses = {"restarted": 0.12, "killed": 1, "frozen": 2, "cut off": 3}
    targets = [{"what": title, "figures": pauses} for title in bench.publication.PAUSES.values()]
    targets += [{"what": title, "value": 7, "unit": "s"} for title in bench.publication.CATCH_UP]
    machine = {"commit": "0123abcd", "date": "2026-12-31T14:00:00Z", "cores": 2, "cpu": "Xeon"}
    machine |= {"memory_gib": 24, "virtual": True, "file_system": "ext4", "system": "Debian"}
    machine |= {"kernel": "6.1", "programs": ["fio 3.33"]}
    settings = {"rounds": 3, "seconds": None, "quick": False}
    return {"machine": machine, "settings": settings, "compared": compared, "targets": targets}


def earlier(report):
    """The same results from another run."""
    other = copy.deepcopy(report)
    other["machine"]["date"] = "2026-12-31T09:00:00Z"
    return other


@pytest.fixture
def publish(bench, tmp_path, monkeypatch):
    """Runs tables.py on a copy of the real pages, and returns them."""
    (tmp_path / "docs/images").mkdir(parents=True)
    (tmp_path / METHODS).parent.mkdir()
    for page in (*PAGES[:2], METHODS):
        (tmp_path / page).write_text((ROOT / page).read_text())

    def run(*reports):
        files = [tmp_path / f"{number}.json" for number in range(len(reports))]
        for file, content in zip(files, reports, strict=True):
            file.write_text(json.dumps(content))
        words = ["--root", str(tmp_path), *map(str, files)]
        monkeypatch.setattr(sys, "argv", ["tables.py", *words])
        bench.tables.main()
        return [(tmp_path / page).read_text() for page in PAGES]

    return run


def test_row_has_the_rates_their_interval_and_the_costs_of_both_sides(report, publish, tmp_path):
    report["compared"][SMALL_READS] = {
        "Copygate": runs(3000, 3300, 3000, 3300),
        "Ceph RBD": runs(*[1000] * 4, p99_ms=12.34, cpu_us=150, memory_mib=4321, resting=0.9),
        "tgtd on a file": runs(*[1000] * 4),
    }
    manual, readme, chart = publish(report)
    ratio = "3.15 (2.88\N{EN DASH}3.43)"
    assert f"32 | 3,150 | 1,000 | {ratio} | 2.00 / 12.3 | 30.0 / 150 | 100 / 4,320 |\n" in manual
    assert f"TLS: 4 KiB cached random read, depth 32 | 3,150 | Ceph RBD | 1,000 | {ratio}" in readme
    assert "took 0.05 cores during Ceph's turns, and 0.02 during" in manual
    assert "| Chunkserver | 0.1 | 1.0 | 2.0 | 3.0 |" in (tmp_path / METHODS).read_text()
    assert manual.count("0123abcd") == 1
    assert publish(report) == [manual, readme, chart]


def test_readme_and_chart_show_the_worst_losses(report, publish):
    report["compared"]["against-ceph-engine-uncached-1m-8"]["Copygate"] = runs(*[250] * 4)
    report["compared"]["against-ceph-iscsi-write-1m-8"]["tgtd on a file"] = runs(*[1e4] * 4)
    _, readme, chart = publish(report)
    rows = re.findall(r"^\| (.+) \| ([\d.]+) \(.+\) \|$", readme, re.MULTILINE)
    assert len(rows) == 9
    (ceph, ceph_ratio), (tgtd, tgtd_ratio) = (row for row in rows if row[1] != "2.00")
    assert re.fullmatch(r"fio engine, .* uncached \| 250 \| Ceph RBD \| 1,000", ceph)
    assert re.fullmatch(r"iSCSI, .* overwrite, depth 8 \| 2,000 \| tgtd on a file \| 10,000", tgtd)
    assert (ceph_ratio, tgtd_ratio) == ("0.25", "0.20")
    shapes = ElementTree.fromstring(chart)  # noqa: S314 - our own output
    ticks = {text.text: int(text.get("x")) for text in shapes.findall("{*}text")[::-1]}
    win, loss = [
        (int(bar.get("x")), int(bar.get("width"))) for bar in shapes.findall("{*}rect")[3:5]
    ]
    assert (win[0], sum(win)) == pytest.approx((ticks["1"], ticks["2"]), abs=1)
    assert (loss[0], sum(loss)) == pytest.approx((ticks["0.25"], ticks["1"]), abs=1)


@pytest.mark.parametrize(
    ("name", "value", "word"),
    [
        ("quick", True, "--quick"),
        ("seconds", 3, "--seconds"),
        ("commit", "0123abcd-dirty", "commit"),
        ("commit", "", "commit"),
    ],
)
def test_short_runs_and_unknown_builds_are_refused(report, publish, name, value, word):
    report["machine" if name == "commit" else "settings"][name] = value
    with pytest.raises(SystemExit, match=word):
        publish(report)


@pytest.mark.parametrize(
    ("side", "turns", "word", "row"),
    [
        ("Copygate", runs(2000, 2400, 2000, 2400), "not within 15%", "2,090 | 1,000 | 2.09"),
        ("tgtd on a file", runs(1000, 1200, 1000, 1200), "ratio to tgtd", "2,000 | 1,050 | 1.91"),
        ("Ceph RBD", runs(*[500] * 4, disturbance=0.2), "took 0.20 cores", "2,000 | 1,000 | 2.00"),
    ],
)
def test_inexact_or_disturbed_load_is_refused_until_it_is_measured_again(
    report, publish, *, side, turns, word, row
):
    spoiled = earlier(report)
    spoiled["compared"][SMALL_READS][side] = turns
    with pytest.raises(SystemExit, match=f'(?s){word}.*--only {SMALL_READS}"$'):
        publish(spoiled, spoiled)
    manual, _, _ = publish(spoiled, report)
    assert f"| 4 KiB cached random read, depth 32 | {row} (" in manual
    assert "| 707 |" not in manual  # the mean that includes the disturbed turns


def test_only_the_same_build_and_machine_can_complete_a_report(report, publish):
    whole = publish(report)
    rest, report = report, earlier(report)
    rest["compared"][SMALL_READS]["Copygate"] = runs(*[9000] * 4)  # the first result counts
    del report["compared"]["beside-seldom"], report["targets"]
    with pytest.raises(SystemExit, match="--only beside-seldom,catch-up,availability"):
        publish(report)
    for name in ("commit", "cpu"):
        with pytest.raises(SystemExit, match="mixed"):
            publish(report, rest | {"machine": rest["machine"] | {name: "other"}})
    assert publish(report, rest) == whole


def test_no_page_changes_if_one_lacks_its_place(report, publish, tmp_path):
    (tmp_path / "README.md").write_text("<!-- bench: summary -->\nText.\n<!-- end -->\n")
    before = (tmp_path / "docs/performance.md").read_text()
    with pytest.raises(SystemExit, match="summary"):
        publish(report)
    assert (tmp_path / "docs/performance.md").read_text() == before


def test_rows_of_a_table_have_different_titles(bench, loads):
    for listed in (loads.LOADS, bench.compare_loads.LOADS):
        assert len({(load.table, load.title) for load in listed.values()}) == len(listed)


def test_targets_judge_rate_bytes_and_memory_against_the_release(loads):
    def judged(ours, **others):
        results = {"three-write-4k-32": {loads.OURS: ours, loads.DISK: runs(1), **others}}
        return [(round(t.value, 2), t.met) for t in loads.judge_block(results)[:3]]

    release = {loads.RELEASE: runs(1000)}
    assert judged(runs(1400), **release) == [(1.4, True), (1.1, True), (1.0, True)]
    worse = runs(1050, disk_factor=2.8, memory_mib=120)
    assert judged(worse, **release) == [(1.05, False), (2.8, False), (1.2, False)]
    assert [met for _, met in judged(runs(1400))] == [False, True, False]


def test_load_is_selected_and_judged_with_its_base(loads):
    assert loads.select({"changing-load"}) == {"after-writes", "after-mixed", "three-overwrite"}
    results = {"three-overwrite": {loads.OURS: runs(200), loads.DISK: runs(900)}}
    first, *_ = loads.judge_block(results | {"after-mixed": {loads.OURS: runs(50)}})
    assert (first.value, first.limit, first.met) == (0.25, 0.7, False)


def test_every_load_has_a_target_or_is_reported(loads):
    assert {goal.load for goal in loads.GOALS} == set(loads.LOADS)


@pytest.mark.parametrize(("count", "student"), [(4, 3.182), (10, 2.262), (30, 2.045)])
def test_interval_ignores_the_drift_that_a_round_shares(bench, count, student):
    drift = [10.0**number for number in range(count)]
    ours = [2 * speed * math.exp(0.1 * (-1) ** n) for n, speed in enumerate(drift)]
    found = bench.pairs.ratio(runs(*ours), runs(*drift))
    half = student * 0.1 / math.sqrt(count - 1)
    assert found.interval == pytest.approx((2 * math.exp(-half), 2 * math.exp(half)), rel=1e-3)


@pytest.mark.parametrize(("rates", "rounds"), [((100, 101), 4), ((100, 115), 6), ((100, 300), 16)])
def test_rounds_alternate_and_go_on_until_the_interval_is_narrow(bench, loads, rates, rounds):
    order, ours = [], itertools.cycle(rates)

    def turn(name, rate):
        order.append(name)
        return {"iops": rate}

    turns = {loads.OURS: lambda: turn("A", next(ours)), "peer": lambda: turn("B", 50)}
    found = bench.pairs.take_turns("load", turns, 4, extends=True)
    assert "".join(order) == "ABBA" * (rounds // 2)
    assert [len(side) for side in found.values()] == [rounds, rounds]


def test_paired_target_is_judged_against_its_own_contender(bench, loads):
    compared = bench.compare_loads
    key = "against-ceph-iscsi-read-1m-8"
    assert key in compared.select({"against-ceph"})
    sides = {loads.OURS: runs(400, 400), compared.CEPH: runs(200, 200), loads.TGTD: runs(1e3, 1e3)}
    judged = [(round(t.value, 2), t.limit, t.met) for t in compared.judge_compared({key: sides})]
    assert judged == [(2.0, None, True), (0.4, 0.5, False)]
