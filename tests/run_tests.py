# SPDX-License-Identifier: BSD-3-Clause
"""Runs the C tests (meson) and the Python tests (pytest) of some tiers, and prints one summary.

Exits with 0 only if tests ran and none failed. With CI set, an unexpected skip is a failure.
"""

import argparse
import itertools
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from support import tiers
from support.results import Results
from support.waiting import PATIENCE

# The prefix of a C test's id, and meson's test setup for it (see tests/c/meson.build).
C_SETUPS = {"c": None, "c-least": "least"}
PYTEST = [sys.executable, "-P", "-m", "pytest"]
CORES = len(os.sched_getaffinity(0))
# By phase. A light test uses less than half a core, and a heavy one a whole core or more. With more
# workers, the daemons miss their deadlines.
WORKERS = {"light": min(8, 2 * CORES + 1), "heavy": min(4, CORES)}
# Without huge pages, page faults take half of the time of the tests with a simulated disk.
C_ENV = {"GLIBC_TUNABLES": "glibc.malloc.hugetlb=1", **os.environ}
NO_TESTS = 5  # pytest's exit status


def c_tests(build):
    """Builds the C tests and returns their ids."""
    subprocess.run(["ninja", "-C", build], check=True)
    ids = []
    for test in json.loads((build / "meson-info/intro-tests.json").read_text()):
        ids.append(f"c::{test['name']}")
        if "copygate:limits" in test["suite"]:
            ids.append(f"c-least::{test['name']}")
    return ids


def is_long(test):
    """The long simulations run without sanitizers, which would cost CI several minutes."""
    return tiers.covers("c", test) and tiers.load().tier_of(test) != "quick"


def run_c(options, tests, reports, results):
    for (prefix, setup), plain in itertools.product(C_SETUPS.items(), (False, True)):
        chosen = [test for test in tests if tiers.covers(prefix, test) and is_long(test) == plain]
        if not (names := [test.partition("::")[2] for test in chosen]):
            continue
        build = (options.plain or options.c) if plain else options.c
        log = (
            build
            / "meson-logs"
            / ("testlog.junit.xml" if not setup else f"testlog-{setup}.junit.xml")
        )
        log.unlink(missing_ok=True)
        command = ["meson", "test", "-C", build, "--print-errorlogs"]
        command += [] if plain else ["--no-rebuild"]  # meson builds what these tests need
        command += [f"--num-processes={WORKERS['light']}", f"--timeout-multiplier={5 * PATIENCE}"]
        command += [f"--setup={setup}"] if setup else []
        status = subprocess.run([*command, *names], env=C_ENV, check=False).returncode
        report = reports / f"{prefix}{'-plain' if plain else ''}.xml"
        if log.exists():
            shutil.copy(log, report)
        results.add_run("meson test", status, report, lambda case, p=prefix: c_id(p, case))


def c_id(prefix, case):
    """Meson puts the project and the suite in front of the name."""
    return f"{prefix}::{case.get('name').split()[-1].rpartition(':')[2]}"


def python_id(case):
    """From the tier plugin. A file that could not be imported has only a dotted name."""
    found = case.find("properties/property[@name='id']")
    return case.get("name").replace(".", "/") + ".py" if found is None else found.get("value")


def compiling_python_tests(selection):
    """In a new checkout, each worker would rewrite the assertions of all files at the same time.

    The real run reports any error of the collection.
    """
    command = [*PYTEST, "--collect-only", "-p", "no:cacheprovider", *selection]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def run_python(arguments, reports, results, phases):
    """A phase may be empty, for example because of -k."""
    empty = 0
    for phase in phases:
        report = reports / f"python-{phase}.xml"
        command = [*PYTEST, f"--junitxml={report}", f"--phase={phase}"]
        command += [f"-n{WORKERS[phase]}", "--dist=worksteal"]
        status = subprocess.run([*command, *arguments], check=False).returncode
        empty += status == NO_TESTS
        if status != NO_TESTS or empty == len(phases):
            results.add_run("pytest", status, report, python_id)


def run_tiers(options, reports, results):
    table, known = tiers.load(), c_tests(options.c)
    results.problems += [f"{test} has no tier" for test in known if table.tier_of(test) is None]
    results.problems += [
        f"tests/tiers.toml lists {entry}, which does not exist"
        for entry in table.unused(known)
        if any(tiers.covers(prefix, entry) for prefix in C_SETUPS)
    ]
    selection = [f"--tier={tier}" for tier in options.tier]
    with compiling_python_tests(selection):
        run_c(options, [t for t in known if table.tier_of(t) in options.tier], reports, results)
    has_heavy = any(table.tiers_in(entry) & {*options.tier} for entry in table.heavy)
    phases = tiers.PHASES if has_heavy else ["light"]
    run_python([*selection, *options.pytest], reports, results, phases)


def run_failed(options, tests, reports, results):
    in_c = [test for test in tests if any(tiers.covers(prefix, test) for prefix in C_SETUPS)]
    if in_c:
        c_tests(options.c)
        run_c(options, in_c, reports, results)
    if in_python := [test for test in tests if test not in in_c]:
        phases = {tiers.load().phase_of(test) for test in in_python}
        run_python([*in_python, *options.pytest], reports, results, sorted(phases))


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--c", type=Path, required=True, help="meson's build directory")
    parser.add_argument("--plain", type=Path, help="one without sanitizers, for long simulations")
    parser.add_argument("--reports", type=Path, required=True, help="directory for JUnit reports")
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("--tier", action="append", choices=tiers.TIERS, help="can be repeated")
    which.add_argument("--failed", action="store_true", help="the failures of the last run")
    parser.add_argument("pytest", nargs="*", help="arguments for pytest, after --")
    return parser.parse_args()


def main():
    options = parse_arguments()
    failures, results = options.reports / "failed.txt", Results()
    previous = failures.read_text().splitlines() if failures.exists() else []
    if options.failed and not previous:
        return "The last run recorded no failed test. Run `make test` first."
    reports = options.reports / ("failed" if options.failed else "+".join(options.tier))
    shutil.rmtree(reports, ignore_errors=True)
    reports.mkdir(parents=True)
    try:
        if options.failed:
            run_failed(options, previous, reports, results)
        else:
            run_tiers(options, reports, results)
    except subprocess.CalledProcessError as error:
        results.problems.append(f"the build of the C tests exited with {error.returncode}")
    if os.environ.get("CI", "").lower() not in ("", "0", "false"):
        results.fail_skips(tiers.load().may_skip)
    # A failure that could not be run again, for example after a build error, is still to be fixed.
    not_run = [test for test in previous if test not in results.seconds]
    pending = [*results.failed, *(not_run if options.failed and results.problems else ())]
    failures.write_text("".join(f"{test}\n" for test in pending))
    print(f"\nJUnit reports: {reports}", *results.summary(), sep="\n")
    return 1 if results.failed or results.problems else 0


if __name__ == "__main__":
    sys.exit(main())
