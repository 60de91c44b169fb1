# SPDX-License-Identifier: BSD-3-Clause
"""What /proc tells about the thread that has made a request."""

import os
import signal
from dataclasses import dataclass
from pathlib import Path

_KILL = 1 << signal.SIGKILL - 1
_ENDING = sum(
    1 << one - 1 for one in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM)
)
_RENAMES = {"x86_64": (b"82", b"264", b"316")}.get(os.uname().machine, (b"38", b"276"))
"""The numbers of the system calls. The default is the generic table, as on arm64."""


@dataclass(frozen=True)
class Caller:
    name: bytes
    parent: int
    groups: frozenset[int]
    is_killed: bool
    """It will not see the reply."""
    must_end: bool
    """A signal asks it to end. Programs do not expect EINTR from others, such as SIGCHLD."""
    is_running: bool
    """It is on a CPU, or waits for one."""


def find(pid: int) -> Caller | None:
    """Reads only `status`: other files block while the thread is in execve."""
    try:
        lines = Path(f"/proc/{pid}/status").read_bytes().split(b"\n")
    except OSError:
        return None
    fields = {name: value for name, _, value in (line.partition(b":") for line in lines)}
    pending = int(fields[b"SigPnd"], 16) | int(fields[b"ShdPnd"], 16)
    must_end = bool(pending & ~int(fields[b"SigBlk"], 16) & _ENDING)
    # A process that closes its files as it exits has no memory, and keeps the fatal signal.
    is_killed = bool(pending & _KILL) or (must_end and b"VmSize" not in fields)
    groups = frozenset(map(int, fields[b"Groups"].split()))
    name, is_running = fields[b"Name"].strip(), fields[b"State"].strip().startswith(b"R")
    return Caller(name, int(fields[b"PPid"]), groups, is_killed, must_end, is_running)


def cpu_seconds(pid: int) -> float:
    """How long the thread has run. 0 if that is not known."""
    try:
        return int(Path(f"/proc/{pid}/schedstat").read_bytes().split()[0]) / 1e9
    except OSError, IndexError:
        return 0.0


def is_gone(pid: int) -> bool:
    """False for a thread that is only hidden from this process."""
    try:
        os.getpriority(os.PRIO_PROCESS, pid)
    except ProcessLookupError:
        return True
    return False


def parent_of(pid: int) -> int:
    """0 if it is not known."""
    try:
        return int(Path(f"/proc/{pid}/status").read_bytes().partition(b"\nPPid:")[2].split()[0])
    except OSError, IndexError:
        return 0


def is_renaming(pid: int) -> bool:
    """False if this process may not trace the thread."""
    for _ in range(1000):  # it may not have gone to sleep yet
        try:
            call = Path(f"/proc/{pid}/syscall").read_bytes().split()[0]
        except OSError:
            return False
        if call != b"running":
            return call in _RENAMES
        os.sched_yield()
    return False
