# SPDX-License-Identifier: BSD-3-Clause
"""The instructions of a call on a Unix socket, against the RPC without streams and checksums."""

import re
import subprocess
from pathlib import Path

from support.tools import ROOT, run
from targets import Target

_BEFORE = "07033ed3"
"""The last commit without RDMA."""
_CALLS = 64_000
_FLAGS = ("-O2", "-std=gnu11", "-D_GNU_SOURCE", "-fPIC", "-fvisibility=hidden")
_FLAGS += ("-fno-strict-aliasing", "-fno-omit-frame-pointer", "-I/usr/include/nanopb")
_LIBRARIES = ("-lgnutls", "-luring", "-lisal", "-lprotobuf-nanopb")


def _build(csrc: Path, program: Path) -> Path:
    sources = [ROOT / "bench/rpc_calls.c", *csrc.glob("base/*.c"), *csrc.glob("rpc/*.c")]
    run("cc", *_FLAGS, f"-I{csrc}", "-o", program, *sources, *_LIBRARIES, timeout=600)
    return program


def _per_call(program: Path, depth: int) -> float:
    counts = program.with_suffix(".callgrind")
    tool = ("--tool=callgrind", "--toggle-collect=measured*", f"--callgrind-out-file={counts}")
    address = f"unix:{program}.socket"
    run("valgrind", *tool, program, str(_CALLS // depth), str(depth), address, timeout=600)
    [total] = re.findall(r"^totals: (\d+)$", counts.read_text(), re.MULTILINE)
    return int(total) / _CALLS


def measure_instructions(folder: Path) -> list[Target]:
    """Counts in user space, for both ends together."""
    archive = ("git", "-C", ROOT, "archive", _BEFORE, "csrc/base", "csrc/rpc")
    subprocess.run(["tar", "-xC", folder], input=subprocess.check_output(archive), check=True)
    programs = _build(ROOT / "csrc", folder / "now"), _build(folder / "csrc", folder / "before")
    found = []
    for depth in (1, 32):
        now, before = (_per_call(program, depth) for program in programs)
        what = f"instructions of a 4K echo on a Unix socket, depth {depth}, against {_BEFORE}"
        found.append(Target(what, 1.01, now / before, False, "x", f"{now:.0f} / {before:.0f}"))
    return found
