# SPDX-License-Identifier: BSD-3-Clause
"""The committed listing, and the rules by which facts are compared.

A fact is one line. Its first word names its file in facts/. Compatible growth only adds facts, and
a break removes one. Three forms of fact have their own rule:

- `SUBJECT requires = NAMES` still holds if fewer names are required.
- `json SUBJECT : TYPE` still holds if the value is null, because the state of the cluster decides
  whether a value is known. For the same reason, content in place of null is no addition.
- `c struct NAME size = BYTES` still holds once the caller passes the size to the library.
"""

import sys
from collections import defaultdict
from collections.abc import Iterable, Set
from pathlib import Path

from support import forked
from support.tools import ROOT, run
from support.waiting import LIMIT_S

FACTS = Path(__file__).with_name("facts")

_REQUIRES = " requires ="
_TYPE = " : "


def observe() -> set[str]:
    """Runs the probes on the installed build, in a new process."""
    done = run(
        *(sys.executable, "-P", "-m", "compat.surface.probe"),
        env={
            "PYTHONPATH": str(ROOT / "tests"),
            "XDG_CONFIG_HOME": "/nonexistent",
            forked.VARIABLE: "no",
        },
        timeout=5 * LIMIT_S,
    )
    return set(done.stdout.splitlines())


def load(directory: Path = FACTS) -> set[str]:
    """The listed facts."""
    return {line for file in directory.glob("*.txt") for line in file.read_text().splitlines()}


def add(facts: Iterable[str], directory: Path = FACTS) -> None:
    """Adds facts to the listing. No listed fact is removed."""
    files = defaultdict(list)
    for fact in sorted({*load(directory), *facts}):
        files[fact.partition(" ")[0]].append(f"{fact}\n")
    for name, lines in files.items():
        (directory / f"{name}.txt").write_text("".join(lines))


def broken(promised: Set[str], observed: Set[str]) -> list[str]:
    """The promised facts that do not hold for the observed build."""
    requirements = dict(_requirement(fact) for fact in observed if _REQUIRES in fact)
    types = _json_types(observed)

    def holds(fact: str) -> bool:
        if _REQUIRES in fact:
            subject, names = _requirement(fact)
            return subject in requirements and requirements[subject] <= names
        if fact.startswith("json ") and _TYPE in fact:
            key, _, kind = fact.rpartition(_TYPE)
            return key in types and (kind == "null" or types[key] == {"null"})
        return f"{fact.partition(' = ')[0]} is passed by the caller" in observed

    return sorted(fact for fact in promised - observed if not holds(fact))


def unlisted(listed: Set[str], observed: Set[str]) -> list[str]:
    """The observed facts that the listing lacks."""
    types = _json_types(listed)
    # Values that are null or empty in a healthy cluster, such as warnings about a full disk.
    usually_empty = tuple(
        f"{key}{separator}"
        for key, kinds in types.items()
        if kinds == {"null"} or (kinds == {"array"} and f"{key}[]" not in types)
        for separator in (".", "[]")
    )
    return sorted(
        fact
        for fact in observed - listed
        if not fact.startswith(usually_empty)
        and not (fact.endswith(f"{_TYPE}null") and fact.rpartition(_TYPE)[0] in types)
        and types.get(fact.rpartition(_TYPE)[0]) != {"null"}
    )


def explain(facts: Iterable[str], observed: Set[str]) -> str:
    """A report on broken facts, with the present value of each that has one."""
    lines = ["These facts of the public surface no longer hold:"]
    for fact in facts:
        lines.append(f"  {fact}")
        for separator in (" =", _TYPE):
            subject, found, _ = fact.partition(separator)
            now = (seen for seen in observed if found and seen.startswith(subject + separator))
            lines += (f"      now: {seen}" for seen in sorted(now))
    lines += (
        "Programs that were written for a release depend on them, so restore each one. If a fact",
        "was never released, or must go, delete its line from",
        f"{FACTS.relative_to(ROOT)}/. A released one also needs an upgrade step in CHANGELOG.md.",
    )
    return "\n".join(lines)


def _requirement(fact: str) -> tuple[str, set[str]]:
    subject, _, names = fact.partition(_REQUIRES)
    return subject, set(names.split())


def _json_types(facts: Iterable[str]) -> dict[str, set[str]]:
    types: dict[str, set[str]] = {}
    for fact in facts:
        if fact.startswith("json ") and _TYPE in fact:
            key, _, kind = fact.rpartition(_TYPE)
            types.setdefault(key, set()).add(kind)
    return types
