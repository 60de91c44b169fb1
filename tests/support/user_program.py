# SPDX-License-Identifier: BSD-3-Clause
"""Builds tests/compat/user_program.c with the header of a release, for the installed library."""

import shutil
from collections.abc import Sequence
from pathlib import Path

import gateway
from support.tools import ROOT, run

HEADERS = {
    "46a71d0": ROOT / "tests/compat/headers/46a71d0.h.txt",
    "ae6f73d": ROOT / "tests/compat/headers/ae6f73d.h.txt",
    "f637c743": ROOT / "tests/compat/headers/f637c743.h.txt",
    "40912317": ROOT / "tests/compat/headers/40912317.h.txt",
    "a93e1b36": ROOT / "tests/compat/headers/a93e1b36.h.txt",
    "de8bc43a": ROOT / "tests/compat/headers/a93e1b36.h.txt",  # unchanged
    "266153f2": ROOT / "tests/compat/headers/266153f2.h.txt",
    "current": ROOT / "csrc/include/copygate.h",
}
_WARNINGS = ("-Wall", "-Wextra", "-Wpedantic", "-Wconversion", "-Wcast-qual", "-Werror")


def build(
    folder: Path, *, source: str, header: str, compiler: Sequence[str] = ("cc", "-O2")
) -> Path:
    """Returns the program. `source` is the release whose interface the program uses."""
    library = Path(gateway.__file__).parent
    shutil.copy(HEADERS[header], folder / "copygate.h")
    run(
        *(*compiler, *_WARNINGS, f"-DUSES_{source.upper()}", f"-I{folder}"),
        *(ROOT / "tests/compat/user_program.c", "-o", folder / "program"),
        *(f"-L{library}", f"-Wl,-rpath,{library}", "-lcopygate"),
    )
    return folder / "program"


def values(output: str) -> dict[str, int]:
    """Parses what the program printed. A name that is repeated has its last value."""
    return {name: int(value) for name, value in map(str.split, output.splitlines())}
