# SPDX-License-Identifier: BSD-3-Clause
"""Reads the reports of run.py, and refuses results that are not fit for publication."""

import dataclasses
import json
import statistics
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import availability
import catch_up
import pairs
from block_loads import OURS, Results, Run
from chaos.availability.table import ROWS, THREE
from compare_loads import LOADS, PUBLISHED

CATCH_UP = (catch_up.TIME_TITLE, catch_up.BYTES_TITLE, catch_up.DELETION_TITLE)
PAUSES = {row.part: availability.title(row.part) for row in ROWS.values() if row.layout == THREE}
"""The titles of the targets, by the failed part."""

_WIDEST = 0.15
_MOST_OTHER_CORES = 0.1
"""What other programs and the host of a virtual machine may take, in the mean of a side's turns."""
_MAY_DIFFER = {"copygate", "date", "load_before"}
_MISSING = "not measured"


class RefusalError(Exception):
    """The reports or the pages are not fit for publication."""


@dataclasses.dataclass(frozen=True)
class Publication:
    """The results of one build on one machine."""

    machine: dict[str, Any]
    compared: Results = dataclasses.field(default_factory=dict)
    targets: dict[str, dict[str, Any]] = dataclasses.field(default_factory=dict)  # by title


def mean(runs: Sequence[Run], figure: str) -> float:
    """Of one figure."""
    return statistics.mean(run[figure] for run in runs)


def _check(report: dict[str, Any], first: dict[str, Any]) -> None:
    settings, machine = report["settings"], report["machine"]
    if settings["quick"] or settings["seconds"]:
        raise RefusalError("measured with --quick or --seconds")
    if not machine["commit"] or machine["commit"].endswith("-dirty"):
        raise RefusalError("the build is not that of a commit; commit your changes and run again")
    for name, value in machine.items():
        if name not in _MAY_DIFFER and value != first[name]:
            raise RefusalError(f"mixed reports: {name} is {value}, and was {first[name]}")


def _add_turns(results: Results, key: str, sides: Mapping[str, list[Run]]) -> str:
    """Leaves disturbed turns out. Returns why the load cannot be published yet, or nothing."""
    for name, runs in sides.items():
        if (cores := mean(runs, "disturbance")) > _MOST_OTHER_CORES:
            return f"other work took {cores:.2f} cores during the turns of {name}"
    total = results.setdefault(key, {})
    for name, runs in sides.items():
        total.setdefault(name, []).extend(runs)
    for name in LOADS[key].against:
        if (found := pairs.ratio(total[OURS], total[name])).error > _WIDEST:
            return f"the ratio to {name}, {found}, is not within {_WIDEST:.0%}"
    return ""


def read_reports(paths: Sequence[Path]) -> Publication:
    """A later report adds turns only to a load that is unfit, so it cannot improve a figure."""
    found = Publication({})
    runs_seen: set[str] = set()  # by their start
    flaws = dict.fromkeys(PUBLISHED, _MISSING)
    for path in paths:
        try:
            report = json.loads(path.read_text())
            found.machine.update(report["machine"] | found.machine)
            _check(report, found.machine)
            if (began := report["machine"]["date"]) in runs_seen:
                continue  # the same turns twice would narrow an interval
            runs_seen.add(began)
            for key in flaws.keys() & report["compared"].keys():
                if flaws[key]:
                    flaws[key] = _add_turns(found.compared, key, report["compared"][key])
            for target in report.get("targets", ()):
                found.targets.setdefault(target["what"], target)
        except (OSError, RefusalError) as error:
            raise RefusalError(f"{path}: {error}") from None
        except ValueError, KeyError, TypeError:
            raise RefusalError(f"{path}: not a report of this version of bench/run.py") from None
    for part, titles in (("catch-up", CATCH_UP), ("availability", PAUSES.values())):
        flaws[part] = "" if found.targets.keys() >= {*titles} else _MISSING
    if unfit := {part: flaw for part, flaw in flaws.items() if flaw}:
        lines = "".join(f"  {part}: {flaw}\n" for part, flaw in unfit.items())
        again = f'make bench BENCH_ARGS="--output build/more.json --only {",".join(unfit)}"'
        raise RefusalError(
            f"not fit for publication:\n{lines}"
            f"Measure these parts on an idle machine, and add the new report:\n  {again}"
        )
    return found
