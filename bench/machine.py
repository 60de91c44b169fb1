# SPDX-License-Identifier: BSD-3-Clause
"""What the figures were measured on."""

import os
import platform
import re
import sys
import time
from pathlib import Path
from typing import Any

from support.tools import COPYGATE, run, which


def _output(*words: str | Path) -> str:
    """Empty if the program is missing or fails."""
    if which(str(words[0])) is None:
        return ""
    done = run(*words, status=None)
    return done.stdout.strip() if done.returncode == 0 else ""


def _versions() -> list[str]:
    found = []
    for program in ("fio", "qemu-nbd", "nbdkit", "tgtd", "ceph"):
        if version := re.search(r"\d+(\.\d+)+", _output(program, "--version")):
            found.append(f"{program} {version[0]}")
    return found


def describe_machine(folder: Path) -> dict[str, Any]:
    """The commit is that of the checkout that holds the interpreter's environment, if any."""
    cpu = re.search(r"^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    describe = ("describe", "--always", "--dirty", "--abbrev=8", "--exclude=*")
    return {
        "copygate": COPYGATE,
        "commit": _output("git", "-C", sys.prefix, *describe),
        "cores": os.cpu_count(),
        "cpu": cpu[1] if cpu else platform.machine(),
        "memory_gib": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / (1 << 30)),
        "virtual": "hypervisor" in Path("/proc/cpuinfo").read_text(),
        "file_system": _output("findmnt", "-nro", "FSTYPE", "-T", folder),
        "system": platform.freedesktop_os_release()["PRETTY_NAME"],
        "kernel": platform.release(),
        "programs": _versions(),
        "load_before": os.getloadavg()[0],
        "date": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
    }
