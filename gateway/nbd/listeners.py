# SPDX-License-Identifier: BSD-3-Clause
"""Finds the processes of this machine that listen at a TCP address."""

import contextlib
import ipaddress
import struct
from pathlib import Path

from gateway.rpc.endpoint import Endpoint
from gateway.rpc.resolve import own_address

_LISTEN = "0A"


def listening_inode(endpoint: Endpoint) -> int | None:
    """The inode of the socket that listens at the address, as the server was given it."""
    wanted = ipaddress.ip_address(own_address(endpoint, "--listen").host.partition("%")[0])
    table = Path("/proc/net/tcp" if wanted.version == 4 else "/proc/net/tcp6")
    # The kernel prints the address as 32-bit words in the machine's byte order.
    words = "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", wanted.packed))
    for line in table.read_text(encoding="ascii").splitlines()[1:]:
        fields = line.split()
        if fields[1] == f"{words}:{endpoint.port:04X}" and fields[3] == _LISTEN:
            return int(fields[9])
    return None


def holders(inode: int) -> list[int]:
    """The processes that have the socket open, as far as this user may inspect them."""
    pids = (int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit())
    return [pid for pid in pids if holds(pid, inode)]


def holds(pid: int, inode: int) -> bool:
    """Whether the process has the socket open."""
    with contextlib.suppress(OSError):
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                if descriptor.readlink().name == f"socket:[{inode}]":
                    return True
    return False
