# SPDX-License-Identifier: BSD-3-Clause
"""tests/run_tests.py and the tiers, with real meson and pytest on a small project."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import settings
from support import tiers
from support.tools import ROOT
from support.waiting import LIMIT_S

MESON = """
project('copygate')
add_test_setup('least', env: {'LEAST': '1'})
sh = find_program('sh')
test('good', sh, args: ['-c', 'true'], suite: 'limits')
test('bad-least', sh, args: ['-c', 'test -z "$LEAST" || test -e ../fixed'], suite: 'limits')
test('skips', sh, args: ['-c', 'exit 77'])
"""
PYTHON = """
import pathlib, pytest

def test_good(): pass

@pytest.mark.parametrize("text", ["two words", "fine"])
def test_bad(text): assert text == "fine" or pathlib.Path("fixed").exists()

def test_skips(): pytest.skip("no disk")
"""
TABLE = """
quick = ["c", "tests/test_a.py"]
integration = ["c-least", "tests/test_a.py::test_bad"]
"""


@pytest.fixture
def project(tmp_path):
    tests = tmp_path / "tests"
    (tests / "support").mkdir(parents=True)
    shutil.copy(ROOT / "tests/run_tests.py", tests)
    for name in ("__init__", "results", "tier_plugin", "tiers", "waiting"):
        shutil.copy(ROOT / f"tests/support/{name}.py", tests / "support")
    (tests / "conftest.py").write_text('pytest_plugins = ["support.tier_plugin"]')
    (tests / "test_a.py").write_text(PYTHON)
    (tests / "tiers.toml").write_text(TABLE)
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths=tests\npythonpath=tests\ntimeout=60")
    (tmp_path / "meson.build").write_text(MESON)
    assert execute(tmp_path, "meson", "setup", "build")[0] == 0
    return tmp_path


def execute(project, *argv, **variables):
    env = {k: v for k, v in os.environ.items() if k != "CI" and not k.startswith("PYTEST")}
    env["PATH"] = f"{Path(sys.executable).parent}:{env['PATH']}"
    env["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    env["PYTEST_PLUGINS"] = "xdist.plugin,pytest_timeout"
    done = subprocess.run(
        argv, cwd=project, env=env | variables, capture_output=True, text=True, timeout=LIMIT_S,
        check=False,
    )  # fmt: skip
    return done.returncode, (done.stderr + done.stdout).splitlines()


def run(project, *arguments, workers=0, **variables):
    runner = (sys.executable, "tests/run_tests.py", "--c=build", "--reports=build/reports")
    return execute(project, *runner, *arguments, "--", f"-n{workers}", **variables)


def test_long_c_tests_run_in_the_plain_build(project):
    (project / "tests/tiers.toml").write_text(TABLE.replace('"c-least",', '"c-least", "c::good",'))
    assert execute(project, "meson", "setup", "plain")[0] == 0
    (project / "fixed").touch()
    assert run(project, "--plain=plain", "--tier=integration")[0] == 0
    assert "good" in (project / "plain/meson-logs/testlog.txt").read_text()
    assert not (project / "build/meson-logs/testlog.txt").exists()


def failures(lines):
    return sorted(line.removeprefix("failed: ") for line in lines if line.startswith("failed: "))


def test_tier_runs_its_own_tests_and_keeps_reports(project):
    status, lines = run(project, "--tier=quick")
    assert (status, lines[-1]) == (0, "3 passed, 0 failed, 2 skipped")
    assert "Slowest tests:" in lines
    assert {file.name for file in project.glob("build/reports/quick/*")} == {
        "c.xml",
        "python-light.xml",
    }


def test_rerun_covers_exactly_the_failures(project):
    status, lines = run(project, "--tier=integration", workers=2)
    assert (status, lines[-1]) == (1, "2 passed, 2 failed, 0 skipped")
    assert failures(lines) == ["c-least::bad-least", "tests/test_a.py::test_bad[two words]"]
    assert lines[-2].endswith("make test-failed")
    (project / "fixed").touch()
    status, lines = run(project, "--failed")
    assert (status, lines[-1]) == (0, "2 passed, 0 failed, 0 skipped")
    assert run(project, "--failed")[0] == 1, "nothing ran, which is not a success"


def test_heavy_tests_run_once_after_the_others_and_their_failures_count(project):
    (project / "tests/test_b.py").write_text("def test_heavy(): assert False")
    heavy = 'heavy = ["tests/test_a.py::test_good", "tests/test_b.py"]'
    (project / "tests/tiers.toml").write_text(TABLE.replace('"c",', '"c", "tests",') + heavy)
    status, lines = run(project, "--tier=quick")
    assert (status, lines[-1]) == (1, "3 passed, 1 failed, 2 skipped")
    totals = [re.match(r"=+ (\d.*) in ", line) for line in lines]
    assert [found[1] for found in totals if found] == [
        "1 skipped, 3 deselected",
        "1 failed, 1 passed, 3 deselected",
    ]


def test_skip_fails_in_ci_unless_it_is_listed(project):
    (project / "tests/tiers.toml").write_text(TABLE + '[may-skip]\n"c::skips" = "a reason"')
    status, lines = run(project, "--tier=quick", CI="true")
    assert (status, lines[-1]) == (1, "3 passed, 1 failed, 1 skipped")
    assert failures(lines) == ["tests/test_a.py::test_skips (unexpected skip: no disk)"]


def test_run_fails_for_tests_without_a_tier_and_for_stale_entries(project):
    (project / "tests/tiers.toml").write_text(TABLE.replace('"c-least"', '"c-least::good", "c::x"'))
    (project / "tests/test_new.py").write_text("def test_new(): pass")
    status, lines = run(project, "--tier=quick")
    assert status == 1
    assert failures(lines) == [
        "c-least::bad-least has no tier",
        "tests/test_new.py::test_new",
        "tests/tiers.toml lists c::x, which does not exist",
    ]


def test_run_fails_when_a_file_cannot_be_imported(project):
    (project / "tests/test_a.py").write_text("import no_such_module")
    status, lines = run(project, "--tier=quick")
    assert (status, failures(lines)) == (1, ["tests/test_a.py"])


def test_run_fails_when_pytest_selects_nothing(project):
    status, lines = run(project, "--tier=slow")
    assert (status, failures(lines)) == (1, ["pytest exited with 5"])


def test_file_is_collected_for_each_tier_of_its_tests():
    table = tiers.Tiers('quick = ["t/a.py::test_x", "u/c.py::test_y"]\nslow = ["t"]')
    assert table.tiers_in("t/a.py") == {"quick", "slow"}
    assert table.tiers_in("t/b.py") == {"slow"}
    assert table.tiers_in("u/c.py") == {"quick", None}


def test_entry_covers_whole_names_only():
    table = tiers.Tiers('quick = ["t/a.py::test_x"]\nslow = ["t/a.py::test_x[1]", "t/b"]')
    assert table.tier_of("t/a.py::test_x[2]") == "quick"
    assert table.tier_of("t/a.py::test_x[1]") == "slow"
    assert table.tier_of("t/a.py::test_xy") is None
    assert table.tier_of("t/bb/c.py::test") is None


@pytest.mark.parametrize("text", ['fast = ["a"]', 'quick = ["a"]\nslow = ["a"]'])
def test_table_with_an_unknown_tier_or_a_double_entry_is_refused(text):
    with pytest.raises(ValueError, match=r"tiers\.toml"):
        tiers.Tiers(text)


def test_table_names_only_python_tests_that_exist():
    table = tiers.load()
    for entry in (*table.entries, *table.heavy, *table.optional):
        path, _, name = entry.partition("[")[0].partition("::")
        if path.startswith("tests"):
            assert (ROOT / path).exists(), entry
            defined_or_imported = rf"def {name}\(|\n    {name},"
            assert not name or re.search(defined_or_imported, (ROOT / path).read_text()), entry


def test_property_tests_are_seeded_by_default(pytestconfig):
    exploring = pytestconfig.getoption("--hypothesis-profile") == "explore"
    assert settings().derandomize != exploring
    assert (settings().database, settings().deadline) == (None, None)


def test_order_is_shuffled_from_a_fixed_seed():
    def order(*options):
        collect = ("-Pm", "pytest", "--collect-only", "-q", "-p", "no:cacheprovider", __file__)
        done = subprocess.check_output([sys.executable, *collect, *options], cwd=ROOT, text=True)
        return [line for line in done.splitlines() if "::" in line]

    default, in_file = order(), order("-p", "no:randomly")
    assert default == order("--randomly-seed=1") != in_file
    assert sorted(default) == sorted(in_file)
