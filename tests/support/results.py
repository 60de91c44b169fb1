# SPDX-License-Identifier: BSD-3-Clause
"""Reads the JUnit reports of meson and pytest, and summarises a run."""

from dataclasses import dataclass, field
from xml.etree import ElementTree

SLOWEST = 10


@dataclass
class Results:
    """Outcomes by test id. `problems` are failures that belong to no single test."""

    passed: list[str] = field(default_factory=list)
    failed: dict[str, str] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)
    seconds: dict[str, float] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)

    def add_run(self, what, status, report, identify):
        """Adds one run of meson or pytest. `identify` gives the id of a <testcase> element."""
        if not report.is_file():
            self.problems.append(f"{what} exited with {status} and left no report")
            return
        failed_before = len(self.failed)
        for case in ElementTree.parse(report).getroot().iter("testcase"):  # noqa: S314 - our own
            test, skipped = identify(case), case.find("skipped")
            self.seconds[test] = float(case.get("time") or 0)
            if case.find("failure") is not None or case.find("error") is not None:
                self.failed[test] = ""
            elif skipped is not None:
                self.skipped[test] = skipped.get("message") or "no reason given"
            else:
                self.passed.append(test)
        if status and len(self.failed) == failed_before:
            self.problems.append(f"{what} exited with {status}")

    def fail_skips(self, expected):
        """Turns every skip into a failure, unless `expected(test)` is true."""
        for test in [test for test in self.skipped if not expected(test)]:
            self.failed[test] = f" (unexpected skip: {self.skipped.pop(test)})"

    def summary(self):
        """The closing lines of a run. The last one has the totals."""
        slowest = sorted(self.seconds, key=self.seconds.get, reverse=True)[:SLOWEST]
        lines = ["Slowest tests:"] if slowest else []
        lines += [f"{self.seconds[test]:7.1f} s  {test}" for test in slowest]
        lines += [f"skipped: {test}: {reason}" for test, reason in self.skipped.items()]
        lines += [f"failed: {test}{note}" for test, note in self.failed.items()]
        lines += [f"failed: {problem}" for problem in self.problems]
        if self.failed:
            lines.append("To run only the failed tests again: make test-failed")
        failures = len(self.failed) + len(self.problems)
        return [
            *lines,
            f"{len(self.passed)} passed, {failures} failed, {len(self.skipped)} skipped",
        ]
