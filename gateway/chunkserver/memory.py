# SPDX-License-Identifier: BSD-3-Clause
"""How much memory a chunkserver takes for its chunks' metadata, if nobody says."""

import os
from pathlib import Path

# A machine may have a chunkserver for each of two dozen disks.
_PART_OF_MEMORY = 32
_LEAST = 96 << 20
_MOST = 4 << 30


def chunk_cache_bytes(usable_bytes: int) -> int:
    """The default of ``--chunk-cache`` for a process that may use so much."""
    return min(max(usable_bytes // _PART_OF_MEMORY, _LEAST), _MOST)


def usable(
    membership: Path = Path("/proc/self/cgroup"), groups: Path = Path("/sys/fs/cgroup")
) -> int:
    """Bytes of the machine's memory, or what a control group (version 2) leaves this process."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for line in _read(membership).splitlines():
        if line.startswith("0::/"):
            own = Path(line.removeprefix("0::/"))
            for group in (own, *own.parents):
                texts = (_read(groups / group / name) for name in ("memory.max", "memory.high"))
                limits += [int(text) for text in texts if text.isdigit()]
    return min(limits)


def _read(path: Path) -> str:
    """Nothing where there are no control groups, or they are hidden."""
    try:
        return os.fsdecode(path.read_bytes()).strip()
    except OSError:
        return ""
