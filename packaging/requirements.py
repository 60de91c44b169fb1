# SPDX-License-Identifier: BSD-3-Clause
"""Prints the requirements of pyproject.toml, one a line: the build's, the project's and the
extras'; or with --lowest, which has to be alone, the least versions with which the project runs.
--build, which also has to be alone, prints only the build's.

The build happens without isolation, so that an incremental build folder stays valid; so everything
that it needs is installed beforehand, from the one list that there is.
"""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path


def requirements(pyproject: Path, extras: list[str]) -> list[str]:
    """Returns what `pip install` needs for building, running and the named extras."""
    data = tomllib.loads(pyproject.read_text(encoding="utf-8"))
    found = [*data["build-system"]["requires"], *data["project"]["dependencies"]]
    for extra in extras:
        found += data["project"]["optional-dependencies"][extra]
    return list(dict.fromkeys(found))


def lowest(pyproject: Path) -> list[str]:
    """Returns the project's own requirements, each with just the least version allowed."""
    data = tomllib.loads(pyproject.read_text(encoding="utf-8"))
    return [requirement.replace(">=", "==") for requirement in data["project"]["dependencies"]]


if __name__ == "__main__":
    path = Path(__file__).resolve().parent.parent / "pyproject.toml"
    if sys.argv[1:] == ["--build"]:
        found = tomllib.loads(path.read_text(encoding="utf-8"))["build-system"]["requires"]
    else:
        found = lowest(path) if sys.argv[1:] == ["--lowest"] else requirements(path, sys.argv[1:])
    print("\n".join(found))
