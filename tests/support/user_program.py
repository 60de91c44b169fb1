# SPDX-License-Identifier: BSD-3-Clause
"""Builds tests/compat/user_program.c with the header of a release, for the installed library."""

import shutil
from collections.abc import Sequence
from pathlib import Path

import gateway
from support.tools import ROOT, run

HEADERS = {
    "2a18b7a1": ROOT / "tests/compat/headers/2a18b7a1.h.txt",
    "current": ROOT / "csrc/include/copygate.h",
}
_WARNINGS = ("-Wall", "-Wextra", "-Wpedantic", "-Wconversion", "-Wcast-qual", "-Werror")


def build(folder: Path, header: str, compiler: Sequence[str] = ("cc", "-O2")) -> Path:
    """Returns the program."""
    library = Path(gateway.__file__).parent
    shutil.copy(HEADERS[header], folder / "copygate.h")
    run(
        *(*compiler, *_WARNINGS, f"-I{folder}"),
        *(ROOT / "tests/compat/user_program.c", "-o", folder / "program"),
        *(f"-L{library}", f"-Wl,-rpath,{library}", "-lcopygate"),
    )
    return folder / "program"


def values(output: str) -> dict[str, int]:
    """Parses what the program printed. A name that is repeated has its last value."""
    return {name: int(value) for name, value in map(str.split, output.splitlines())}
