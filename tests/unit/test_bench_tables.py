# SPDX-License-Identifier: BSD-3-Clause
"""How the benchmarks judge their results, and the tables that bench/tables.py writes from them."""

import importlib
import itertools
import json
import math
import sys
from unittest import mock

import pytest
from support.tools import ROOT

TABLES = ("method", "memory", "nbd", "iscsi", "replicas", "neighbours")
TABLES += ("deployed-disk", "deployed-tmpfs")
PAGES = {
    "docs/performance.md": TABLES,
    "README.md": ("summary",),
    "docs/internals/benchmarks.md": ("aged", "background", "changing"),
}


@pytest.fixture(scope="module")
def bench():
    """The modules of bench/ have common names, so they do not stay imported."""
    with mock.patch.object(sys, "path", [str(ROOT / "bench"), *sys.path]):
        names = ("block_loads", "tables", "deployed_loads", "pairs", "compare_loads")
        modules = [importlib.import_module(name) for name in names]
    for file in (ROOT / "bench").glob("*.py"):
        if getattr(sys.modules.get(file.stem), "__file__", None) == str(file):
            del sys.modules[file.stem]
    return modules


@pytest.fixture
def loads(bench):
    return bench[0]


@pytest.fixture
def deployed(bench):
    return bench[2]


def runs(*rates, **figures):
    usual = {"p99_ms": 2, "longest_ms": 9, "tail_factor": 2, "disk_factor": 1.1, "memory_mib": 100}
    usual |= {"background_s": 20, "background_mib": 800, "gateway_us": 30, "chunkservers_us": 50}
    return [{"iops": rate, "disturbance": 0, **usual, **figures} for rate in rates]


@pytest.fixture
def report(loads, deployed):
    """Copygate has twice the rate of every other contender."""
    block = {
        key: {loads.OURS: runs(2000, 2000, 2000)}
        | {name: runs(1000, 1000, 1000) for name in load.against if not load.base}
        for key, load in loads.LOADS.items()
    }
    clusters = {
        key: {loads.OURS: runs(2000), deployed.PLAIN: runs(1000), loads.TGTD: runs(1000)}
        for key in deployed.LOADS
    }
    machine = {"commit": "0123abcd", "date": "2026-12-31T14:00:00Z", "cores": 2, "cpu": "Xeon"}
    machine |= {"memory_gib": 24, "virtual": True, "file_system": "ext4", "system": "Debian"}
    machine |= {"kernel": "6.1", "programs": ["fio 3.33"]}
    settings = {"rounds": 3, "seconds": None, "quick": False}
    return {"machine": machine, "settings": settings, "block": block, "deployed": clusters}


@pytest.fixture
def publish(bench, tmp_path, monkeypatch):
    """Runs tables.py on pages in `tmp_path`, and returns the manual's page and the README."""
    pages = {tmp_path / page: names for page, names in PAGES.items()}
    (tmp_path / "docs/internals").mkdir(parents=True)
    for page, names in pages.items():
        page.write_text(
            "".join(f"Text.\n<!-- bench: {n} -->\n| old |\n<!-- end -->\n" for n in names)
        )

    def run(*reports, options=()):
        files = [tmp_path / f"{number}.json" for number in range(len(reports))]
        for file, content in zip(files, reports, strict=True):
            file.write_text(json.dumps(content))
        words = ["tables.py", *options, "--root", str(tmp_path), *map(str, files)]
        monkeypatch.setattr(sys, "argv", words)
        bench[1].main()
        return [page.read_text() for page in pages][:2]

    return run


def test_row_has_the_median_against_the_faster_peer_also_when_copygate_loses(
    loads, report, publish
):
    report["block"]["nbd-write-4k-32"] = {
        loads.OURS: runs(3000, 1234, 1200),
        loads.QEMU: runs(1000, 1000, 9000),
        loads.NBDKIT: runs(2468, 2468, 2468),
    }
    manual, readme = publish(report)
    row = f"4 KiB random write, depth 32 | 1,230 | {loads.NBDKIT} | 2,470 | 0.50 |"
    assert f"| {row} 143 % | 2.00 ms | 1.10 |\n" in manual
    assert f"| NBD: {row} 143 % |\n" in readme
    assert manual.count("0123abcd") == 1
    assert manual.count("Text.") == len(TABLES)
    assert "old" not in manual + readme
    assert publish(report) == [manual, readme]


@pytest.mark.parametrize(
    ("name", "value", "word"),
    [
        ("quick", True, "--quick"),
        ("seconds", 3, "--seconds"),
        ("rounds", 1, "rounds"),
        ("commit", "0123abcd-dirty", "commit"),
        ("commit", "", "commit"),
    ],
)
def test_short_runs_and_unknown_builds_are_refused(report, publish, name, value, word):
    report["machine" if name == "commit" else "settings"][name] = value
    with pytest.raises(SystemExit, match=word):
        publish(report)


def test_only_the_same_build_and_machine_can_complete_a_report(report, publish):
    whole = publish(report)
    rest = report | {"block": {"aged-read": report["block"].pop("aged-read")}}
    with pytest.raises(SystemExit, match="aged-read"):
        publish(report)
    for name in ("commit", "cpu"):
        with pytest.raises(SystemExit, match="mixed"):
            publish(report, rest | {"machine": rest["machine"] | {name: "other"}})
    assert publish(report, rest) == whole


def test_load_that_is_left_out_keeps_its_row(report, publish):
    del report["block"]["three-write-4k-1"]
    manual, _ = publish(report, options=["--without=three-write-4k-1"])
    assert manual.count("| 4 KiB random write, depth 1 | not measured |") == 1


def test_partial_report_keeps_and_marks_the_other_rows(loads, report, publish):
    publish(report)
    block = {"nbd-write-4k-32": report["block"]["nbd-write-4k-32"] | {loads.OURS: runs(3000)}}
    machine = report["machine"] | {"commit": "4567cdef", "cpu": "EPYC"}
    part = report | {"block": block, "deployed": {}, "machine": machine}
    manual, readme = publish(part, options=["--keep"])
    for page in (manual, readme):
        assert "4 KiB random write, depth 32 | 3,000 |" in page
        assert "1 MiB sequential read, depth 8 † | 2,000 |" in page
        assert "not measured" not in page
    assert "| 256 GiB † | 100 MiB |" in manual
    assert "| Rows with † | Commit 0123abcd on Xeon |" in manual
    assert publish(part, options=["--keep"]) == [manual, readme]
    manual, _ = publish(part | {"machine": machine | {"commit": "89abcdef"}}, options=["--keep"])
    assert "| Commit 4567cdef on EPYC, or 0123abcd on Xeon |" in manual
    assert "†" not in "".join(publish(report, options=["--keep"]))


def test_python_plugin_is_compared_with_both_sides_of_its_base(loads, report, publish):
    for key in ("python-against-nbdkit", "python-against-built-in"):
        assert loads.select({key}) == {key, "nbd-write-4k-32"}
        report["block"][key] = {loads.OURS: runs(1500)}
    manual, readme = publish(report)
    assert f"Python plugin | 1,500 | {loads.NBDKIT} | 1,000 | 1.50 |" in readme
    assert f"| 1,500 | {loads.BUILT_IN} | 2,000 | 0.75 |" in manual


def test_rows_of_a_table_have_different_titles(loads):
    assert len({(load.table, load.title) for load in loads.LOADS.values()}) == len(loads.LOADS)


def test_the_published_pages_have_a_place_for_each_table(report, publish, tmp_path):
    for name in PAGES:
        (tmp_path / name).write_text((ROOT / name).read_text())
    assert all("| 2,000 | qemu-nbd | 1,000 | 2.00 |" in page for page in publish(report))


def test_deployed_row_has_all_contenders_and_the_cpu_times(loads, deployed, report, publish):
    report["deployed"]["deployed-disk-read-1m-8"] = {
        loads.OURS: runs(400, 500, 550),
        deployed.PLAIN: runs(1000, 1000, 1300),
        loads.TGTD: runs(2000),
    }
    manual, readme = publish(report)
    assert "depth 8 | 500 | 1,000 | 2,000 | 0.25 | 30 % | 30.0 | 50.0 |\n" in manual
    assert f"depth 8 | 500 | {loads.TGTD} | 2,000 | 0.25 | 30 % |\n" in readme
    missed = [t for t in deployed.judge_deployed(report["deployed"]) if not t.met]
    assert [(target.value, target.limit) for target in missed] == [(0.25, 0.5)]


def test_block_selects_the_published_deployed_parts(deployed):
    assert deployed.select({"block"}) == [*deployed.TABLES]
    assert deployed.select({"deployed"}) == deployed.select(set()) == [*deployed.PARTS[1:]]
    assert deployed.select({"nbd"}) == []


def test_readme_leads_with_setup_and_ends_with_the_worst_loss(loads, report, publish):
    report["block"]["three-write-4k-1"][loads.OURS] = runs(200)
    report["block"]["three-large"][loads.OURS] = runs(10)  # compared with Copygate itself
    for part in (report, report | {"block": {}}):
        _, readme = publish(part, options=["--keep"])
        rows = [line for line in readme.splitlines() if line.endswith("% |")]
        assert len(rows) == 8
        assert "`setup`" in rows[0]
        assert "three replicas: 4 KiB random write, depth 1" in rows[-1]
        assert "| 0.20 |" in rows[-1]


def test_no_page_changes_if_one_lacks_its_place(report, publish, tmp_path):
    (tmp_path / "README.md").write_text("<!-- bench: summary -->\nText.\n<!-- end -->\n")
    before = (tmp_path / "docs/performance.md").read_text()
    with pytest.raises(SystemExit, match="summary"):
        publish(report)
    assert (tmp_path / "docs/performance.md").read_text() == before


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
    found = bench[3].ratio(runs(*ours), runs(*drift))
    half = student * 0.1 / math.sqrt(count - 1)
    assert found.interval == pytest.approx((2 * math.exp(-half), 2 * math.exp(half)), rel=1e-3)


@pytest.mark.parametrize(("rates", "rounds"), [((100, 101), 4), ((100, 115), 6), ((100, 300), 16)])
def test_rounds_alternate_and_go_on_until_the_interval_is_narrow(bench, loads, rates, rounds):
    order, ours = [], itertools.cycle(rates)

    def turn(name, rate):
        order.append(name)
        return {"iops": rate}

    turns = {loads.OURS: lambda: turn("A", next(ours)), "peer": lambda: turn("B", 50)}
    found = bench[3].take_turns("load", turns, 4, extends=True)
    assert "".join(order) == "ABBA" * (rounds // 2)
    assert [len(side) for side in found.values()] == [rounds, rounds]


def test_paired_target_is_judged_against_its_own_contender(bench, loads):
    compared = bench[4]
    key = "against-ceph-iscsi-read-1m-8"
    assert key in compared.select({"against-ceph"})
    sides = {loads.OURS: runs(400, 400), compared.CEPH: runs(200, 200), loads.TGTD: runs(1e3, 1e3)}
    judged = [(round(t.value, 2), t.limit, t.met) for t in compared.judge_compared({key: sides})]
    assert judged == [(2.0, None, True), (0.4, 0.5, False)]
